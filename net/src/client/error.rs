//! The errors of the HTTP client.

use std::io;

use super::response::ResponseError;

/// Why a call got no response. Each variant states whether the server may have processed the request.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Not sent: the connection failed.
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    /// Not sent: connecting timed out.
    #[error("connecting timed out after {0} ms")]
    ConnectTimeout(u64),
    /// Not sent: the TLS handshake failed, or the certificate is not trusted.
    #[error("TLS: {0}")]
    Tls(io::Error),
    /// Not sent: the client has no TLS settings.
    #[error("TLS is not configured")]
    NoTls,
    /// Not sent: the host is neither a valid DNS name nor an IP address.
    #[error("the host is not a valid TLS server name")]
    HostName,
    /// Not sent: the connection limit is reached.
    #[error("too many connections")]
    TooManyConnections,
    /// Possibly processed: the response head did not arrive before the timeout.
    #[error("no response after {0} ms")]
    Timeout(u64),
    /// Possibly processed: the connection broke.
    #[error("HTTP: {0}")]
    Broken(io::Error),
    /// Possibly processed: the server closed the connection.
    #[error("HTTP: connection closed before message completed")]
    Closed,
    /// Possibly processed: the response is not valid.
    #[error("HTTP: {0}")]
    Response(#[from] ResponseError),
}
