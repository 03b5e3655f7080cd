//! What a problem is about. The subject determines the problem's ID, and which tenant sees it.

use ankusa_runtime::names::{SinkId, SourceId};
use aws_lc_rs::digest::{SHA256, digest};

/// The longest name in an ID.
const NAME_BYTES_MAX: usize = 200;

/// The thing that has a problem. Problems with one code and different subjects are acknowledged separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// This node as a whole.
    Node,
    /// A node of the fleet, by its ID.
    Peer(String),
    /// A tenant, by its name.
    Tenant(String),
    /// A source, by its tenant and name.
    Source(SourceId),
    /// A sink, by its tenant, source and name.
    Sink(SinkId),
    /// A sink of the node's lifecycle events, by its name.
    LifecycleSink(String),
    /// A replay job, by its ID.
    Replay(String),
    /// A TLS certificate, by its use, such as `ingest` or `intake`.
    Certificate(String),
    /// An outage, by its start in seconds since 1970.
    Outage(u64),
    /// The path of a request. Any client can choose it.
    Path(String),
}

/// Whether the name in an ID can contain `c`. None of these characters needs quotes in a shell.
pub fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-/.".contains(c)
}

impl Subject {
    /// The subject for a source. It copies the names.
    pub fn source(names: SourceId<&str>) -> Subject {
        Subject::Source(SourceId::owned(names.tenant, names.source))
    }

    /// The subject for a sink. It copies the names.
    pub fn sink(names: SinkId<&str>) -> Subject {
        Subject::Sink(SinkId::owned(names.tenant, names.source, names.sink))
    }

    /// The name of the variant as users see it, such as `lifecycle_sink`.
    pub fn kind(&self) -> &'static str {
        match self {
            Subject::Node => "node",
            Subject::Peer(_) => "peer",
            Subject::Tenant(_) => "tenant",
            Subject::Source(_) => "source",
            Subject::Sink(_) => "sink",
            Subject::LifecycleSink(_) => "lifecycle_sink",
            Subject::Replay(_) => "replay",
            Subject::Certificate(_) => "certificate",
            Subject::Outage(_) => "outage",
            Subject::Path(_) => "path",
        }
    }

    /// Its tenant, source and sink, as far as it has them.
    pub fn owners(&self) -> SinkId<Option<&String>> {
        match self {
            Subject::Tenant(tenant) => SinkId::new(Some(tenant), None, None),
            Subject::Source(names) => SinkId::new(Some(&names.tenant), Some(&names.source), None),
            Subject::Sink(names) => names.map(Some),
            _ => SinkId::new(None, None, None),
        }
    }

    /// The complete name, which an ID may shorten. `None` for the node.
    pub fn name(&self) -> Option<String> {
        match self {
            Subject::Node => None,
            Subject::Outage(start_s) => Some(start_s.to_string()),
            Subject::Source(names) => Some(names.full_name()),
            Subject::Sink(names) => Some(names.full_name()),
            Subject::Peer(name)
            | Subject::Tenant(name)
            | Subject::LifecycleSink(name)
            | Subject::Replay(name)
            | Subject::Certificate(name)
            | Subject::Path(name) => Some(name.clone()),
        }
    }

    /// Returns the name as it appears in a problem's ID, or `None` for the node. A name that is too long or has
    /// other characters than `is_in_name` allows is shortened, and a hash keeps it distinct.
    pub(super) fn name_in_id(&self) -> Option<String> {
        let name = self.name()?;
        if name.len() <= NAME_BYTES_MAX && name.chars().all(is_in_name) {
            return Some(name);
        }
        let start = String::from_iter(
            name.chars()
                .filter(|c| is_in_name(*c))
                .take(NAME_BYTES_MAX / 2),
        );
        let hash = hex::encode(&digest(&SHA256, name.as_bytes()).as_ref()[..8]);
        Some(format!("{start}.{hash}"))
    }
}
