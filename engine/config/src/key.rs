//! One row of the key table: a key's path, type, default and description.
//!
//! Defaults and ranges are defined only in these rows. The validator, the JSON Schema and the reference page
//! are derived from them. In a path, `*` is a user-defined name and `#` is a list item.

use super::areas::Cores;
use super::expand::Given;
use super::problem::Fault;
use super::quantity::Parsed;
use super::secret::Secret;
use super::suggest;
use super::text::Rule;

/// The unit of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    /// A count of the named items.
    Of(&'static str),
    Bytes,
    Millis,
    Seconds,
    Percent,
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// An integer with an inclusive minimum and maximum.
    Int(u64, u64, Unit),
    /// `true` or `false`.
    Bool,
    /// One of the listed words.
    Word(Words),
    /// A string that satisfies the rule.
    Text(&'static Rule),
    /// A secret string, which is never shown.
    Secret,
    /// One secret, or a list of at most eight.
    Secrets,
    /// A list of strings, or one comma-separated string.
    Texts(&'static Rule),
    /// A map of names to secret values.
    Pairs(&'static Rule),
    /// A number of CPUs, or a list of them.
    Cores,
    /// A map with its own rows. If a key is given, a single value is shorthand for a map with that key.
    Map(Option<&'static str>),
    /// A list with a minimum and maximum length, whose items have their own rows.
    List(usize, usize),
}

/// The values of an enumeration.
#[derive(Clone, Copy, Debug)]
pub(super) enum Words {
    Fixed(&'static [&'static str]),
    /// Read from a data file on first use.
    Loaded(fn() -> &'static [&'static str]),
}

impl std::ops::Deref for Words {
    type Target = [&'static str];

    fn deref(&self) -> &Self::Target {
        match self {
            Words::Fixed(words) => words,
            Words::Loaded(load) => load(),
        }
    }
}

/// The behavior when a key is absent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fallback {
    /// The key is required.
    Required,
    /// The key stays unset.
    Absent,
    /// A default, parsed like a value in the file.
    Value(&'static str),
    /// A default that is computed at run time. The string describes it.
    Computed(&'static str),
}

/// The definition of one configuration key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    pub path: &'static str,
    pub kind: Kind,
    pub fallback: Fallback,
    /// Whether a reload applies a change.
    pub live: bool,
    /// Whether an integer key also takes the word `auto`.
    pub has_auto: bool,
    /// The values of the sibling `type` key for which this key is valid. Empty means all.
    pub types: &'static [&'static str],
    pub doc: &'static str,
}

impl Key {
    const fn new(path: &'static str, kind: Kind, doc: &'static str) -> Key {
        Key {
            path,
            kind,
            fallback: Fallback::Absent,
            live: false,
            has_auto: false,
            types: &[],
            doc,
        }
    }
    pub(crate) const fn int(
        path: &'static str,
        min: u64,
        max: u64,
        unit: Unit,
        doc: &'static str,
    ) -> Key {
        Key::new(path, Kind::Int(min, max, unit), doc)
    }
    pub(crate) const fn boolean(path: &'static str, doc: &'static str) -> Key {
        Key::new(path, Kind::Bool, doc)
    }
    pub(crate) const fn word(
        path: &'static str,
        words: &'static [&'static str],
        doc: &'static str,
    ) -> Key {
        Key::new(path, Kind::Word(Words::Fixed(words)), doc)
    }
    pub(crate) const fn word_from(
        path: &'static str,
        load: fn() -> &'static [&'static str],
        doc: &'static str,
    ) -> Key {
        Key::new(path, Kind::Word(Words::Loaded(load)), doc)
    }
    pub(crate) const fn text(path: &'static str, rule: &'static Rule, doc: &'static str) -> Key {
        Key::new(path, Kind::Text(rule), doc)
    }
    pub(crate) const fn secret(path: &'static str, doc: &'static str) -> Key {
        Key::new(path, Kind::Secret, doc)
    }
    pub(crate) const fn secrets(path: &'static str, doc: &'static str) -> Key {
        Key::new(path, Kind::Secrets, doc)
    }
    pub(crate) const fn texts(path: &'static str, rule: &'static Rule, doc: &'static str) -> Key {
        Key::new(path, Kind::Texts(rule), doc)
    }
    pub(crate) const fn pairs(path: &'static str, names: &'static Rule, doc: &'static str) -> Key {
        Key::new(path, Kind::Pairs(names), doc)
    }
    pub(crate) const fn cores(path: &'static str, doc: &'static str) -> Key {
        Key::new(path, Kind::Cores, doc)
    }
    pub(crate) const fn map(path: &'static str, doc: &'static str) -> Key {
        Key::new(path, Kind::Map(None), doc)
    }
    pub(crate) const fn map_or(
        path: &'static str,
        shorthand: &'static str,
        doc: &'static str,
    ) -> Key {
        Key::new(path, Kind::Map(Some(shorthand)), doc)
    }
    pub(crate) const fn list(path: &'static str, min: usize, max: usize, doc: &'static str) -> Key {
        Key::new(path, Kind::List(min, max), doc)
    }
    /// Sets the default.
    pub(crate) const fn or(mut self, text: &'static str) -> Key {
        self.fallback = Fallback::Value(text);
        self
    }
    /// Describes a default that is computed at run time.
    pub(crate) const fn or_computed(mut self, what: &'static str) -> Key {
        self.fallback = Fallback::Computed(what);
        self
    }
    pub(crate) const fn with_auto(mut self) -> Key {
        self.has_auto = true;
        self
    }
    pub(crate) const fn required(mut self) -> Key {
        self.fallback = Fallback::Required;
        self
    }
    /// Marks the key as reloadable.
    pub(crate) const fn live(mut self) -> Key {
        self.live = true;
        self
    }
    /// Restricts the key to these values of its sibling `type`.
    pub(crate) const fn types(mut self, words: &'static [&'static str]) -> Key {
        self.types = words;
        self
    }

    /// The last part of the path.
    pub(crate) fn name(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }

    /// Whether the value is secret and must be redacted.
    pub(crate) fn hidden(&self) -> bool {
        matches!(self.kind, Kind::Secret | Kind::Secrets | Kind::Pairs(_))
    }

    /// Whether the value is a secret, or a URL that may contain one.
    pub(crate) fn may_hold_secret(&self) -> bool {
        use super::text::{ENDPOINT, Show};
        match self.kind {
            Kind::Text(rule) => rule.show == Show::Origin && !std::ptr::eq(rule, &ENDPOINT),
            _ => self.hidden(),
        }
    }

    /// The name of the environment variable that overrides the key, if there is one.
    pub(crate) fn variable(&self) -> Option<String> {
        let single = !matches!(self.kind, Kind::Map(_) | Kind::List(..) | Kind::Pairs(_));
        (single && !self.path.contains(['*', '#']))
            .then(|| format!("ANKUSA_{}", self.path.replace('.', "_").to_uppercase()))
    }

    /// A description of valid values, for error messages.
    pub(crate) fn want(&self) -> String {
        match self.kind {
            Kind::Int(_, _, unit) if self.has_auto => format!("{}, or auto", unit.want()),
            Kind::Int(_, _, unit) => unit.want().to_string(),
            Kind::Bool => "true or false".to_string(),
            Kind::Word(words) => format!("one of {}", words.join(", ")),
            Kind::Text(rule) | Kind::Texts(rule) => rule.want.to_string(),
            Kind::Secret => "a text".to_string(),
            Kind::Secrets => "a string, or a list of at most 8".to_string(),
            Kind::Pairs(_) => "a map of names to strings".to_string(),
            Kind::Cores => "a number of CPUs, or a list of them".to_string(),
            Kind::Map(_) => "a map".to_string(),
            Kind::List(..) => "a list".to_string(),
        }
    }

    /// The range of a number, with its unit.
    pub(crate) fn range(&self) -> String {
        match self.kind {
            Kind::Int(min, max, unit) if self.has_auto => unit.range(min, max) + ", or `auto`",
            Kind::Int(min, max, unit) => unit.range(min, max),
            _ => self.want(),
        }
    }

    /// The enumeration value that `text` names, ignoring letter case, `-` and `_`.
    pub(crate) fn canonical(&self, text: &str) -> Option<&'static str> {
        let Kind::Word(words) = self.kind else {
            return None;
        };
        let fold = |text: &str| text.trim().replace(['-', '_'], "").to_ascii_lowercase();
        words.iter().copied().find(|word| fold(word) == fold(text))
    }

    /// Parses one scalar, which for a list is one item.
    pub(crate) fn read(&self, given: &Given) -> Result<Data, Fault> {
        let not_valid = || Fault::NotValid {
            got: given.show(),
            want: self.want(),
        };
        let text = given.text.as_str();
        match self.kind {
            Kind::Int(..) if self.has_auto && text.trim().eq_ignore_ascii_case("auto") => {
                Ok(Data::Text("auto".into()))
            }
            Kind::Int(min, max, unit) => match unit.parse(text) {
                Parsed::Number(n) if (min..=max).contains(&n) => Ok(Data::Int(n)),
                Parsed::Number(_) | Parsed::Beyond => Err(Fault::OutOfRange {
                    got: given.show(),
                    allowed: unit.range(min, max),
                }),
                Parsed::NotANumber => Err(not_valid()),
                Parsed::Refused(why) => Err(Fault::Rule(format!("{} {why}", given.show()))),
            },
            Kind::Bool => match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" => Ok(Data::Bool(true)),
                "false" | "no" | "off" => Ok(Data::Bool(false)),
                _ => Err(not_valid()),
            },
            Kind::Word(words) => match self.canonical(text) {
                Some(word) => Ok(Data::Text(word.to_string())),
                None => {
                    let hint = match suggest::foreign_word(self.path, text) {
                        Some(says) => format!("; {says}"),
                        None if self.path == "sources.*.verify.type"
                            && super::providers::NAMES.contains(&text) =>
                        {
                            format!(
                                "; replace verify with provider: {text} (see docs/guides/providers.md)"
                            )
                        }
                        None => suggest::nearest(text, words.iter().copied())
                            .filter(|_| given.raw.is_none())
                            .map_or(String::new(), |near| format!("; did you mean {near}?")),
                    };
                    Err(Fault::NotValid {
                        got: given.show(),
                        want: self.want() + &hint,
                    })
                }
            },
            Kind::Text(rule) | Kind::Texts(rule) => match (rule.check)(text) {
                Ok(()) => Ok(Data::Text(text.to_string())),
                // A URL may hold a password or a token.
                Err(why)
                    if rule.show == super::text::Show::Origin
                        || (text.contains(':') && text.contains('@')) =>
                {
                    Err(Fault::NotValid {
                        got: "its value".into(),
                        want: format!("{}: {why}", rule.want),
                    })
                }
                Err(_) if std::ptr::eq(rule, &super::text::ANY) => {
                    Err(Fault::Rule(match given.raw {
                        Some(_) => format!("{} is empty", given.show()),
                        None => "must not be empty".into(),
                    }))
                }
                Err("") => Err(not_valid()),
                Err(why) => Err(Fault::NotValid {
                    got: given.show(),
                    want: format!("{}: {why}", rule.want),
                }),
            },
            Kind::Secret | Kind::Secrets | Kind::Pairs(_) => {
                Ok(Data::Secrets(vec![Secret::from(text)]))
            }
            Kind::Cores => match text.to_ascii_lowercase().as_str() {
                "all" => Ok(Data::Cores(Cores::All)),
                _ => match Unit::Of("CPUs").parse(text) {
                    Parsed::Number(n @ 1..=1024) => Ok(Data::Cores(Cores::Count(n as u16))),
                    Parsed::Number(_) | Parsed::Beyond => Err(Fault::OutOfRange {
                        got: given.show(),
                        allowed: "1 to 1024 CPUs".into(),
                    }),
                    Parsed::NotANumber | Parsed::Refused(_) => Err(not_valid()),
                },
            },
            Kind::Map(_) | Kind::List(..) => Err(not_valid()),
        }
    }
}

