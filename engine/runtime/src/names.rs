//! The names that identify a source or a sink. Stored rows and fleet objects hold them as arrays.

use std::borrow::Cow;

use ankusa_wal::{SinkName, SinkNo, State};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[S; 2]", into = "[S; 2]")]
pub struct SourceId<S: Clone = String> {
    pub tenant: S,
    pub source: S,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "[S; 3]", into = "[S; 3]")]
pub struct SinkId<S: Clone = String> {
    pub tenant: S,
    pub source: S,
    pub sink: S,
}

fn lossy(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

impl<S: Clone> SourceId<S> {
    pub fn new(tenant: S, source: S) -> Self {
        SourceId { tenant, source }
    }
}

impl SourceId {
    pub fn owned(tenant: &str, source: &str) -> Self {
        Self::new(tenant.into(), source.into())
    }

    pub fn lossy(tenant: &[u8], source: &[u8]) -> Self {
        Self::new(lossy(tenant), lossy(source))
    }

    pub fn as_deref(&self) -> SourceId<&str> {
        SourceId::new(self.tenant.as_str(), self.source.as_str())
    }
}

impl<S: Clone> SinkId<S> {
    pub fn new(tenant: S, source: S, sink: S) -> Self {
        SinkId {
            tenant,
            source,
            sink,
        }
    }

    pub fn map<'a, T: Clone>(&'a self, f: impl Fn(&'a S) -> T) -> SinkId<T> {
        SinkId::new(f(&self.tenant), f(&self.source), f(&self.sink))
    }

    pub fn source_id(self) -> SourceId<S> {
        SourceId::new(self.tenant, self.source)
    }
}

impl<S: Clone + AsRef<[u8]>> SinkId<S> {
    pub fn lossy(&self) -> SinkId {
        self.map(|name| lossy(name.as_ref()))
    }

    /// The sink's number in the shard that has this `state`.
    pub fn number(&self, state: &State) -> Option<SinkNo> {
        let id: SinkId<&[u8]> = self.map(S::as_ref);
        state.names().find(id.tenant, id.source, id.sink)
    }
}

impl SinkId {
    pub fn owned(tenant: &str, source: &str, sink: &str) -> Self {
        Self::new(tenant.into(), source.into(), sink.into())
    }

    pub fn of(name: &SinkName) -> Self {
        Self::new(lossy(&name.tenant), lossy(&name.source), lossy(&name.name))
    }

    pub fn join(&self, separator: &str) -> String {
        [&*self.tenant, &*self.source, &*self.sink].join(separator)
    }
}

impl<S: Clone> From<[S; 2]> for SourceId<S> {
    fn from([tenant, source]: [S; 2]) -> Self {
        Self::new(tenant, source)
    }
}

impl<S: Clone> From<SourceId<S>> for [S; 2] {
    fn from(id: SourceId<S>) -> Self {
        [id.tenant, id.source]
    }
}

impl<S: Clone> From<[S; 3]> for SinkId<S> {
    fn from([tenant, source, sink]: [S; 3]) -> Self {
        Self::new(tenant, source, sink)
    }
}

impl<S: Clone> From<SinkId<S>> for [S; 3] {
    fn from(id: SinkId<S>) -> Self {
        [id.tenant, id.source, id.sink]
    }
}

/// `tenant/source` or `tenant/source/sink`. The tenant `default` is omitted, as in tables and URLs.
pub fn full_name(names: &[&str]) -> String {
    names.strip_prefix(&["default"]).unwrap_or(names).join("/")
}

/// The options that select exactly this tenant, source and sink, as far as they are given. The
/// tenant `default` is included, because another tenant may have the same names.
pub fn name_options(names: &[&str]) -> String {
    let options = ["tenant", "source", "sink"].into_iter().zip(names);
    let options: Vec<_> = options.map(|(name, value)| option(name, value)).collect();
    options.join(" ")
}

impl<S: Clone + AsRef<str>> SourceId<S> {
    pub fn full_name(&self) -> String {
        full_name(&[self.tenant.as_ref(), self.source.as_ref()])
    }

    pub fn name_options(&self) -> String {
        name_options(&[self.tenant.as_ref(), self.source.as_ref()])
    }
}

impl<S: Clone + AsRef<str>> SinkId<S> {
    pub fn full_name(&self) -> String {
        full_name(&[&self.tenant, &self.source, &self.sink].map(S::as_ref))
    }

    pub fn name_options(&self) -> String {
        name_options(&[&self.tenant, &self.source, &self.sink].map(S::as_ref))
    }
}

/// A command-line option with its value.
pub fn option(name: &str, value: &str) -> String {
    // Without `=`, such a value would be read as another option.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", shell_word(value))
}

/// Quotes `text` as one POSIX shell word, if necessary.
pub fn shell_word(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:@+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''")).into()
}
