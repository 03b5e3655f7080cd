//! Warns if a replay would deliver hooks to an ordered sink after newer ones. Pure.
//!
//! An *ordered* sink receives the hooks of each group in the order of their arrival. A replayed hook arrives after
//! those that were delivered meanwhile. The exception is a sink's own dead letter under `on_dead_letter: block`,
//! because the later hooks of its group have waited for it.

use ankusa_config::Config;
use ankusa_config::grouping::SequenceRules;
use ankusa_jobs::replay::job::{Kind, Selection};
use ankusa_runtime::names::SinkId;

/// The warning about the dead letters of one sink.
pub(super) fn of_dead_letters(config: &Config, sink: SinkId<&str>) -> Option<String> {
    let routing = config.routing_of(sink.tenant.as_bytes(), sink.source.as_bytes())?;
    warning(sink, routing.sequence(sink.sink.as_bytes(), true)?, true)
}

/// The warning about the first ordered sink whose order the job could break.
pub(super) fn of_job(config: &Config, job: &Selection) -> Option<String> {
    let allows = |wanted: Option<&String>, name: &str| wanted.is_none_or(|wanted| wanted == name);
    let is_in_place = job.kind == Kind::Dlq && !job.has_target();
    config.catalog().iter().find_map(|source| {
        let names = source.id();
        let is_selected = allows(job.tenant.as_ref(), names.tenant)
            && allows(job.to_source.as_ref().or(job.source.as_ref()), names.source);
        let sinks = source.routing().filter(|_| is_selected)?.sinks.iter();
        sinks
            .filter(|sink| allows(job.to_sink.as_ref().or(job.sink.as_ref()), &sink.name))
            .find_map(|sink| {
                warning(
                    SinkId::new(names.tenant, names.source, sink.name.as_str()),
                    sink.sequence,
                    is_in_place,
                )
            })
    })
}

/// Returns the warning for one sink, or `None` if a replay cannot break its order. `is_in_place` is true if dead
/// letters are replayed to their own sink. With `on_dead_letter: block`, the later hooks have then waited for them.
fn warning(sink: SinkId<&str>, rules: SequenceRules, is_in_place: bool) -> Option<String> {
    if !rules.is_ordered || (rules.blocks && is_in_place) {
        return None;
    }
    let remedy = match rules.blocks {
        true => "on_dead_letter: block keeps the place only of the sink's own dead letters",
        false => "With on_dead_letter: block, a group waits for its dead letters",
    };
    Some(format!(
        "Sink {} is ordered, but replayed hooks arrive there after newer ones, and can bring back an old state. {remedy}.",
        sink.full_name()
    ))
}
