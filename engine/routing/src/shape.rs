//! Applies `transform` and `key_from` to a hook, and reads the event type that the sink receives.

use std::collections::BTreeSet;

use ankusa_config::routing::{RoutingConfig, SinkRouting};
use ankusa_config::sink_request::{EXPRESSION_KEYS, RequestRules};
use ankusa_syntax::expression::{DATA_BYTES_MAX, EvalError, Expression, Value, to_json};
use ankusa_syntax::field_scan::FieldSet;
use futures_lite::future::block_on;

use super::body::Body;
use super::{EventType, Request, RoutingError, never_yield};

const KEY_BYTES_MAX: usize = 1024;

/// What a sink receives in addition to, or in place of, the stored request.
#[derive(Debug, Default)]
pub struct Shaped {
    pub event: Option<EventType>,
    /// The content type and the body, if the sink has `transform`.
    pub body: Option<Result<(&'static str, String), RoutingError>>,
    /// Set if the sink has `key_from`.
    pub key: Option<Result<String, RoutingError>>,
}

pub async fn shape<F: Future<Output = ()>>(
    config: &RoutingConfig,
    sink: &SinkRouting,
    request: &Request<'_>,
    pause: impl Fn() -> F,
) -> Shaped {
    let (mut shaped, of_source) = (Shaped::default(), request.of_source(config));
    if !config.event_type.is_empty() {
        let event = EventType::read(&config.event_type, &of_source, &pause).await;
        shaped.event = event.ok();
    }
    if sink.transform.is_none() && sink.key_from.is_none() {
        return shaped;
    }
    let mut body = Body::new(request, &sink.delivery_fields);
    let event = shaped.event.as_ref().map(EventType::as_str);
    let mut evaluate = async |expression: &Expression| {
        // A transform that picks the fields of an element would send none of the batch's events.
        if of_source.is_whole_batch && expression.body_paths().any(|path| !path.is_empty()) {
            return Err(super::Unreadable::WholeBatch.into());
        }
        let value = request.evaluate(expression, &mut body, event, &pause);
        match value.await? {
            value if value.is_undefined() => Err(RoutingError::Undefined),
            value => Ok(value),
        }
    };
    if let Some(transform) = &sink.transform {
        let value = evaluate(transform).await;
        shaped.body = Some(value.and_then(|value| Ok(encode(&value)?)));
        pause().await;
    }
    if let Some(key_from) = &sink.key_from {
        shaped.key = Some(evaluate(key_from).await.and_then(|value| key(&value)));
    }
    shaped
}

impl Request<'_> {
    /// The values of a sink's `path_from`, `query_from` and `headers_from`, or the key that fails.
    pub async fn evaluate_rules<F: Future<Output = ()>>(
        &self,
        rules: &RequestRules,
        config: Option<&RoutingConfig>,
        event: Option<&str>,
        pause: impl Fn() -> F,
    ) -> Result<[Option<Value>; 3], (&'static str, RoutingError)> {
        let request = config.map_or(*self, |config| self.of_source(config));
        let mut values = [None, None, None];
        let mut body = Body::new(&request, &rules.fields);
        for (at, expression) in rules.expressions.iter().enumerate() {
            let Some(expression) = expression else {
                continue;
            };
            let value = request.evaluate(expression, &mut body, event, &pause).await;
            values[at] = Some(value.map_err(|error| (EXPRESSION_KEYS[at], error))?);
            pause().await;
        }
        Ok(values)
    }
}

/// Advice on the paths in a sink's expressions that enter a string. Blocks.
pub fn hints(sink: &SinkRouting, request: &Request<'_>) -> Vec<String> {
    let expressions = [&sink.when, &sink.transform, &sink.key_from]
        .into_iter()
        .flatten();
    let paths = Vec::from_iter(expressions.flat_map(Expression::body_paths));
    let fields = FieldSet::new(paths.iter().copied());
    let mut body = Body::new(request, &fields);
    // An unreadable body has no hints.
    let _ = block_on(body.check(&never_yield));
    let hints = paths.iter().filter_map(|path| body.hint(path));
    Vec::from_iter(BTreeSet::from_iter(hints))
}

fn encode(value: &Value) -> Result<(&'static str, String), EvalError> {
    match value.as_str() {
        Some(text) if text.len() > DATA_BYTES_MAX => Err(EvalError::ResultTooLarge),
        Some(text) => Ok(("text/plain; charset=utf-8", text.into())),
        None => Ok(("application/json", to_json(value)?)),
    }
}

pub(super) fn key(value: &Value) -> Result<String, RoutingError> {
    let is_number = |json: &String| json.starts_with(|c: char| c == '-' || c.is_ascii_digit());
    let text = match value.as_str() {
        Some(text) => Some(text.into()),
        None => Some(to_json(value)?).filter(is_number),
    };
    text.filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()) && !key.contains(char::is_control))
        .ok_or(RoutingError::InvalidKey)
}
