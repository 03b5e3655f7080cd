//! Reports the batches that a source could not split, or could split only in part. Pure.
//!
//! A *batch* is a request with several events, which the source's `split` setting turns into one hook each. A batch
//! that cannot be split is stored as a single hook.

use ankusa_config::counts::SourceCounts;
use ankusa_config::split::{Remedy, Split, Unsplit};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SourceId;

pub(super) fn stored_whole(
    names: SourceId<&str>,
    rule: &Split,
    counts: &SourceCounts,
    since_ms: u64,
) -> Option<Problem> {
    let (
        count,
        Unsplit {
            hook,
            cause,
            remedy,
        },
    ) = counts.unsplit.since(since_ms)?;
    let text = format!(
        "Batches that source {} stored whole: {count}. Each is delivered as one hook, or becomes a dead letter at a sink with a filter or a transform. The latest could not be split: {cause}.",
        names.full_name()
    );
    let source_options = names.name_options();
    let resend = format!("ankusa hook resend --id {hook}");
    let show = format!("ankusa hook show {hook} --body");
    let at_sender = |step: &str| {
        Advice::from(step)
            .step("The node cannot split the stored batches. Have the sender repeat them.")
    };
    let advice = match remedy {
        Remedy::Settings => Advice::new()
            .run("Try such a request", format!("ankusa sink test {source_options} --last 5"))
            .run("Correct split and reload. A replay or resend then splits them; for the latest", resend),
        Remedy::Replay => Advice::new()
            .run("A replay or resend is enough for up to 100,000 elements and 128 MiB of headers; for the latest", resend)
            .step("Have the sender send smaller batches."),
        Remedy::Room => Advice::new()
            .run("Wait until the backlog is delivered, or raise that limit. A replay or resend then splits them; for the latest", resend)
            .step("Have the sender send smaller batches."),
        Remedy::BodyLimit => Advice::new()
            .run("Raise the source's max_body_bytes and reload. A replay or resend then splits them; for the latest", resend),
        Remedy::FewerMembers => at_sender("Have the sender put fewer members beside the array."),
        Remedy::Gzip => at_sender("Have the sender use gzip or no compression."),
        Remedy::NoCompression => at_sender("Have the sender use batches below 1 MiB, or no compression."),
        Remedy::Format => {
            let other_form = match rule.is_by_lines() {
                true => "If it is a valid JSON array, set split: { json: $ }",
                false => "If it has one JSON value per line, set split: { lines: true }",
            };
            Advice::new()
                .run("Look at the latest", show)
                .run(format!("{other_form}, reload, and resend it"), resend)
                .step("Otherwise correct the sender, which may cut long events.")
        }
    };
    Some(Problem::warning(
        Code::BatchUnsplit,
        Subject::source(names),
        text,
        advice,
    ))
}

pub(super) fn invalid_lines(
    names: SourceId<&str>,

    counts: &SourceCounts,
    since_ms: u64,
) -> Option<Problem> {
    let (count, Unsplit { hook, cause, .. }) = counts.rests.since(since_ms)?;
    let text = format!(
        "Batches of source {} with invalid lines: {count}. The invalid lines of each form one hook, which is delivered, or becomes a dead letter at a sink with a filter or a transform. In the latest, {cause}.",
        names.full_name()
    );
    let advice = Advice::new()
        .run("See those lines", format!("ankusa hook show {hook} --body"))
        .step("If they are cut, raise the sender's limit on the length of a line, and have it send them again.");
    Some(Problem::warning(
        Code::BatchLinesInvalid,
        Subject::source(names),
        text,
        advice,
    ))
}
