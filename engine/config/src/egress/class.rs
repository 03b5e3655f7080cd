//! Classifies IP addresses, using tables derived from IANA's special-purpose registries.
//!
//! An address is global only if it clearly belongs to the public internet. In IPv6 only `2000::/3` is
//! allocated, and unlisted addresses outside it are reserved. An IPv4-mapped address (`::ffff:a.b.c.d`) or a
//! well-known NAT64 address (`64:ff9b::a.b.c.d`) has the class of the embedded IPv4 address. Other addresses
//! that embed one are tunnels. The functions are pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The class of an IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressClass {
    /// The public internet.
    Global,
    /// This machine.
    Loopback,
    /// Private, shared (CGNAT) or unique-local.
    Private,
    /// Link-local, which includes most cloud metadata services.
    LinkLocal,
    /// A cloud metadata service, or a similar service that trusts its caller, outside the link-local range.
    Metadata,
    /// A tunnel address, which embeds another address and may lead anywhere.
    Tunnel,
    /// Reserved for documentation, benchmarks or protocols, or unallocated.
    Reserved,
    /// The unspecified address.
    Unspecified,
    /// A multicast address.
    Multicast,
    /// The broadcast address.
    Broadcast,
}

impl AddressClass {
    /// A description for use in a sentence.
    pub fn as_str(self) -> &'static str {
        match self {
            AddressClass::Global => "a public address",
            AddressClass::Loopback => "a loopback address",
            AddressClass::Private => "a private address",
            AddressClass::LinkLocal => "a link-local address",
            AddressClass::Metadata => "the address of a cloud's metadata service",
            AddressClass::Tunnel => "a tunnel address",
            AddressClass::Reserved => "a reserved address",
            AddressClass::Unspecified => "the unspecified address",
            AddressClass::Multicast => "a multicast address",
            AddressClass::Broadcast => "the broadcast address",
        }
    }
}

/// First match wins.
const V4: [([u8; 4], u32, AddressClass); 19] = [
    // Alibaba Cloud, inside the shared (CGNAT) range.
    ([100, 100, 100, 200], 32, AddressClass::Metadata),
    // Azure, inside the public range.
    ([168, 63, 129, 16], 32, AddressClass::Metadata),
    // Linux routes 0.0.0.0 to the local host.
    ([0, 0, 0, 0], 8, AddressClass::Unspecified),
    ([10, 0, 0, 0], 8, AddressClass::Private),
    ([100, 64, 0, 0], 10, AddressClass::Private),
    ([127, 0, 0, 0], 8, AddressClass::Loopback),
    ([169, 254, 0, 0], 16, AddressClass::LinkLocal),
    ([172, 16, 0, 0], 12, AddressClass::Private),
    ([192, 0, 0, 0], 24, AddressClass::Reserved),
    ([192, 0, 2, 0], 24, AddressClass::Reserved),
    ([192, 88, 99, 0], 24, AddressClass::Tunnel),
    ([192, 168, 0, 0], 16, AddressClass::Private),
    ([198, 18, 0, 0], 15, AddressClass::Reserved),
    ([198, 51, 100, 0], 24, AddressClass::Reserved),
    ([203, 0, 113, 0], 24, AddressClass::Reserved),
    ([224, 0, 0, 0], 4, AddressClass::Multicast),
    ([255, 255, 255, 255], 32, AddressClass::Broadcast),
    ([240, 0, 0, 0], 4, AddressClass::Reserved),
    ([0, 0, 0, 0], 0, AddressClass::Global),
];