/// A parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    Int(u64),
    Bool(bool),
    Text(String),
    Secrets(Vec<Secret>),
    Texts(Vec<String>),
    Pairs(Vec<(String, Secret)>),
    Cores(Cores),
    /// A map with these keys.
    Map(Vec<String>),
    /// A list with this many items.
    List(usize),
}

impl Unit {
    pub(super) fn suffixes(self) -> &'static [(&'static str, u64)] {
        match self {
            Unit::Of(_) => &[],
            Unit::Bytes => &[
                ("KiB", 1 << 10),
                ("MiB", 1 << 20),
                ("GiB", 1 << 30),
                ("TiB", 1 << 40),
                ("kB", 1_000),
                ("MB", 1_000_000),
                ("GB", 1_000_000_000),
                ("TB", 1_000_000_000_000),
                ("B", 1),
            ],
            Unit::Millis => &[
                ("ms", 1),
                ("s", 1_000),
                ("m", 60_000),
                ("h", 3_600_000),
                ("d", 86_400_000),
            ],
            Unit::Seconds => &[("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)],
            Unit::Percent => &[("%", 1)],
        }
    }

    /// A description of valid values, for error messages.
    pub(crate) fn want(self) -> &'static str {
        match self {
            Unit::Of(_) => "a whole number",
            Unit::Bytes => "a whole number of bytes (units: B, KiB, MiB, GiB, TiB, kB, MB, GB, TB)",
            Unit::Millis => "a whole number of milliseconds (units: ms, s, m, h, d)",
            Unit::Seconds => "a whole number of seconds (units: s, m, h, d)",
            Unit::Percent => "a whole number of percent",
        }
    }

    /// The unit of a plain number.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Unit::Of(word) => word,
            Unit::Bytes => "bytes",
            Unit::Millis => "ms",
            Unit::Seconds => "s",
            Unit::Percent => "%",
        }
    }

    /// Formats a range for messages, followed in parentheses by its form in larger units, if it has one.
    pub(crate) fn range(self, min: u64, max: u64) -> String {
        let word = if self.word().is_empty() {
            String::new()
        } else {
            format!(" {}", self.word())
        };
        match self.short_range(min, max) {
            Some(short) => format!("{min} to {max}{word} ({short})"),
            None => format!("{min} to {max}{word}"),
        }
    }

    /// The range in larger units, such as `1 KiB to 1 TiB`. `None` if neither end has one.
    pub(crate) fn short_range(self, min: u64, max: u64) -> Option<String> {
        let side = |n: u64| {
            self.short(n).unwrap_or_else(|| match self {
                Unit::Bytes => format!("{n} B"),
                _ => format!("{n} {}", self.word()),
            })
        };
        let is_shorter = self.short(min).is_some() || self.short(max).is_some();
        is_shorter.then(|| format!("{} to {}", side(min), side(max)))
    }

    /// Formats `n` in the largest unit that divides it, such as `128 MiB`. `None` if no larger unit does.
    pub(crate) fn short(self, n: u64) -> Option<String> {
        let best = self.suffixes().iter().filter(|(suffix, scale)| {
            *scale > 1
                && n >= *scale
                && n.is_multiple_of(*scale)
                && (self != Unit::Bytes || suffix.ends_with("iB"))
        });
        best.max_by_key(|(_, scale)| *scale)
            .map(|(suffix, scale)| format!("{} {suffix}", n / scale))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `Config::fingerprint` hashes this text, and nodes of different releases compare the hashes in their heartbeats.
    #[test]
    fn the_debug_text_of_a_value_stays_the_same() {
        for (data, text) in [
            (Data::Int(5), "Int(5)"),
            (Data::Bool(true), "Bool(true)"),
            (Data::Text("a\"".into()), r#"Text("a\"")"#),
            (
                Data::Texts(vec!["a".into(), "b".into()]),
                r#"Texts(["a", "b"])"#,
            ),
            (Data::List(2), "List(2)"),
        ] {
            assert_eq!(format!("{data:?}"), text);
        }
    }
}
