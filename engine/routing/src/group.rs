//! Applies `group_by` to a hook.
//!
//! Twelve bits of the group's hash, its *bucket*, are part of the hook's id. The index holds every id, so the
//! dispatcher can serve the groups in turn after a restart or a rescue without reading a hook.

use std::ops::Range;

use ankusa_config::grouping::GroupBy;
use ankusa_syntax::SCAN_STEP_BYTES;
use ankusa_syntax::expression::{EvalError, Variable, is_incomplete};
use ankusa_syntax::field_scan::bom_len;
use ankusa_wal::HookId;
use futures_lite::future::block_on;
use smallvec::SmallVec;

use super::{EventType, Reading, RoutingError, Unreadable, never_yield, shape};

const KEY_BYTES_MAX: usize = 256;
/// A sink serves its groups in rotation from 4,096 buckets. The bucket is a part of the hook ID.
const BUCKET_MASK: u16 = 0x0FFF;

/// The text of a group. Hooks without a group have the empty key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKey(SmallVec<u8, 40>);

impl GroupKey {
    pub fn new(text: &str) -> GroupKey {
        GroupKey(SmallVec::from(text.as_bytes()))
    }

    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All nodes must use the same hash.
    pub fn hash(&self) -> u64 {
        siphasher::sip::SipHasher13::new().hash(&self.0)
    }

    /// Puts the bucket into the random part of a new id.
    pub fn mark(&self, mut id: HookId) -> HookId {
        let hash = self.hash() as u16;
        let bits = u16::from_be_bytes([id.0[10], id.0[11]]) & !BUCKET_MASK | hash & BUCKET_MASK;
        id.0[10..12].copy_from_slice(&bits.to_be_bytes());
        id
    }
}

/// A group as the key of a tree. A lookup compares the hashes, and only one text. Keys with equal hashes stay distinct.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HashedGroup {
    hash: u64,
    key: GroupKey,
}

impl HashedGroup {
    pub fn new(key: GroupKey) -> HashedGroup {
        HashedGroup {
            hash: key.hash(),
            key,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.key.is_empty()
    }
}

/// Random if the hook was accepted without `group_by`.
pub fn bucket_of(id: HookId) -> u16 {
    u16::from_be_bytes([id.0[10], id.0[11]]) & BUCKET_MASK
}

impl Reading<'_> {
    /// The hook's group. It is empty if the source has no `group_by`.
    pub async fn group<F: Future<Output = ()>>(
        &mut self,
        pause: impl Fn() -> F,
    ) -> Result<GroupKey, RoutingError> {
        match &self.config.group_by {
            Some(rule) => self.key(rule, pause).await,
            None => Ok(GroupKey::default()),
        }
    }

    /// The values of the indexed fields with this name. An error stands for a value that may exist but cannot be
    /// read. Blocks.
    pub fn field_values(&mut self, name: &str) -> Vec<Result<GroupKey, RoutingError>> {
        let rules = self.config.fields_named(name);
        let values = rules.map(|rule| block_on(self.key(rule, never_yield)));
        Vec::from_iter(values.filter(|value| value.as_ref().err().is_none_or(may_hide_value)))
    }

    async fn key<F: Future<Output = ()>>(
        &mut self,
        rule: &GroupBy,
        pause: impl Fn() -> F,
    ) -> Result<GroupKey, RoutingError> {
        let request = self.request.of_source(self.config);
        // Also with a group from a header: a batch must not be superseded as if it were one event.
        if request.is_whole_batch {
            return Err(Unreadable::WholeBatch.into());
        }
        if let Some(path) = &rule.path
            && let Ok(span) = self.body.first(path, &pause).await
            && std::ptr::eq(self.body.json(), request.body)
            && let Some(key) = plain_key(request.body, span)
        {
            return Ok(key);
        }
        let mut event = None;
        if rule.expression.reads(Variable::Event) {
            let read = self.event_type(&pause).await;
            event = Some(read.map_err(RoutingError::EventType)?);
        }
        let event = event.as_ref().map(EventType::as_str);
        let value = request
            .evaluate(&rule.expression, &mut self.body, event, &pause)
            .await?;
        if is_incomplete(&value) {
            return Err(RoutingError::Undefined);
        }
        let text = shape::key(&value)
            .ok()
            .filter(|text| text.len() <= KEY_BYTES_MAX);
        text.map(|text| GroupKey::new(&text))
            .ok_or(RoutingError::InvalidGroup)
    }
}

fn may_hide_value(error: &RoutingError) -> bool {
    match error {
        RoutingError::Body(Unreadable::Missing(why)) => why.may_hide_value(),
        _ => matches!(
            error,
            RoutingError::Evaluation(
                EvalError::InputTooLarge | EvalError::OutOfFuel | EvalError::InvalidExpression(_)
            ) | RoutingError::Body(Unreadable::LargeForm)
        ),
    }
}

/// The key, if it is plain text or an integer near the start of the body. It needs no expression, and the
/// rest of the body is not checked.
fn plain_key(body: &[u8], span: Range<usize>) -> Option<GroupKey> {
    let (text, position) = match &body[span.clone()] {
        [b'"', text @ .., b'"'] => (text, span.end - 1),
        number if number.iter().all(u8::is_ascii_digit) => (number, span.start),
        _ => return None,
    };
    let is_near = position < bom_len(body) + SCAN_STEP_BYTES;
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'\\';
    (is_near && (1..=KEY_BYTES_MAX).contains(&text.len()) && text.iter().all(is_plain))
        .then(|| GroupKey(SmallVec::from(text)))
}
