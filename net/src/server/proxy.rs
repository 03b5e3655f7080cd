//! The client address behind a proxy: PROXY protocol headers and `X-Forwarded-For`. It does no I/O, and runs on the
//! caller's thread.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use ppp::{v1, v2};

/// Size limit of a version 2 header, including its extensions.
pub const HEADER_BYTES_MAX: usize = 4096;

const V1_PREFIX: &[u8] = b"PROXY ";
/// The size limit of a version 1 header, and the size of the fixed part of a version 2 header. The protocol sets both.
const V1_BYTES_MAX: usize = 107;
const V2_FIXED_BYTES: usize = 16;

/// The result of parsing the first bytes of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A valid header has at least this many more bytes, so reading them consumes no request data.
    Needs(usize),
    /// The header is complete. It has no client address if the proxy itself is the client, as in a
    /// health check.
    Client(Option<SocketAddr>),
}

/// Why a PROXY protocol header is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The connection starts with something else.
    #[error("the connection does not start with a PROXY protocol header")]
    Missing,
    /// The header exceeds the size limit of its version.
    #[error("the PROXY protocol header is longer than {0} bytes")]
    TooLong(usize),
    /// The header violates the protocol.
    #[error("the PROXY protocol header is malformed")]
    Malformed,
}

/// Parses a version 1 or 2 header at the start of `bytes`. Bytes after the header are ignored.
pub fn parse_header(bytes: &[u8]) -> Result<Parsed, HeaderError> {
    let matches = |prefix: &[u8]| prefix.iter().zip(bytes).all(|(a, b)| a == b);
    if matches(V1_PREFIX) {
        parse_v1(&bytes[..bytes.len().min(V1_BYTES_MAX)])
    } else if matches(v2::PROTOCOL_PREFIX) {
        parse_v2(bytes)
    } else {
        Err(HeaderError::Missing)
    }
}

fn parse_v1(bytes: &[u8]) -> Result<Parsed, HeaderError> {
    let Some(end) = memchr::memchr(b'\n', bytes) else {
        return match bytes {
            _ if bytes.len() == V1_BYTES_MAX => Err(HeaderError::TooLong(V1_BYTES_MAX)),
            [.., b'\r'] => Ok(Parsed::Needs(1)),
            _ => Ok(Parsed::Needs(2)),
        };
    };
    let line = &bytes[..=end];
    if memchr::memchr(b'\r', line) != Some(end - 1) {
        return Err(HeaderError::Malformed);
    }
    let header = v1::Header::try_from(line).map_err(|_| HeaderError::Malformed)?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(a) => client(a.source_address.into(), a.source_port),
        v1::Addresses::Tcp6(a) => client(a.source_address.into(), a.source_port),
        v1::Addresses::Unknown => Parsed::Client(None),
    })
}

fn parse_v2(bytes: &[u8]) -> Result<Parsed, HeaderError> {
    let len = match bytes.first_chunk::<V2_FIXED_BYTES>() {
        Some(&[.., high, low]) => V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low])),
        None => V2_FIXED_BYTES,
    };
    if len > HEADER_BYTES_MAX {
        return Err(HeaderError::TooLong(HEADER_BYTES_MAX));
    }
    if bytes.len() < len {
        return Ok(Parsed::Needs(len - bytes.len()));
    }
    let header = v2::Header::try_from(bytes).map_err(|_| HeaderError::Malformed)?;
    Ok(match header.addresses {
        _ if header.command == v2::Command::Local => Parsed::Client(None),
        v2::Addresses::IPv4(a) => client(a.source_address.into(), a.source_port),
        v2::Addresses::IPv6(a) => client(a.source_address.into(), a.source_port),
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => Parsed::Client(None),
    })
}

fn client(ip: IpAddr, port: u16) -> Parsed {
    Parsed::Client(Some(SocketAddr::new(ip.to_canonical(), port)))
}

/// Whether a malformed request is a PROXY protocol header. The HTTP parser has already skipped the
/// empty line that starts a version 2 header.
pub(super) fn is_header(request: &[u8]) -> bool {
    request.starts_with(V1_PREFIX) || request.starts_with(&v2::PROTOCOL_PREFIX[2..])
}

/// The networks whose hosts may state a client address.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(Arc<[IpNet]>, Option<Arc<str>>);

impl FromIterator<IpNet> for TrustedProxies {
    fn from_iter<I: IntoIterator<Item = IpNet>>(networks: I) -> TrustedProxies {
        TrustedProxies(networks.into_iter().collect(), None)
    }
}

impl TrustedProxies {
    /// Reads `header` in place of `X-Forwarded-For`.
    pub fn with_header(self, header: Option<&str>) -> TrustedProxies {
        TrustedProxies(self.0, header.map(Into::into))
    }

    #[inline]
    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&ip))
    }

    /// Returns the client of a request that came from `peer`.
    ///
    /// Each proxy appends its own peer to `X-Forwarded-For`, so the client is the rightmost address
    /// that is not trusted. Entries to the left of that address, or of an invalid entry, may be
    /// forged and are never used. The port is 0 if the entry has none.
    pub fn client<'a>(
        &self,
        peer: SocketAddr,
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> SocketAddr {
        if !self.contains(peer.ip()) {
            return peer;
        }
        let header = self.1.as_deref().unwrap_or("x-forwarded-for");
        headers
            .filter(|(name, _)| name.eq_ignore_ascii_case(header.as_bytes()))
            .flat_map(|(_, value)| value.split(|byte| *byte == b','))
            .fold(None, |client, entry| match forwarded_address(entry) {
                Some(hop) if self.contains(hop.ip()) => client.or(Some(hop)),
                other => other,
            })
            .unwrap_or(peer)
    }
}

fn forwarded_address(entry: &[u8]) -> Option<SocketAddr> {
    let text = str::from_utf8(entry.trim_ascii()).ok()?;
    let (ip, port) = match text.parse::<SocketAddr>() {
        Ok(address) => (address.ip(), address.port()),
        Err(_) => (text.trim_matches(['[', ']']).parse().ok()?, 0),
    };
    Some(SocketAddr::new(ip.to_canonical(), port))
}

#[cfg(test)]
mod tests;
