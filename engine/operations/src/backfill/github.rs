//! The client of GitHub's API for webhook deliveries.
//!
//! IMPORTANT: every URL is built from the configuration. No redirect is followed, and only the cursor is
//! taken from a `Link` header, so the credential cannot reach another host.
//!
//! Runs on core 0, in the task of a source's worker.

use std::cell::Cell;
use std::time::Duration;

use ankusa_config::backfill::{BackfillConfig, Credential, private_key};
use ankusa_cores::{FetchError, Outbound};
use ankusa_limits::Backoff;
use ankusa_net::client::Answer;
use ankusa_wal::Host;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::Deserialize;

use super::plan::Delivery;

/// A page of 100 deliveries has about 50 KB.
const PAGE_BYTES_MAX: usize = 512 * 1024;
const GUID_BYTES_MAX: usize = 64;
/// The first pause after a rate limit response that states no time to wait.
const PAUSE_S: u64 = 60;
const PAUSE_S_MAX: u64 = 7200;
/// The pauses after a response that reports GitHub's *secondary* rate limit, which applies to bursts, and states no
/// time to wait.
const THROTTLED: Backoff = Backoff {
    first_ms: PAUSE_S * 1000,
    max_ms: 900_000,
};
/// GitHub responds with 422 either because it throttles the client or because it refuses the delivery. These are the
/// pauses after such a response.
const REFUSED: Backoff = Backoff {
    first_ms: 1000,
    max_ms: 300_000,
};
/// The delays between the tries of one page.
const PAGE_RETRY: Backoff = Backoff {
    first_ms: 250,
    max_ms: 8000,
};
const PAGE_TRIES: u32 = 6;

/// The result of a request for a redelivery.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Redelivery {
    Accepted,
    /// GitHub has refused this delivery, and may accept others.
    Refused,
    /// GitHub has responded with 422, which can mean either throttling or a refusal.
    MaybeThrottled,
}

/// Why a run ended early. The text contains nothing from a response body.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("GitHub responded with {0}")]
    Status(StatusCode),
    #[error("the response is not a list of deliveries of at most 512 KiB")]
    Malformed,
    #[error("the link to the next page has no new cursor")]
    Cursor,
    #[error("cannot sign with the private key")]
    Credential,
    #[error("cannot store the position: {0}")]
    Store(#[from] ankusa_commit::rows::RowError),
    #[error("the node became unready, or the configuration changed")]
    Interrupted,
}

pub(super) struct GitHub<'a> {
    config: &'a BackfillConfig,
    host: &'a dyn Host,
    outbound: Outbound,
    key: Option<RsaKeyPair>,
    /// The end of a pause that GitHub asked for, on the monotonic clock. It outlives a run.
    paused_until_us: &'a Cell<u64>,
    next_us: Cell<u64>,
    next_post_us: Cell<u64>,
    /// The responses in a row that were throttled, or may have been.
    refusals: Cell<u32>,
}

