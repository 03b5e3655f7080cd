//! Performance goals. A missed goal is reported but is not an error. Only `gate` fails on one.

use std::fmt;

use serde_json::{Value, json};

use super::number;

/// A bound on the median of a figure.
pub(crate) struct Goal {
    pub(crate) name: String,
    pub(crate) got: f64,
    pub(crate) bound: f64,
    pub(crate) at_least: bool,
}

impl Goal {
    pub(crate) fn holds(&self) -> bool {
        match self.at_least {
            true => self.got >= self.bound,
            false => self.got <= self.bound,
        }
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "figure": self.name, "median": number(self.got), "goal": number(self.bound),
            "at": if self.at_least { "least" } else { "most" }, "reached": self.holds(),
        })
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.at_least { ">=" } else { "<=" };
        write!(f, "{}: {:.3} {sign} {:.3}", self.name, self.got, self.bound)
    }
}
