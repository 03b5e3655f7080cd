//! Verifies server certificates.
//!
//! The library refuses a server certificate that is also a CA, which is what `openssl req -x509`
//! makes. Here, one that is identical to a trusted certificate needs only valid dates and the name.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::tls::read_trusted;
use crate::tls::has_common_name;

/// What is verified of a server's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checks {
    /// Its issuer, its dates and its name.
    #[default]
    All,
    /// Its issuer and its dates.
    WithoutName,
    /// Nothing. Only for a connection that may also be unencrypted.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Trusted {
    roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Trusted {
    pub(super) fn empty() -> Trusted {
        Trusted {
            roots: RootCertStore::empty(),
            certificates: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.roots.add(certificate.clone())?;
        self.certificates.push(certificate);
        Ok(())
    }

    pub(super) fn count(&self) -> usize {
        self.roots.len()
    }
}

#[derive(Debug)]
pub(super) enum Trust {
    Loaded(Arc<Trusted>),
    /// A file, or else the system's certificates, read at each handshake.
    File(Option<PathBuf>),
}

#[derive(Debug)]
pub(super) struct Verifier {
    trust: Trust,
    checks: Checks,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(trust: Trust, checks: Checks) -> Arc<Verifier> {
        let algorithms = crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
        Arc::new(Verifier {
            trust,
            checks,
            algorithms,
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trusted = match &self.trust {
            _ if self.checks == Checks::Nothing => return Ok(ServerCertVerified::assertion()),
            Trust::Loaded(trusted) => Arc::clone(trusted),
            Trust::File(ca) => read_trusted(ca.as_deref()).map_err(|error| {
                Error::General(format!("cannot load the CA certificates: {error}"))
            })?,
        };
        let parsed = ParsedCertificate::try_from(leaf)?;
        let mut needs_name = self.checks == Checks::All;
        if trusted.certificates.iter().any(|own| own[..] == leaf[..]) {
            let (_, fields) = x509_parser::parse_x509_certificate(leaf)
                .map_err(|_| CertificateError::BadEncoding)?;
            let (validity, now_s) = (fields.validity(), now.as_secs() as i64);
            if now_s < validity.not_before.timestamp() {
                return Err(CertificateError::NotValidYet.into());
            }
            if now_s > validity.not_after.timestamp() {
                return Err(CertificateError::Expired.into());
            }
            needs_name &= !has_common_name(&fields, &name.to_str());
        } else {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &trusted.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        if needs_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
