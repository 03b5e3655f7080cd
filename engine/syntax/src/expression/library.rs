//! The filters, tests and functions that an expression may use, and what each is charged.
//!
//! Before adding one, read its source: it must not panic, and its time and memory must be linear in
//! its [`Cost`]. For example, `sort` panics on an inconsistent order, and `format`, `indent` and `batch`
//! take sizes as arguments.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::LazyLock;

use minijinja::value::{Kwargs, Rest, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, UndefinedBehavior};
use minijinja::{filters, functions, tests};

use super::json::{LongNumber, Subtree, text_len};
use super::{FUEL, VALUE_BYTES, Value, convert, format, key, pattern, program};

/// What a call is charged in addition to the full size of its arguments and its result.
#[derive(Clone, Copy)]
enum Cost {
    Linear,
    /// The other arguments are used again for each item or character of the first.
    PerItem,
    Fuel(u64),
}

/// How a call uses its arguments.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Takes {
    /// They are passed unchanged.
    Values,
    /// The same, but a null in the first place is missing.
    Items,
    /// All are text.
    Text,
    /// They are calculated with or compared, and a null in the first place is missing.
    Numbers,
    /// The same, but null stays null.
    Compared,
}

type Table = Vec<(&'static str, Cost, Takes, Value)>;

macro_rules! table {
    ($($cost:expr, $takes:expr => { $($($name:literal)|+: $function:expr,)+ })+) => {
        LazyLock::new(|| {
            let mut table = Table::new();
            $($(for name in [$($name),+] {
                table.push((name, $cost, $takes, Value::from_function($function)));
            })+)+
            table.sort_by_key(|(name, ..)| *name);
            table
        })
    };
}

static FILTERS: LazyLock<Table> = table! {
    Cost::Linear, Takes::Items => {
        "b64decode": convert::from_base64,
        "bool": filters::bool,
        "default" | "d": filters::default,
        "first": |value: Value| unless_missing(value, |value| filters::first(&value)),
        "fromjson" | "from_json": convert::from_json,
        "items": |value: Value| unless_missing(value, |value| filters::items(&value)),
        "last": |value: Value| unless_missing(value, filters::last),
        "length" | "count": length,
        "list": filters::list,
        "max": |values: Value| extreme(&values, Ordering::Greater),
        "min": |values: Value| extreme(&values, Ordering::Less),
        "money": format::money,
        "reverse": filters::reverse,
        "tojson": convert::to_json,
        "urlencode": convert::urlencode,
    }
    Cost::Linear, Takes::Text => {
        "b64encode": convert::to_base64,
        "capitalize": filters::capitalize,
        "lower": filters::lower,
        "replace": filters::replace,
        "string": filters::string,
        "title": filters::title,
        "upper": filters::upper,
    }
    Cost::Linear, Takes::Items => {
        "split": split,
    }
    Cost::Linear, Takes::Numbers => {
        "abs": filters::abs,
        "float": filters::float,
        "int": filters::int,
    }
    Cost::PerItem, Takes::Items => {
        "join": convert::join,
        "map": filters::map,
        "reject": filters::reject,
        "rejectattr": filters::rejectattr,
        "select": filters::select,
        "selectattr": filters::selectattr,
        "sum": sum,
        "unique": filters::unique,
    }
    Cost::PerItem, Takes::Text => {
        "trim": filters::trim,
    }
    // It formats up to a thousand digits.
    Cost::Fuel(500), Takes::Numbers => {
        "round": filters::round,
    }
    Cost::Fuel(20), Takes::Numbers => {
        "date": format::date,
        "fixed": format::fixed,
    }
};

static TESTS: LazyLock<Table> = table! {
    Cost::Linear, Takes::Text => {
        "endingwith": tests::is_endingwith,
        "startingwith": tests::is_startingwith,
    }
    Cost::Linear, Takes::Values => {
        "defined": tests::is_defined,
        "mapping": tests::is_mapping,
        "matching": pattern::is_matching,
        "none": tests::is_none,
        "sequence": tests::is_sequence,
        "undefined": tests::is_undefined,
    }
    Cost::Linear, Takes::Compared => {
        "boolean": tests::is_boolean,
        "eq" | "equalto" | "==": tests::is_eq,
        "even": tests::is_even,
        "false": tests::is_false,
        "float": tests::is_float,
        "ge" | ">=": |a: &Value, b: &Value| order(a, b).map(Ordering::is_ge),
        "gt" | ">": |a: &Value, b: &Value| order(a, b).map(Ordering::is_gt),
        "in": is_in,
        "integer": tests::is_integer,
        "le" | "<=": |a: &Value, b: &Value| order(a, b).map(Ordering::is_le),
        "lt" | "<": |a: &Value, b: &Value| order(a, b).map(Ordering::is_lt),
        "ne" | "!=": tests::is_ne,
        "number": tests::is_number,
        "odd": tests::is_odd,
        "string": tests::is_string,
        "true": tests::is_true,
    }
};

/// Has no loader, so an expression cannot reach a file.
pub(super) static ENVIRONMENT: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::empty();
    environment.set_debug(false);
    environment.set_fuel(Some(FUEL));
    environment.set_undefined_behavior(UndefinedBehavior::Chainable);
    for (name, cost, takes, function) in &*FILTERS {
        environment.add_filter(*name, |state: &mut State, args: Rest<ValueOrKwargs>| {
            call(state, *cost, *takes, function, args.into_values())
        });
    }
    for (name, cost, takes, function) in &*TESTS {
        environment.add_test(*name, |state: &mut State, args: Rest<ValueOrKwargs>| {
            call(state, *cost, *takes, function, args.into_values())
        });
    }
    let dict = Value::from_function(functions::dict);
    environment.add_function(
        "dict",
        move |state: &mut State, args: Rest<ValueOrKwargs>| {
            call(
                state,
                Cost::Linear,
                Takes::Values,
                &dict,
                args.into_values(),
            )
        },
    );
    environment.add_function("_compare", compare);
    environment.add_function("_eager", eager);
    environment.add_function("_in", is_in);
    environment.add_filter("_sliced", convert::after_slice);
    environment.add_function("_with_fuel", program::with_fuel);
    environment.add_filter("_addend", |value: Value| match value.kind() {
        ValueKind::Plain => convert::number(value),
        _ => value,
    });
    environment.add_filter("_each", program::each);
    environment.add_filter("_factor", factor);
    environment.add_filter("_negate", negate);
    environment.add_filter("_number", convert::number);
    environment.add_filter("_paid", program::paid);
    environment.add_function("_sliceable", convert::before_slice);
    environment.add_filter("_text", convert::text);
    environment
});

