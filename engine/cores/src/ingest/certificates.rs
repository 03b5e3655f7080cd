//! Downloads and caches the certificates that signed requests refer to by URL.
//!
//! The URL comes from a request that is not verified yet. A certificate is trusted only because of
//! where it is: directly in a directory of `verify.certificate_urls`. Each core has its own cache,
//! which a reload empties. Runs on a shard core.

use std::cell::{OnceCell, RefCell};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::rc::Rc;

use ankusa_config::scheme::AWS_REGION;
use ankusa_net::server::client_network;
use ankusa_syntax::PublicKey;
use ankusa_wal::host::LocalFuture;
use bytes::Bytes;
use futures_util::future::{FutureExt, Shared};

use super::refusals::LOG_INTERVAL;
use super::screen::Rejection;
use super::verify::Reason;

/// Cached certificates per core; the least recently used one is evicted.
const CACHED_MAX: usize = 64;
/// A client that already has a download running can start another only while the core runs fewer than this many.
const DOWNLOADS_MAX: usize = 4;
/// A client that has no download running can start one while the core runs fewer than this many. The limit is higher,
/// so that one stranger's downloads cannot block the provider's.
const FIRST_DOWNLOADS_MAX: usize = 16;
const URL_BYTES_MAX: usize = 2048;
/// The largest response that is read from a provider.
pub(crate) const DOWNLOAD_BYTES_MAX: usize = 2 << 20;
const CERTIFICATE_BYTES_MAX: usize = 32 * 1024;

/// Sends a GET request, subject to the egress rules, and returns the body of a 200 response.
pub type Fetch = Box<dyn Fn(&str) -> LocalFuture<Result<Bytes, Box<dyn std::error::Error>>>>;

struct Certificate {
    key: PublicKey,
    /// When the certificate is valid, in seconds since the Unix epoch.
    validity: RangeInclusive<i64>,
}

/// A download that all requests for the same URL wait for. Its result is `None` if it failed.
type Download = Shared<LocalFuture<Option<Rc<Certificate>>>>;

struct Cached {
    url: String,
    /// The client whose request started the download.
    client: IpAddr,
    download: Download,
}

/// The certificates of one core.
#[derive(Default)]
pub(super) struct Certificates {
    pub fetch: OnceCell<Fetch>,
    /// The finished and running downloads, one for each URL, the most recently used last.
    entries: RefCell<Vec<Cached>>,
}

impl Certificates {
    /// The key of the certificate at `url`, which must be a file in one of the directories `allowed`.
    ///
    /// # Cancel safety
    /// Dropping it suspends the download until another request needs the same URL.
    pub(super) async fn key(
        &self,
        url: &[u8],
        allowed: &[String],
        client: IpAddr,
        now_s: u64,
    ) -> Result<PublicKey, Rejection> {
        let url = check_url(url, allowed, is_file_name)?;
        let now_s = i64::try_from(now_s).unwrap_or(i64::MAX);
        let download = self
            .download(url, client_network(client), now_s)
            .ok_or(Rejection::Unavailable)?;
        let certificate = download.await.ok_or(Rejection::Unavailable)?;
        if !certificate.validity.contains(&now_s) {
            ankusa_limits::log_limited!(
                warn,
                LOG_INTERVAL,
                url,
                "the provider's certificate has expired or is not yet valid; check the system clock"
            );
            return Err(Reason::BadSecret.into());
        }
        Ok(certificate.key.clone())
    }

    /// Confirms a subscription by requesting `url`, which comes from a verified request.
    pub(super) async fn confirm(&self, url: &[u8], allowed: &[String]) -> Result<(), Rejection> {
        let url = check_url(url, allowed, |_| true)?;
        let fetch = self.fetch.get().ok_or(Rejection::Unavailable)?;
        fetch(url).await.map(drop).map_err(|error| {
            ankusa_limits::log_limited!(warn, LOG_INTERVAL, %error, "cannot confirm the subscription with the provider; responding with 503");
            Rejection::Unavailable
        })
    }

