//! The certificate and key of a TLS server, and their replacement at run time.
//!
//! [`Identity::from_pem`] does no I/O but takes milliseconds, so do not call it on a busy reactor core. A
//! replaced identity applies to new connections. Client certificates are not requested.

use std::rc::Rc;
use std::sync::{Arc, PoisonError, RwLock};

use futures_rustls::TlsAcceptor;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

/// The ALPN identifier of HTTP/2.
pub(crate) const ALPN_HTTP2: &[u8] = b"h2";

/// A certificate chain with its key. Cheap to clone, and can be sent to other cores.
#[derive(Clone)]
pub struct Identity {
    config: Arc<ServerConfig>,
    /// Never empty.
    chain: Arc<[CertificateDer<'static>]>,
}

/// Certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The certificate file is invalid.
    #[error("certificate: {0}")]
    Certificate(String),
    /// The key file is invalid.
    #[error("private key: {0}")]
    Key(String),
    /// The certificate and key do not match, or their type is not supported.
    #[error("certificate and key: {0}")]
    Pair(rustls::Error),
}

impl Identity {
    /// Reads a PEM chain (leaf first) and its PEM key.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Identity, IdentityError> {
        let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(chain)
            .collect::<Result<_, _>>()
            .map_err(|e| IdentityError::Certificate(e.to_string()))?;
        if chain.is_empty() {
            return Err(IdentityError::Certificate(
                "the file contains no PEM certificate".to_owned(),
            ));
        }
        let key =
            PrivateKeyDer::from_pem_slice(key).map_err(|e| IdentityError::Key(e.to_string()))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(IdentityError::Pair)?
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key)
            .map_err(IdentityError::Pair)?;
        config.alpn_protocols = vec![ALPN_HTTP2.to_vec(), b"http/1.1".to_vec()];
        Ok(Identity {
            config: Arc::new(config),
            chain: chain.into(),
        })
    }

    /// The certificates that clients get, leaf first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Whether the certificate is for this host name or address.
    pub fn has_name(&self, host: &str) -> bool {
        let leaf = &self.chain[0];
        let is_listed = ParsedCertificate::try_from(leaf).is_ok_and(|parsed| {
            ServerName::try_from(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        });
        is_listed
            || parse_x509_certificate(leaf).is_ok_and(|(_, fields)| has_common_name(&fields, host))
    }
}

/// As in libpq and curl, the common name counts if there are no alternative names.
pub(crate) fn has_common_name(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let mut names = certificate
        .subject()
        .iter_common_name()
        .flat_map(|own| own.as_str());
    matches!(certificate.subject_alternative_name(), Ok(None))
        && names.any(|own| own.eq_ignore_ascii_case(host))
}

/// The identity presented to new connections. Clones share it, also across threads.
#[derive(Clone)]
pub struct CurrentIdentity(Arc<RwLock<Identity>>);

impl From<Identity> for CurrentIdentity {
    fn from(identity: Identity) -> CurrentIdentity {
        CurrentIdentity(Arc::new(RwLock::new(identity)))
    }
}

impl CurrentIdentity {
    /// Creates a handle that initially presents `identity`.
    pub fn new(identity: Identity) -> Rc<CurrentIdentity> {
        Rc::new(identity.into())
    }

    /// Presents `identity` from the next connection on.
    pub fn replace(&self, identity: Identity) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = identity;
    }

    /// The identity that new connections get.
    pub fn get(&self) -> Identity {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Changes the TLS settings of new connections, until the identity is replaced.
    pub fn edit(&self, edit: impl FnOnce(&mut ServerConfig)) {
        let mut identity = self.get();
        edit(Arc::make_mut(&mut identity.config));
        self.replace(identity);
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.get().config)
    }

    /// An acceptor for a server that does not speak HTTP/2.
    pub(crate) fn http1_acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.http1_config())
    }

    /// The current TLS settings for an HTTP/1.1 server on another runtime.
    pub fn http1_config(&self) -> Arc<ServerConfig> {
        let mut config = Arc::unwrap_or_clone(self.get().config);
        config.alpn_protocols.retain(|name| name != ALPN_HTTP2);
        Arc::new(config)
    }
}
