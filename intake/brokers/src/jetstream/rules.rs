//! The requirements on a stream's configuration, each with the command that meets it. Pure.

use ankusa_intake::verify::{Expected, Finding, Verified, size_requirement};
use async_nats::jetstream::stream::{Config, DiscardPolicy, RetentionPolicy, StorageType};

use super::settings::{JetstreamSettings, max_age_flag, max_age_s};

/// Checks a stream and the `max_payload` of the connected server. Leaves the identity empty.
pub(super) fn judge(
    settings: &JetstreamSettings,
    stream: &Config,
    max_payload: u64,
    expected: Expected,
) -> Verified {
    let edit = |flags: &str| settings.command("edit", flags);
    let subject = settings.subject(&settings.node);
    let subjects = subjects_with(&stream.subjects, &subject, &settings.subject(">"));
    let recreate = || {
        format!(
            "delete the stream and run {}",
            settings.create_command_with(&subjects, expected)
        )
    };
    let mut findings = Vec::new();
    let mut add = |setting, is: &dyn ToString, must_be: &str, command| {
        findings.push(Finding {
            setting,
            is: is.to_string(),
            must_be: must_be.to_owned(),
            command,
        });
    };
    if stream.num_replicas < 3 {
        add(
            "num_replicas",
            &stream.num_replicas,
            "at least 3",
            edit("--replicas 3"),
        );
    }
    if stream.storage != StorageType::File {
        add("storage", &"memory", "file", recreate());
    }
    if stream.retention != RetentionPolicy::Limits {
        let is = format!("{:?}", stream.retention).to_lowercase();
        add("retention", &is, "limits", recreate());
    }
    if stream.max_messages_per_subject > 0 {
        add(
            "max_msgs_per_subject",
            &stream.max_messages_per_subject,
            "-1",
            edit("--max-msgs-per-subject=-1"),
        );
    }
    if stream.subject_transform.is_some() {
        add("subject_transform", &"set", "unset", edit("--no-transform"));
    }
    if stream.discard != DiscardPolicy::New {
        add("discard", &"old", "new", edit("--discard new"));
    }
    if stream.no_ack {
        add("no_ack", &true, "false", edit("--ack"));
    }
    if !stream
        .subjects
        .iter()
        .any(|filter| covers(filter, &subject))
    {
        let command = edit(&format!("--subjects '{subjects}'"));
        add(
            "subjects",
            &format!("{:?}", stream.subjects),
            &format!("a list that covers {subject}"),
            command,
        );
    }
    let age_s = max_age_s(expected);
    if !stream.max_age.is_zero() && stream.max_age.as_secs() < age_s {
        let must_be = format!(
            "at least {age_s}s (twice backup.max_age_ms) or unlimited, and more if you need longer to replace a lost host"
        );
        add(
            "max_age",
            &format!("{:?}", stream.max_age),
            &must_be,
            edit(&max_age_flag(expected)),
        );
    }
    let bytes = expected.max_record_bytes;
    let max_msg_size = u64::try_from(stream.max_message_size).unwrap_or(0);
    if (1..bytes).contains(&max_msg_size) {
        add(
            "max_msg_size",
            &max_msg_size,
            &size_requirement(bytes, Some(max_msg_size)),
            edit("--max-msg-size=-1"),
        );
    }
    if max_payload < bytes {
        let command = format!("set `max_payload: {bytes}` on every NATS server and restart it");
        add(
            "max_payload",
            &max_payload,
            &size_requirement(bytes, Some(max_payload)),
            command,
        );
    }
    let limits = [
        ("max_bytes", stream.max_bytes),
        ("max_msgs", stream.max_messages),
    ];
    let warnings = limits
        .into_iter()
        .filter(|(_, limit)| *limit > 0)
        .map(|(setting, limit)| Finding {
            setting,
            is: limit.to_string(),
            must_be: "-1, or enough for max_age (a full stream refuses hooks)".into(),
            command: edit(&format!("--{}=-1", setting.replace('_', "-"))),
        });
    let replicas = stream.num_replicas as u32;
    Verified {
        identity: String::new(),
        partitions: 1,
        replicas,
        min_insync: replicas / 2 + 1,
        findings,
        warnings: warnings.collect(),
    }
}

/// The value of `--subjects`, which replaces the stream's list: the `existing` subjects, and `wildcard`
/// unless they cover `subject`. Subjects that the wildcard covers are left out, because the server
/// refuses overlaps.
fn subjects_with(existing: &[String], subject: &str, wildcard: &str) -> String {
    let mut subjects: Vec<&str> = existing.iter().map(String::as_str).collect();
    if !subjects.iter().any(|filter| covers(filter, subject)) {
        subjects.retain(|own| !covers(wildcard, own));
        subjects.push(wildcard);
    }
    subjects.join(",")
}

/// Whether a subject filter, which may contain the wildcards `*` and `>`, matches `subject`.
fn covers(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for part in filter.split('.') {
        match tokens.next() {
            Some(_) if part == ">" => return true,
            Some(token) if part == "*" || part == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::{covers, subjects_with};

    #[test]
    fn suggested_subjects_keep_the_existing_ones() {
        let existing = ["orders.>", "a.one"].map(String::from);
        assert_eq!(subjects_with(&existing, "a.one", "a.>"), "orders.>,a.one");
        assert_eq!(subjects_with(&existing, "a.two", "a.>"), "orders.>,a.>");
    }

    #[test]
    fn wildcards_match_whole_tokens() {
        for filter in ["a.b.c", "a.*.c", "a.>", ">"] {
            assert!(covers(filter, "a.b.c"), "{filter}");
        }
        for filter in ["a.b", "a.*", "a.b.c.>", "a.x.>"] {
            assert!(!covers(filter, "a.b.c"), "{filter}");
        }
    }
}
