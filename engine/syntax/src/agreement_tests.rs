//! The three JSON scanners find what `serde_json` finds, however a document is spelled.

#![allow(clippy::unwrap_used)]

use aws_lc_rs::digest::{SHA256, digest};
use fastrand::Rng;
use serde_json::Value;

use super::field_scan::{FieldScan, FieldSet};
use super::path_search::PathSearch;
use super::{Absence, JsonPath, JsonScan, KEY_BYTES_MAX, SCAN_STEP_BYTES, Scalar};

const SEEDS: u64 = 2000;
const NAMES: [&str; 5] = ["a", "ab", "0", "1", "é"];
const CHARACTERS: [char; 10] = ['a', '"', '\\', '/', '\n', '\0', '}', ',', 'é', '😀'];
const WORDS: [&str; 10] = [
    "true",
    "false",
    "null",
    "0",
    "-7",
    "18446744073709551615",
    "1.5",
    "-0.25e-3",
    "1E+2",
    "10.0",
];

/// Writes a random document. Member names are unique, because the scanners differ on purpose for repeated ones.
struct Document {
    rng: Rng,
    text: String,
    escapes_names: bool,
}

impl Document {
    fn generate(rng: &mut Rng, escapes_names: bool) -> String {
        // In some documents a step of the scan ends within a token.
        let indent = match rng.u8(..8) {
            0 => SCAN_STEP_BYTES - rng.usize(..200),
            _ => 0,
        };
        let mut document = Document {
            rng: rng.fork(),
            text: " ".repeat(indent),
            escapes_names,
        };
        document.container(0);
        document.text
    }

    fn token(&mut self, token: &str) {
        let blanks = ["", "", " ", "\r\n\t"];
        self.text += self.rng.choice(blanks).unwrap();
        self.text += token;
    }

    fn string(&mut self, value: &str, may_escape: bool) {
        self.token("\"");
        for character in value.chars() {
            if may_escape && self.rng.u8(..4) == 0 {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    self.text += &match self.rng.bool() {
                        true => format!("\\u{unit:04x}"),
                        false => format!("\\u{unit:04X}"),
                    };
                }
            } else if character == '/' && self.rng.bool() {
                self.text += "\\/";
            } else {
                let quoted = Value::from(character.to_string()).to_string();
                self.text += &quoted[1..quoted.len() - 1];
            }
        }
        self.text.push('"');
    }

    fn container(&mut self, depth: usize) {
        let is_object = self.rng.u8(..3) > 0;
        let mut names = NAMES;
        self.rng.shuffle(&mut names);
        self.token(if is_object { "{" } else { "[" });
        for (index, name) in names[..self.rng.usize(..=NAMES.len())].iter().enumerate() {
            if index > 0 {
                self.token(",");
            }
            if is_object {
                self.string(name, self.escapes_names);
                self.token(":");
            }
            self.value(depth + 1);
        }
        self.token(if is_object { "}" } else { "]" });
    }

    fn value(&mut self, depth: usize) {
        match self.rng.u8(..3) {
            0 if depth < 4 => self.container(depth),
            1 => {
                let word = self.rng.choice(WORDS).unwrap();
                self.token(word);
            }
            _ => {
                let length = self.rng.choice([0, 1, 7, 8, 9, KEY_BYTES_MAX]).unwrap();
                let characters = (0..length).map(|_| self.rng.choice(CHARACTERS).unwrap());
                let value = String::from_iter(characters);
                self.string(&value, true);
            }
        }
    }
}

/// Calls `check` with a body, a path, and the value that `serde_json` finds there.
fn for_each_case(escapes_names: bool, check: impl Fn(&[u8], &[String], Option<&Value>, u64)) {
    let mut hits = 0;
    for seed in 0..SEEDS {
        let mut rng = Rng::with_seed(seed);
        let body = Document::generate(&mut rng, escapes_names);
        let parsed: Value = serde_json::from_str(&body).unwrap();
        let length = rng.choice([1, 1, 2, 2, 3]).unwrap();
        let path = Vec::from_iter((0..length).map(|_| rng.choice(NAMES).unwrap().to_owned()));
        let expected = parsed.pointer(&format!("/{}", path.join("/")));
        hits += u64::from(expected.is_some());
        check(body.as_bytes(), &path, expected, seed);
    }
    assert!(hits > SEEDS / 10, "only {hits} paths exist");
}

fn key(text: &str) -> Scalar {
    match text.len() <= KEY_BYTES_MAX {
        true => Scalar::Short(text.into()),
        false => Scalar::Long(
            digest(&SHA256, text.as_bytes())
                .as_ref()
                .try_into()
                .unwrap(),
        ),
    }
}

#[test]
fn the_scan_for_a_key_agrees_with_serde_json() {
    for_each_case(true, |body, path, value, seed| {
        let expected = match value {
            None => Err(Absence::NotFound),
            Some(Value::String(text)) => Ok(key(text)),
            Some(Value::Number(number)) if !number.is_f64() => Ok(key(&number.to_string())),
            Some(_) => Err(Absence::WrongType),
        };
        let found = JsonScan::new(JsonPath::new(path).unwrap()).run(body);
        assert_eq!(found, expected, "seed {seed}");
    });
}

#[test]
fn the_scan_for_fields_agrees_with_serde_json() {
    for_each_case(true, |body, path, expected, seed| {
        let fields = FieldSet::new([path]);
        let parse =
            |span: std::ops::Range<usize>| serde_json::from_slice::<Value>(&body[span]).unwrap();
        let mut scan = FieldScan::whole(&fields);
        while !scan.step_to(body, path).unwrap() {}
        let first = scan.first(path).map(parse);
        assert_eq!(first.as_ref(), expected, "seed {seed}");
        while !scan.step(body).unwrap() {}
        let (span, rest) = scan.find(path);
        let last = rest.is_empty().then(|| parse(span));
        assert_eq!(last.as_ref(), expected, "seed {seed}");
    });
}

/// This scanner compares member names as they are written.
#[test]
fn the_search_for_paths_agrees_with_serde_json() {
    for_each_case(false, |body, path, expected, seed| {
        let paths = [Vec::from_iter(path.iter().map(String::as_str))];
        let mut search = PathSearch::new(body, &paths);
        let mut found = Vec::<Value>::new();
        while search.settled() < body.len() {
            let text = search.step().map(|span| &body[span]);
            found.extend(text.map(|text| serde_json::from_slice::<Value>(text).unwrap()));
        }
        assert_eq!(found, Vec::from_iter(expected.cloned()), "seed {seed}");
    });
}
