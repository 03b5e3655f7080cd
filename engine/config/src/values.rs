//! The parsed values by path, and the reader with which the areas build their structs.
//!
//! A reader is positioned at one path. It returns the keys below it from the file or the environment, or else
//! their defaults. It never fails: for an invalid value it returns the default, so that the rules between
//! keys can still be checked. The resulting configuration is then discarded.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ankusa_syntax::expression::{Expression, SyntaxError};

use super::areas::Cores;
use super::expand::Given;
use super::key::{Data, Fallback, Key};
use super::problem::{Fault, Place, Problem};
use super::secret::Secret;
use super::table;

/// A value and where it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub data: Data,
    pub place: Place,
}

/// A fault that a file or a stored source can already have. It stops no start, but a check, a reload and the API refuse it.
#[derive(Debug)]
pub struct Tolerated {
    pub warning: crate::Warning,
    /// The value is an invalid expression, and every evaluation of it fails.
    is_expression: bool,
}

/// The values that were set, and the defaults of `providers::defaults`, by concrete path.
#[derive(Debug, Default)]
pub struct Values {
    pub found: BTreeMap<String, Found>,
    /// Defaults that were computed at run time.
    pub computed: RefCell<BTreeMap<String, Data>>,
    /// Secrets that use a default written in the file: the path, location and original `${…}` text.
    pub published: Vec<(String, Place, String)>,
    /// Warnings about single values.
    pub warnings: Vec<super::Warning>,
    /// Notes about single values.
    pub notes: Vec<super::Warning>,
    /// Secrets and headers that look like placeholders.
    pub placeholders: Vec<super::placeholder::Placeholder>,
    /// The paths of the sources whose default is [`UrlRule::OneQuery`](crate::dedupe_key::UrlRule::OneQuery).
    pub with_one_query: std::collections::BTreeSet<String>,
    /// By the path of a source, the names of its [`rivals`](crate::providers::deciders::rivals).
    pub rival_deciders: BTreeMap<String, [String; 2]>,
    pub tolerated: RefCell<Vec<Tolerated>>,
    /// The values come from the API, so they must not name files.
    pub is_managed: bool,
    /// From the [`Env`](crate::Env).
    pub assumes_kafka: bool,
    /// The faults so far.
    pub problems: RefCell<Vec<Problem>>,
}

impl Values {
    /// Records an error.
    pub fn fault(&self, path: String, place: Place, fault: Fault) {
        self.problems
            .borrow_mut()
            .push(Problem { path, place, fault });
    }

    /// Whether there is an error at or below `path`.
    pub fn faulty(&self, path: &str) -> bool {
        self.problems.borrow().iter().any(|p| {
            p.path
                .strip_prefix(path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        })
    }

    /// Whether `path`, or any key below it, is set.
    pub fn present(&self, path: &str) -> bool {
        let below = format!("{path}.");
        self.found.contains_key(path)
            || self
                .found
                .range(below.clone()..)
                .next()
                .is_some_and(|(p, _)| p.starts_with(&below))
    }

    /// The location of the value at `path`, or else of the nearest enclosing map.
    pub fn place(&self, path: &str) -> Place {
        let mut path = path;
        loop {
            let found = self.found.get(path);
            if let Some(found) = found.filter(|own| !matches!(own.place, Place::Implied(_))) {
                return found.place.clone();
            }
            match path.rfind(['.', '[']) {
                Some(i) => path = &path[..i],
                None => return Place::Default,
            }
        }
    }
}

/// A cursor into the parsed values.
#[derive(Clone)]
pub struct Reader<'a> {
    pub values: &'a Values,
    /// The concrete path: `sources.payments`.
    pub path: String,
    /// The path in the table: `sources.*`.
    pub pattern: String,
}

impl<'a> Reader<'a> {
    /// A reader at the root.
    pub fn new(values: &'a Values) -> Reader<'a> {
        Reader {
            values,
            path: String::new(),
            pattern: String::new(),
        }
    }

    /// A reader at the root of the same file.
    pub(super) fn root(&self) -> Reader<'a> {
        Reader::new(self.values)
    }

