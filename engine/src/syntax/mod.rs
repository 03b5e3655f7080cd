//! Small parsers and rules that the configuration and the request path share: JSON paths, the
//! incremental JSON scanner, header names and key decoding. All of it is pure.
//!
//! May import: `platform`.

#[cfg(test)]
mod agreement_tests;
mod digits;
pub(crate) mod document;
pub(crate) mod encodings;
pub(crate) mod field_scan;
mod form_scan;
mod headers;
pub(crate) mod hops;
mod json_text;
pub(crate) mod jwks;
mod keys;
mod path;
pub(crate) mod path_search;
mod path_syntax;
mod scalar;
mod scan;
mod skip;
pub(crate) mod target;
pub(crate) mod template;
pub(crate) mod tokens;
pub(crate) mod wildcard;

pub(crate) use ankusa_net::all_bytes;
pub(crate) use form_scan::FormScan;
#[cfg(test)]
pub(crate) use headers::NEVER;
pub(crate) use headers::is_signature_name;
pub use headers::{Lookup, is_ours, may_be_set, may_never_go, same_name};
pub(crate) use json_text::{as_json_text, is_plain_json};
pub(crate) use keys::{BASE64, PublicKey};
pub use keys::{decode_base64, public_key};
pub use path::{JsonPath, PathError};
pub(crate) use path_syntax::{WILDCARD, is_ambiguous_path, split_path, split_wildcard_path};
pub use scalar::Scalar;
pub use scan::{Absence, DEPTH_MAX, JsonScan, SCAN_STEP_BYTES, ScanStep};

/// The longest dedupe key that is stored unchanged. A longer key is replaced by its SHA-256.
pub const KEY_BYTES_MAX: usize = 200;
pub(crate) use digits::{decode_hex, write_ipv4};
pub(crate) use headers::{
    BATCH_CONTEXT, BATCH_HEADERS, BATCH_ID, BATCH_ITEM, BATCH_SINGLE, CLOUD_EVENT,
    CLOUD_EVENT_BATCH, CREDENTIAL, DECISION_MARK, RAW_HEAD, TEST_AGENT, TEST_FIELD, TEST_MARK,
    describes_body, has_credentials,
};
