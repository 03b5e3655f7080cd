//! The common form of all signing schemes: where a request's signature is, and what it covers.
//!
//! Pure; a plan reads headers and the given time, and hashes nothing.

use ankusa_config::{SignatureEncoding, SignatureParse, SignatureScheme, SignedPart};
use ankusa_syntax::Lookup;
use smallvec::SmallVec;

use super::Reason;
use super::build::BuildError;
use super::header::{Candidates, Wanted, check_window, parse_seconds, parse_timestamp, required};

/// Where one signature is and what it covers; header names in lower case.
pub(super) struct Plan {
    pub(super) header: Box<str>,
    before: Box<[SignedPart]>,
    after: Box<[SignedPart]>,
    layout: Layout,
    encoding: SignatureEncoding,
    timestamp: TimestampFrom,
    tolerance_s: Option<u64>,
}

/// The format of a field that holds signatures.
pub(super) struct Layout {
    cut: Cut,
    /// The text before each signature.
    pub(super) prefix: Box<[u8]>,
    /// True for a scheme that the user describes. It also accepts `;` between pairs, `ts` for `t`,
    /// and other timestamp formats than seconds.
    lenient: bool,
}

/// How the header is split into candidates.
enum Cut {
    Whole,
    /// At commas. The `t=` pair is not a candidate.
    Commas,
    Spaces,
}

enum TimestampFrom {
    Nowhere,
    Header(Box<str>),
    /// The `t=` pair of the signature header.
    Pair,
}

/// Signed bytes other than the body. A timestamp and an id fit without an allocation.
type SignedBytes = SmallVec<u8, 64>;

/// What a plan read from one request.
pub(super) struct Reading {
    /// The signed bytes before the body.
    pub(super) before: SignedBytes,
    /// The signed bytes after the body.
    pub(super) after: SignedBytes,
    pub(super) candidates: Candidates,
    pub(super) timestamp_s: Option<u64>,
}

impl Plan {
    /// Prepares a scheme. See [`Layout`] for `lenient`.
    pub(super) fn build(scheme: &SignatureScheme, lenient: bool) -> Result<Plan, BuildError> {
        let parts = &scheme.signed;
        let body_count = parts.iter().filter(|p| **p == SignedPart::Body).count();
        let (1, Some(body_at)) = (
            body_count,
            parts.iter().position(|p| *p == SignedPart::Body),
        ) else {
            return Err(BuildError::BodyCount { got: body_count });
        };
        let tolerance_s = scheme.tolerance_seconds;
        let wants_time = parts.contains(&SignedPart::Timestamp);
        let timestamp = match (&scheme.timestamp_header, &scheme.parse) {
            (Some(name), _) => TimestampFrom::Header(name.to_ascii_lowercase().into()),
            (None, SignatureParse::CsvPairs { .. }) if wants_time || tolerance_s.is_some() => {
                TimestampFrom::Pair
            }
            (None, _) if wants_time => return Err(BuildError::NoTimestamp { what: "{ts}" }),
            (None, _) if tolerance_s.is_some() => {
                return Err(BuildError::NoTimestamp {
                    what: "a tolerance",
                });
            }
            (None, _) => TimestampFrom::Nowhere,
        };
        let is_time = |part: &SignedPart| match (part, &timestamp) {
            (SignedPart::Timestamp, _) => true,
            (SignedPart::Header(name), TimestampFrom::Header(time)) => {
                name.eq_ignore_ascii_case(time)
            }
            _ => false,
        };
        if tolerance_s.is_some() && !parts.iter().any(is_time) {
            return Err(BuildError::UnsignedTimestamp);
        }
        Ok(Plan {
            header: scheme.signature_header.to_ascii_lowercase().into(),
            before: parts[..body_at].into(),
            after: parts[body_at + 1..].into(),
            layout: Layout::new(&scheme.parse, &scheme.sig_prefix, lenient),
            encoding: scheme.encoding,
            timestamp,
            tolerance_s,
        })
    }