/// First match wins.
const V6: [([u16; 8], u32, AddressClass); 21] = [
    // AWS (including pod credentials and DNS), Google Cloud, Oracle, Scaleway and Akamai.
    (
        [0xFD00, 0xEC2, 0, 0, 0, 0, 0, 0],
        32,
        AddressClass::Metadata,
    ),
    (
        [0xFD20, 0xCE, 0, 0, 0, 0, 0, 0x254],
        128,
        AddressClass::Metadata,
    ),
    (
        [0xFD00, 0xC1, 0, 0, 0, 0, 0xA9FE, 0xA9FE],
        128,
        AddressClass::Metadata,
    ),
    (
        [0xFD00, 0x42, 0, 0, 0, 0, 0, 0x42],
        128,
        AddressClass::Metadata,
    ),
    (
        [0xFD00, 0xA9FE, 0xA9FE, 0, 0, 0, 0, 1],
        128,
        AddressClass::Metadata,
    ),
    ([0, 0, 0, 0, 0, 0, 0, 0], 128, AddressClass::Unspecified),
    ([0, 0, 0, 0, 0, 0, 0, 1], 128, AddressClass::Loopback),
    // Local-use NAT64. The well-known prefix is classified by its embedded address instead.
    ([0x64, 0xFF9B, 1, 0, 0, 0, 0, 0], 48, AddressClass::Tunnel),
    // Teredo and other protocol use.
    ([0x2001, 0, 0, 0, 0, 0, 0, 0], 32, AddressClass::Tunnel),
    ([0x2001, 0, 0, 0, 0, 0, 0, 0], 23, AddressClass::Reserved),
    (
        [0x2001, 0x0DB8, 0, 0, 0, 0, 0, 0],
        32,
        AddressClass::Reserved,
    ),
    ([0x2002, 0, 0, 0, 0, 0, 0, 0], 16, AddressClass::Tunnel),
    ([0x3FFF, 0, 0, 0, 0, 0, 0, 0], 20, AddressClass::Reserved),
    ([0x2000, 0, 0, 0, 0, 0, 0, 0], 3, AddressClass::Global),
    ([0xFC00, 0, 0, 0, 0, 0, 0, 0], 7, AddressClass::Private),
    ([0xFE80, 0, 0, 0, 0, 0, 0, 0], 10, AddressClass::LinkLocal),
    // Site-local: deprecated in 2004, but still routed in some networks.
    ([0xFEC0, 0, 0, 0, 0, 0, 0, 0], 10, AddressClass::Private),
    ([0xFF00, 0, 0, 0, 0, 0, 0, 0], 8, AddressClass::Multicast),
    // IPv4-compatible and IPv4-translated: obsolete, but some stacks connect to the embedded address.
    ([0, 0, 0, 0, 0, 0, 0, 0], 96, AddressClass::Tunnel),
    ([0, 0, 0, 0, 0xFFFF, 0, 0, 0], 96, AddressClass::Tunnel),
    ([0, 0, 0, 0, 0, 0, 0, 0], 0, AddressClass::Reserved),
];

/// The class of an address.
pub fn classify(address: IpAddr) -> AddressClass {
    match address.to_canonical() {
        IpAddr::V4(address) => classify_v4(address),
        IpAddr::V6(address) => match nat64(address) {
            Some(inner) => classify_v4(inner),
            None => classify_v6(address),
        },
    }
}

/// The IPv4 address embedded in a `64:ff9b::/96` address.
fn nat64(address: Ipv6Addr) -> Option<Ipv4Addr> {
    match address.segments() {
        [0x64, 0xFF9B, 0, 0, 0, 0, high, low] => {
            Some(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)))
        }
        _ => None,
    }
}

fn classify_v4(address: Ipv4Addr) -> AddressClass {
    let within = |(block, prefix_len, _): &&([u8; 4], u32, AddressClass)| {
        let differing = address.to_bits() ^ Ipv4Addr::from(*block).to_bits();
        differing.leading_zeros() >= *prefix_len
    };
    V4.iter()
        .find(within)
        .map_or(AddressClass::Reserved, |row| row.2)
}

fn classify_v6(address: Ipv6Addr) -> AddressClass {
    let within = |(block, prefix_len, _): &&([u16; 8], u32, AddressClass)| {
        let differing = address.to_bits() ^ Ipv6Addr::from(*block).to_bits();
        differing.leading_zeros() >= *prefix_len
    };
    V6.iter()
        .find(within)
        .map_or(AddressClass::Reserved, |row| row.2)
}