impl<'a> GitHub<'a> {
    pub(super) fn new(
        config: &'a BackfillConfig,
        host: &'a dyn Host,
        outbound: Outbound,
        paused_until_us: &'a Cell<u64>,
    ) -> GitHub<'a> {
        let key = match &config.credential {
            Credential::App {
                private_key: pem, ..
            } => private_key(pem),
            Credential::Token(_) => None,
        };
        GitHub {
            config,
            host,
            outbound,
            key,
            paused_until_us,
            next_us: Cell::new(0),
            next_post_us: Cell::new(0),
            refusals: Cell::new(0),
        }
    }

    /// One page of deliveries, newest first, and the cursor of the next page. Any page but the first is requested again
    /// after a temporary failure, because a new run would have to read all earlier pages again.
    pub(super) async fn page(
        &self,
        cursor: Option<&str>,
    ) -> Result<(Vec<Delivery>, Option<String>), RunError> {
        for tries in 1..PAGE_TRIES {
            match self.try_page(cursor).await {
                Err(RunError::Fetch(_) | RunError::Malformed) if cursor.is_some() => {}
                Err(RunError::Status(status)) if cursor.is_some() && status.is_server_error() => {}
                result => return result,
            }
            self.host
                .sleep(Duration::from_millis(PAGE_RETRY.delay_ms(tries)))
                .await;
        }
        self.try_page(cursor).await
    }

    async fn try_page(
        &self,
        cursor: Option<&str>,
    ) -> Result<(Vec<Delivery>, Option<String>), RunError> {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("per_page", "100")
            .extend_pairs(cursor.map(|cursor| ("cursor", cursor)));
        let answer = self
            .call(Method::GET, &format!("?{}", query.finish()))
            .await?;
        if answer.status != StatusCode::OK {
            return Err(RunError::Status(answer.status));
        }
        let deliveries = parse_page(&answer.body).filter(|_| !answer.is_cut);
        match (
            deliveries.ok_or(RunError::Malformed)?,
            next_cursor(&answer.headers)?,
        ) {
            (_, Some(next)) if Some(&*next) == cursor => Err(RunError::Cursor),
            page => Ok(page),
        }
    }

    pub(super) async fn redeliver(&self, id: u64) -> Result<Redelivery, RunError> {
        let wait_us = self.next_post_us.get().saturating_sub(self.host.mono_us());
        self.host.sleep(Duration::from_micros(wait_us)).await;
        let status = self
            .call(Method::POST, &format!("/{id}/attempts"))
            .await?
            .status;
        let (result, wait_ms) = match status.as_u16() {
            200..300 => (Redelivery::Accepted, 0),
            400 | 404 | 410 => (Redelivery::Refused, 0),
            422 => (Redelivery::MaybeThrottled, self.count_refusal(REFUSED)),
            _ => return Err(RunError::Status(status)),
        };
        let wait_ms = wait_ms.max(if self.config.spaces_posts { 1000 } else { 0 });
        self.next_post_us.set(self.host.mono_us() + wait_ms * 1000);
        Ok(result)
    }

    /// Counts a response that may have been throttled, and returns the pause before the next request in
    /// milliseconds.
    fn count_refusal(&self, backoff: Backoff) -> u64 {
        self.refusals.set(self.refusals.get().saturating_add(1));
        backoff.delay_ms(self.refusals.get())
    }

    /// Sends a request at the configured rate, and repeats it for as long as it is rate-limited.
    async fn call(&self, method: Method, suffix: &str) -> Result<Answer, RunError> {
        let mut url = self.config.url.clone();
        url.path_and_query += suffix;
        loop {
            let due_us = self.next_us.get().max(self.paused_until_us.get());
            self.host
                .sleep(Duration::from_micros(
                    due_us.saturating_sub(self.host.mono_us()),
                ))
                .await;
            self.next_us
                .set(self.host.mono_us() + 1_000_000 / u64::from(self.config.rate));
            let headers = self.headers().ok_or(RunError::Credential)?;
            let answer = self
                .outbound
                .call(method.clone(), &url, headers, PAGE_BYTES_MAX)
                .await?;
            if answer.status.is_success() {
                self.refusals.set(0);
            }
            let stated_s = pause_s(answer.status, &answer.headers, self.host.wall_ms() / 1000);
            let guessed_s = || is_throttled(&answer).then(|| self.count_refusal(THROTTLED) / 1000);
            let Some(pause_s) = stated_s.or_else(guessed_s) else {
                return Ok(answer);
            };
            self.paused_until_us
                .set(self.host.mono_us() + pause_s * 1_000_000);
            if answer.status.is_success() {
                return Ok(answer);
            }
        }
    }

    fn headers(&self) -> Option<HeaderMap> {
        let token = match &self.config.credential {
            Credential::Token(token) => token.expose_str().to_owned(),
            Credential::App { id, .. } => {
                app_token(id, self.key.as_ref()?, self.host.wall_ms() / 1000)?
            }
        };
        let mut authorization = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
        authorization.set_sensitive(true);
        let mut headers = HeaderMap::new();
        headers.insert("authorization", authorization);
        for (name, value) in [
            ("accept", "application/vnd.github+json"),
            ("x-github-api-version", "2022-11-28"),
            ("user-agent", concat!("ankusa/", env!("CARGO_PKG_VERSION"))),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        Some(headers)
    }
}

