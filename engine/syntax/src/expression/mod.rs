//! The expressions of `when`, `transform` and `key_from`: a subset of Jinja, evaluated by `minijinja`.
//!
//! Tenants can supply expressions, so none may panic, overflow the stack or use unbounded time or
//! memory. The fuel of `minijinja` does not ensure that: it charges a list for its slots and not for
//! its contents, and many results only after they exist. An expression is therefore rewritten
//! to use only the operations in `library`, under this invariant: every value has been paid for in
//! full, including its contents, and no operation does more than linear work on what was paid for.
//!
//! Pure.

mod convert;
mod format;
mod json;
mod key;
mod library;
mod pattern;
mod program;
mod rewrite;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

pub use minijinja::Value;
use minijinja::value::ValueKind;
use minijinja::{Environment, ErrorKind};
use smallvec::SmallVec;

pub use json::{from_json, to_json};
pub use key::is_incomplete;
use library::{ENVIRONMENT, KEY_ENVIRONMENT};
use program::{Part, Scope};

/// The size limit of the data that one evaluation reads, and of its result.
pub const DATA_BYTES_MAX: usize = 2 << 20;
/// What a value counts as in addition to its text, and the bytes that one unit of fuel pays for.
const VALUE_BYTES: usize = 64;
/// The work limit of one evaluation.
const FUEL: u64 = 100_000;
/// Messages of `minijinja` can quote data, so they are cut to this length.
const MESSAGE_CHARS_MAX: usize = 200;

/// Why an expression is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid expression at line {line}, column {column}: {message}")]
pub struct SyntaxError {
    line: usize,
    column: usize,
    message: String,
    is_missed_by_parser: bool,
}

impl SyntaxError {
    fn at(text: &str, offset: usize, message: impl Into<String>) -> SyntaxError {
        let before = &text[..text.floor_char_boundary(offset)];
        let line = before.rsplit('\n').next().unwrap_or_default();
        SyntaxError {
            line: before.matches('\n').count() + 1,
            column: line.chars().count() + 1,
            message: message.into(),
            is_missed_by_parser: false,
        }
    }

    /// Whether the error directly follows a string, where MiniJinja's parser takes it for the end of the expression. A stored
    /// source can have such an expression, so it must still load, as [`Expression::failing`].
    pub fn is_missed_by_parser(&self) -> bool {
        self.is_missed_by_parser
    }
}

/// Why an evaluation has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    #[error("the fields that the expression reads exceed 2 MiB")]
    InputTooLarge,
    #[error(
        "a field that the expression reads is not valid JSON, or not text in its character set"
    )]
    InvalidInput,
    #[error("the expression exceeds the work limit")]
    OutOfFuel,
    #[error("the result exceeds 2 MiB")]
    ResultTooLarge,
    #[error("the result contains {0}, which JSON cannot represent")]
    NotJson(&'static str),
    /// The expression is [`Expression::failing`], so the error says nothing about the input.
    #[error("{0}")]
    InvalidExpression(String),
    #[error("{0}")]
    Failed(String),
}

impl From<minijinja::Error> for EvalError {
    fn from(error: minijinja::Error) -> EvalError {
        match error.kind() {
            ErrorKind::OutOfFuel => EvalError::OutOfFuel,
            _ => EvalError::Failed(message_of(&error)),
        }
    }
}

fn message_of(error: &minijinja::Error) -> String {
    match error.detail() {
        Some(detail) => detail.chars().take(MESSAGE_CHARS_MAX).collect(),
        None => error.kind().to_string(),
    }
}

/// A variable of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    Body,
    Headers,
    Query,
    Path,
    Event,
    /// The body as text.
    Raw,
    /// The status of a response.
    Status,
}

type Variables = &'static [(&'static str, Variable)];

const REQUEST: Variables = &[
    ("body", Variable::Body),
    ("raw", Variable::Raw),
    ("headers", Variable::Headers),
    ("query", Variable::Query),
    ("path", Variable::Path),
    ("event", Variable::Event),
];
const RESPONSE: Variables = &[
    ("body", Variable::Body),
    ("raw", Variable::Raw),
    ("status", Variable::Status),
];

/// One use of a variable, with the constant names and indexes that follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    pub variable: Variable,
    pub path: Vec<String>,
    /// It is compared, or used as text or as a number. Of a repeated field, the last value is then used.
    pub is_single: bool,
}

/// The data that one evaluation may still read.
pub struct InputBudget(usize);

impl InputBudget {
    /// Pays for one value with this much text.
    pub fn take(&mut self, bytes: usize) -> Result<(), EvalError> {
        let left = self.0.checked_sub(bytes + VALUE_BYTES);
        self.0 = left.ok_or(EvalError::InputTooLarge)?;
        Ok(())
    }
}

