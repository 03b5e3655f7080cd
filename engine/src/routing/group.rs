//! Applies `group_by` to a hook.
//!
//! Twelve bits of the group's hash, its *bucket*, are part of the hook's id. The index holds every id, so the
//! dispatcher can serve the groups in turn after a restart or a rescue without reading a hook.

use ankusa_wal::HookId;
use smallvec::SmallVec;

use super::body::Body;
use super::{EventType, Request, RoutingError, Unreadable, shape};
use crate::config::grouping::GroupBy;
use crate::config::routing::RoutingConfig;
use crate::dedupe::MissingKey;
use crate::expression::{EvalError, Variable, is_incomplete};
use crate::syntax::field_scan::FieldScan;

const KEY_BYTES_MAX: usize = 256;
const BUCKET_MASK: u16 = 0x0FFF;

/// The text of a group. Hooks without a group have the empty key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey(SmallVec<[u8; 40]>);

impl GroupKey {
    pub(crate) fn new(text: &str) -> GroupKey {
        GroupKey(SmallVec::from_slice(text.as_bytes()))
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts the bucket into the random part of a new id. All nodes must use the same hash.
    pub(crate) fn mark(&self, mut id: HookId) -> HookId {
        let hash = siphasher::sip::SipHasher13::new().hash(&self.0) as u16;
        let bits = u16::from_be_bytes([id.0[10], id.0[11]]) & !BUCKET_MASK | hash & BUCKET_MASK;
        id.0[10..12].copy_from_slice(&bits.to_be_bytes());
        id
    }
}

/// Random if the hook was accepted without `group_by`.
pub(crate) fn bucket_of(id: HookId) -> u16 {
    u16::from_be_bytes([id.0[10], id.0[11]]) & BUCKET_MASK
}

/// The hook's group. It is empty if the source has no `group_by`.
pub(crate) async fn group<F: Future<Output = ()>>(
    config: &RoutingConfig,
    request: &Request<'_>,
    pause: impl Fn() -> F,
) -> Result<GroupKey, RoutingError> {
    match &config.group_by {
        Some(rule) => evaluate(rule, config, request, pause).await,
        None => Ok(GroupKey::default()),
    }
}

/// The values that a request has for the indexed fields with this name. An error stands for a value that may
/// exist but cannot be read. Blocks.
pub(crate) fn field_values(
    config: &RoutingConfig,
    name: &str,
    request: &Request<'_>,
) -> impl Iterator<Item = Result<GroupKey, RoutingError>> {
    let value = move |rule| {
        futures_lite::future::block_on(evaluate(rule, config, request, super::never_yield))
    };
    let values = config.fields_named(name).map(value);
    values.filter(|value| value.as_ref().err().is_none_or(may_hide_value))
}

fn may_hide_value(error: &RoutingError) -> bool {
    use MissingKey::{ExpansionLimit, InvalidGzip, TooDeep, UnsupportedEncoding};
    matches!(
        error,
        RoutingError::Evaluation(EvalError::InputTooLarge | EvalError::OutOfFuel)
            | RoutingError::Body(
                Unreadable::LargeForm
                    | Unreadable::Missing(
                        ExpansionLimit | InvalidGzip | TooDeep | UnsupportedEncoding
                    )
            )
    )
}

async fn evaluate<F: Future<Output = ()>>(
    rule: &GroupBy,
    config: &RoutingConfig,
    request: &Request<'_>,
    pause: impl Fn() -> F,
) -> Result<GroupKey, RoutingError> {
    // Also with a group from a header: a batch must not be superseded as if it were one event.
    if request.of_source(config).is_whole_batch {
        return Err(Unreadable::WholeBatch.into());
    }
    if let Some(key) = plain_group(rule, request.body) {
        return Ok(key);
    }
    let (mut event, mut body) = (None, None);
    if rule.expression.reads(Variable::Event) {
        let read = EventType::read(&config.event_type, request, &pause).await;
        event = Some(read.map_err(RoutingError::EventType)?);
    }
    if rule.expression.reads_body() {
        body = Some(Body::read(request, &rule.fields, &pause).await);
    }
    let event = event.as_ref().map(EventType::as_str);
    let value = request.evaluate(&rule.expression, body.as_ref(), event)?;
    if is_incomplete(&value) {
        return Err(RoutingError::Undefined);
    }
    let text = shape::key(&value)
        .ok()
        .filter(|text| text.len() <= KEY_BYTES_MAX);
    text.map(|text| GroupKey::new(&text))
        .ok_or(RoutingError::InvalidGroup)
}

/// The group, if it is plain text or an integer at a path near the start of the body. Runs no expression.
pub(crate) fn plain_group(rule: &GroupBy, body: &[u8]) -> Option<GroupKey> {
    let (path, mut scan) = (rule.path.as_ref()?, FieldScan::until_found(&rule.fields));
    scan.step(body).ok()?.then_some(())?;
    let (span, []) = scan.find(path) else {
        return None;
    };
    let text = match &body[span] {
        [b'"', text @ .., b'"'] => text,
        number if number.iter().all(u8::is_ascii_digit) => number,
        _ => return None,
    };
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'\\';
    ((1..=KEY_BYTES_MAX).contains(&text.len()) && text.iter().all(is_plain))
        .then(|| GroupKey(SmallVec::from_slice(text)))
}
