//! Checks an expression and translates it into the Jinja text that is compiled.
//!
//! Each use of a variable becomes one numbered input, so that only those fields are read. Operators
//! that could build large values or compare unlike values become calls into the library.

use std::fmt::Write as _;

use minijinja::machinery::ast::{self, BinOpKind, CallArg, CompareOpKind, Expr, UnaryOpKind};
use minijinja::machinery::{Token, parse_expr, tokenize};
use minijinja::value::ValueKind;

use super::library::{self, Names};
use super::program::Code;
use super::{Input, SyntaxError, Value, Variables, message_of, pattern};

const BYTES_MAX: usize = 8192;
const TOKENS_MAX: usize = 2048;
const DEPTH_MAX: usize = 32;
/// The limit on consecutive `and`, `or`, `~` and `else`, which do not count as nesting.
const CHAIN_MAX: usize = 100;
const ARGUMENTS_MAX: usize = 16;
const LOOPS_MAX: usize = 3;
const PATTERNS_MAX: usize = 8;
const CONCAT: &str = " ~ ";

/// Returns the parts to compile, of which the last is the whole expression, and their inputs.
pub(super) fn rewrite(
    text: &str,
    variables: Variables,
) -> Result<(Vec<Code>, Vec<Input>), SyntaxError> {
    check_size(text)?;
    let explain = |error: minijinja::Error| {
        let offset = error.range().map_or(0, |range| range.start);
        foreign_operator(text).unwrap_or_else(|| SyntaxError::at(text, offset, message_of(&error)))
    };
    let tree = parse_expr(text).map_err(explain)?;
    // The parser drops the error of a token that follows a string, and would read `a == 'x' && b` as `a == 'x'`.
    if let Some(error) = tokenize(text, true, Default::default()).find_map(Result::err) {
        return Err(SyntaxError {
            is_missed_by_parser: true,
            ..explain(error)
        });
    }
    let mut writer = Writer {
        text,
        variables,
        out: String::new(),
        origins: Vec::new(),
        parts: Vec::new(),
        patterns: Vec::new(),
        loops: 0,
        inputs: Vec::new(),
        depth: 0,
        chain: 0,
    };
    writer.operand(&tree)?;
    writer.end_part(Code::default());
    if let Some(last) = writer.parts.last_mut() {
        last.patterns = writer.patterns;
    }
    Ok((writer.parts, writer.inputs))
}

/// The error for the first logical operator of another language in an expression that does not parse.
fn foreign_operator(text: &str) -> Option<SyntaxError> {
    let tokens = tokenize(text, true, Default::default()).map_while(Result::ok);
    // Only the start of a token is examined, so that the text of a string is not taken for an operator.
    let ends = tokens.map(|(_, span)| span.end_offset as usize);
    std::iter::once(0).chain(ends).find_map(|end| {
        let rest = text.get(end..)?.trim_start();
        let (written, word) = [("&&", "and"), ("||", "or"), ("!", "not")]
            .into_iter()
            .find(|(written, _)| rest.starts_with(written) && !rest.starts_with("!="))?;
        let message = format!("write `{word}` in place of `{written}`");
        Some(SyntaxError::at(text, text.len() - rest.len(), message))
    })
}

fn too_deep() -> String {
    format!("is nested more than {DEPTH_MAX} levels deep")
}

fn too_long_chain() -> String {
    format!("chains more than {CHAIN_MAX} operations")
}

/// Limits the recursion of the parser, which does not limit it for `not`, `-` and `else`.
fn check_size(text: &str) -> Result<(), SyntaxError> {
    if text.len() > BYTES_MAX {
        let message = format!("is longer than {BYTES_MAX} bytes");
        return Err(SyntaxError::at(text, BYTES_MAX, message));
    }
    if let Some(offset) = text.find("${") {
        let message = "${…} is not allowed in an expression";
        return Err(SyntaxError::at(text, offset, message));
    }
    if text.trim_start().starts_with("{{") {
        return Err(SyntaxError::at(
            text,
            0,
            "write the expression without {{ }}",
        ));
    }
    let (mut depth, mut signs, mut branches) = (0usize, 0, 0);
    // The caller reports a token that cannot be read.
    let tokens = tokenize(text, true, Default::default()).map_while(Result::ok);
    for (count, (token, span)) in tokens.enumerate() {
        match token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => depth += 1,
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                depth = depth.saturating_sub(1);
            }
            Token::Ident("else") => branches += 1,
            _ => {}
        }
        signs = match token {
            Token::Minus | Token::Ident("not") => signs + 1,
            _ => 0,
        };
        let message = match () {
            () if count >= TOKENS_MAX => format!("has more than {TOKENS_MAX} tokens"),
            () if depth + signs > DEPTH_MAX => too_deep(),
            () if branches > CHAIN_MAX => too_long_chain(),
            () => continue,
        };
        return Err(SyntaxError::at(text, span.start_offset as usize, message));
    }
    Ok(())
}

