//! Sends one request to a port of this host, with the PROXY header and TLS that it requires.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::Config;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// Where to call a listener: a wildcard address is reached over loopback.
pub fn local_address(ip: IpAddr, port: u16) -> SocketAddr {
    let ip = match ip {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, port)
}

/// Sends `request` to the ingest port at `to`, and returns the status and body of the response.
pub(super) fn send(config: &Config, to: SocketAddr, request: &[u8]) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let from = stream.local_addr()?.ip();
    if config.http.proxy_protocol
        && config
            .http
            .trusted_proxies
            .iter()
            .any(|network| network.contains(&from))
    {
        stream.write_all(b"PROXY UNKNOWN\r\n")?;
    }
    match &config.http.tls {
        Some(tls) => exchange_pinned(stream, &tls.cert, request, RESPONSE_BYTES_MAX),
        None => exchange(stream, request, RESPONSE_BYTES_MAX),
    }
}

/// Encodes an HTTP/1.1 request with `connection: close`. The caller must have validated the method, target and
/// headers.
pub fn encode(
    method: &str,
    target: &str,
    headers: impl IntoIterator<Item = (impl std::fmt::Display, impl std::fmt::Display)>,
    body: &[u8],
) -> Vec<u8> {
    let mut head = format!("{method} {target} HTTP/1.1\r\n");
    for (name, value) in headers {
        head += &format!("{name}: {value}\r\n");
    }
    head += &format!(
        "content-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// Sends a request over TLS to a server that must present the certificate in `cert_file`.
pub fn exchange_pinned(
    stream: TcpStream,
    cert_file: &Path,
    request: &[u8],
    bytes_max: u64,
) -> io::Result<(u16, String)> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let client = tls_client(cert_file, stream.peer_addr()?)?;
    exchange(StreamOwned::new(client, stream), request, bytes_max)
}

fn exchange(
    mut stream: impl Read + Write,
    request: &[u8],
    bytes_max: u64,
) -> io::Result<(u16, String)> {
    // The node can respond and close before it has read the body, so a response overrides an error.
    let written = stream.write_all(request).and_then(|()| stream.flush());
    let mut bytes = Vec::new();
    let read = stream.take(bytes_max).read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes);
    let response = text.split_once("\r\n\r\n").and_then(|(head, body)| {
        Some((
            head.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?,
            body.to_owned(),
        ))
    });
    response.ok_or_else(|| {
        written
            .and(read)
            .err()
            .unwrap_or_else(|| io::Error::other("no HTTP response"))
    })
}

fn tls_client(cert_file: &Path, to: SocketAddr) -> io::Result<ClientConnection> {
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let unreadable =
        |error| io::Error::other(format!("cannot read {}: {error}", cert_file.display()));
    let pinned = Pinned {
        certificate: CertificateDer::from_pem_file(cert_file).map_err(unreadable)?,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let config = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(pinned))
        .with_no_client_auth();
    ClientConnection::new(Arc::new(config), to.ip().into()).map_err(io::Error::other)
}

/// Accepts only the configured certificate. It names the public host, not the local address, so the
/// usual name check would fail.
#[derive(Debug)]
struct Pinned {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match leaf[..] == self.certificate[..] {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(Error::General(
                "the server's certificate differs from the configured tls.cert".into(),
            )),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, cert, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, cert, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