    /// A reader at the child map `name`.
    pub fn at(&self, name: &str) -> Reader<'a> {
        Reader {
            values: self.values,
            path: table::join(&self.path, name),
            pattern: table::join(&self.pattern, name),
        }
    }

    /// A reader at a child with a user-defined name, such as a source.
    pub fn named(&self, name: &str) -> Reader<'a> {
        Reader {
            values: self.values,
            path: table::join(&self.path, name),
            pattern: table::join(&self.pattern, "*"),
        }
    }

    /// A reader at item `i` of this list.
    pub fn item(&self, i: usize) -> Reader<'a> {
        Reader {
            values: self.values,
            path: format!("{}[{i}]", self.path),
            pattern: table::item(&self.pattern),
        }
    }

    /// Whether the current map is set.
    pub fn present(&self) -> bool {
        self.values.present(&self.path)
    }

    /// Whether the key is set.
    pub fn has(&self, name: &str) -> bool {
        self.values
            .found
            .contains_key(&table::join(&self.path, name))
    }

    /// Whether the key has a default that follows from another setting. [`Reader::has`] is then true too.
    pub fn is_implied(&self, name: &str) -> bool {
        let found = self.values.found.get(&table::join(&self.path, name));
        found.is_some_and(|found| matches!(found.place, Place::Implied(_)))
    }

    /// Whether the operator has set the key.
    pub fn is_chosen(&self, name: &str) -> bool {
        self.has(name) && !self.is_implied(name)
    }

    /// The keys of the current map.
    pub fn names(&self) -> &'a [String] {
        match self.values.found.get(&self.path).map(|f| &f.data) {
            Some(Data::Map(names)) => names,
            _ => &[],
        }
    }

    /// The length of the current list.
    pub fn len(&self) -> usize {
        match self.values.found.get(&self.path).map(|f| &f.data) {
            Some(Data::List(n)) => *n,
            _ => 0,
        }
    }

    /// Records an error for the key `name`, or for the current map if `name` is empty.
    pub fn fault(&self, name: &str, fault: Fault) {
        let path = if name.is_empty() {
            self.path.clone()
        } else {
            table::join(&self.path, name)
        };
        let place = self.values.place(&path);
        self.values.fault(path, place, fault);
    }

    /// Records a [`Tolerated`] fault of the key `name`.
    pub(super) fn tolerate(&self, name: &str, text: String) {
        self.add_tolerated(name, text, false);
    }

    fn add_tolerated(&self, name: &str, text: String, is_expression: bool) {
        let path = table::join(&self.path, name);
        let mut tolerated = self.values.tolerated.borrow_mut();
        if tolerated.iter().all(|known| known.warning.path != path) {
            let place = self.values.place(&path);
            tolerated.push(Tolerated {
                warning: crate::Warning { path, place, text },
                is_expression,
            });
        }
    }

    /// Compiles the expression of the key `name`. An error that the parser misses is [`Tolerated`].
    pub fn expression(
        &self,
        name: &str,
        text: &str,
        compile: fn(&str) -> Result<Expression, SyntaxError>,
    ) -> Result<Expression, SyntaxError> {
        compile(text).or_else(|error| {
            if !error.is_missed_by_parser() {
                return Err(error);
            }
            let effect = "Until that is corrected, the expression fails for every hook";
            self.add_tolerated(name, format!("{error}. {effect}"), true);
            Ok(Expression::failing(text, &error))
        })
    }

    /// The keys below this path whose expressions are invalid, among those that have been read.
    pub(super) fn invalid_expressions(&self) -> Box<[String]> {
        let prefix = format!("{}.", self.path);
        let tolerated = self.values.tolerated.borrow();
        let invalid = tolerated.iter().filter(|fault| fault.is_expression);
        let keys = invalid.filter_map(|fault| fault.warning.path.strip_prefix(&prefix));
        keys.map(String::from).collect()
    }

    fn data(&self, name: &str) -> Option<Data> {
        if let Some(found) = self.values.found.get(&table::join(&self.path, name)) {
            return Some(found.data.clone());
        }
        table::row(&table::join(&self.pattern, name)).and_then(default)
    }

    /// Whether an integer key has the value `auto`.
    pub fn is_auto(&self, name: &str) -> bool {
        self.text_opt(name).is_some()
    }

    /// Reads an integer. Returns 0 if it is absent and has no default.
    pub fn int(&self, name: &str) -> u64 {
        self.int_opt(name).unwrap_or(0)
    }

    /// Reads an optional integer.
    pub fn int_opt(&self, name: &str) -> Option<u64> {
        match self.data(name) {
            Some(Data::Int(n)) => Some(n),
            // `auto` starts from the default.
            Some(Data::Text(_)) => match default(table::row(&table::join(&self.pattern, name))?) {
                Some(Data::Int(n)) => Some(n),
                _ => None,
            },
            _ => None,
        }
    }

    /// Reads an integer into a smaller type. The key's range in the table ensures that it fits.
    pub fn small<T: TryFrom<u64> + Default>(&self, name: &str) -> T {
        T::try_from(self.int(name)).unwrap_or_default()
    }

    /// Reads an integer whose default is computed.
    pub fn int_or(&self, name: &str, compute: impl FnOnce() -> u64) -> u64 {
        match self.int_opt(name) {
            Some(n) => n,
            None => {
                let n = compute();
                self.values
                    .computed
                    .borrow_mut()
                    .insert(table::join(&self.path, name), Data::Int(n));
                n
            }
        }
    }

    pub fn boolean(&self, name: &str) -> bool {
        matches!(self.data(name), Some(Data::Bool(true)))
    }

    /// Reads a boolean whose default is computed.
    pub fn boolean_or(&self, name: &str, compute: bool) -> bool {
        match self.data(name) {
            Some(Data::Bool(on)) => on,
            _ => {
                self.values
                    .computed
                    .borrow_mut()
                    .insert(table::join(&self.path, name), Data::Bool(compute));
                compute
            }
        }
    }

    /// Reads a string. Returns an empty string if it is absent and has no default.
    pub fn text(&self, name: &str) -> String {
        self.text_opt(name).unwrap_or_default()
    }

    /// Reads an optional string.
    pub fn text_opt(&self, name: &str) -> Option<String> {
        match self.data(name) {
            Some(Data::Text(text)) => Some(text),
            _ => None,
        }
    }

    /// Reads a string whose default is computed.
    pub fn text_or(&self, name: &str, compute: impl FnOnce() -> String) -> String {
        self.text_opt(name).unwrap_or_else(|| {
            let text = compute();
            self.values
                .computed
                .borrow_mut()
                .insert(table::join(&self.path, name), Data::Text(text.clone()));
            text
        })
    }

    /// Reads a list of secrets, which is empty if the key is absent.
    pub fn secrets(&self, name: &str) -> Vec<Secret> {
        match self.data(name) {
            Some(Data::Secrets(secrets)) => secrets,
            _ => Vec::new(),
        }
    }

    pub fn secret(&self, name: &str) -> Option<Secret> {
        self.secrets(name).into_iter().next()
    }

    /// Reads an optional list of strings.
    pub fn texts(&self, name: &str) -> Option<Vec<String>> {
        match self.data(name) {
            Some(Data::Texts(texts)) => Some(texts),
            _ => None,
        }
    }

    /// Reads a map of names to secret values.
    pub fn pairs(&self, name: &str) -> Vec<(String, Secret)> {
        match self.data(name) {
            Some(Data::Pairs(pairs)) => pairs,
            _ => Vec::new(),
        }
    }

    /// Reads a CPU selection. The default is all CPUs.
    pub fn cores(&self, name: &str) -> Cores {
        match self.data(name) {
            Some(Data::Cores(cores)) => cores,
            _ => Cores::All,
        }
    }
}

/// The parsed default of a key, if it has a fixed one.
pub(super) fn default(key: &'static Key) -> Option<Data> {
    match key.fallback {
        Fallback::Value(text) => match key.read(&Given::plain(text)).ok()? {
            Data::Text(text) if matches!(key.kind, super::key::Kind::Texts(_)) => {
                Some(Data::Texts(vec![text]))
            }
            data => Some(data),
        },
        _ => None,
    }
}
