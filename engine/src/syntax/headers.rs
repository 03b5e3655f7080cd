//! Rules for HTTP header names, and lookup of a header by name.

/// Lower case, sorted.
pub(crate) const NEVER: [&str; 17] = [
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

/// Whether two names are one to a server that reads `_` and `-` alike, as CGI and what came after it
/// do: there `X_Ankusa_Id` could be taken for ours.
pub fn same_name(a: &[u8], b: &[u8]) -> bool {
    let fold = |byte: &u8| match byte {
        b'_' => b'-',
        other => other.to_ascii_lowercase(),
    };
    a.len() == b.len() && a.iter().map(fold).eq(b.iter().map(fold))
}

/// Whether it is one of `x-ankusa-*`, which only this node may say.
pub fn is_ours(name: &[u8]) -> bool {
    name.get(..9)
        .is_some_and(|start| same_name(start, b"x-ankusa-"))
}

/// Whether no rule can make the header go on.
pub fn may_never_go(name: &[u8]) -> bool {
    is_ours(name) || NEVER.iter().any(|never| same_name(name, never.as_bytes()))
}

/// Whether a sink's `headers` may have this one: not what frames the message, nor `x-ankusa-*`;
/// `authorization`, cookies and the like are the sink's own.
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

/// What a request has under a header name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// No such header.
    Absent,
    /// Exactly one, without the white space around it.
    One(&'a [u8]),
    /// Sent more than once: which one the sender meant is anyone's guess, so nobody's is taken.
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