/// A checked and compiled expression. Two are equal if their texts are.
pub struct Expression {
    text: String,
    inputs: Vec<Input>,
    /// The last is the whole expression.
    parts: Arc<[Part]>,
    /// The expression is only one input, such as `body.items[0].id`.
    is_input: bool,
    /// Set if every evaluation fails with this message.
    failure: Option<Box<str>>,
}

impl Expression {
    /// Compiles an expression over a request.
    pub fn compile(text: &str) -> Result<Expression, SyntaxError> {
        Expression::compile_with(text, REQUEST, &ENVIRONMENT)
    }

    /// Compiles a `key` of a request. Check its result with [`is_incomplete`].
    pub fn compile_key(text: &str) -> Result<Expression, SyntaxError> {
        Expression::compile_with(text, REQUEST, &KEY_ENVIRONMENT)
    }

    pub fn compile_for_response(text: &str) -> Result<Expression, SyntaxError> {
        Expression::compile_with(text, RESPONSE, &ENVIRONMENT)
    }

    /// An expression with an invalid `text`, whose every evaluation fails with `error`.
    pub fn failing(text: &str, error: &SyntaxError) -> Expression {
        Expression {
            text: text.into(),
            inputs: Vec::new(),
            parts: Arc::new([]),
            is_input: false,
            failure: Some(error.to_string().into()),
        }
    }

    fn compile_with(
        text: &str,
        variables: Variables,
        environment: &'static Environment<'static>,
    ) -> Result<Expression, SyntaxError> {
        let (codes, inputs) = rewrite::rewrite(text, variables)?;
        let is_input = matches!(&codes[..], [code] if code.text == "v0");
        let parts: Result<_, _> = codes
            .into_iter()
            .map(|code| Part::compile(code, environment))
            .collect();
        Ok(Expression {
            text: text.into(),
            inputs,
            is_input,
            failure: None,
            parts: parts.map_err(|error| SyntaxError::at(text, 0, message_of(&error)))?,
        })
    }

    /// The names of an expression that is one map whose names are all constant strings.
    pub fn constant_names(&self) -> Option<Vec<String>> {
        use minijinja::machinery::ast::Expr;
        use minijinja::machinery::parse_expr;
        let Expr::Map(map) = parse_expr(&self.text).ok()? else {
            return None;
        };
        map.keys
            .iter()
            .map(|name| rewrite::constant_text(name).map(String::from))
            .collect()
    }

    pub fn reads_body(&self) -> bool {
        self.reads(Variable::Body) || self.reads(Variable::Raw)
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn reads(&self, variable: Variable) -> bool {
        self.inputs.iter().any(|input| input.variable == variable)
    }

    /// The fields of the body that the expression reads. An empty path is the whole body.
    pub fn body_paths(&self) -> impl Iterator<Item = &[String]> {
        let of_body = self.inputs.iter().filter(|i| i.variable == Variable::Body);
        of_body.map(|input| &input.path[..])
    }

    /// Evaluates the expression. `read` supplies each input and must pay for it.
    pub fn evaluate<E: From<EvalError>>(
        &self,
        mut read: impl FnMut(&Input, &mut InputBudget) -> Result<Value, E>,
    ) -> Result<Value, E> {
        if let Some(failure) = &self.failure {
            return Err(EvalError::InvalidExpression(failure.to_string()).into());
        }
        let mut budget = InputBudget(DATA_BYTES_MAX);
        let mut inputs = SmallVec::<Value, 4>::new();
        for input in &self.inputs {
            let value = read(input, &mut budget)?;
            // The interpreter turns an invalid value into its error.
            if self.is_input && value.kind() != ValueKind::Invalid {
                return Ok(value);
            }
            inputs.push(value);
        }
        let scope = Scope {
            parts: Arc::clone(&self.parts),
            inputs: inputs[..].into(),
            item: Value::UNDEFINED,
        };
        let result = scope.run(self.parts.len() - 1);
        Ok(result.map_err(|error| self.explain(error))?)
    }

    fn explain(&self, error: minijinja::Error) -> EvalError {
        match (program::origin_of(&error), EvalError::from(error)) {
            (Some(offset), EvalError::Failed(message)) => {
                let SyntaxError { line, column, .. } = SyntaxError::at(&self.text, offset, "");
                EvalError::Failed(format!(
                    "{message} (line {line}, column {column} of the expression)"
                ))
            }
            (_, error) => error,
        }
    }
}

/// An input that fails the evaluation only if that reaches it.
pub fn error_on_use(error: &dyn fmt::Display) -> Value {
    library::invalid(error.to_string()).into()
}

impl PartialEq for Expression {
    fn eq(&self, other: &Expression) -> bool {
        self.text == other.text
    }
}

impl fmt::Debug for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}