    /// Reads the signatures and the signed headers of a request, and checks its timestamp.
    pub(super) fn read<'h>(
        &self,
        wanted: Wanted,
        headers: impl Fn(&str) -> Lookup<'h>,
        now_s: u64,
    ) -> Result<Reading, Reason> {
        let value = required(headers(&self.header))?;
        let candidates = self.candidates(value, wanted)?;
        let timestamp = match &self.timestamp {
            TimestampFrom::Nowhere => None,
            TimestampFrom::Header(name) => Some(required(headers(name))?),
            TimestampFrom::Pair => Some(self.layout.timestamp(value, None)?),
        };
        let parse = if self.layout.lenient {
            parse_timestamp
        } else {
            parse_seconds
        };
        let timestamp_s = timestamp.map(parse).transpose()?;
        if let (Some(timestamp_s), Some(tolerance_s)) = (timestamp_s, self.tolerance_s) {
            check_window(timestamp_s, now_s, tolerance_s)?;
        }
        let timestamp = timestamp.unwrap_or_default();
        Ok(Reading {
            before: fill(&self.before, timestamp, &headers)?,
            after: fill(&self.after, timestamp, &headers)?,
            candidates,
            timestamp_s,
        })
    }

    fn candidates(&self, value: &[u8], wanted: Wanted) -> Result<Candidates, Reason> {
        let mut candidates = Candidates::new(wanted);
        for entry in self.layout.entries(value) {
            candidates.offer(entry, &self.layout.prefix, self.encoding)?;
        }
        candidates.usable()
    }
}

/// The values of `parts` in order.
fn fill<'h>(
    parts: &[SignedPart],
    timestamp: &[u8],
    headers: &impl Fn(&str) -> Lookup<'h>,
) -> Result<SignedBytes, Reason> {
    let mut out = SignedBytes::new();
    for part in parts {
        match part {
            SignedPart::Literal(text) => out.extend_from_slice_copy(text.as_bytes()),
            SignedPart::Timestamp => out.extend_from_slice_copy(timestamp),
            SignedPart::Header(name) => out.extend_from_slice_copy(required(headers(name))?),
            // The body is hashed separately, between the two lists of parts.
            SignedPart::Body => {}
        }
    }
    Ok(out)
}

impl Layout {
    pub(super) fn new(parse: &SignatureParse, sig_prefix: &str, lenient: bool) -> Layout {
        let (cut, prefix) = match parse {
            SignatureParse::Whole => (Cut::Whole, String::new()),
            SignatureParse::CsvPairs { sig_key } => (Cut::Commas, format!("{sig_key}=")),
            SignatureParse::SpaceVersions { version } => (Cut::Spaces, version.clone()),
        };
        Layout {
            cut,
            prefix: (prefix + sig_prefix).into_bytes().into(),
            lenient,
        }
    }

    /// The entries of `value` that may be signatures, with their prefixes.
    pub(super) fn entries<'a>(&self, value: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.split(value).filter(|entry| match self.cut {
            Cut::Whole => true,
            Cut::Commas => !entry.is_empty() && !entry.starts_with(b"t="),
            Cut::Spaces => !entry.is_empty(),
        })
    }

    /// The value of the pair `key`, or of the default timestamp pair. It must occur once.
    pub(super) fn timestamp<'a>(
        &self,
        value: &'a [u8],
        key: Option<&str>,
    ) -> Result<&'a [u8], Reason> {
        let name = key.unwrap_or("t").as_bytes();
        let mut found = self
            .split(value)
            .filter_map(|pair| pair.strip_prefix(name)?.strip_prefix(b"="));
        match (found.next(), found.next()) {
            (Some(timestamp), None) => Ok(timestamp),
            (None, _) if self.lenient && key.is_none() => self.timestamp(value, Some("ts")),
            _ => Err(Reason::MalformedSignature),
        }
    }

    fn split<'a>(&self, value: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let (count, first, second) = match self.cut {
            Cut::Whole => (1, 0, 0),
            Cut::Commas if self.lenient => (usize::MAX, b',', b';'),
            Cut::Commas => (usize::MAX, b',', b','),
            Cut::Spaces => (usize::MAX, b' ', b' '),
        };
        value
            .splitn(count, move |byte| *byte == first || *byte == second)
            .map(<[u8]>::trim_ascii)
    }
}
