//! The egress rules, which restrict delivery destinations. By default they allow only https to public
//! addresses.
//!
//! Anyone who can define a source chooses a sink's URL, and the domain's owner controls its DNS records.
//! Without these rules, either could make the node contact its internal network, or the metadata service that
//! hands out the machine's credentials. The check therefore applies to the *resolved* address of every
//! connection, and the node connects to exactly that address, which defeats DNS rebinding.
//!
//! - `allow_http` allows plain http wherever https is allowed.
//! - `allow_private` allows loopback, private, shared (CGNAT) and unique-local addresses.
//! - An entry of `allow` also permits plain http. A host name allows what `allow_private` would, for that
//!   name. An address block allows its addresses, whatever their class.
//! - Link-local and cloud metadata addresses are allowed only by a block that contains them.
//! - Unspecified, multicast and broadcast addresses are never allowed.
//!
//! The spelling of a host does not matter: `127.1`, `0x7f.1` and `2130706433` are checked as the address to
//! which they resolve. The configuration also rejects such hosts, and IPv6 zones.
//!
//! `route` resolves names and chooses the proxy. Deliveries follow no redirects.
//!
//! The decision is pure. It runs on a shard core for every new connection, and in the configuration check.

mod class;
pub(crate) mod managed;
mod route;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use thiserror::Error;

pub use class::{AddressClass, classify};
pub use route::{AddressList, RouteError, Router};

use crate::{EgressConfig, EgressRule, UrlHost};

/// Why the egress rules refuse a destination.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum EgressRefusal {
    /// Plain http is not allowed for the destination.
    #[error("plain http is not allowed (egress.allow_http, egress.allow)")]
    PlainHttp,
    /// The address is not public, and no rule allows it.
    #[error("{address} is {}, which is not allowed (egress.allow_private, egress.allow)", class.as_str())]
    Address {
        /// The resolved address.
        address: IpAddr,
        /// The class of that address.
        class: AddressClass,
    },
}

/// Checks whether a delivery to `host`, resolved to `address`, is allowed. Call it for every connection, with
/// the address that will be used.
pub(crate) fn decide(
    rules: &EgressConfig,
    https: bool,
    host: &UrlHost,
    address: IpAddr,
) -> Result<(), EgressRefusal> {
    let address = address.to_canonical();
    let class = classify(address);
    let by_block = lists_address(&rules.allow, address);
    let by_name = lists_host(&rules.allow, host);
    if !https && !rules.allow_http && !by_block && !by_name {
        return Err(EgressRefusal::PlainHttp);
    }
    let open = match class {
        AddressClass::Global => true,
        AddressClass::Unspecified | AddressClass::Multicast | AddressClass::Broadcast => false,
        AddressClass::Loopback | AddressClass::Private => {
            rules.allow_private || by_name || by_block
        }
        AddressClass::LinkLocal
        | AddressClass::Metadata
        | AddressClass::Tunnel
        | AddressClass::Reserved => by_block,
    };
    if open {
        Ok(())
    } else {
        Err(EgressRefusal::Address { address, class })
    }
}

fn lists_address(rules: &[EgressRule], address: IpAddr) -> bool {
    rules
        .iter()
        .any(|rule| matches!(rule, EgressRule::Cidr(block) if block.contains(address)))
}

fn lists_host(rules: &[EgressRule], host: &UrlHost) -> bool {
    rules.iter().any(|rule| match (rule, host) {
        (EgressRule::Host(listed), UrlHost::Name(name)) => same_name(listed, name),
        _ => false,
    })
}

/// Compares host names, ignoring letter case and a trailing dot.
fn same_name(a: &str, b: &str) -> bool {
    let trim = |name: &str| name.strip_suffix('.').unwrap_or(name).len();
    a[..trim(a)].eq_ignore_ascii_case(&b[..trim(b)])
}
