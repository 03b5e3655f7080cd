//! All responses of the ingest port, with their status, error code and `Retry-After`. Clients rely on the
//! error codes, so they must not change.
//!
//! There is no `invalid_header` response. A header with bytes that HTTP forbids gets `malformed_request`, and
//! any other header is stored and delivered unchanged. An empty or repeated dedupe header leaves the hook
//! without a key, because a sink can detect a duplicate, whereas the provider may never retry a refused hook.

use ankusa_net::server::{Body, HeadLimit, HeaderValue, Refusal, Response};
use ankusa_runtime::metrics::{IngestOutcome as Outcome, LimitScope as Scope};
use ankusa_wal::HookId;
use bytes::Bytes;

use super::limits::Limited;

/// 201, with the id of the hook.
pub(super) fn accepted(id: HookId) -> Response {
    let mut body = *br#"{"status":"accepted","id":"00000000-0000-0000-0000-000000000000"}"#;
    if let Some(text) = body[27..].first_chunk_mut() {
        id.write_text(text);
    }
    Response::new(201, Body::Inline(ankusa_net::server::InlineBody::of(&body)))
}

/// 201, with the id of the first hook that had the same dedupe key.
pub(super) fn duplicate(id: HookId) -> Response {
    Response::json(
        201,
        format_args!("{{\"status\":\"accepted\",\"id\":\"{id}\",\"duplicate\":true}}"),
    )
}

/// 201 for a request that was split into several hooks, its *elements*. It has the ids of the first element and of
/// the request.
pub(super) fn batch(first: HookId, batch: HookId, elements: usize, duplicates: usize) -> Response {
    let duplicate = if duplicates == elements && elements > 0 {
        r#","duplicate":true"#
    } else {
        ""
    };
    Response::json(
        201,
        format_args!(
            r#"{{"status":"accepted","id":"{first}"{duplicate},"batch_id":"{batch}","elements":{elements},"duplicates":{duplicates}}}"#
        ),
    )
}

