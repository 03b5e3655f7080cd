//! Responses of the admin API. They are JSON, and every error has a code.
//!
//! Building a long response yields to other tasks.

use ankusa_commit::rows::RowError;
use ankusa_cores::ask::NoAnswer;
use ankusa_net::types::{HeaderName, HeaderValue, Response, StatusCode};
use ankusa_wal::Host;
use bytes::Bytes;
use http_body_util::Full;
use serde::Serialize;
use serde_json::Map;

/// A response of the admin API.
pub(crate) type Reply = Response<Full<Bytes>>;

/// Items built or serialized between yields.
pub(crate) const SLICE_ITEMS: usize = 64;

/// A response with this status and a JSON body.
pub(crate) fn json_with(status: StatusCode, body: &impl Serialize) -> Reply {
    json_text(status, encode(body))
}

/// A response with a body that is already JSON text.
pub(crate) fn json_text(status: StatusCode, body: String) -> Reply {
    text(status, "application/json", body)
}

/// The JSON text of a body. This cannot fail, because all map keys are strings.
pub(crate) fn encode(body: &impl Serialize) -> String {
    serde_json::to_string(body).unwrap_or_default()
}

/// 200 with JSON.
pub(crate) fn ok(body: &impl Serialize) -> Reply {
    json_with(StatusCode::OK, body)
}

/// 200 with `page`, whose empty member `items` is filled from the iterator.
pub(crate) async fn page(
    host: &dyn Host,
    page: &impl Serialize,
    items: impl IntoIterator<Item = impl Serialize>,
) -> Reply {
    json_text(
        StatusCode::OK,
        fill(host, encode(page), "items", items).await,
    )
}

/// Inserts `items` into the empty array `member` of a JSON text, yielding after every batch.
pub(crate) async fn fill(
    host: &dyn Host,
    mut json: String,
    member: &str,
    items: impl IntoIterator<Item = impl Serialize>,
) -> String {
    // A text search is safe here: quotes within JSON strings are escaped, so only a real member can match.
    let empty = format!(r#""{member}":[]"#);
    let Some(start) = json.find(&empty) else {
        debug_assert!(false, "{json} has no empty array {member}");
        return json;
    };
    let rest = json.split_off(start + empty.len() - 1);
    for (n, item) in items.into_iter().enumerate() {
        if n > 0 {
            json.push(',');
            if n % SLICE_ITEMS == 0 {
                host.yield_now().await;
            }
        }
        json.push_str(&encode(&item));
    }
    json + &rest
}

/// A response with any content type.
pub(crate) fn text(status: StatusCode, content_type: &'static str, body: String) -> Reply {
    let mut reply = Response::new(Full::new(Bytes::from(body)));
    *reply.status_mut() = status;
    let headers = reply.headers_mut();
    headers.insert("content-type", HeaderValue::from_static(content_type));
    // Responses show current state and may contain senders' data, so they must not be cached.
    headers.insert("cache-control", HeaderValue::from_static("no-store"));
    reply
}

/// An error response. Its members must be among those of [`api::Error`](ankusa_api::Error).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    /// The HTTP status.
    pub status: StatusCode,
    /// The error code.
    pub code: &'static str,
    /// Additional members of the JSON body.
    pub members: Vec<(&'static str, String)>,
    /// An additional response header.
    pub header: Option<(&'static str, String)>,
}

impl Refused {
    /// An error with only a status and a code.
    pub(crate) fn new(status: StatusCode, code: &'static str) -> Refused {
        Refused {
            status,
            code,
            members: Vec::new(),
            header: None,
        }
    }

    /// An error with the status 400.
    pub(crate) fn bad(code: &'static str) -> Refused {
        Refused::new(StatusCode::BAD_REQUEST, code)
    }

    /// The error `not_found`, with the status 404.
    pub(crate) fn not_found() -> Refused {
        Refused::new(StatusCode::NOT_FOUND, "not_found")
    }

    /// 503 with a `Retry-After` of one second.
    pub(crate) fn unavailable(code: &'static str) -> Refused {
        Refused::new(StatusCode::SERVICE_UNAVAILABLE, code).header("retry-after", "1")
    }

    /// Adds a member to the body.
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<String>) -> Refused {
        self.members.push((name, value.into()));
        self
    }

    /// Sets the additional header.
    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Refused {
        self.header = Some((name, value.into()));
        self
    }
}

impl From<NoAnswer> for Refused {
    fn from(error: NoAnswer) -> Refused {
        Refused::unavailable("core_unavailable").with("reason", error.to_string())
    }
}

impl From<RowError> for Refused {
    fn from(error: RowError) -> Refused {
        let refused = match error {
            RowError::TooLarge => Refused::new(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large"),
            RowError::TableFull => Refused::unavailable("store_full"),
            RowError::Unavailable | RowError::Upgrade(_) => {
                Refused::unavailable("store_unavailable")
            }
        };
        refused.with("reason", error.to_string())
    }
}

impl From<Refused> for Reply {
    fn from(refused: Refused) -> Reply {
        let members = std::iter::once(("error", refused.code.into())).chain(refused.members);
        let body: Map<_, _> = members
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let mut reply = json_with(refused.status, &body);
        if let Some((name, value)) = refused.header
            && let Ok(value) = HeaderValue::from_str(&value)
        {
            reply
                .headers_mut()
                .insert(HeaderName::from_static(name), value);
        }
        reply
    }
}
