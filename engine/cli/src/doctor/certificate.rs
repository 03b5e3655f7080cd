//! Checks the certificate of `http.tls` as a sender would: its dates, its name and its chain.

use ankusa_config::{Config, PemFiles};
use ankusa_net::client::TlsClient;
use ankusa_net::tls::Identity;
use ankusa_runtime::text::time;
use rustls::{CertificateError, Error};
use x509_parser::parse_x509_certificate;

use super::Check;

const NAME: &str = "http.tls";

/// `None` without a usable certificate, which the check of the files reports.
pub(super) fn check(config: &Config) -> Option<Check> {
    let files = PemFiles::read(config.http.tls.as_ref()?).ok()?;
    let end_s = files.expiry_s()?;
    let validity = format!("the certificate is valid until {}", time(end_s * 1000));
    if end_s as i64 <= jiff::Timestamp::now().as_second() {
        return Some(Check::failed(NAME, validity));
    }
    let identity = files.parse().ok()?;
    let wrong_name = public_host(config).filter(|host| !identity.has_name(host));
    let wrong_name = wrong_name.map(|host| format!("it lacks the name {host} of http.public_url"));
    // A proxy can present another certificate to the senders.
    let has_failed = wrong_name.is_some() && config.http.trusted_proxies.is_empty();
    let faults = Vec::from_iter(wrong_name.into_iter().chain(chain_fault(&identity)));
    let detail = format!("{validity}, but {}", faults.join(". Also, "));
    Some(match (has_failed, faults.is_empty()) {
        (true, _) => Check::failed(NAME, detail),
        (false, false) => Check::warning(NAME, detail),
        (false, true) => Check::ok(NAME, validity),
    })
}

/// The host of `http.public_url`, if senders reach it with TLS.
fn public_host(config: &Config) -> Option<String> {
    let url = url::Url::parse(&config.public_url()?).ok()?;
    let host = url.host_str()?.trim_matches(['[', ']']);
    (url.scheme() == "https").then(|| host.into())
}

/// Senders may trust a private CA that this host does not, so an unknown CA is no fault in itself.
fn chain_fault(identity: &Identity) -> Option<String> {
    let error = TlsClient::load(None).ok()?.verify_chain(identity).err()?;
    let chain = identity.chain().iter();
    let chain = Vec::from_iter(chain.filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)));
    let issuer = chain.first()?.issuer();
    if issuer == chain[0].subject() {
        return None;
    }
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            chain.iter().all(|own| own.subject() != issuer).then(|| {
                format!(
                    "its issuer ({issuer}) is neither in the file nor trusted by this host. Use the file with the \
                     whole chain, such as fullchain.pem. For a private CA, append that CA's certificate"
                )
            })
        }
        other => Some(format!("its chain does not verify: {other}")),
    }
}