type Written = Result<(), SyntaxError>;

struct Writer<'a> {
    text: &'a str,
    variables: Variables,
    out: String,
    origins: Vec<(std::ops::Range<usize>, usize)>,
    parts: Vec<Code>,
    patterns: Vec<Value>,
    /// The number of `each` around what is being written.
    loops: usize,
    inputs: Vec<Input>,
    depth: usize,
    chain: usize,
}

impl Writer<'_> {
    fn refuse(&self, expr: &Expr<'_>, message: impl Into<String>) -> SyntaxError {
        SyntaxError::at(self.text, offset(expr), message)
    }

    /// Writes `before`, then `expr` in a form that needs no parentheses, then `after`.
    fn put(&mut self, before: &str, expr: &Expr<'_>, after: &str) -> Written {
        self.out.push_str(before);
        self.operand(expr)?;
        self.out.push_str(after);
        Ok(())
    }

    /// Like [`Writer::put`], for an operand that is one value and passes through `filter`.
    fn put_single(&mut self, before: &str, expr: &Expr<'_>, filter: &str, after: &str) -> Written {
        let inputs = self.inputs.len();
        let is_constant = matches!(expr, Expr::Const(constant) if !constant.value.is_none());
        self.put(before, expr, if is_constant { "" } else { filter })?;
        if let Some(input) = self
            .inputs
            .get_mut(inputs)
            .filter(|_| field(expr).is_some())
        {
            input.is_single = true;
        }
        self.out.push_str(after);
        Ok(())
    }

    /// Ends the current part, and continues with `next`.
    fn end_part(&mut self, next: Code) {
        self.parts.push(Code {
            text: std::mem::replace(&mut self.out, next.text),
            origins: std::mem::replace(&mut self.origins, next.origins),
            ..Code::default()
        });
    }

    fn each(&mut self, expr: &Expr<'_>, items: &Expr<'_>, args: &[CallArg<'_>]) -> Written {
        let [CallArg::Pos(body)] = args else {
            return Err(self.refuse(expr, "each takes one expression, such as each(item.sku)"));
        };
        if self.loops == LOOPS_MAX {
            return Err(self.refuse(expr, format!("has more than {LOOPS_MAX} nested each")));
        }
        self.put("(", items, "")?;
        let outer = Code {
            text: std::mem::take(&mut self.out),
            origins: std::mem::take(&mut self.origins),
            ..Code::default()
        };
        (self.loops, self.depth) = (self.loops + 1, self.depth + 1);
        self.put("_with_fuel(", body, ")")?;
        (self.loops, self.depth) = (self.loops - 1, self.depth - 1);
        self.end_part(outer);
        let _ = write!(self.out, "|_each(scope, {}))", self.parts.len() - 1);
        Ok(())
    }

    fn operand(&mut self, expr: &Expr<'_>) -> Written {
        if let Some((variable, path)) = field(expr) {
            return self.input(variable, path);
        }
        let start = self.out.len();
        if self.depth >= DEPTH_MAX {
            return Err(self.refuse(expr, too_deep()));
        }
        self.depth += 1;
        match expr {
            Expr::Var(_) => self.input(expr, Vec::new()),
            Expr::Const(constant) => self.constant(expr, &constant.value),
            Expr::GetAttr(get) => self.put("", &get.expr, &format!("[\"{}\"]", get.name)),
            Expr::GetItem(get) => {
                self.operand(&get.expr)?;
                self.put("[", &get.subscript_expr, "]")
            }
            Expr::Slice(slice) => self.slice(slice),
            Expr::UnaryOp(unary) => match unary.op {
                UnaryOpKind::Not => self.put("(not ", &unary.expr, ")"),
                UnaryOpKind::Neg => self.put_single("(", &unary.expr, "", "|_negate)"),
            },
            Expr::BinOp(binary) => self.binary(expr, binary),
            Expr::Compare(compare) => self.comparisons(expr, compare),
            Expr::IfExpr(_) => self.parenthesized_chain(expr),
            Expr::Filter(filter) => match &filter.expr {
                Some(items) if filter.name == "each" => self.each(expr, items, &filter.args),
                Some(value) => self.apply(expr, value, Names::Filters, filter.name, &filter.args),
                None => Err(self.refuse(expr, "a filter needs a value")),
            },
            Expr::Test(test) => self.apply(expr, &test.expr, Names::Tests, test.name, &test.args),
            Expr::Call(call) => self.call(expr, call),
            Expr::List(list) => self.list(&list.items),
            Expr::Tuple(tuple) => self.list(&tuple.items),
            Expr::Map(map) => self.map(map),
        }?;
        self.depth -= 1;
        self.origins.push((start..self.out.len(), offset(expr)));
        Ok(())
    }

    fn input(&mut self, expr: &Expr<'_>, path: Vec<String>) -> Written {
        let name = match expr {
            Expr::Var(variable) => variable.id,
            _ => "",
        };
        let found = self.variables.iter().find(|(own, _)| *own == name);
        let name = match (name, found) {
            ("item", _) if self.loops > 0 => {
                path.iter()
                    .fold(name.to_owned(), |parent, name| match name.parse::<u32>() {
                        Ok(index) => format!("{parent}[{index}]"),
                        Err(_) => format!("{parent}[{}]", serde_json::Value::from(name.as_str())),
                    })
            }
            (_, Some(&(_, variable))) => {
                self.inputs.push(Input {
                    variable,
                    path,
                    is_single: false,
                });
                format!("v{}", self.inputs.len() - 1)
            }
            ("null", _) => return Err(self.refuse(expr, "write none instead of null")),
            ("item", _) => return Err(self.refuse(expr, "item exists only inside each(…)")),
            _ => {
                let known = Vec::from_iter(self.variables.iter().map(|(name, _)| *name)).join(", ");
                let message = format!("unknown variable {name}; the variables are {known}");
                return Err(self.refuse(expr, message));
            }
        };
        let _ = match self.loops {
            0 => write!(self.out, "{name}"),
            _ => write!(self.out, "({name}|_paid)"),
        };
        Ok(())
    }

    fn constant(&mut self, expr: &Expr<'_>, value: &Value) -> Written {
        let text = match (value.kind(), value.as_str()) {
            (_, Some(text)) => serde_json::Value::from(text).to_string(),
            (ValueKind::Number, _) if !value.is_integer() => match f64::try_from(value.clone()) {
                Ok(number) if number.is_finite() => format!("{number:?}"),
                _ => return Err(self.refuse(expr, "the number is too large")),
            },
            _ => value.to_string(),
        };
        self.out.push_str(&text);
        Ok(())
    }

    fn slice(&mut self, slice: &ast::Slice<'_>) -> Written {
        // The parser recurses for the parentheses, and again for the operand or a bound.
        self.depth += 1;
        self.put("(_sliceable(", &slice.expr, ")[")?;
        for bound in [&slice.start, &slice.stop] {
            bound.iter().try_for_each(|bound| self.operand(bound))?;
            self.out.push(':');
        }
        self.depth -= 1;
        if let Some(step) = &slice.step {
            // `minijinja` negates the step, which overflows for the lowest integer.
            let number = integer(step).ok_or_else(|| {
                self.refuse(step, "the step of a slice must be a small constant integer")
            })?;
            let _ = write!(self.out, "{number}");
        }
        self.out.push_str("]|_sliced)");
        Ok(())
    }

    fn binary(&mut self, expr: &Expr<'_>, binary: &ast::BinOp<'_>) -> Written {
        let [before, between, after] = match binary.op {
            BinOpKind::ScAnd | BinOpKind::ScOr | BinOpKind::Concat => {
                return self.parenthesized_chain(expr);
            }
            BinOpKind::Eq => ["(", " == ", ")"],
            BinOpKind::Ne => ["(", " != ", ")"],
            BinOpKind::In => {
                self.put_single("_in(", &binary.left, "", ", ")?;
                return self.put("", &binary.right, ")");
            }
            BinOpKind::Lt => ["_compare(", ", '<', ", ")"],
            BinOpKind::Lte => ["_compare(", ", '<=', ", ")"],
            BinOpKind::Gt => ["_compare(", ", '>', ", ")"],
            BinOpKind::Gte => ["_compare(", ", '>=', ", ")"],
            BinOpKind::Add => ["_eager(", " + ", ")"],
            BinOpKind::Sub => ["(", " - ", ")"],
            BinOpKind::Mul => ["(", "|_factor * ", "|_factor)"],
            BinOpKind::Div => ["(", " / ", ")"],
            BinOpKind::FloorDiv => ["(", " // ", ")"],
            BinOpKind::Rem => ["(", " % ", ")"],
            BinOpKind::Pow => ["(", " ** ", ")"],
        };
        let is_string =
            |expr: &Expr<'_>| matches!(expr, Expr::Const(c) if c.value.as_str().is_some());
        let filter = match binary.op {
            // Lists are joined with the digits of their numbers.
            BinOpKind::Add => "|_addend",
            _ if is_string(&binary.left) || is_string(&binary.right) => "",
            _ => "|_number",
        };
        self.put_single(before, &binary.left, filter, between)?;
        self.put_single("", &binary.right, filter, after)
    }

    fn comparisons(&mut self, expr: &Expr<'_>, compare: &ast::Compare<'_>) -> Written {
        if compare.ops.len() > ARGUMENTS_MAX {
            return Err(self.refuse(expr, "chains too many comparisons; use and"));
        }
        self.put_single("_compare(", &compare.expr, "", "")?;
        for next in &compare.ops {
            let operator = match next.op {
                CompareOpKind::Lt => ", '<', ",
                CompareOpKind::Lte => ", '<=', ",
                CompareOpKind::Gt => ", '>', ",
                CompareOpKind::Gte => ", '>=', ",
                _ => {
                    let message = "only <, <=, > and >= can be chained; use and";
                    return Err(self.refuse(&next.expr, message));
                }
            };
            self.put_single(operator, &next.expr, "", "")?;
        }
        self.out.push(')');
        Ok(())
    }

    fn parenthesized_chain(&mut self, expr: &Expr<'_>) -> Written {
        self.out.push('(');
        self.link(expr, chain_operator(expr))?;
        self.out.push(')');
        Ok(())
    }

    /// Writes a part of a chain of `operator` without parentheses, which would make the parser recurse.
    fn link(&mut self, expr: &Expr<'_>, operator: &str) -> Written {
        if chain_operator(expr) != operator {
            return match operator {
                CONCAT => self.put_single("", expr, "|_text", ""),
                _ => self.operand(expr),
            };
        }
        if self.chain == CHAIN_MAX {
            return Err(self.refuse(expr, too_long_chain()));
        }
        self.chain += 1;
        match expr {
            Expr::IfExpr(choice) => {
                self.operand(&choice.true_expr)?;
                self.put(" if ", &choice.test_expr, "")?;
                if let Some(otherwise) = &choice.false_expr {
                    self.out.push_str(operator);
                    self.link(otherwise, operator)?;
                }
            }
            Expr::BinOp(binary) => {
                self.link(&binary.left, operator)?;
                match operator {
                    CONCAT => self.put_single(operator, &binary.right, "|_text", "")?,
                    _ => self.put(operator, &binary.right, "")?,
                }
            }
            _ => self.operand(expr)?,
        }
        self.chain -= 1;
        Ok(())
    }

    /// Writes the use of a filter or a test.
    fn apply(
        &mut self,
        expr: &Expr<'_>,
        value: &Expr<'_>,
        names: Names,
        name: &str,
        args: &[CallArg<'_>],
    ) -> Written {
        names.check(name).map_err(|why| self.refuse(expr, why))?;
        if let Some((position, names)) = library::name_argument(name)
            && let Some(CallArg::Pos(argument @ Expr::Const(constant))) = args.get(position)
        {
            let name = constant.value.to_string();
            names
                .check(&name)
                .map_err(|why| self.refuse(argument, why))?;
        }
        match names.takes_single(name) {
            true => self.put_single("(", value, "", names.operator())?,
            false => self.put("(", value, names.operator())?,
        }
        self.out.push_str(name);
        let names_pattern = |at: usize| matches!(args.get(at), Some(CallArg::Pos(test)) if constant_text(test) == Some(pattern::TEST));
        match library::name_argument(name) {
            Some((at, _)) if names_pattern(at) => self.with_pattern(expr, args, at + 1)?,
            _ if name == pattern::TEST => self.with_pattern(expr, args, 0)?,
            _ => self.arguments(expr, args)?,
        }
        self.out.push(')');
        Ok(())
    }

    /// Writes arguments of which the last, at `position`, is a regular expression.
    fn with_pattern(&mut self, expr: &Expr<'_>, args: &[CallArg<'_>], position: usize) -> Written {
        let (others, [CallArg::Pos(last)]) = args.split_at(position) else {
            return Err(self.refuse(expr, pattern::USAGE));
        };
        if self.patterns.len() == PATTERNS_MAX {
            return Err(self.refuse(last, format!("has more than {PATTERNS_MAX} patterns")));
        }
        let text = constant_text(last).ok_or_else(|| self.refuse(last, pattern::USAGE))?;
        let compiled = pattern::compile(text).map_err(|error| {
            // The other lines repeat the pattern.
            let message = error.to_string();
            let why = message
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            self.refuse(last, format!("invalid regular expression: {why}"))
        })?;
        self.arguments(expr, others)?;
        self.out
            .insert_str(self.out.len() - 1, &format!("p{}", self.patterns.len()));
        self.patterns.push(compiled);
        Ok(())
    }

    fn call(&mut self, expr: &Expr<'_>, call: &ast::Call<'_>) -> Written {
        let message = match &call.expr {
            Expr::Var(function) if function.id == "dict" => {
                self.out.push_str("dict");
                return self.arguments(expr, &call.args);
            }
            Expr::GetAttr(_) => {
                "there are no methods; use a filter or a test, such as `x | lower` or `x is startingwith('a')`"
            }
            _ => "the only function is dict",
        };
        Err(self.refuse(&call.expr, message))
    }

    fn arguments(&mut self, expr: &Expr<'_>, args: &[CallArg<'_>]) -> Written {
        if args.len() > ARGUMENTS_MAX {
            return Err(self.refuse(expr, format!("has more than {ARGUMENTS_MAX} arguments")));
        }
        // The parser recurses for the enclosing parentheses and again for the arguments.
        self.depth += 1;
        self.out.push('(');
        for arg in args {
            match arg {
                CallArg::Pos(value) => self.put("", value, ",")?,
                CallArg::Kwarg(name, value) => self.put(&format!("{name}="), value, ",")?,
                CallArg::PosSplat(value) | CallArg::KwargSplat(value) => {
                    return Err(self.refuse(value, "arguments cannot be unpacked"));
                }
            }
        }
        self.depth -= 1;
        self.out.push(')');
        Ok(())
    }

    fn list(&mut self, items: &[Expr<'_>]) -> Written {
        self.out.push('[');
        items.iter().try_for_each(|item| self.put("", item, ","))?;
        self.out.push(']');
        Ok(())
    }

    fn map(&mut self, map: &ast::Map<'_>) -> Written {
        self.out.push('{');
        for (key, value) in map.keys.iter().zip(&map.values) {
            self.put("", key, ":")?;
            self.put("", value, ",")?;
        }
        self.out.push('}');
        Ok(())
    }
}

