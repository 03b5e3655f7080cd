//! The URL and TLS settings of a database or broker.

use ankusa_brokers::producer::SendError;
use ankusa_net::client::{Checks, PemError, TlsClient};

use super::excerpt;
use crate::areas::delivery::read_pem_key;
use crate::problem::Fault;
use crate::values::Reader;
use crate::{REDACTED, Secret};

/// A URL scheme, its default port, and whether it requires TLS.
pub(super) type Scheme = (&'static str, u16, bool);

/// All texts are percent-decoded.
#[derive(Clone, Debug, Default)]
pub struct Server {
    pub host: String,
    /// `host:port`.
    pub address: String,
    pub user: String,
    pub password: Option<Secret>,
    /// Without the leading slash.
    pub path: String,
    pub uses_tls: bool,
    /// The contents of `tls.ca`, `tls.cert` and `tls.key`.
    pub pem: [Option<Secret>; 3],
    pub checks: Checks,
}

impl Server {
    /// An error of the connection.
    pub fn failed(&self, cause: impl std::fmt::Display) -> SendError {
        SendError::Connect(excerpt(&format!("{}: {cause}", self.address)))
    }

    /// Reads `url` and `tls`. `read_query` applies the URL's query, or says why it is invalid.
    pub(super) fn read(
        r: &Reader<'_>,
        schemes: &[Scheme],
        read_query: impl FnOnce(&str, &mut Server) -> Result<(), &'static str>,
    ) -> Server {
        Server::read_url(r, r.text_opt("url"), schemes, read_query)
    }

    /// Like [`Server::read`], with `url` in place of the key's value.
    pub(super) fn read_url(
        r: &Reader<'_>,
        url: Option<String>,
        schemes: &[Scheme],
        read_query: impl FnOnce(&str, &mut Server) -> Result<(), &'static str>,
    ) -> Server {
        let parsed = url.map(|url| Server::parse(&url, schemes, read_query));
        let mut server = match parsed {
            Some(Ok(server)) => server,
            Some(Err(why)) => {
                let (scheme, port, _) = schemes[0];
                let want = format!("a URL such as {scheme}://user:password@host:{port}/: {why}");
                r.fault(
                    "url",
                    Fault::NotValid {
                        got: "its value".into(),
                        want,
                    },
                );
                Server::default()
            }
            None => Server::default(),
        };
        let tls = r.at("tls");
        let fault = |why: &str| tls.fault("", Fault::Rule(why.into()));
        if server.uses_tls && !tls.boolean("enabled") {
            fault("cannot be disabled, because the URL requires TLS");
        }
        server.uses_tls |= tls.present() && tls.boolean("enabled");
        for (pem, key) in server.pem.iter_mut().zip(["ca", "cert", "key"]) {
            if pem.is_none() {
                *pem = read_pem_key(&tls, key);
            } else if tls.has(key) {
                tls.fault(key, Fault::Rule("the URL names this file too".into()));
            }
        }
        let has = |index: usize, key| server.pem[index].is_some() || tls.has(key);
        if has(1, "cert") != has(2, "key") {
            fault("a client certificate requires both cert and key");
        } else if server.pem.iter().any(Option::is_some)
            && let Err(error) = server.tls_client()
        {
            fault(&error.to_string());
        }
        server
    }

    fn parse(
        text: &str,
        schemes: &[Scheme],
        read_query: impl FnOnce(&str, &mut Server) -> Result<(), &'static str>,
    ) -> Result<Server, &'static str> {
        const INVALID: &str =
            "it needs one host, and special characters in the password must be percent-encoded";
        if text.contains(REDACTED) {
            return Err("print-config shows a placeholder for it; replace it with the real URL");
        }
        let url = url::Url::parse(text).map_err(|_| INVALID)?;
        let scheme = schemes.iter().find(|(name, ..)| *name == url.scheme());
        let &(_, port, is_tls) = scheme.ok_or("it has another scheme")?;
        let host = url.host_str().filter(|host| !host.contains([',', '%']));
        let is_split = url.fragment().is_some() || url.path().contains('@');
        let host = host.filter(|_| !is_split).ok_or(INVALID)?;
        let decode = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy();
        let mut server = Server {
            host: host.trim_matches(['[', ']']).into(),
            address: format!("{host}:{}", url.port().unwrap_or(port)),
            user: decode(url.username()).into(),
            password: url.password().map(|text| Secret::from(&*decode(text))),
            path: decode(url.path().strip_prefix('/').unwrap_or_default()).into(),
            uses_tls: is_tls,
            ..Server::default()
        };
        if let Some(query) = url.query() {
            read_query(query, &mut server)?;
        }
        Ok(server)
    }

    pub(super) fn secrets(&self) -> Vec<&Secret> {
        self.password
            .iter()
            .chain(self.pem.iter().flatten())
            .collect()
    }

    pub fn tls_client(&self) -> Result<TlsClient, PemError> {
        let [ca, cert, key] = self
            .pem
            .each_ref()
            .map(|pem| pem.as_ref().map(Secret::expose));
        TlsClient::from_pem(ca, cert.zip(key))
    }
}

/// The scheme and the hosts of a server's URL, followed by a placeholder for the rest. `None` if it is malformed,
/// because a password with a special character could then be taken for a host.
pub(crate) fn shown_url(text: &str) -> Option<String> {
    let (scheme, _) = text.split_once("://")?;
    let urls = match scheme {
        "postgres" | "postgresql" => super::postgres::hosts::split(text).ok()?,
        "redis" | "rediss" | "amqp" | "amqps" => vec![text.into()],
        _ => return None,
    };
    let address = |text: &String| {
        let url = url::Url::parse(text).ok()?;
        let rest = &url[url::Position::BeforePath..];
        let address = &url[url::Position::BeforeHost..url::Position::AfterPort];
        // The parser accepts a host such as `db;password=secret`.
        let is_address = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
        let is_plain = !address.is_empty() && address.chars().all(is_address);
        (is_plain && !rest.contains(['@', '#'])).then(|| address.to_owned())
    };
    let addresses = urls.iter().map(address).collect::<Option<Vec<_>>>()?;
    Some(format!("{scheme}://{}/{REDACTED}", addresses.join(",")))
}

/// For a URL that has no parameters.
pub(super) fn no_query(_: &str, _: &mut Server) -> Result<(), &'static str> {
    Err("parameters after ? are not supported")
}
