//! Describes the conditions that need an operator, for `ankusa status`, the alerts and the notifications.
//!
//! A [`Problem`] is identified by its [`Code`] and its [`Subject`]. Its text is only for people. Checks in other
//! crates find the problems, and `ankusa_admin::status` collects them in one [`Set`], which applies the operator's
//! acknowledgements and sorts them. [`causes`] then links each problem to the one from which it follows.
//!
//! This crate runs no check and does no I/O, so any thread can use it.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod causes;
mod code;
mod set;
mod subject;

use std::collections::BTreeSet;

use ankusa_runtime::advice::Advice;
use serde::{Deserialize, Serialize};

pub use code::{Code, Effect, Scope};
pub use set::{Listed, Set};
pub use subject::{Subject, is_in_name};

/// `error` means that hooks are being refused, not delivered or not protected.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "doc comments would change the API schema")]
pub enum Severity {
    Error,
    // A command shows a severity that it does not know as a warning.
    #[default]
    #[serde(other)]
    Warning,
}

/// The acknowledged hooks that are or may be lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
#[expect(missing_docs, reason = "doc comments would change the API schema")]
pub struct Loss {
    /// The id of the node that held them.
    pub node: String,
    /// The start of the period in which they were acknowledged. Null if they can be of any age.
    pub from: Option<u64>,
    /// The end of that period. Null if it is not known.
    pub until: Option<u64>,
    pub only_quarantined: bool,
}

/// A condition that needs an operator, as one check has found it.
#[derive(Clone, Debug)]
pub struct Problem {
    /// Whether it is an error or a warning.
    pub severity: Severity,
    /// The kind of the problem.
    pub code: Code,
    /// What it is about, such as one source or sink.
    pub subject: Subject,
    /// What is wrong, for people. It is not part of the ID, so it may change while the problem stays open.
    pub message: String,
    /// What the operator should do.
    pub advice: Advice,
    /// The acknowledged hooks that may be lost, if the problem reports a loss.
    pub loss: Option<Loss>,
    /// Its ID in release 0.4.0, if that differs. An acknowledgement of either ID applies.
    pub former_id: Option<String>,
    /// The number of affected hooks. When it grows, the operator is notified again. It is 0 for a problem that needs no
    /// such notification.
    pub count: u64,
    /// The names of the separate faults that this problem combines. When one is added, the operator is notified again.
    /// It is empty for a problem that needs no such notification.
    pub members: BTreeSet<String>,
    /// Whether the fault may already have been repaired. Such a problem keeps an existing alert open, but does not
    /// raise a new one.
    pub may_be_repaired: bool,
    /// Whether the problem is only a note, because the affected events should arrive without the operator's help.
    pub is_note: bool,
    /// For a sink that cannot reach its server, its tenant and that server. One alert can name all such sinks.
    pub server: Option<String>,
    /// The problem from which this one follows, if any. `causes::link` sets it when all problems are known.
    pub cause: Option<causes::Cause>,
}

impl Severity {
    /// `Error` if the condition holds, and otherwise `Warning`.
    pub fn error_if(is_error: bool) -> Severity {
        if is_error {
            Severity::Error
        } else {
            Severity::Warning
        }
    }
}

/// The problem that keeps the node from getting its automatic TLS certificate, if any. It is set by the thread that
/// orders the certificate.
#[derive(Clone, Default)]
pub struct CertificateProblem(pub std::sync::Arc<std::sync::Mutex<Option<Problem>>>);

impl Problem {
    /// Creates a problem that has no loss, count or cause.
    pub fn new(
        severity: Severity,
        code: Code,
        subject: Subject,
        message: impl Into<String>,
        advice: impl Into<Advice>,
    ) -> Problem {
        Problem {
            severity,
            code,
            subject,
            message: message.into(),
            advice: advice.into(),
            loss: None,
            count: 0,
            members: BTreeSet::new(),
            may_be_repaired: false,
            is_note: false,
            server: None,
            cause: None,
            former_id: code.was_an_id().then(|| code.word().into()),
        }
    }

    /// Like [`Problem::new`], for a condition in which hooks are refused, not delivered or not protected.
    pub fn error(
        code: Code,
        subject: Subject,
        message: impl Into<String>,
        advice: impl Into<Advice>,
    ) -> Problem {
        Problem::new(Severity::Error, code, subject, message, advice)
    }

    /// Like [`Problem::new`], with the severity `Warning`.
    pub fn warning(
        code: Code,
        subject: Subject,
        message: impl Into<String>,
        advice: impl Into<Advice>,
    ) -> Problem {
        Problem::new(Severity::Warning, code, subject, message, advice)
    }

    /// Adds the hooks that may be lost. Such a problem gets its own alert even if it follows from another problem.
    pub fn with_loss(self, loss: Loss) -> Problem {
        Problem {
            loss: Some(loss),
            ..self
        }
    }

    /// Sets the number of affected hooks, so that its growth causes another notification.
    pub fn with_count(self, count: u64) -> Problem {
        Problem { count, ..self }
    }

    /// The ID by which the problem is acknowledged: `CODE:SUBJECT`, or only the code if the subject is the node.
    pub fn id(&self) -> String {
        match self.subject.name_in_id() {
            Some(name) => format!("{}:{name}", self.code.word()),
            None => self.code.word().into(),
        }
    }
}
