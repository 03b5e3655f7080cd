//! Reads and validates the files of `http.tls`. Blocking; never runs on a reactor core.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use ankusa_net::tls::{Identity, IdentityError};
use x509_parser::pem::Pem;
use zeroize::Zeroizing;

use super::TlsConfig;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The contents of the certificate and key files.
#[derive(PartialEq)]
pub struct PemFiles {
    paths: TlsConfig,
    cert: Zeroizing<Vec<u8>>,
    key: Zeroizing<Vec<u8>>,
}

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot read {}: {}", .0.display(), super::files::explain(.1))]
    Read(PathBuf, io::Error),
    #[error("{0} is larger than 1 MiB")]
    TooLarge(PathBuf),
    #[error(
        "cannot use {cert} with {key} ({cause}); expected a PEM chain that starts with the server \
         certificate, and the unencrypted PEM key of that certificate"
    )]
    Invalid {
        cert: PathBuf,
        key: PathBuf,
        cause: Box<IdentityError>,
    },
}

impl PemFiles {
    pub fn read(paths: &TlsConfig) -> Result<PemFiles, CertificateError> {
        Ok(PemFiles {
            paths: paths.clone(),
            cert: read(&paths.cert)?,
            key: read(&paths.key)?,
        })
    }

    /// The contents of one file that has both the chain and the key.
    pub fn combined(paths: &TlsConfig, pem: &str) -> PemFiles {
        PemFiles {
            paths: paths.clone(),
            cert: Zeroizing::new(pem.into()),
            key: Zeroizing::new(pem.into()),
        }
    }

    pub fn parse(&self) -> Result<Identity, CertificateError> {
        Identity::from_pem(&self.cert, &self.key).map_err(|cause| CertificateError::Invalid {
            cert: self.paths.cert.clone(),
            key: self.paths.key.clone(),
            cause: Box::new(cause),
        })
    }

    /// When the server certificate expires, in seconds since 1970.
    pub fn expiry_s(&self) -> Option<u64> {
        self.validity_s().map(|validity| validity.end)
    }

    pub fn validity_s(&self) -> Option<std::ops::Range<u64>> {
        let mut blocks = Pem::iter_from_buffer(&self.cert).map_while(Result::ok);
        let leaf = blocks.find(|block| block.label == "CERTIFICATE")?;
        let validity = leaf.parse_x509().ok()?.validity().clone();
        let start_s = validity.not_before.timestamp().try_into().unwrap_or(0);
        Some(start_s..validity.not_after.timestamp().try_into().ok()?)
    }
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, CertificateError> {
    let mut bytes = Zeroizing::new(Vec::new());
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(len) if len as u64 > FILE_BYTES_MAX => Err(CertificateError::TooLarge(path.into())),
        Ok(_) => Ok(bytes),
        Err(error) => Err(CertificateError::Read(path.into(), error)),
    }
}
