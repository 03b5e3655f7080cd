//! Per-endpoint connection settings: TLS material and an HTTP proxy.
//!
//! Every proxied connection is a `CONNECT` tunnel (RFC 9110, section 9.3.6), also for plain HTTP.
//! The caller thus chooses the address that is reached, the `Host` header is unchanged, and a
//! refusal by the proxy cannot be mistaken for the endpoint's response. Runs on a reactor core.

use std::io;
use std::net::SocketAddr;

use futures_lite::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use hyper::header::HeaderValue;

use super::{Destination, TlsClient};

/// Limits of the proxy's response to `CONNECT`.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;
const RESPONSE_HEADERS_MAX: usize = 64;

/// How connections are made. Only calls with equal routes share a connection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Route {
    /// Replaces the client's default TLS settings.
    pub tls: Option<TlsClient>,
    /// The proxy to tunnel through.
    pub proxy: Option<Proxy>,
}

/// An HTTP proxy.
#[derive(Clone, Debug, PartialEq)]
pub struct Proxy {
    /// The proxy's address.
    pub address: SocketAddr,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<HeaderValue>,
    /// Requests the tunnel by [`Destination::host`]; [`Destination::ip`] is then not used.
    pub resolves_host: bool,
}

#[derive(Debug, thiserror::Error)]
enum TunnelError {
    #[error("CONNECT {target} was refused with status {status}")]
    Refused { target: String, status: u16 },
    #[error("connection closed before the response to CONNECT")]
    Closed,
    #[error("the response to CONNECT is larger than {RESPONSE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the response to CONNECT is not HTTP: {0}")]
    Malformed(#[from] httparse::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Proxy {
    /// Turns a new connection to the proxy into a tunnel to `to`. The caller limits the time.
    pub(super) async fn open_tunnel(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: &Destination,
    ) -> io::Result<()> {
        let target = match self.resolves_host {
            true => format!("{}:{}", to.host, to.port),
            false => SocketAddr::new(to.ip, to.port).to_string(),
        };
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
        if let Some(value) = &self.authorization {
            request.extend([b"Proxy-Authorization: ", value.as_bytes(), b"\r\n"].concat());
        }
        request.extend(b"\r\n");
        stream.write_all(&request).await?;
        match read_status(stream).await.map_err(io::Error::other)? {
            200..=299 => Ok(()),
            status => Err(io::Error::other(TunnelError::Refused { target, status })),
        }
    }
}

/// Reads a response head. No tunnel data can follow it yet: in HTTP and TLS the client sends first.
async fn read_status(stream: &mut (impl AsyncRead + Unpin)) -> Result<u16, TunnelError> {
    let (mut buffer, mut len) = (vec![0; RESPONSE_BYTES_MAX], 0);
    while len < buffer.len() {
        match stream.read(&mut buffer[len..]).await? {
            0 => return Err(TunnelError::Closed),
            read => len += read,
        }
        let mut headers = [httparse::EMPTY_HEADER; RESPONSE_HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        if response.parse(&buffer[..len])?.is_complete() {
            return Ok(response.code.unwrap_or_default());
        }
    }
    Err(TunnelError::TooLarge)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;

    #[test]
    fn response_may_arrive_in_pieces_but_must_be_complete_and_small() {
        let read = |first: &[u8], second: &[u8]| block_on(read_status(&mut first.chain(second)));
        let whole = b"HTTP/1.0 200 Connection established\r\nVia: x\r\n\r\n";
        for cut in 0..whole.len() {
            assert!(matches!(read(&whole[..cut], &whole[cut..]), Ok(200)));
            assert!(matches!(read(&whole[..cut], b""), Err(TunnelError::Closed)));
        }
        let endless = read(b"HTTP/1.1 200 OK\r\nx: ", &[b'a'; RESPONSE_BYTES_MAX]);
        assert!(matches!(endless, Err(TunnelError::TooLarge)));
        assert!(matches!(
            read(b"SSH-2.0\r\n", b""),
            Err(TunnelError::Malformed(_))
        ));
    }
}