/// Where an operation is in the text. That of an operator is the start of its left operand.
fn offset(expr: &Expr<'_>) -> usize {
    expr.span().start_offset as usize
}

/// The operator with which `expr` continues a chain, or an empty string.
fn chain_operator(expr: &Expr<'_>) -> &'static str {
    match expr {
        Expr::IfExpr(_) => " else ",
        Expr::BinOp(binary) => match binary.op {
            BinOpKind::ScAnd => " and ",
            BinOpKind::ScOr => " or ",
            BinOpKind::Concat => CONCAT,
            _ => "",
        },
        _ => "",
    }
}

/// Splits `variable.name[0]["name"]` into the variable and the path.
fn field<'e, 's>(mut expr: &'e Expr<'s>) -> Option<(&'e Expr<'s>, Vec<String>)> {
    let mut path = Vec::new();
    while path.len() <= DEPTH_MAX {
        let (parent, name) = match expr {
            Expr::Var(_) => {
                path.reverse();
                return Some((expr, path));
            }
            Expr::GetAttr(get) => (&get.expr, get.name.to_owned()),
            Expr::GetItem(get) => match &get.subscript_expr {
                Expr::Const(key) if key.value.is_integer() || key.value.as_str().is_some() => {
                    (&get.expr, key.value.to_string())
                }
                _ => return None,
            },
            _ => return None,
        };
        path.push(name);
        expr = parent;
    }
    None
}

pub(super) fn constant_text<'e>(expr: &'e Expr<'_>) -> Option<&'e str> {
    match expr {
        Expr::Const(constant) => constant.value.as_str(),
        _ => None,
    }
}

fn integer(expr: &Expr<'_>) -> Option<i32> {
    match expr {
        Expr::Const(constant) => i32::try_from(constant.value.clone()).ok(),
        Expr::UnaryOp(unary) if matches!(unary.op, UnaryOpKind::Neg) => {
            Some(-integer(&unary.expr)?)
        }
        _ => None,
    }
}
