//! The names that identify a source or a sink. Stored rows and fleet objects hold them as arrays.

use ankusa_wal::{SinkName, SinkNo, State};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[S; 2]", into = "[S; 2]")]
pub(crate) struct SourceId<S: Clone = String> {
    pub(crate) tenant: S,
    pub(crate) source: S,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "[S; 3]", into = "[S; 3]")]
pub(crate) struct SinkId<S: Clone = String> {
    pub(crate) tenant: S,
    pub(crate) source: S,
    pub(crate) sink: S,
}

fn lossy(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

impl<S: Clone> SourceId<S> {
    pub(crate) fn new(tenant: S, source: S) -> Self {
        SourceId { tenant, source }
    }
}

impl SourceId {
    pub(crate) fn owned(tenant: &str, source: &str) -> Self {
        Self::new(tenant.into(), source.into())
    }

    pub(crate) fn lossy(tenant: &[u8], source: &[u8]) -> Self {
        Self::new(lossy(tenant), lossy(source))
    }

    pub(crate) fn as_deref(&self) -> SourceId<&str> {
        SourceId::new(self.tenant.as_str(), self.source.as_str())
    }
}

impl<S: Clone> SinkId<S> {
    pub(crate) fn new(tenant: S, source: S, sink: S) -> Self {
        SinkId {
            tenant,
            source,
            sink,
        }
    }

    pub(crate) fn map<'a, T: Clone>(&'a self, f: impl Fn(&'a S) -> T) -> SinkId<T> {
        SinkId::new(f(&self.tenant), f(&self.source), f(&self.sink))
    }

    pub(crate) fn source_id(self) -> SourceId<S> {
        SourceId::new(self.tenant, self.source)
    }
}

impl<S: Clone + AsRef<[u8]>> SinkId<S> {
    pub(crate) fn lossy(&self) -> SinkId {
        self.map(|name| lossy(name.as_ref()))
    }

    /// The sink's number in the shard that has this `state`.
    pub(crate) fn number(&self, state: &State) -> Option<SinkNo> {
        let id: SinkId<&[u8]> = self.map(S::as_ref);
        state.names().find(id.tenant, id.source, id.sink)
    }
}

impl SinkId {
    pub(crate) fn owned(tenant: &str, source: &str, sink: &str) -> Self {
        Self::new(tenant.into(), source.into(), sink.into())
    }

    pub(crate) fn of(name: &SinkName) -> Self {
        Self::new(lossy(&name.tenant), lossy(&name.source), lossy(&name.name))
    }

    pub(crate) fn join(&self, separator: &str) -> String {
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
