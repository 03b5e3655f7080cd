//! The settings in the form that the node uses. The released types are only the input: they cannot gain
//! fields or variants, and a program may edit them before it starts a node.

mod catalog;
mod credentials;
mod fixed;
mod key_counts;
pub(crate) mod near_misses;
mod options;
mod source;
mod stores;
pub(crate) mod url_repeats;

pub(super) use catalog::LazySources;
pub(crate) use catalog::Sources;
pub(crate) use credentials::{Credentials, GOOGLE_KEY_FILE};
pub(crate) use fixed::Fixed;
pub(crate) use options::{SinkOptions, SourceOptions};
pub(crate) use source::{Sink, Source};
pub(crate) use stores::{Log, STORE_KEYS, Store};
