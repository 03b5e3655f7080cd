//! The settings in the form that the node uses. A source of the file and a managed source look the same here.

mod catalog;
mod credentials;
mod source;
mod stores;

pub(super) use catalog::LazySources;
pub use catalog::Sources;
pub use credentials::{Credentials, GOOGLE_KEY_FILE};
pub use source::{Sink, Source};
pub use stores::{STORE_KEYS, Store};