/// 202 for a quarantined request, with the id that the hook keeps if it is released.
pub(super) fn quarantined(id: HookId, reason: &str) -> Response {
    Response::json(
        202,
        format_args!(r#"{{"status":"quarantined","id":"{id}","reason":"{reason}"}}"#),
    )
}

/// 200 with a provider's challenge.
pub(super) fn challenge(text: Vec<u8>) -> Response {
    Response::new(200, Body::Bytes(Bytes::from(text))).content_type("text/plain; charset=utf-8")
}

/// 200 to `HEAD` of a source, which some providers send before they accept a URL.
pub(super) fn source_exists() -> Response {
    Response::fixed(200, "")
}

/// 422 for a hook that has passed through too many nodes. The status is not 508 Loop Detected, because the sending node
/// would retry after that. After a 422 it makes the hook a dead letter.
pub(super) fn delivery_loop() -> Response {
    Response::fixed(422, "{\"error\":\"delivery_loop\"}")
}

pub(super) fn invalid_handshake() -> Response {
    Response::fixed(400, "{\"error\":\"invalid_handshake\"}")
}

pub(super) fn provider_unavailable() -> Response {
    Response::fixed(503, "{\"error\":\"provider_unavailable\"}").retry_after(5)
}

pub(super) fn source_closed() -> Response {
    Response::fixed(503, r#"{"error":"source_closed"}"#).retry_after(60)
}

/// 504 or 502 for a stored *decision*, a request whose provider waits for the consumer's answer, if its sink has
/// not answered.
pub(super) fn unanswered(has_timed_out: bool) -> Response {
    let status = if has_timed_out { 504 } else { 502 };
    Response::fixed(status, r#"{"error":"unanswered"}"#)
}

/// 401, with the challenge that RFC 9110 requires. Some clients send
/// Basic credentials only after they receive it. `scheme` is the source's `verify.type`.
pub(super) fn verification_failed(reason: &str, scheme: &str, is_empty: bool) -> Response {
    let challenge = match scheme {
        "basic" => "Basic realm=\"ankusa\"",
        "bearer" | "jwt" => "Bearer realm=\"ankusa\"",
        _ => "Signature realm=\"ankusa\"",
    };
    let response = match is_empty {
        true => Response::fixed(401, ""),
        false => Response::json(
            401,
            format_args!(r#"{{"error":"verification_failed","reason":"{reason}"}}"#),
        ),
    };
    response.header("WWW-Authenticate", HeaderValue::Static(challenge))
}

pub(super) fn not_found() -> Response {
    Response::fixed(404, "{\"error\":\"not_found\"}")
}

/// A 404 that never reveals whether another tenant has the source.
pub(super) fn unknown_source() -> Response {
    Response::fixed(404, "{\"error\":\"unknown_source\"}")
}

pub(super) fn method_not_allowed(allow: &'static str) -> Response {
    wrong_method().header("Allow", HeaderValue::Static(allow))
}

/// 405 without an `Allow` header, which the caller adds.
pub(super) fn wrong_method() -> Response {
    Response::fixed(405, "{\"error\":\"method_not_allowed\"}")
}

pub(super) fn limited(limited: Limited) -> Response {
    let response = match limited.scope {
        Scope::Backlog => Response::fixed(429, r#"{"error":"tenant_limit"}"#),
        scope => Response::json(
            429,
            format_args!(r#"{{"error":"rate_limited","scope":"{}"}}"#, scope.word()),
        ),
    };
    response.retry_after(limited.retry_after_s)
}

pub(super) fn payload_too_large(limit: u64) -> Response {
    Response::json(
        413,
        format_args!("{{\"error\":\"payload_too_large\",\"limit\":{limit}}}"),
    )
}

pub(super) fn too_many_values() -> Response {
    let limit = ankusa_syntax::document::VALUES_MAX;
    Response::json(
        413,
        format_args!(r#"{{"error":"payload_too_large","limit":{limit},"unit":"values"}}"#),
    )
}

/// The configuration key and the value of a limit on the request line and the headers.
pub(super) fn head_setting(limit: HeadLimit) -> (&'static str, usize) {
    match limit {
        HeadLimit::Bytes(limit) => ("http.limits.head_bytes", limit),
        HeadLimit::Headers(limit) => ("http.limits.header_count", limit),
    }
}

pub(super) fn head_too_large(limit: HeadLimit) -> Response {
    let (setting, limit) = head_setting(limit);
    Response::json(
        431,
        format_args!(r#"{{"error":"headers_too_large","limit":{limit},"setting":"{setting}"}}"#),
    )
}

/// 507 for a hook that has only one of its two copies, but that `on_intake_down: keep` has stored and will deliver. The
/// status is not 503, because a proxy may repeat such a request at another node, which would deliver the event too.
/// Neither nginx nor HAProxy can repeat a request after a 507.
pub(super) fn kept(outcome: Outcome, intake_retry_after_s: u64) -> Response {
    incomplete(507, outcome, intake_retry_after_s)
}

/// The response to a hook that may be *carried*: one of its two copies, in the WAL and in the intake log, has
/// failed, and the node keeps trying to make it.
fn incomplete(status: u16, outcome: Outcome, intake_retry_after_s: u64) -> Response {
    let (body, retry_after_s) = match outcome {
        Outcome::IntakeUnavailable => (r#"{"error":"intake_unavailable"}"#, intake_retry_after_s),
        Outcome::IntakePending => (r#"{"error":"intake_pending"}"#, 1),
        _ => (r#"{"error":"store_unavailable"}"#, 1),
    };
    Response::fixed(status, body).retry_after(retry_after_s)
}

/// The response to a hook that was not fully committed. Either nothing was stored, or only one of its two copies.
pub(super) fn unavailable(outcome: Outcome, intake_retry_after_s: u64) -> Response {
    match outcome {
        Outcome::StoreUnavailable | Outcome::IntakeUnavailable | Outcome::IntakePending => {
            incomplete(503, outcome, intake_retry_after_s)
        }
        Outcome::StoreFull => Response::fixed(503, "{\"error\":\"store_full\"}").retry_after(1),
        Outcome::DedupeUnavailable => {
            Response::fixed(503, "{\"error\":\"dedupe_unavailable\"}").retry_after(1)
        }
        Outcome::QuarantineRateLimited => {
            Response::fixed(429, r#"{"error":"quarantine_rate_limited"}"#).retry_after(1)
        }
        Outcome::QuarantineFull => {
            Response::fixed(503, r#"{"error":"quarantine_full"}"#).retry_after(60)
        }
        Outcome::DedupePending => {
            Response::fixed(409, "{\"error\":\"dedupe_pending\"}").retry_after(1)
        }
        _ => Response::fixed(503, "{\"error\":\"overload\"}").retry_after(1),
    }
}

/// The response to a hook that arrives before the node serves.
pub(super) fn starting() -> Response {
    Response::fixed(503, r#"{"error":"starting"}"#).retry_after(1)
}

/// The response to a request that the HTTP server itself refuses.
pub fn refusal(refusal: Refusal) -> Response {
    match refusal {
        Refusal::Malformed(doubt) => Response::json(
            400,
            format_args!(
                "{{\"error\":\"malformed_request\",\"reason\":\"{}\"}}",
                doubt.word()
            ),
        ),
        Refusal::HeadTooLarge => Response::fixed(431, "{\"error\":\"headers_too_large\"}"),
        Refusal::BodyTooLarge { limit } => payload_too_large(limit),
        Refusal::Timeout => Response::fixed(408, "{\"error\":\"request_timeout\"}"),
        Refusal::BodyCut => Response::fixed(
            400,
            "{\"error\":\"body_read_failed\",\"reason\":\"client_closed\"}",
        ),
        Refusal::Overload => Response::fixed(503, "{\"error\":\"overload\"}").retry_after(1),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use ankusa_net::server::MalformedPart;
    use serde_json::Value;

    use super::*;
    use crate::ingest::verify::reason_labels;

    /// The cells of each row of the table below `heading`, without backticks.
    fn table(heading: &str) -> Vec<Vec<String>> {
        let (_, rest) = ankusa_harness::manual::page("docs/reference/ingest-api.md")
            .split_once(heading)
            .unwrap();
        rest.lines()
            .skip_while(|line| !line.starts_with("|---"))
            .skip(1)
            .take_while(|line| line.starts_with('|'))
            .map(|line| {
                let cells = line.trim_matches('|').split('|');
                cells.map(|c| c.trim().replace('`', "")).collect()
            })
            .collect()
    }

    /// Every response that the code can produce. A new `Refusal` variant causes a compile error here.
    fn every_answer() -> Vec<Response> {
        let every_refusal = |last: Refusal| match last {
            Refusal::Malformed(_)
            | Refusal::HeadTooLarge
            | Refusal::BodyTooLarge { .. }
            | Refusal::Timeout
            | Refusal::BodyCut
            | Refusal::Overload => [
                Refusal::HeadTooLarge,
                Refusal::BodyTooLarge { limit: 1 },
                Refusal::Timeout,
                Refusal::BodyCut,
                Refusal::Overload,
            ],
        };
        let id = HookId([1; 16]);
        let mut all = vec![
            accepted(id),
            duplicate(id),
            quarantined(id, "no_match"),
            challenge(b"c".to_vec()),
            not_found(),
            starting(),
            source_closed(),
            invalid_handshake(),
            delivery_loop(),
            provider_unavailable(),
            unanswered(false),
            unanswered(true),
            unknown_source(),
            method_not_allowed("POST"),
            payload_too_large(1),
            limited(Limited {
                scope: Scope::Ip,
                retry_after_s: 99,
            }),
            limited(Limited {
                scope: Scope::Backlog,
                retry_after_s: crate::ingest::limits::BACKLOG_RETRY_AFTER_S,
            }),
        ];
        all.extend(
            reason_labels()
                .iter()
                .map(|reason| verification_failed(reason, "hmac", false)),
        );
        all.extend(Outcome::ALL.iter().map(|o| unavailable(*o, 7)));
        all.extend(Outcome::ALL.iter().map(|o| kept(*o, 7)));
        all.extend(every_refusal(Refusal::Overload).map(refusal));
        all.extend(
            MalformedPart::ALL
                .iter()
                .map(|d| refusal(Refusal::Malformed(*d))),
        );
        all
    }

    #[test]
    fn the_page_has_every_answer_and_no_other() {
        let of_code = |response: &Response| {
            let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            let word = body["error"].as_str().or_else(|| body["status"].as_str());
            let after = match response.retry_after_s() {
                None => String::new(),
                Some(7) => "intake.retry_after_s".into(),
                Some(99) => "1 or more".into(),
                Some(n) => n.to_string(),
            };
            let word = word.unwrap_or("none").to_string();
            [response.status().to_string(), word, after]
        };
        let code: BTreeSet<_> = every_answer().iter().map(of_code).collect();
        let page: BTreeSet<_> = table("## Responses")
            .into_iter()
            .map(|row| [row[0].clone(), row[1].clone(), row[2].clone()])
            .collect();
        assert_eq!(code, page);
    }

    #[test]
    fn the_page_has_every_reason_and_no_other() {
        let reasons = |heading: &str| -> Vec<String> {
            table(heading)
                .into_iter()
                .map(|mut row| row.remove(0))
                .collect()
        };
        assert_eq!(reasons("## Verification failures"), reason_labels());
        assert_eq!(reasons("## Malformed requests"), MalformedPart::WORDS);
    }

    #[test]
    fn the_response_to_a_malformed_request_names_the_invalid_part() {
        let response = refusal(Refusal::Malformed(MalformedPart::ContentLength));
        assert_eq!(
            response.body(),
            b"{\"error\":\"malformed_request\",\"reason\":\"content_length\"}"
        );
    }
}
