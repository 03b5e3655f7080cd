//! What a problem is about. The subject determines the problem's ID, and which tenant sees it.

use aws_lc_rs::digest::{SHA256, digest};

use crate::config::full_name;

/// The longest name in an ID.
const NAME_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Node,
    /// A node of the fleet, by its ID.
    Peer(String),
    Tenant(String),
    /// Tenant and source.
    Source([String; 2]),
    /// Tenant, source and sink.
    Sink([String; 3]),
    LifecycleSink(String),
    Replay(String),
    Certificate(String),
    /// The path of a request. Any client can choose it.
    Path(String),
}

/// Whether the name in an ID can contain `c`. None of these characters needs quotes in a shell.
pub(crate) fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-/.".contains(c)
}

impl Subject {
    pub(crate) fn source(names: [&str; 2]) -> Subject {
        Subject::Source(names.map(String::from))
    }

    pub(crate) fn sink(names: [&str; 3]) -> Subject {
        Subject::Sink(names.map(String::from))
    }

    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Subject::Node => "node",
            Subject::Peer(_) => "peer",
            Subject::Tenant(_) => "tenant",
            Subject::Source(_) => "source",
            Subject::Sink(_) => "sink",
            Subject::LifecycleSink(_) => "lifecycle_sink",
            Subject::Replay(_) => "replay",
            Subject::Certificate(_) => "certificate",
            Subject::Path(_) => "path",
        }
    }

    /// Its tenant, source and sink, as far as it has them.
    pub(crate) fn owners(&self) -> &[String] {
        match self {
            Subject::Tenant(tenant) => std::slice::from_ref(tenant),
            Subject::Source(names) => names,
            Subject::Sink(names) => names,
            _ => &[],
        }
    }

    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Subject::Node => None,
            Subject::Source(_) | Subject::Sink(_) => Some(full_name(&Vec::from_iter(
                self.owners().iter().map(String::as_str),
            ))),
            Subject::Peer(name)
            | Subject::Tenant(name)
            | Subject::LifecycleSink(name)
            | Subject::Replay(name)
            | Subject::Certificate(name)
            | Subject::Path(name) => Some(name.clone()),
        }
    }

    /// A name that does not fit in an ID is shortened, and a hash keeps it distinct.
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