/// The environment of a [`key`].
pub(super) static KEY_ENVIRONMENT: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = ENVIRONMENT.clone();
    for (name, cost, takes, function) in &*FILTERS {
        environment.add_filter(*name, |state: &mut State, args: Rest<ValueOrKwargs>| {
            let args = args.into_values();
            // Pays for the search for missing parts.
            args.iter()
                .try_for_each(|arg| charge(state, arg).map(drop))?;
            key::filter(name, args, |args| {
                call(state, *cost, *takes, function, args)
            })
        });
    }
    environment.add_filter("_text", key::text);
    environment.add_function("_sliceable", |value: Value| {
        match key::is_incomplete(&value) {
            true => convert::before_slice(Value::UNDEFINED),
            false => convert::before_slice(value),
        }
    });
    environment
});

/// The filters or the tests.
#[derive(Clone, Copy)]
pub(super) enum Names {
    Filters,
    Tests,
}

impl Names {
    pub(super) fn operator(self) -> &'static str {
        match self {
            Names::Filters => "|",
            Names::Tests => " is ",
        }
    }

    fn table(self) -> &'static Table {
        match self {
            Names::Filters => &FILTERS,
            Names::Tests => &TESTS,
        }
    }

    pub(super) fn all(self) -> impl Iterator<Item = &'static str> {
        self.table().iter().map(|(name, ..)| *name)
    }

    /// Whether the operand is one text or number, and not a list.
    pub(super) fn takes_single(self, name: &str) -> bool {
        let found = self.table().iter().find(|(own, ..)| *own == name);
        matches!(name, "split" | pattern::TEST)
            || found.is_some_and(|row| !matches!(row.2, Takes::Values | Takes::Items))
    }

    /// Returns the message for a name that does not exist.
    pub(super) fn check(self, name: &str) -> Result<(), String> {
        if self.all().any(|known| known == name) {
            return Ok(());
        }
        let kind = match self {
            Names::Filters => "filter",
            Names::Tests => "test",
        };
        let mut known = Vec::from_iter(self.all());
        known.extend(matches!(self, Names::Filters).then_some("each"));
        known.sort_unstable();
        let known = known.join(", ");
        Err(format!("unknown {kind} {name}; the {kind}s are {known}"))
    }
}

