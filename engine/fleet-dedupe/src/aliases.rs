//! Lets a server that is announced by its IP address be verified against the host name of the URL.
//!
//! The client library verifies a certificate against the host that it connects to. Such a server is
//! therefore given an alias: the URL's host with a port number of its own, which [`Aliases`]
//! resolves to the real address. The alias port is never connected to.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use redis::io::AsyncDNSResolver;
use redis::{RedisFuture, Value};

/// A host and a port.
pub(super) type Address = (String, u16);

/// A resolver that knows the aliases of one connection.
#[derive(Clone, Default)]
pub(super) struct Aliases(BTreeMap<Address, Address>);

impl Aliases {
    /// Adds an alias of `server` under `host`, and returns it. Its port is chosen so that the alias differs from all
    /// other aliases and from the addresses in `real`.
    pub(super) fn add(&mut self, host: &str, server: Address, real: &[Address]) -> Address {
        let mut alias = (host.to_owned(), 1);
        while alias.1 < u16::MAX && (real.contains(&alias) || self.0.contains_key(&alias)) {
            alias.1 += 1;
        }
        self.0.insert(alias.clone(), server);
        alias
    }
}

impl AsyncDNSResolver for Aliases {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        host: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        let asked = (host.to_owned(), port);
        let real = self.0.get(&asked).cloned().unwrap_or(asked);
        Box::pin(async move {
            let addresses: Vec<SocketAddr> = tokio::net::lookup_host(real).await?.collect();
            Ok(Box::new(addresses.into_iter()) as Box<dyn Iterator<Item = SocketAddr> + Send>)
        })
    }
}

/// The members in a reply to `CLUSTER SLOTS`, and whether each is a primary. A member without a
/// host is on the host that replied.
pub(super) fn members(slots: &[Vec<Value>], replying_host: &str) -> BTreeMap<Address, bool> {
    let address = |member: &Value| {
        let [host, Value::Int(port), ..] = member.as_sequence()? else {
            return None;
        };
        let host: String = redis::from_redis_value(host.clone()).unwrap_or_default();
        let host = match host.as_str() {
            "?" => return None,
            "" | "0.0.0.0" | "::" => replying_host.to_owned(),
            _ => host,
        };
        Some((host, u16::try_from(*port).ok()?))
    };
    let mut members = BTreeMap::new();
    for range in slots {
        for (index, member) in range.iter().skip(2).filter_map(address).enumerate() {
            *members.entry(member).or_default() |= index == 0;
        }
    }
    members
}
