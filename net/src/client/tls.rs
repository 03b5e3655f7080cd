//! TLS settings of the client. Loading them reads files, so it must not run on a reactor core.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SignatureScheme};

use super::trust::{Checks, Trust, Trusted, Verifier};

/// Trusted certificate authorities and an optional client certificate. Loaded once and shared by all cores.
#[derive(Clone)]
pub struct TlsClient {
    pub(crate) config: Arc<ClientConfig>,
    trusted: Arc<Trusted>,
}

/// The TLS settings could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// An additional CA certificate is not a valid PEM certificate.
    #[error("extra certificate authority {at}: {detail}")]
    ExtraAuthority {
        /// The index of the certificate, from 0.
        at: usize,
        /// The cause.
        detail: String,
    },
    /// The crypto provider does not offer the protocol versions.
    #[error("TLS versions: {0}")]
    Versions(#[from] rustls::Error),
}

/// A CA bundle, client certificate or private key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The named input has no usable certificate.
    #[error("{0} does not contain valid PEM certificates")]
    Certificate(&'static str),
    /// The key is missing, encrypted or malformed.
    #[error("key does not contain an unencrypted PEM private key")]
    Key,
    /// The key belongs to another certificate, or one of them has an unsupported format.
    #[error("cert must be an X.509 v3 certificate that matches key: {0}")]
    Identity(rustls::Error),
    /// The system's trust store cannot be used.
    #[error(transparent)]
    System(#[from] TlsError),
}

/// Clones are equal; separately loaded settings are not.
impl PartialEq for TlsClient {
    fn eq(&self, other: &TlsClient) -> bool {
        Arc::ptr_eq(&self.config, &other.config)
    }
}

impl TlsClient {
    /// Trusts only the authorities in `ca`, or the system's if it is `None` (which blocks).
    /// `identity` is the client certificate chain and its private key.
    pub fn from_pem(
        ca: Option<&[u8]>,
        identity: Option<(&[u8], &[u8])>,
    ) -> Result<TlsClient, PemError> {
        let mut client = match ca {
            Some(ca) => TlsClient::only(ca)
                .ok()
                .filter(|client| client.roots_count() > 0)
                .ok_or(PemError::Certificate("ca"))?,
            None => TlsClient::load(None)?,
        };
        if let Some((cert, key)) = identity {
            let config = Arc::make_mut(&mut client.config);
            let pair = parse_identity(cert, key)?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
        }
        Ok(client)
    }

    /// Trusts the system's certificate authorities and those in `extra_pem`.
    ///
    /// Blocks. A system without CA certificates is not an error (see [`TlsClient::roots_count`]): TLS calls
    /// then fail, but plain HTTP works.
    pub fn load(extra_pem: Option<&[u8]>) -> Result<TlsClient, TlsError> {
        let mut roots = Trusted::empty();
        let native = rustls_native_certs::load_native_certs();
        for error in &native.errors {
            tracing::warn!(%error, "cannot load the system's CA certificates");
        }
        let unusable = native
            .certs
            .into_iter()
            .filter_map(|own| roots.add(own).err())
            .count();
        if unusable > 0 {
            tracing::warn!(
                unusable,
                "ignoring system CA certificates that cannot be parsed"
            );
        }
        TlsClient::with_roots(roots, extra_pem)
    }

    /// Trusts only the authorities in `pem`.
    pub fn only(pem: &[u8]) -> Result<TlsClient, TlsError> {
        TlsClient::with_roots(Trusted::empty(), Some(pem))
    }

    fn with_roots(mut roots: Trusted, extra_pem: Option<&[u8]>) -> Result<TlsClient, TlsError> {
        for (at, certificate) in
            CertificateDer::pem_slice_iter(extra_pem.unwrap_or_default()).enumerate()
        {
            let certificate = certificate.map_err(|e| TlsError::ExtraAuthority {
                at,
                detail: e.to_string(),
            })?;
            roots
                .add(certificate)
                .map_err(|e| TlsError::ExtraAuthority {
                    at,
                    detail: e.to_string(),
                })?;
        }
        let trusted = Arc::new(roots);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Verifier::new(
                Trust::Loaded(Arc::clone(&trusted)),
                Checks::All,
            ))
            .with_no_client_auth();
        Ok(TlsClient {
            config: Arc::new(config),
            trusted,
        })
    }

    /// Verifies the chain that a server with this identity presents, but not its name.
    pub fn verify_chain(&self, identity: &crate::tls::Identity) -> Result<(), rustls::Error> {
        use rustls::client::danger::ServerCertVerifier;
        use rustls::pki_types::{ServerName, UnixTime};

        let verifier = Verifier::new(
            Trust::Loaded(Arc::clone(&self.trusted)),
            Checks::WithoutName,
        );
        let (chain, any_name) = (
            identity.chain(),
            ServerName::from(std::net::Ipv4Addr::UNSPECIFIED),
        );
        let verified =
            verifier.verify_server_cert(&chain[0], &chain[1..], &any_name, b"", UnixTime::now());
        verified.map(drop)
    }

    /// How many authorities are trusted.
    pub fn roots_count(&self) -> usize {
        self.trusted.count()
    }

    /// These settings, with other checks of the server's certificate.
    pub fn with_checks(&self, checks: Checks) -> ClientConfig {
        with_verifier(
            self,
            Verifier::new(Trust::Loaded(Arc::clone(&self.trusted)), checks),
        )
    }

    /// The settings, for a client on another runtime.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }
}

fn parse_identity(cert: &[u8], key: &[u8]) -> Result<CertifiedKey, PemError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(cert).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or(PemError::Certificate("cert"))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| PemError::Key)?;
    CertifiedKey::from_der(chain, key, &rustls::crypto::aws_lc_rs::default_provider())
        .map_err(PemError::Identity)
}

/// Settings that read their files at each handshake, so that a library that reconnects by itself
/// uses renewed certificates. The handshake blocks.
pub fn tls_from_files(
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
) -> io::Result<ClientConfig> {
    let empty = TlsClient::only(b"").map_err(io::Error::other)?;
    let mut config = with_verifier(&empty, Verifier::new(Trust::File(ca), Checks::All));
    if let Some((cert, key)) = identity {
        config.client_auth_cert_resolver = Arc::new(IdentityFiles { cert, key });
    }
    Ok(config)
}

fn with_verifier(client: &TlsClient, verifier: Arc<Verifier>) -> ClientConfig {
    let mut config = ClientConfig::clone(&client.config);
    config.dangerous().set_certificate_verifier(verifier);
    // A resumed session is not verified again.
    config.resumption = Resumption::disabled();
    config
}

pub(super) fn read_trusted(ca: Option<&Path>) -> io::Result<Arc<Trusted>> {
    let client = TlsClient::from_pem(ca.map(fs::read).transpose()?.as_deref(), None);
    Ok(client.map_err(io::Error::other)?.trusted)
}

#[derive(Debug)]
struct IdentityFiles {
    cert: PathBuf,
    key: PathBuf,
}

impl ResolvesClientCert for IdentityFiles {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let read = || {
            parse_identity(&fs::read(&self.cert)?, &fs::read(&self.key)?).map_err(io::Error::other)
        };
        let log = |error: &io::Error| tracing::warn!(%error, file = %self.cert.display(), "cannot load the client certificate");
        read().inspect_err(log).ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
