//! The expressions that select hooks in a search, recognize decisions, and judge a response.

use ankusa_config::delivery::SuccessRule;
use ankusa_config::reply::DecisionRule;
use ankusa_config::routing::RoutingConfig;
use ankusa_syntax::expression::{EvalError, Expression, SyntaxError};
use ankusa_syntax::field_scan::FieldSet;
use ankusa_wal::Envelope;
use futures_lite::future::block_on;

use super::body::Body;
use super::{
    EventType, Reading, Request, RoutingError, SplitError, SplitLimits, Text, Unreadable,
    never_yield, split,
};

/// What a search requires of a request.
pub enum Condition {
    /// In the language of a sink's `when`.
    Expression {
        expression: Expression,
        fields: FieldSet,
    },
    Text(Box<Text>),
}

impl Condition {
    pub fn compile(text: &str) -> Result<Condition, SyntaxError> {
        let expression = Expression::compile(text)?;
        let fields = FieldSet::new(expression.body_paths());
        Ok(Condition::Expression { expression, fields })
    }

    fn reads_body(&self) -> bool {
        match self {
            Condition::Expression { expression, .. } => expression.reads_body(),
            Condition::Text(_) => true,
        }
    }

    /// Like `Condition::is_true`, and also examines the elements of a batch that is stored whole. There is no
    /// answer if only some of them match, or if it cannot be split. Blocks.
    pub fn selects(
        &self,
        routing: Option<&RoutingConfig>,
        hook: &Envelope<'_>,
        event: Option<&str>,
    ) -> Result<bool, RoutingError> {
        let is_true = self.is_true(hook, event);
        // No element has a text that its batch lacks.
        if matches!((self, &is_true), (Condition::Text(_), Ok(false))) {
            return is_true;
        }
        let routing = routing.filter(|routing| {
            self.reads_body() && Request::stored(hook).of_source(routing).is_whole_batch
        });
        let Some((routing, Some(rule))) = routing.map(|routing| (routing, &routing.split)) else {
            return is_true;
        };
        let body = hook.body.to_vec().into();
        let pieces = match block_on(split(rule, &body, SplitLimits::REPLAY, never_yield)) {
            Ok(pieces) if pieces.iter().all(|piece| piece.flaw.is_none()) => pieces,
            Err(SplitError::Empty | SplitError::OnlyContext | SplitError::NoLine) => {
                return is_true;
            }
            _ => {
                return is_true?
                    .then_some(true)
                    .ok_or(Unreadable::WholeBatch.into());
            }
        };
        let mut matches = 0;
        for piece in &pieces {
            let mut element = *hook;
            element.body = &piece.body;
            let mut reading = Reading::new(routing, Request::stored(&element));
            let event = block_on(reading.event_type(never_yield)).ok();
            matches += usize::from(self.is_true(&element, event.as_ref().map(EventType::as_str))?);
        }
        match matches {
            0 if is_true == Ok(true) => Err(Unreadable::WholeBatch.into()),
            0 => Ok(false),
            all if all == pieces.len() => Ok(true),
            _ => Err(RoutingError::PartOfBatch),
        }
    }

    /// Blocks.
    fn is_true(&self, hook: &Envelope<'_>, event: Option<&str>) -> Result<bool, RoutingError> {
        let request = Request::stored(hook);
        match self {
            Condition::Expression { expression, fields } => {
                let mut body = Body::new(&request, fields);
                let value = request.evaluate(expression, &mut body, event, &never_yield);
                Ok(block_on(value)?.is_true())
            }
            Condition::Text(text) => Ok(text.is_in(request)?),
        }
    }
}

/// Evaluates `decisions`. A request that cannot be read is an event, which is retried. If the expression is
/// invalid, every request is a decision, because the node's own success could approve what the handler would decline.
pub async fn is_decision<F: Future<Output = ()>>(
    rule: &DecisionRule,
    request: Request<'_>,
    pause: impl Fn() -> F,
) -> bool {
    let request = request.or_query();
    let mut body = Body::new(&request, &rule.fields);
    let value = request.evaluate(&rule.expression, &mut body, None, &pause);
    match value.await {
        Ok(value) => value.is_true(),
        Err(error) => matches!(
            error,
            RoutingError::Evaluation(EvalError::InvalidExpression(_))
        ),
    }
}

/// Evaluates `success_when`. `is_cut` says that `body` is only the start of the response's body.
pub async fn is_success<F: Future<Output = ()>>(
    rule: &SuccessRule,
    (status, body, is_cut): (u16, &[u8], bool),
    host: &dyn ankusa_wal::Host,
    pause: impl Fn() -> F,
) -> Result<bool, RoutingError> {
    let response = Request::response(status, body).on(Some(host));
    let mut body = Body::new(&response, &rule.fields);
    if is_cut {
        body.set_unreadable(Unreadable::CutResponse);
    }
    let value = response.evaluate(&rule.expression, &mut body, None, &pause);
    Ok(value.await?.is_true())
}