/// The JWT of a GitHub App. It is dated back in case GitHub's clock is behind.
fn app_token(id: &str, key: &RsaKeyPair, now_s: u64) -> Option<String> {
    let issuer = id
        .parse::<u64>()
        .map_or_else(|_| serde_json::Value::from(id), Into::into);
    let claims =
        serde_json::json!({ "iat": now_s.saturating_sub(60), "exp": now_s + 300, "iss": issuer });
    let parts = [r#"{"alg":"RS256","typ":"JWT"}"#, &claims.to_string()]
        .map(|part| URL_SAFE_NO_PAD.encode(part));
    let (message, mut signature) = (parts.join("."), vec![0; key.public_modulus_len()]);
    let random = aws_lc_rs::rand::SystemRandom::new();
    key.sign(
        &RSA_PKCS1_SHA256,
        &random,
        message.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Whether a response without rate limit headers reports a secondary limit.
fn is_throttled(answer: &Answer) -> bool {
    let text = String::from_utf8_lossy(&answer.body).to_ascii_lowercase();
    answer.status == 429
        || answer.status == 403 && (text.contains("rate limit") || text.contains("abuse"))
}

/// How long a response asks the client to send nothing.
fn pause_s(status: StatusCode, headers: &HeaderMap, now_s: u64) -> Option<u64> {
    let number = |name| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
    let reset = number("x-ratelimit-reset").filter(|_| number("x-ratelimit-remaining") == Some(0));
    let reset = reset.map(|at_s| at_s.saturating_sub(now_s).saturating_add(1));
    let pause_s = match status.as_u16() {
        200..300 => reset,
        403 | 429 => number("retry-after").max(reset),
        _ => None,
    };
    pause_s.map(|pause_s| pause_s.clamp(1, PAUSE_S_MAX))
}

fn parse_page(body: &[u8]) -> Option<Vec<Delivery>> {
    #[derive(Deserialize)]
    struct Row {
        id: u64,
        guid: String,
        delivered_at: String,
        redelivery: bool,
        status_code: Option<i64>,
    }
    let convert = |row: Row| {
        let at: jiff::Timestamp = row.delivered_at.parse().ok()?;
        let is_guid = row.guid.len() <= GUID_BYTES_MAX
            && row
                .guid
                .bytes()
                .all(|b| b == b'-' || b.is_ascii_alphanumeric());
        Some(Delivery {
            id: row.id,
            guid: is_guid.then_some(row.guid)?,
            at_ms: at.as_millisecond().try_into().ok()?,
            is_redelivery: row.redelivery,
            has_succeeded: matches!(row.status_code, Some(200..300)),
        })
    };
    let rows: Vec<Row> = serde_json::from_slice(body).ok()?;
    rows.into_iter().map(convert).collect()
}

fn next_cursor(headers: &HeaderMap) -> Result<Option<String>, RunError> {
    let values = headers
        .get_all("link")
        .iter()
        .filter_map(|value| value.to_str().ok());
    let mut links = values
        .flat_map(|value| value.split('<'))
        .filter_map(|link| link.split_once('>'));
    let Some((url, _)) = links.find(|(_, parameters)| parameters.contains("rel=\"next\"")) else {
        return Ok(None);
    };
    let query = url.split_once('?').unwrap_or_default().1;
    let cursor = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "cursor");
    Ok(Some(cursor.ok_or(RunError::Cursor)?.1.into_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_pause_comes_from_retry_after_or_from_an_exhausted_limit() {
        let exhausted = [
            ("x-ratelimit-remaining", "0"),
            ("x-ratelimit-reset", "1100"),
        ];
        for (status, headers, expected) in [
            (403, &[("retry-after", "7")][..], Some(7)),
            (403, &exhausted, Some(101)),
            (200, &exhausted, Some(101)),
            (403, &[("x-ratelimit-remaining", "9"), exhausted[1]], None),
            (429, &[], None),
            (429, &[("retry-after", "0")], Some(1)),
            (
                429,
                &[("retry-after", "18446744073709551615")],
                Some(PAUSE_S_MAX),
            ),
        ] {
            let headers = headers
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                pause_s(status, &headers.collect(), 1000),
                expected,
                "{status}"
            );
        }
    }

    #[test]
    fn a_page_with_an_inexact_id_or_a_strange_guid_is_refused() {
        let page = r#"[{"id":9007199254740993,"guid":"g","delivered_at":"2026-01-01T00:00:00Z","redelivery":false,"status_code":0}]"#;
        assert_eq!(parse_page(page.as_bytes()).unwrap()[0].id, (1 << 53) + 1);
        for (from, to) in [
            ("993", "993.0"),
            ("\"g\"", "\"`g`\""),
            ("2026", "x"),
            ("}]", "}"),
        ] {
            assert_eq!(parse_page(page.replace(from, to).as_bytes()), None, "{to}");
        }
    }
}
