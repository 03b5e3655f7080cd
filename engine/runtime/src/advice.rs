//! The likeliest cause of a problem and the operator's steps, and their text for a terminal or a chat. Pure.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What to do about a problem.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct Advice {
    /// Null if the message has the cause, or it is not known.
    pub likely_cause: Option<String>,
    pub steps: Vec<AdviceStep>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct AdviceStep {
    /// Before a command, it has no final punctuation.
    pub text: String,
    /// One command for a shell. A word in capitals stands for a value that only the operator knows.
    pub command: Option<String>,
}

/// How a medium shows advice.
pub struct Layout<'a> {
    /// Prose is wrapped at this column. A command is never wrapped, so that it can be copied.
    pub width: usize,
    pub indent: &'a str,
    pub text: fn(&str) -> String,
    pub command: &'a dyn Fn(&str) -> String,
}

impl Advice {
    pub fn new() -> Advice {
        Advice::default()
    }

    pub fn because(likely_cause: impl Into<String>) -> Advice {
        Advice {
            likely_cause: Some(likely_cause.into()),
            steps: Vec::new(),
        }
    }

    /// Checks `what` with `doctor`.
    pub fn check(what: &str) -> Advice {
        Advice::new().run(format!("Check {what}"), "ankusa doctor")
    }

    /// Adds a step without a command.
    pub fn step(mut self, text: impl Into<String>) -> Advice {
        self.steps.push(AdviceStep {
            text: text.into(),
            command: None,
        });
        self
    }

    pub fn run(mut self, text: impl Into<String>, command: impl Into<String>) -> Advice {
        self.steps.push(AdviceStep {
            text: text.into(),
            command: Some(command.into()),
        });
        self
    }

    /// Adds the steps of `other`.
    pub fn then(mut self, other: Advice) -> Advice {
        self.likely_cause = self.likely_cause.or(other.likely_cause);
        self.steps.extend(other.steps);
        self
    }

    /// For a node without other tenants. If a name becomes ambiguous later, a command that changes something refuses it.
    pub fn omit_default_tenant(&mut self) {
        for command in self.steps.iter_mut().flat_map(|step| &mut step.command) {
            *command = command.replace(" --tenant default --source ", " --source ");
        }
    }

    pub fn lines(&self, layout: &Layout<'_>) -> Vec<String> {
        let indent = layout.indent;
        let prose = |text: String| wrap(&(layout.text)(&text), indent, layout.width);
        let cause = self.likely_cause.iter();
        let mut lines = Vec::from_iter(cause.map(|cause| prose(format!("Likely cause: {cause}"))));
        for AdviceStep { text, command } in &self.steps {
            let colon = if command.is_some() { ":" } else { "" };
            lines.push(prose(format!("- {text}{colon}")));
            lines.extend(
                command
                    .iter()
                    .map(|command| format!("{indent}    {}", (layout.command)(command))),
            );
        }
        lines
    }

    pub fn for_chat(&self) -> String {
        let layout = Layout {
            width: usize::MAX,
            indent: "",
            text: str::to_owned,
            command: &|command| format!("`{command}`"),
        };
        let mut lines = self.lines(&layout);
        lines.insert(
            usize::from(self.likely_cause.is_some()),
            "Next steps:".into(),
        );
        lines.join("\n")
    }
}

impl From<&str> for Advice {
    fn from(text: &str) -> Advice {
        Advice::new().step(text)
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Advice {
        Advice::new().step(text)
    }
}

/// One line, for `next_step` and the log.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self
            .likely_cause
            .iter()
            .map(|cause| format!("Likely cause: {cause}"));
        let steps = self
            .steps
            .iter()
            .map(|AdviceStep { text, command }| match command {
                Some(command) => format!("{text}: `{command}`."),
                None => text.clone(),
            });
        f.write_str(&Vec::from_iter(cause.chain(steps)).join(" "))
    }
}

/// Breaks `text` between words. The lines after the first are indented by two more columns.
pub fn wrap(text: &str, indent: &str, width: usize) -> String {
    let mut wrapped = indent.to_owned();
    let mut column = indent.len();
    // With a run of spaces, a sender's text could imitate the line of a command.
    let words = text
        .split(' ')
        .filter(|word| !word.is_empty() || width == usize::MAX);
    for (index, word) in words.enumerate() {
        let length = word.chars().count();
        if index > 0 && column + 1 + length > width {
            wrapped += &format!("\n{indent}  ");
            column = indent.len() + 2;
        } else if index > 0 {
            wrapped.push(' ');
            column += 1;
        }
        wrapped += word;
        column += length;
    }
    wrapped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_is_wrapped_and_a_command_has_one_line() {
        let mut advice = Advice::because("The handler is down.")
            .step("Start it.")
            .run(
                "Then retry the waiting hooks",
                "ankusa sink retry --tenant default --source pay",
            );
        advice.omit_default_tenant();
        let layout = Layout {
            width: 26,
            indent: "  ",
            text: str::to_owned,
            command: &str::to_owned,
        };
        let lines = [
            "  Likely cause: The",
            "    handler is down.",
            "  - Start it.",
            "  - Then retry the waiting",
            "    hooks:",
            "      ankusa sink retry --source pay",
        ];
        assert_eq!(advice.lines(&layout).join("\n"), lines.join("\n"));
        assert!(
            advice
                .for_chat()
                .ends_with("hooks:\n    `ankusa sink retry --source pay`")
        );
    }

    #[test]
    fn a_text_is_one_step() {
        assert_eq!(Advice::from("Wait.").for_chat(), "Next steps:\n- Wait.");
    }
}
