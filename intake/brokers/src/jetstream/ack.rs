//! Interprets the reply to a publish. Pure.

use ankusa_intake::log::{Class, Failure, PermanentAbout};
use serde_json::Value;

/// The position of a confirmed record, if known, or why the publish failed.
pub(super) type Outcome = Result<Option<u64>, Failure>;

pub(super) const fn unavailable(reason: &'static str) -> Failure {
    Failure {
        class: Class::Unavailable,
        reason,
    }
}

pub(super) const fn permanent(about: PermanentAbout, reason: &'static str) -> Failure {
    Failure {
        class: Class::Permanent(about),
        reason,
    }
}

pub(super) const NO_STREAM: Failure = Failure {
    class: Class::NotFound,
    reason: "a missing stream",
};

pub(super) const IN_PROCESS: Failure =
    unavailable("an earlier copy that is still waiting for a quorum");

/// Parses a publish acknowledgement. Only one from `stream` with a real sequence is a confirmation.
pub(super) fn parse(reply: &[u8], stream: &str) -> Outcome {
    let ack: Value = serde_json::from_slice(reply).unwrap_or_default();
    if let Some(error) = ack.get("error") {
        tracing::debug!(%error, "JetStream rejected a publish");
        return Err(failure_of(error["err_code"].as_u64().unwrap_or(0)));
    }
    match ack["seq"].as_u64() {
        None | Some(0) => Err(unavailable("an acknowledgement without a sequence")),
        Some(_) if ack["stream"] != stream => Err(permanent(
            PermanentAbout::Access,
            "an acknowledgement from another stream",
        )),
        // A duplicate reports the sequence of the first copy, which would look like lost records.
        Some(_) if ack["duplicate"] == true => Ok(None),
        Some(seq) => Ok(Some(seq - 1)),
    }
}

fn failure_of(err_code: u64) -> Failure {
    match err_code {
        10054 | 10097 => permanent(PermanentAbout::Record, "a record larger than max_msg_size"),
        10109 => permanent(PermanentAbout::Access, "a sealed stream"),
        10059 => NO_STREAM,
        10002 | 10023 => unavailable("exhausted JetStream storage (account or server limit)"),
        10077 => unavailable("a full stream (max_bytes, max_msgs) or a storage error"),
        10158 => IN_PROCESS,
        _ => unavailable("a JetStream error (log.level: debug shows it)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stored_message_of_this_stream_is_confirmed() {
        for (reply, expected) in [
            (r#"{"stream":"s","seq":1}"#, Ok(Some(0))),
            (r#"{"stream":"s","seq":1,"duplicate":true}"#, Ok(None)),
            (
                r#"{"stream":"s","seq":0,"duplicate":true}"#,
                Err("unavailable"),
            ),
            (r#"{"stream":"other","seq":1}"#, Err("permanent")),
            (
                r#"{"stream":"s","seq":1,"error":{"err_code":10158}}"#,
                Err("unavailable"),
            ),
            (r#"{"error":{"err_code":10054}}"#, Err("permanent")),
            ("+OK", Err("unavailable")),
        ] {
            let outcome = parse(reply.as_bytes(), "s").map_err(|failure| failure.class.label());
            assert_eq!(outcome, expected, "{reply}");
        }
    }
}
