//! The settings in the form that the node uses. A source of the file and a managed source look the same here.

mod catalog;
mod credentials;
mod source;
mod stores;

pub(super) use catalog::LazySources;
pub(crate) use catalog::Sources;
pub(crate) use credentials::{Credentials, GOOGLE_KEY_FILE};
pub(crate) use source::{Sink, Source};
pub(crate) use stores::{STORE_KEYS, Store};