/// The position of the argument with which `filter` names another filter or a test.
pub(super) fn name_argument(filter: &str) -> Option<(usize, Names)> {
    match filter {
        "map" => Some((0, Names::Filters)),
        "select" | "reject" => Some((0, Names::Tests)),
        "selectattr" | "rejectattr" => Some((1, Names::Tests)),
        _ => None,
    }
}

fn call(
    state: &mut State,
    cost: Cost,
    takes: Takes,
    function: &Value,
    mut args: Vec<Value>,
) -> Result<Value, Error> {
    let mut other_bytes = 0;
    for (position, arg) in args.iter().enumerate() {
        let bytes = charge(state, arg)?;
        other_bytes += if position > 0 { bytes } else { 0 };
    }
    for (position, arg) in args
        .iter_mut()
        .enumerate()
        .filter(|(_, arg)| !arg.is_kwargs())
    {
        let value = std::mem::take(arg);
        *arg = match (takes, position) {
            (Takes::Text, _) => convert::text(value)?,
            (Takes::Items, 0) => convert::null_as_missing(value),
            (Takes::Numbers, 0) => convert::number(convert::null_as_missing(value)),
            (Takes::Numbers | Takes::Compared, _) => convert::number(value),
            (Takes::Values | Takes::Items, _) => value,
        };
    }
    state.consume_fuel(match cost {
        Cost::Linear => 0,
        Cost::PerItem => {
            let items = args.first().and_then(Value::len).unwrap_or(0);
            (items.saturating_mul(other_bytes) / VALUE_BYTES) as u64
        }
        Cost::Fuel(fuel) => fuel,
    })?;
    let result = function.call(state, &args)?;
    let result = eager(state, result)?;
    charge(state, &result)?;
    Ok(result)
}

/// Charges for a value and everything in it, and returns the bytes of text in it. Stops when the
/// fuel runs out, however often a list refers to the same data.
pub(super) fn charge(state: &State, value: &Value) -> Result<usize, Error> {
    let mut bytes = text_len(value);
    state.consume_fuel((1 + bytes / VALUE_BYTES) as u64)?;
    let Some(object) = value.as_object() else {
        return Ok(bytes);
    };
    if let Some(tree) = object.downcast_ref::<Subtree>() {
        state.consume_fuel(tree.fuel as u64)?;
        bytes = tree.text_bytes;
    } else if value.kind() == ValueKind::Map {
        for (key, item) in object.try_iter_pairs().into_iter().flatten() {
            bytes += match key.as_str() {
                Some(name) if name.len() < VALUE_BYTES => name.len(),
                _ => charge(state, &key)?,
            };
            bytes += charge(state, &item)?;
        }
    } else {
        for item in object.try_iter().into_iter().flatten() {
            bytes += charge(state, &item)?;
        }
    }
    Ok(bytes)
}

/// Turns a lazy sequence into a list. A lazy one repeats its work at every use, free of charge.
fn eager(state: &State, value: Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Iterable => filters::list(state, value),
        _ => Ok(value),
    }
}

pub(super) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// An operand of `*`, which would otherwise repeat strings and lists.
fn factor(value: Value) -> Result<Value, Error> {
    let value = convert::number(value);
    match value.kind() {
        ValueKind::Number => Ok(value),
        _ if is_long_number(&value) => Err(too_large("multiply")),
        kind => Err(invalid(format!("* needs numbers, not {kind}"))),
    }
}

fn negate(value: Value) -> Result<Value, Error> {
    let value = convert::number(value);
    let negated = match (value.kind(), value.is_integer()) {
        (ValueKind::Number, true) => {
            let negated = u128::try_from(value.clone())
                .ok()
                .and_then(|n| 0i128.checked_sub_unsigned(n));
            let negated = negated.or_else(|| i128::try_from(value).ok()?.checked_neg());
            negated.map(|n| i64::try_from(n).map_or(Value::from(n), Value::from))
        }
        (ValueKind::Number, false) => Some(Value::from(-f64::try_from(value)?)),
        _ if is_long_number(&value) => None,
        (kind, _) => return Err(invalid(format!("- needs a number, not {kind}"))),
    };
    negated.ok_or_else(|| too_large("negate"))
}

