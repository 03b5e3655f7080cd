//! The handler's proxy. With TLS, it can get the certificate of another name.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ankusa_harness::free_address;
use anyhow::Result;

use crate::fleet::servers::{Server, nginx};

/// Shorter than a real proxy's, as the incidents are.
const TIMEOUT: Duration = Duration::from_secs(9);
pub(super) const RIGHT_NAME: &str = "127.0.0.1";
pub(super) const WRONG_NAME: &str = "other.invalid";

pub(super) struct Proxy {
    dir: PathBuf,
    site: nginx::Site,
    server: Option<Server>,
}

impl Proxy {
    pub(super) fn start(dir: &Path, handler: SocketAddr, has_tls: bool) -> Result<Proxy> {
        let mut proxy = Proxy {
            dir: dir.into(),
            site: nginx::Site {
                address: free_address()?,
                handler,
                timeout: TIMEOUT,
                identity: None,
            },
            server: None,
        };
        if !has_tls {
            proxy.server = Some(nginx::start(dir, &proxy.site)?);
            return Ok(proxy);
        }
        fs::create_dir_all(dir)?;
        let mut trusted = String::new();
        for name in [RIGHT_NAME, WRONG_NAME] {
            let key = rcgen::KeyPair::generate()?;
            let mut params = rcgen::CertificateParams::new([name.into()])?;
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, name);
            let certificate = params.self_signed(&key)?.pem();
            trusted += &certificate;
            fs::write(
                dir.join(format!("{name}.pem")),
                certificate + &key.serialize_pem(),
            )?;
        }
        fs::write(proxy.trusted_file(), trusted)?;
        proxy.present(RIGHT_NAME)?;
        Ok(proxy)
    }

    /// The certificates of both names.
    pub(super) fn trusted_file(&self) -> PathBuf {
        self.dir.join("trusted.crt")
    }

    /// Restarts it with the certificate of `name`.
    pub(super) fn present(&mut self, name: &str) -> Result<()> {
        self.server = None;
        self.site.identity = Some(self.dir.join(format!("{name}.pem")));
        self.server = Some(nginx::start(&self.dir, &self.site)?);
        Ok(())
    }

    pub(super) fn origin(&self) -> String {
        let scheme = if self.site.identity.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{}", self.site.address)
    }
}
