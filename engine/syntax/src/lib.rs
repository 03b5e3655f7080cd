//! Small parsers and rules that the configuration and the request path share: JSON paths, the incremental JSON
//! scanner, header names, key decoding, and the [`expression`]s of filters and transforms.
//!
//! All of it is pure, and runs on any thread.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

#[cfg(test)]
mod agreement_tests;
mod digits;
pub mod document;
pub mod encodings;
pub mod expression;
pub mod field_scan;
pub mod form;
mod form_scan;
mod headers;
pub mod hops;
mod json_text;
pub mod jwks;
mod keys;
mod path;
mod path_search;
mod path_syntax;
pub mod response_template;
mod scalar;
mod scan;
mod skip;
pub mod target;
pub mod template;
mod tokens;
pub mod wildcard;

use ankusa_net::all_bytes;

pub use form_scan::FormScan;
pub use headers::{Lookup, NEVER, is_ours, is_signature_name, may_be_set, may_never_go, same_name};
pub use json_text::{as_json_text, is_plain_json};
pub use keys::{BASE64, BASE64_URL, PublicKey, decode_base64, public_key};
pub use path::{JsonPath, PathError};
pub use path_search::PathSearch;
pub use path_syntax::{WILDCARD, is_ambiguous_path, split_path, split_wildcard_path};
pub use scalar::Scalar;
pub use scan::{Absence, DEPTH_MAX, JsonScan, SCAN_STEP_BYTES, ScanStep};
pub use tokens::skip_string;

/// The longest dedupe key that is stored unchanged. A longer key is replaced by its SHA-256.
pub const KEY_BYTES_MAX: usize = 200;
pub use digits::{decode_hex, write_ipv4};
pub use headers::{
    BATCH_CONTEXT, BATCH_HEADERS, BATCH_ID, BATCH_ITEM, BATCH_SINGLE, CLOUD_EVENT,
    CLOUD_EVENT_BATCH, CREDENTIAL, DECISION_MARK, EVENT_SINKS, RAW_HEAD, TEST_AGENT, TEST_FIELD,
    TEST_MARK, describes_body, has_credentials,
};