    /// The cached or running download of `url`, or else a new one if the limit allows it.
    fn download(&self, url: &str, client: IpAddr, now_s: i64) -> Option<Download> {
        let mut entries = self.entries.borrow_mut();
        let is_valid = |done: &Option<Rc<Certificate>>| {
            done.as_ref().is_some_and(|c| c.validity.contains(&now_s))
        };
        entries.retain(|entry| entry.download.peek().is_none_or(is_valid));
        if let Some(index) = entries.iter().position(|entry| entry.url == url) {
            entries[index..].rotate_left(1);
            return entries.last().map(|entry| entry.download.clone());
        }
        let is_done = |entry: &Cached| entry.download.peek().is_some();
        let cached = entries.iter().filter(|entry| is_done(entry)).count();
        let running_max = match entries
            .iter()
            .any(|entry| entry.client == client && !is_done(entry))
        {
            true => DOWNLOADS_MAX,
            false => FIRST_DOWNLOADS_MAX,
        };
        if entries.len() - cached >= running_max {
            ankusa_limits::log_limited!(
                warn,
                LOG_INTERVAL,
                url,
                "too many certificate downloads are running; responding with 503"
            );
            return None;
        }
        if cached >= CACHED_MAX {
            let oldest = entries.iter().position(is_done)?;
            entries.drain(oldest..=oldest);
        }
        let (response, name) = (self.fetch.get()?(url), url.to_owned());
        let download = async move {
            let parsed = response
                .await
                .and_then(|pem| Ok(parse(&pem).ok_or("not an RSA certificate in PEM format")?));
            if let Err(error) = &parsed {
                ankusa_limits::log_limited!(warn, LOG_INTERVAL, url = name, %error, "cannot download the provider's certificate; responding with 503");
            }
            parsed.ok().map(Rc::new)
        };
        let download = download.boxed_local().shared();
        entries.push(Cached {
            url: url.to_owned(),
            client,
            download: download.clone(),
        });
        Some(download)
    }
}

/// Reads the first certificate of a PEM file.
fn parse(pem: &[u8]) -> Option<Certificate> {
    let pem = (pem.len() <= CERTIFICATE_BYTES_MAX).then_some(pem)?;
    let pem =
        Some(pem.trim_ascii()).filter(|pem| pem.starts_with(b"-----BEGIN CERTIFICATE-----"))?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let validity = certificate.validity();
    Some(Certificate {
        key: PublicKey::from_der(certificate.public_key().raw).filter(|key| key.kind() == "rsa")?,
        validity: validity.not_before.timestamp()..=validity.not_after.timestamp(),
    })
}

/// Accepts a URL that starts with an entry of `allowed` and whose remainder passes `accepts`.
fn check_url<'a>(
    url: &'a [u8],
    allowed: &[String],
    accepts: fn(&str) -> bool,
) -> Result<&'a str, Reason> {
    let url = std::str::from_utf8(url)
        .ok()
        .filter(|url| url.len() <= URL_BYTES_MAX);
    let url = url.ok_or(Reason::MalformedSignature)?;
    if allowed
        .iter()
        .filter_map(|directory| strip_directory(url, directory))
        .any(accepts)
    {
        return Ok(url);
    }
    let url = url.split('?').next().unwrap_or_default();
    ankusa_limits::log_limited!(
        warn,
        LOG_INTERVAL,
        ?url,
        "a request names a URL that verify.certificate_urls does not allow"
    );
    Err(Reason::BadScheme)
}

fn strip_directory<'a>(url: &'a str, directory: &str) -> Option<&'a str> {
    let Some((before, after)) = directory.split_once(AWS_REGION) else {
        return url.strip_prefix(directory);
    };
    // IMPORTANT: the placeholder must match only a real AWS region, which has digits only at its end. A looser match
    // would trust `sns.s3-us-west-2.amazonaws.com`, which is an S3 bucket that a customer controls.
    let (region, rest) = url.strip_prefix(before)?.split_once(after)?;
    let (name, number) = region.rsplit_once('-')?;
    let is_name = name.contains('-') && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-');
    let is_number = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    (is_name && is_number).then_some(rest)
}

fn is_file_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_are_limited_and_a_stranger_cannot_take_them_all() {
        let certificates = Certificates::default();
        let fetch: Fetch = Box::new(|_| Box::pin(std::future::pending()));
        certificates.fetch.get_or_init(|| fetch);
        let started = |client: u8| {
            let start =
                |n| certificates.download(&format!("{client}-{n}"), [192, 0, 2, client].into(), 0);
            (0..100).filter_map(start).count()
        };
        assert_eq!([started(0), started(1)], [DOWNLOADS_MAX, 1]);
        assert_eq!(
            (2..100).map(started).sum::<usize>(),
            FIRST_DOWNLOADS_MAX - DOWNLOADS_MAX - 1
        );
    }
}
