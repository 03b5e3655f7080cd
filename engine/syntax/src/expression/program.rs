//! Runs compiled expressions. The argument of each `each` is compiled apart, and runs once per item.

use std::error::Error as _;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use minijinja::value::{Object, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State};

use super::library::{charge, invalid};
use super::{Value, convert};

/// Jinja text, as the rewriter has written it.
#[derive(Default)]
pub(super) struct Code {
    pub(super) text: String,
    /// The range of each operation in `text`, with its offset in the user's text. Inner ones come first.
    pub(super) origins: Vec<(Range<usize>, usize)>,
    /// The regular expressions of all parts. Only the last part has them.
    pub(super) patterns: Vec<Value>,
}

pub(super) struct Part {
    compiled: minijinja::Expression<'static, 'static>,
    patterns: Vec<Value>,
    origins: Vec<(Range<usize>, usize)>,
}

/// The offset in the user's text of the operation that has failed.
#[derive(Debug, thiserror::Error)]
#[error("at byte {0}")]
struct Origin(usize);

/// The variables of one evaluation: `v0`, `v1` and so on, the patterns from `p0`, `item`, and `scope`, which is this object.
#[derive(Clone)]
pub(super) struct Scope {
    pub(super) parts: Arc<[Part]>,
    pub(super) inputs: Arc<[Value]>,
    pub(super) item: Value,
}

impl Part {
    pub(super) fn compile(
        code: Code,
        environment: &'static Environment<'static>,
    ) -> Result<Part, Error> {
        Ok(Part {
            compiled: environment.compile_expression_owned(code.text)?,
            origins: code.origins,
            patterns: code.patterns,
        })
    }

    fn locate(&self, error: Error) -> Error {
        let has_span = |own: &Range<usize>| {
            (error.range()).is_some_and(|span| own.start <= span.start && span.end <= own.end)
        };
        let mut origins = self.origins.iter();
        match origins
            .find(|(own, _)| has_span(own))
            .or(self.origins.last())
        {
            Some((_, offset)) if origin_of(&error).is_none() => error.with_source(Origin(*offset)),
            _ => error,
        }
    }
}

pub(super) fn origin_of(error: &Error) -> Option<usize> {
    Some(error.source()?.downcast_ref::<Origin>()?.0)
}

impl Scope {
    pub(super) fn run(self, part: usize) -> Result<Value, Error> {
        let parts = Arc::clone(&self.parts);
        let result = parts[part].compiled.eval(Value::from_object(self));
        result.map_err(|error| parts[part].locate(error))
    }
}

/// Evaluates a part for each item, and leaves out undefined results. A run has fuel of its own, so the
/// caller pays for what it has used.
pub(super) fn each(state: &State, items: Value, scope: Value, part: usize) -> Result<Value, Error> {
    let scope = scope
        .downcast_object_ref::<Scope>()
        .ok_or(ErrorKind::UndefinedError)?;
    let mut results = Vec::new();
    if !convert::is_missing(&items) && items.kind() != ValueKind::Seq {
        return Err(invalid(format!("each needs a list, not {}", items.kind())));
    }
    for item in items.try_iter().into_iter().flatten() {
        let run = Scope {
            item,
            ..scope.clone()
        }
        .run(part)?;
        let (result, fuel) = (run.get_item_by_index(0)?, run.get_item_by_index(1)?);
        state.consume_fuel(fuel.try_into()?)?;
        charge(state, &result)?;
        results.extend(Some(result).filter(|result| !result.is_undefined()));
    }
    Ok(Value::from(results))
}

/// The result of a part, and the fuel that it has used.
pub(super) fn with_fuel(state: &State, result: Value) -> Value {
    let used = state.fuel_levels().map_or(0, |(used, _)| used);
    Value::from(vec![result, Value::from(used)])
}

/// A variable in a part. It is paid for again at each use.
pub(super) fn paid(state: &State, value: Value) -> Result<Value, Error> {
    charge(state, &value).map(|_| value)
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("scope")
    }
}

impl Object for Scope {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.get_value_by_str(name.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, name: &str) -> Option<Value> {
        match name {
            "item" => Some(self.item.clone()),
            "scope" => Some(Value::from_dyn_object(Arc::clone(self))),
            _ if name.starts_with('p') => self
                .parts
                .last()?
                .patterns
                .get(name[1..].parse::<usize>().ok()?)
                .cloned(),
            _ => self
                .inputs
                .get(name.strip_prefix('v')?.parse::<usize>().ok()?)
                .cloned(),
        }
    }
}
