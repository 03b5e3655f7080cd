//! Rules for HTTP header names, and lookup of a header by name.

/// Headers that are never forwarded to a sink. Lower case, sorted.
pub const NEVER: [&str; 17] = [
    "authorization",
    "connection",
    "content-length",
    "cookie",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "set-cookie",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-api-key",
];

/// The stored headers that link an element to its batch. A sender's headers of these names are never stored.
pub const BATCH_ID: &[u8] = b"x-ankusa-batch-id";
pub const BATCH_ITEM: &[u8] = b"x-ankusa-batch-item";
/// The request's body without its elements.
pub const BATCH_CONTEXT: &[u8] = b"x-ankusa-batch-context";
pub const BATCH_HEADERS: [&[u8]; 3] = [BATCH_ID, BATCH_ITEM, BATCH_CONTEXT];

/// Stored with an element that was the entire body. It is not forwarded.
pub const BATCH_SINGLE: &[u8] = b"x-ankusa-batch-single";
/// Stored and forwarded with a hook from the `test-hooks` route.
pub const TEST_MARK: &[u8] = b"x-ankusa-test";
/// The default `User-Agent` of a test hook, and the field that marks its default body.
pub const TEST_AGENT: &str = "ankusa-send";
pub const TEST_FIELD: &str = "ankusa_test";
/// The first stored header of a decision, with the name of the sink that answers it. It is not forwarded.
pub const DECISION_MARK: &[u8] = b"x-ankusa-decision";
/// Stored with a decision, with the names of the sinks that get it as an event, separated by commas. It is not forwarded.
pub const EVENT_SINKS: &[u8] = b"x-ankusa-event-sinks";
/// Stores a credential as `NAME:VALUE`. Only a sink with `forward: [credentials]` may read it.
pub const CREDENTIAL: &[u8] = b"x-ankusa-credential";
/// Stores the request line and headers of a quarantined hook as received, including credentials, because a
/// release verifies them again. A sender cannot supply it: `x-ankusa-*` headers are never stored.
pub const RAW_HEAD: &[u8] = b"x-ankusa-request-head";

/// Whether a stored header must be hidden from views and expressions.
pub fn has_credentials(name: &[u8]) -> bool {
    name == CREDENTIAL || name == RAW_HEAD
}

pub const CLOUD_EVENT: &str = "application/cloudevents+json";
pub const CLOUD_EVENT_BATCH: &str = "application/cloudevents-batch+json";

/// Whether two header names are equal, ignoring case and treating `_` as `-`. CGI and its successors do that,
/// so a consumer could mistake a sender's `X_Ankusa_Id` for the node's header.
#[inline]
pub fn same_name(a: &[u8], b: &[u8]) -> bool {
    static FOLDED: [u8; 256] = {
        let (mut table, mut byte) = ([0; 256], 0);
        while byte < 256 {
            table[byte] = (byte as u8).to_ascii_lowercase();
            byte += 1;
        }
        table[b'_' as usize] = b'-';
        table
    };
    a.len() == b.len()
        && a.iter()
            .zip(b)
            .all(|(a, b)| a == b || FOLDED[usize::from(*a)] == FOLDED[usize::from(*b)])
}

/// Whether the name matches `x-ankusa-*`, which only the node may set.
#[inline]
pub fn is_ours(name: &[u8]) -> bool {
    matches!(name, [b'x' | b'X', b'-' | b'_', b'a' | b'A', ..])
        && name
            .get(..9)
            .is_some_and(|start| same_name(start, b"x-ankusa-"))
}

/// Whether the header is never forwarded, regardless of the configuration.
pub fn may_never_go(name: &[u8]) -> bool {
    is_ours(name) || NEVER.iter().any(|never| same_name(name, never.as_bytes()))
}

/// Whether a sink's `headers` may set this header. Framing headers and `x-ankusa-*` are not allowed.
/// Credentials such as `authorization` and `cookie` are, because they are the sink's own.
pub fn may_be_set(name: &[u8]) -> bool {
    const CREDENTIALS: [&str; 4] = [
        "authorization",
        "cookie",
        "proxy-authorization",
        "x-api-key",
    ];
    let is = |other: &&str| same_name(name, other.as_bytes());
    !may_never_go(name) || CREDENTIALS.iter().any(is)
}

/// Whether providers send a signature in a header of such a name.
pub fn is_signature_name(name: &[u8]) -> bool {
    const MARKS: [&[u8]; 3] = [b"signature", b"hmac", b"transmission-sig"];
    let has = |mark: &[u8]| (name.windows(mark.len())).any(|part| part.eq_ignore_ascii_case(mark));
    MARKS.into_iter().any(has)
}

/// Whether the header would be wrong for another body. `signatures` are those that the source's settings name.
pub fn describes_body(name: &[u8], signatures: &[String]) -> bool {
    const OF_BODY: [&str; 5] = [
        "content-encoding",
        "content-md5",
        "digest",
        "content-digest",
        "repr-digest",
    ];
    let mut known = signatures.iter().map(String::as_str).chain(OF_BODY);
    is_signature_name(name) || known.any(|other| same_name(name, other.as_bytes()))
}

/// The result of looking up a request header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// No such header.
    Absent,
    /// The header occurs once. The value has no surrounding white space.
    One(&'a [u8]),
    /// The header is repeated. The intended value is unknown, so none is used.
    Many,
}

impl<'a> Lookup<'a> {
    /// Searches all `headers`; names compare without regard to case.
    pub fn of<N: AsRef<[u8]>>(
        name: &str,
        headers: impl IntoIterator<Item = (N, &'a [u8])>,
    ) -> Lookup<'a> {
        let mut found = Lookup::Absent;
        for (candidate, value) in headers {
            if candidate.as_ref().eq_ignore_ascii_case(name.as_bytes()) {
                found = match found {
                    Lookup::Absent => Lookup::One(value.trim_ascii()),
                    _ => Lookup::Many,
                };
            }
        }
        found
    }
}

impl<'a> From<Option<&'a [u8]>> for Lookup<'a> {
    fn from(value: Option<&'a [u8]>) -> Lookup<'a> {
        value.map_or(Lookup::Absent, |v| Lookup::One(v.trim_ascii()))
    }
}
