//! `http.acme.*`: automatic certificates for the ingest port.

use std::path::PathBuf;

use super::TlsConfig;
use crate::key::Key;
use crate::problem::Fault;
use crate::text::{self, Rule, rule};
use crate::values::Reader;

pub const DEFAULT_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";
const DOMAINS_MAX: usize = 25;

pub(super) static DOMAIN: Rule = rule("a domain name such as hooks.example.com", "", |name| {
    match rustls::pki_types::DnsName::try_from(name) {
        Ok(_) if !name.ends_with('.') => Ok(()),
        _ => Err("without a scheme, port, wildcard or final dot"),
    }
});

static DIRECTORY: Rule = rule("an https URL", "", |url| {
    match url.starts_with("https://") && url.parse::<http::Uri>().is_ok() {
        true => Ok(()),
        false => Err(""),
    }
});

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::map("http.acme", "Enables [HTTPS with automatic certificates](../operate/production.md#https), and accepts the CA's terms."),
    Key::texts("http.acme.domains", &DOMAIN, "Up to 25 names. Port 443 of each must reach the ingest port.").required(),
    Key::text("http.acme.email", &text::FIELD, "The contact address for the CA."),
    Key::text("http.acme.directory", &DIRECTORY, "The CA's directory URL.").or(DEFAULT_DIRECTORY),
    Key::text("http.acme.ca", &text::PATH, "PEM file of the certificates that verify `directory`. Default: the system's."),
];

#[derive(Clone, Debug, PartialEq)]
pub struct Acme {
    /// In lower case.
    pub domains: Vec<String>,
    pub email: Option<String>,
    pub directory: String,
    pub ca: Option<PathBuf>,
}

impl Acme {
    pub fn read(root: &Reader<'_>) -> Option<Acme> {
        let acme = root.at("http").at("acme");
        if !acme.present() {
            return None;
        }
        if root.at("http").at("tls").present() {
            acme.fault("", Fault::Rule("cannot be combined with http.tls".into()));
        }
        let domains = acme.texts("domains").unwrap_or_default();
        if !(1..=DOMAINS_MAX).contains(&domains.len()) && !root.values.faulty("http.acme.domains") {
            let why = format!("must have 1 to {DOMAINS_MAX} names");
            acme.fault("domains", Fault::Rule(why));
        }
        Some(Acme {
            domains: domains.iter().map(|name| name.to_lowercase()).collect(),
            email: acme.text_opt("email"),
            directory: acme.text("directory"),
            ca: acme.text_opt("ca").map(PathBuf::from),
        })
    }
}

/// The chain and its key share a file, so that one rename replaces both.
pub(super) fn tls_files(root: &Reader<'_>) -> Option<TlsConfig> {
    let file = PathBuf::from(root.text("node.data_dir")).join("acme/certificate.pem");
    root.at("http").at("acme").present().then(|| TlsConfig {
        cert: file.clone(),
        key: file,
    })
}

#[cfg(test)]
mod tests {
    use crate::{Env, load_bytes};

    #[test]
    fn mistakes_name_their_cause() {
        for (rest, expected) in [
            ("['*.a.test'] } }", "wildcard"),
            ("['https://a.test'] } }", "without a scheme"),
            ("[] } }", "http.acme.domains"),
            ("[a.test], directory: 'http://ca' } }", "an https URL"),
            ("[a.test] }, tls: { cert: a, key: b } }", "with http.tls"),
        ] {
            let yaml = format!("http: {{ acme: {{ domains: {rest}");
            let error = load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default()).err();
            let text = error.map(|error| error.to_string()).unwrap_or_default();
            assert!(text.contains(expected), "{rest}: {text}");
        }
    }
}
