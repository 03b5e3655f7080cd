//! The parts of a request that are stored, and their values in an expression.

use ankusa_config::routing::RoutingConfig;
use ankusa_syntax::expression::{EvalError, Expression, Input, InputBudget, Value, Variable};
use ankusa_syntax::{BATCH_HEADERS, BATCH_ID, has_credentials, same_name};
use ankusa_wal::Host;
use ankusa_wal::format::envelope::{Envelope, HeaderPairs};
use ankusa_wal::hook::Headers;

use super::body::Body;
use super::gzip::{RequestTurns, TurnQueue};
use super::{RoutingError, Unreadable};

/// A request as it is stored, or is about to be.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    headers: HeaderList<'a>,
    /// Selects the headers that expressions see.
    is_visible: &'a dyn Fn(&[u8]) -> bool,
    pub(super) content_type: &'a [u8],
    target: &'a [u8],
    pub(super) body: &'a [u8],
    /// Of a response.
    status: u16,
    /// The source's expressions are written for elements, and this is not one.
    pub(super) is_whole_batch: bool,
    /// A false result drops the hook.
    is_filtered: bool,
    pub(super) turn_queue: Option<TurnQueue<'a>>,
}

#[derive(Clone, Copy)]
enum HeaderList<'a> {
    Stored(HeaderPairs<'a>),
    Kept(&'a dyn Headers),
}

impl<'a> Request<'a> {
    pub fn stored(hook: &Envelope<'a>) -> Request<'a> {
        Request {
            headers: HeaderList::Stored(hook.headers()),
            is_visible: &|name| !has_credentials(name),
            content_type: hook.content_type,
            target: hook.target,
            body: hook.body,
            status: 0,
            is_whole_batch: false,
            is_filtered: false,
            turn_queue: None,
        }
    }

    /// The arguments must be those of the hook's draft.
    pub fn incoming(
        headers: &'a dyn Headers,
        content_type: &'a [u8],
        target: &'a [u8],
        body: &'a [u8],
    ) -> Request<'a> {
        Request {
            headers: HeaderList::Kept(headers),
            is_visible: &|name| !has_credentials(name),
            content_type,
            target,
            body,
            status: 0,
            is_whole_batch: false,
            is_filtered: false,
            turn_queue: None,
        }
    }

    /// For a delivery or a job that runs beside others. Its core then limits the memory of decompressed bodies.
    pub fn on(self, host: Option<&'a dyn Host>) -> Request<'a> {
        Request {
            turn_queue: host.map(TurnQueue::Background),
            ..self
        }
    }

    /// Like [`Request::on`], for a task whose provider waits for the response.
    pub fn awaited(self, turns: &'a RequestTurns) -> Request<'a> {
        Request {
            turn_queue: Some(TurnQueue::Requests(turns)),
            ..self
        }
    }

    /// A consumer's response, for `success_when`.
    pub(super) fn response(status: u16, body: &'a [u8]) -> Request<'a> {
        const NONE: [(&[u8], &[u8]); 0] = [];
        Request {
            status,
            ..Request::incoming(&NONE, b"", b"", body)
        }
    }

    /// Lets the query stand for a missing body, as a form.
    pub(super) fn or_query(mut self) -> Request<'a> {
        if self.body.is_empty()
            && let Some(query) = self.target.splitn(2, |byte| *byte == b'?').nth(1)
        {
            self.body = query;
            self.content_type = super::body::FORM_TYPE;
        }
        self
    }

    /// Hides from expressions the headers for which `is_visible` is false, except the content type.
    pub fn showing(self, is_visible: &'a dyn Fn(&[u8]) -> bool) -> Request<'a> {
        Request { is_visible, ..self }
    }

    /// The request as the expressions of a source see it. They cannot read a batch that is stored whole.
    pub(super) fn of_source(self, config: &RoutingConfig) -> Request<'a> {
        let mut is_whole_batch = config.split.is_some();
        if is_whole_batch {
            self.visit_headers(&mut |name, _| is_whole_batch &= name != BATCH_ID);
        }
        Request {
            is_whole_batch,
            ..self
        }
    }

    /// Like [`Request::of_source`], for filters. For them, a member of an array is an error and not missing.
    pub(super) fn for_filters(self, config: &RoutingConfig) -> Request<'a> {
        match ankusa_wal::planted!(FilterReadsWholeBatch) {
            true => self,
            false => Request {
                is_filtered: true,
                ..self.of_source(config)
            },
        }
    }

    /// Visits every stored header, including the content type.
    pub(super) fn visit_headers(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        match self.headers {
            HeaderList::Stored(headers) => headers.for_each(|(name, value)| each(name, value)),
            HeaderList::Kept(headers) => headers.visit(each),
        }
        if !self.content_type.is_empty() {
            each(b"content-type", self.content_type);
        }
    }

    /// Evaluates an expression, and reads what it needs of `body`.
    pub(super) async fn evaluate<F: Future<Output = ()>>(
        &self,
        expression: &Expression,
        body: &mut Body<'_>,
        event: Option<&str>,
        pause: &impl Fn() -> F,
    ) -> Result<Value, RoutingError> {
        let decoded = match self.is_whole_batch {
            true => Err(Unreadable::WholeBatch),
            false if expression.reads(Variable::Body) => body.check(pause).await,
            false if expression.reads(Variable::Raw) => body.decode(pause).await,
            false => Ok(()),
        };
        let body = decoded.map(|()| &*body);
        let mut target = self.target.splitn(2, |byte| *byte == b'?');
        let [path, query] = [target.next(), target.next()].map(Option::unwrap_or_default);
        let read = |input: &Input, budget: &mut InputBudget| -> Result<Value, RoutingError> {
            let (value, rest) = match (input.variable, &input.path[..]) {
                (Variable::Body, path) if self.is_filtered && body?.has_array_on(path) => {
                    return Ok(ankusa_syntax::expression::error_on_use(&Unreadable::Array));
                }
                (Variable::Body, _) => body?.get(input, budget)?,
                (Variable::Raw, rest) => (body?.text(budget)?, rest),
                (Variable::Status, rest) => (Value::from(self.status), rest),
                (Variable::Headers, [name, ..])
                    if self.is_whole_batch
                        && BATCH_HEADERS
                            .iter()
                            .any(|own| same_name(own, name.as_bytes())) =>
                {
                    return Err(Unreadable::WholeBatch.into());
                }
                (Variable::Headers, [name, rest @ ..]) => (self.header(name, budget)?, rest),
                (Variable::Headers, rest) => (self.all_headers(budget)?, rest),
                (Variable::Query, rest) => (super::form::read(query, b"", input, budget)?, rest),
                (Variable::Path, rest) => (text(path, budget)?, rest),
                (Variable::Event, rest) => match event {
                    Some(event) => (text(event.as_bytes(), budget)?, rest),
                    None => (Value::UNDEFINED, rest),
                },
            };
            Ok(rest.iter().fold(value, |value, name| item(&value, name)))
        };
        expression.evaluate(|input, budget| match read(input, budget) {
            // `status == 409 or body.ok` does not need the body of a 409.
            Err(error) if self.status != 0 => Ok(ankusa_syntax::expression::error_on_use(&error)),
            result => result,
        })
    }

    fn visit_visible(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        self.visit_headers(&mut |name, value| {
            if name == b"content-type" || (self.is_visible)(name) {
                each(name, value.trim_ascii());
            }
        });
    }

    fn header(&self, wanted: &str, budget: &mut InputBudget) -> Result<Value, EvalError> {
        let (mut joined, mut name_bytes) = (None::<Vec<u8>>, 0);
        self.visit_visible(&mut |name, value| {
            name_bytes += name.len();
            if same_name(name, wanted.as_bytes()) {
                match &mut joined {
                    Some(joined) => joined.extend([b", ", value].concat()),
                    None => joined = Some(value.into()),
                }
            }
        });
        budget.take(name_bytes)?;
        joined.map_or(Ok(Value::UNDEFINED), |joined| text(&joined, budget))
    }

    fn all_headers(&self, budget: &mut InputBudget) -> Result<Value, EvalError> {
        let mut headers = Vec::new();
        self.visit_visible(&mut |name, value| {
            headers.push((name.to_ascii_lowercase(), value.to_vec()));
        });
        // The stable sort keeps the values of a repeated header in order.
        headers.sort_by(|(a, _), (b, _)| a.cmp(b));
        let members = headers.chunk_by(|(a, _), (b, _)| a == b).map(|group| {
            let values: Vec<&[u8]> = group.iter().map(|(_, value)| &value[..]).collect();
            let joined = values.join(&b", "[..]);
            Ok((text(&group[0].0, budget)?, text(&joined, budget)?))
        });
        members
            .collect::<Result<Vec<_>, _>>()
            .map(Value::from_pairs)
    }
}

fn text(bytes: &[u8], budget: &mut InputBudget) -> Result<Value, EvalError> {
    budget.take(bytes.len())?;
    Ok(Value::from(&*String::from_utf8_lossy(bytes)))
}

/// A member of a map, an item of a list, or a character of a string.
fn item(value: &Value, name: &str) -> Value {
    let key = match name.parse::<u64>() {
        Ok(index) if value.kind() != minijinja::value::ValueKind::Map => Value::from(index),
        _ => Value::from(name),
    };
    value.get_item(&key).unwrap_or_default()
}
