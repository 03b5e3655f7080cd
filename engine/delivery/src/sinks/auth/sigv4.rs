//! AWS Signature Version 4, for requests that the node sends and for those to the pull port. Pure.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The format of `x-amz-date`.
pub const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// The parts of a request that a signature covers.
pub struct Signed<'a> {
    pub method: &'a str,
    pub path_and_query: &'a str,
    /// The names are in lower case.
    pub headers: Vec<(&'a str, &'a str)>,
    pub body_sha256: &'a [u8],
}

/// A key, and the service for which it signs.
pub struct AwsSigner<'a> {
    pub region: &'a str,
    pub service: &'a str,
    pub access_key_id: &'a str,
    pub secret: &'a str,
    /// May be empty.
    pub session_token: &'a str,
}

impl AwsSigner<'_> {
    /// The headers to add to a request. Its `headers` must include `host`.
    pub fn sign(&self, request: Signed<'_>, now_ms: u64) -> Vec<(&'static str, String)> {
        let now = jiff::Timestamp::from_millisecond(now_ms as i64).unwrap_or_default();
        let time = now.strftime(TIME_FORMAT).to_string();
        let scope = format!(
            "{}/{}/{}/aws4_request",
            &time[..8],
            self.region,
            self.service
        );
        let mut added = vec![
            ("x-amz-date", time.clone()),
            ("x-amz-content-sha256", hex::encode(request.body_sha256)),
        ];
        if !self.session_token.is_empty() {
            added.push(("x-amz-security-token", self.session_token.into()));
        }
        let mut request = Signed { ..request };
        request
            .headers
            .extend(added.iter().map(|(name, value)| (*name, value.as_str())));
        request.headers.sort_unstable();
        let authorization = format!(
            "{ALGORITHM} Credential={}/{scope}, SignedHeaders={}, Signature={}",
            self.access_key_id,
            request.names(),
            request.signature(self.secret, &time, &scope)
        );
        added.push(("authorization", authorization));
        added
    }
}

impl Signed<'_> {
    fn names(&self) -> String {
        Vec::from_iter(self.headers.iter().map(|(name, _)| *name)).join(";")
    }

    /// In hex. The headers must be sorted.
    pub fn signature(&self, secret: &str, time: &str, scope: &str) -> String {
        let (path, query) = self
            .path_and_query
            .split_once('?')
            .unwrap_or((self.path_and_query, ""));
        // Every service but S3 encodes the path a second time.
        let path = match scope.contains("/s3/") {
            true => path.to_owned(),
            false => percent_encode(path.as_bytes(), IN_PATH).to_string(),
        };
        let mut canonical = format!("{}\n{path}\n{}\n", self.method, canonical_query(query));
        for (name, value) in &self.headers {
            canonical.extend([
                name,
                ":",
                &Vec::from_iter(value.split_ascii_whitespace()).join(" "),
                "\n",
            ]);
        }
        canonical.extend(["\n", &self.names(), "\n", &hex::encode(self.body_sha256)]);
        let hash = hex::encode(digest(&SHA256, canonical.as_bytes()));
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{hash}");
        let step = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
                .as_ref()
                .to_vec()
        };
        hex::encode(
            scope
                .splitn(4, '/')
                .chain([&*text])
                .fold(format!("AWS4{secret}").into_bytes(), step),
        )
    }
}

fn canonical_query(query: &str) -> String {
    let encode =
        |text| percent_encode(&Vec::from_iter(percent_decode_str(text)), IN_QUERY).to_string();
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut pairs = Vec::from_iter(pairs.map(|(name, value)| [encode(name), encode(value)]));
    pairs.sort();
    Vec::from_iter(pairs.iter().map(|pair| pair.join("="))).join("&")
}
