//! The headers that describe the provider's request in a message whose value is only the body. Pure.

use std::collections::BTreeMap;

use ankusa_brokers::producer::Header;
use ankusa_config::broker_sinks::BrokerSinkConfig;
use ankusa_wal::format::Envelope;

use super::ForwardRule;
use super::origin::Origin;

/// A longer name is not forwarded. Every broker accepts at least 255 bytes.
const NAME_BYTES_MAX: usize = 255;

/// Appends the headers for `hook`. A destination with little room keeps the first ones.
pub(super) fn add<'a>(
    out: &mut Vec<Header<'a>>,
    sink: &BrokerSinkConfig,
    hook: &Envelope<'a>,
    rule: &ForwardRule,
) {
    let is_encoding = |name: &[u8]| name.eq_ignore_ascii_case(b"content-encoding");
    let selected = Vec::from_iter(
        rule.select(hook.headers())
            .filter(|(name, _)| sink.forwarded.headers || is_encoding(name)),
    );
    let encodings = selected.iter().filter(|(name, _)| is_encoding(name));
    let encoding = Vec::from_iter(encodings.map(|(_, value)| *value)).join(&b", "[..]);
    if !encoding.is_empty() {
        out.push(("content_encoding".into(), encoding.into()));
    }
    let received_at = hook.received_at_ms.to_string();
    out.push(("ankusa_received_at".into(), received_at.into_bytes().into()));
    let origin = Origin::of(hook, &rule.prefix);
    if let Some(sub_path) = origin.sub_path.filter(|_| sink.forwarded.sub_path) {
        out.push(("ankusa_sub_path".into(), sub_path.into()));
    }
    if let Some(query) = origin.query.filter(|_| sink.forwarded.query) {
        out.push(("ankusa_query".into(), query.into()));
    }
    if sink.forwarded.headers {
        let headers = by_name(&selected, sink);
        out.extend(
            headers
                .into_iter()
                .map(|(name, value)| (name.into(), value.into())),
        );
    }
}

/// The headers that a sender may set, in lower case, and with repeated ones joined.
pub(super) fn by_name(
    headers: &[(&[u8], &[u8])],
    sink: &BrokerSinkConfig,
) -> BTreeMap<String, Vec<u8>> {
    let mut joined = BTreeMap::<String, Vec<u8>>::new();
    for (name, value) in headers {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        if !is_portable(&name) || is_of_node(&name) || sink.kind.reserves(&name) {
            continue;
        }
        joined
            .entry(name)
            .and_modify(|values| values.extend([b", ", *value].concat()))
            .or_insert_with(|| value.to_vec());
    }
    joined
}

/// Whether every broker accepts the name. Client libraries keep names with a leading `_` for themselves.
fn is_portable(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

/// Whether a consumer could take the name for one of the node's. Some treat `-`, `.` and `_` alike.
fn is_of_node(name: &str) -> bool {
    let name = name.replace(['-', '.'], "_");
    name.starts_with("ankusa_") || name == "content_type" || name == "content_encoding"
}