/// Orders two numbers or two strings. Undefined and none are below everything. `minijinja` would
/// put every string above every number, and a filter on `"5"` would silently skip hooks.
fn order(a: &Value, b: &Value) -> Result<Ordering, Error> {
    use ValueKind::{None, Number, String, Undefined};
    let [a, b] = &[a, b].map(|value| convert::number(convert::null_as_missing(value.clone())));
    match (a.kind(), b.kind()) {
        (Number, Number) | (String, String) | (Undefined | None, _) | (_, Undefined | None) => {
            Ok(a.cmp(b))
        }
        _ if is_long_number(a) || is_long_number(b) => Err(too_large("compare")),
        (a, b) => Err(invalid(format!("cannot compare {a} with {b}"))),
    }
}

fn is_long_number(value: &Value) -> bool {
    value.downcast_object_ref::<LongNumber>().is_some()
}

fn too_large(operation: &str) -> Error {
    invalid(format!(
        "a number is too large to {operation}; the limit for integers is 128 bits (38 digits)"
    ))
}

/// `a < b <= c`, given as `a, "<", b, "<=", c`.
fn compare(args: &[Value]) -> Result<bool, Error> {
    for pair in args.windows(3).step_by(2) {
        let ordering = order(&pair[0], &pair[2])?;
        let holds = match pair[1].as_str() {
            Some("<") => ordering.is_lt(),
            Some("<=") => ordering.is_le(),
            Some(">") => ordering.is_gt(),
            _ => ordering.is_ge(),
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}

fn extreme(values: &Value, wanted: Ordering) -> Result<Value, Error> {
    if values.kind() == ValueKind::String {
        return Err(invalid("min and max need a list, not a string".into()));
    }
    let mut values = values.try_iter()?;
    let first = values.next().unwrap_or_default();
    values.try_fold(first, |best, value| {
        Ok(match order(&value, &best)? == wanted {
            true => value,
            false => best,
        })
    })
}

/// Pays for each piece before it makes the next.
fn split(
    state: &State,
    text: Cow<'_, str>,
    separator: Option<Cow<'_, str>>,
    splits_max: Option<usize>,
) -> Result<Value, Error> {
    let pieces: Box<dyn Iterator<Item = &str>> = match (separator.as_deref(), splits_max) {
        (None, None) => Box::new(text.split_whitespace()),
        (None, Some(_)) => return Err(invalid("split needs a separator with a limit".into())),
        (Some(separator), None) => Box::new(text.split(separator)),
        (Some(separator), Some(max)) => Box::new(text.splitn(max.saturating_add(1), separator)),
    };
    let pieces = pieces.map(|piece| state.consume_fuel(1).map(|()| Value::from(piece)));
    pieces.collect::<Result<Vec<_>, _>>().map(Value::from)
}

/// Refuses `start`, with which the sum would copy a growing string for each item.
fn sum(state: &State, values: Value, kwargs: Kwargs) -> Result<Value, Error> {
    filters::sum(
        state,
        convert::number(values),
        None,
        Some(Value::from(0)),
        kwargs,
    )
}

fn unless_missing(value: Value, filter: fn(Value) -> Result<Value, Error>) -> Result<Value, Error> {
    if value.is_undefined() {
        Ok(value)
    } else {
        filter(value)
    }
}

fn length(value: Value) -> Result<usize, Error> {
    if value.is_undefined() {
        Ok(0)
    } else {
        filters::length(&value)
    }
}

/// Nothing is in a missing value. Unlike the test of `minijinja`, a number as the container is an error.
fn is_in(state: &State, value: Value, container: Value) -> Result<bool, Error> {
    let (value, container) = (convert::number(value), convert::number(container));
    match container.kind() {
        ValueKind::Undefined | ValueKind::None => Ok(false),
        ValueKind::String => tests::is_in(state, &convert::null_as_missing(value), &container),
        ValueKind::Seq | ValueKind::Map => tests::is_in(state, &value, &container),
        kind => Err(invalid(format!(
            "in needs a list, a map or a string, not {kind}"
        ))),
    }
}
