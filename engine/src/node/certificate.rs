//! Reloads the certificate of a port when its files change. Runs on its own thread.
//!
//! Compares contents, so it notices a rewrite, a rename and a changed symlink alike. Invalid files
//! never replace the certificate in use.

use std::sync::Arc;
use std::time::Duration;

use ankusa_config::acme::Acme;
use ankusa_config::{CertificateError, PemFiles, TlsConfig};
use ankusa_health::uptime::Uptime;
use ankusa_net::tls::CurrentIdentity;
use ankusa_runtime::metrics::{Metric, Registry};

use super::acme::{self, AcmeError, Renewal};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The certificate in use and the files it came from.
pub(super) struct Certificate {
    paths: TlsConfig,
    files: PemFiles,
    pub(super) identity: CurrentIdentity,
    pub(super) renewal: Option<Renewal>,
}

/// Loads the certificate of the admin or pull port, if it has one, and starts its reload thread.
pub(super) fn watch_optional(
    key: &'static str,
    paths: Option<&TlsConfig>,
) -> std::io::Result<Option<CurrentIdentity>> {
    let Some(paths) = paths else {
        return Ok(None);
    };
    let certificate = Certificate::load(paths).map_err(std::io::Error::other)?;
    let identity = certificate.identity.clone();
    certificate.watch(key, None, None).map(|()| Some(identity))
}

impl Certificate {
    pub(super) fn load(paths: &TlsConfig) -> Result<Certificate, CertificateError> {
        let files = PemFiles::read(paths)?;
        Ok(Certificate {
            paths: paths.clone(),
            identity: files.parse()?.into(),
            files,
            renewal: None,
        })
    }

    /// Like `load`, but the file can be missing or invalid, because the node then orders a certificate.
    pub(super) fn automatic(paths: &TlsConfig, settings: &Acme) -> Result<Certificate, AcmeError> {
        let files = match Certificate::load(paths) {
            Ok(stored) => stored.files,
            Err(_) => acme::placeholder(settings, paths)?,
        };
        Ok(Certificate {
            paths: paths.clone(),
            identity: files.parse()?.into(),
            files,
            renewal: Some(Renewal::load(settings, paths)),
        })
    }

    /// Starts the reload thread, which ends with the process.
    pub(super) fn watch(
        mut self,
        key: &'static str,
        registry: Option<Arc<Registry>>,
        uptime: Option<Arc<Uptime>>,
    ) -> std::io::Result<()> {
        let mut logged = None;
        let watch = move || loop {
            if let Some(renewal) = &mut self.renewal {
                renewal.synchronize_if_due();
            }
            let error = self.reload(key).err().map(|error| error.to_string());
            let is_missing = error.is_some() && self.renewal.is_some();
            if error != logged
                && !is_missing
                && let Some(error) = &error
            {
                tracing::warn!("{key}: keeping the previous certificate: {error}");
            }
            logged = error;
            let validity = self.files.validity_s().filter(|_| !is_missing);
            if let Some(registry) = &registry {
                let end_s = validity.as_ref().map_or(0, |validity| validity.end);
                registry.node_set(Metric::IngestCertificateEnd, end_s);
            }
            if let Some(uptime) = &uptime {
                let otherwise = if is_missing { 0..0 } else { 0..u64::MAX };
                uptime.set_certificate(validity.clone().unwrap_or(otherwise));
            }
            if let Some(renewal) = &mut self.renewal {
                renewal.check(&self.identity, validity);
            }
            std::thread::sleep(CHECK_INTERVAL);
        };
        std::thread::Builder::new()
            .name("tls-reload".into())
            .spawn::<_, ()>(watch)
            .map(drop)
    }

    fn reload(&mut self, key: &str) -> Result<(), CertificateError> {
        let files = PemFiles::read(&self.paths)?;
        if files != self.files {
            self.identity.replace(files.parse()?);
            self.files = files;
            tracing::info!("{key}: reloaded {}", self.paths.cert.display());
        }
        Ok(())
    }
}
