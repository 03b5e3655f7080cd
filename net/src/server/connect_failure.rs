//! Why a client could not send its first request. Pure.

use std::mem::{Discriminant, discriminant};

use rustls::{AlertDescription, PeerIncompatible};

use super::{TransportError, proxy};

/// A mismatch between a client and the port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The client sent an alert about the certificate.
    CertificateRejected,
    /// The client asked for a name that the certificate lacks, and sent no request. Many clients send no alert for that.
    WrongName,
    /// The client offered no TLS version, cipher suite or signature scheme that the server has. The values tell these
    /// reasons apart.
    Incompatible(Option<Discriminant<PeerIncompatible>>),
    /// The client sent a request without TLS to a port with TLS.
    PlainRequest,
    /// The client began a TLS handshake on a port without TLS.
    TlsOnPlainPort,
    /// A trusted proxy sent no valid PROXY protocol header.
    MissingProxyHeader,
    /// The PROXY protocol is off, or the peer is not trusted.
    UnexpectedProxyHeader,
    /// A timeout, or invalid data.
    Other,
}

impl ConnectFailure {
    /// `first_bytes` is what the client sent in place of TLS. A plain request counts as such only if `is_served` accepts
    /// its path.
    pub(super) fn of(
        error: &TransportError,
        first_bytes: &[u8],
        is_served: impl FnOnce(&[u8]) -> bool,
    ) -> ConnectFailure {
        use AlertDescription::{
            BadCertificate, CertificateExpired, CertificateRevoked, CertificateUnknown, UnknownCA,
            UnsupportedCertificate,
        };
        use rustls::Error::{AlertReceived, NoApplicationProtocol};

        let cause = match error {
            TransportError::ProxyHeader(_) => return ConnectFailure::MissingProxyHeader,
            TransportError::UnexpectedProxyHeader => return ConnectFailure::UnexpectedProxyHeader,
            TransportError::Tls(cause) if cause.kind() == std::io::ErrorKind::Unsupported => {
                return ConnectFailure::TlsOnPlainPort;
            }
            TransportError::Tls(cause) => cause.get_ref().and_then(|inner| inner.downcast_ref()),
        };
        // A version 2 header starts with an empty line.
        let start = first_bytes.strip_prefix(b"\r\n").unwrap_or(first_bytes);
        match cause {
            Some(AlertReceived(
                BadCertificate
                | CertificateExpired
                | CertificateRevoked
                | CertificateUnknown
                | UnknownCA
                | UnsupportedCertificate,
            )) => ConnectFailure::CertificateRejected,
            Some(rustls::Error::PeerIncompatible(why)) => {
                ConnectFailure::Incompatible(Some(discriminant(why)))
            }
            Some(NoApplicationProtocol) => ConnectFailure::Incompatible(None),
            _ if proxy::is_header(start) => ConnectFailure::UnexpectedProxyHeader,
            _ if path_in(start).is_some_and(is_served) => ConnectFailure::PlainRequest,
            _ => ConnectFailure::Other,
        }
    }
}

/// The path in a request line.
fn path_in(request: &[u8]) -> Option<&[u8]> {
    let target = request.split(|byte| *byte == b' ').nth(1)?;
    target.split(|byte| *byte == b'?').next()
}
