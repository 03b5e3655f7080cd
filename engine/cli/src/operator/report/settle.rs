//! `ankusa report --settle`: lists the open gaps, and records that they have been dealt with.

use ankusa_api::{MissedEvents, Settled};
use ankusa_runtime::eprintln;
use ankusa_runtime::gaps::UNNAMED;
use ankusa_runtime::text::counted;
use serde_json::json;

use super::{describe_gap, read};
use crate::operator::filters::ask;
use crate::operator::requests::Filter;
use crate::operator::{Context, Failure, Format};
use crate::scope;

pub(super) struct Options {
    pub(super) before: Option<u64>,
    pub(super) is_confirmed: bool,
    pub(super) format: Format,
}

pub(super) fn run(
    context: &mut Context<'_>,
    mut filter: Filter,
    options: &Options,
) -> Result<(), Failure> {
    if filter.names.source.as_deref() != Some(UNNAMED.source) {
        context.resolve_tenant(&mut filter.names)?;
    }
    let mut report = read(context, filter.clone(), false, options.before)?;
    if scope::is_partial() {
        return Err(Failure::Failed(
            "nothing was settled, because a node has not answered",
        ));
    }
    let before = report.now.min(options.before.unwrap_or(u64::MAX));
    filter.since = Some(report.since);
    filter.until = Some(report.until);
    let mut request = json!(filter);
    request["before"] = before.into();
    let mut items = Vec::<MissedEvents>::new();
    // A report lists at most 200 sources.
    loop {
        let is_new =
            |own: &&MissedEvents| !own.continues && items.iter().all(|done| done.name != own.name);
        let selected = Vec::from_iter(report.missed.iter().filter(is_new));
        if selected.is_empty() {
            break;
        }
        confirm(&selected, options)?;
        let settled = context
            .call::<Settled>("POST", "/v1/report/settlements", &request)?
            .body;
        items.extend(settled.items);
        report = read(context, filter.clone(), false, Some(before))?;
    }
    let continuing = report.body.missed;
    items.retain(|done| continuing.iter().all(|own| own.name != done.name));
    let mut lines = vec![format!(
        "Settled the gaps of {}.",
        counted(items.len() as u64, "source")
    )];
    lines.extend(
        continuing
            .iter()
            .map(|own| format!("Not settled: {}", describe_gap(own))),
    );
    let failure = continuing.first().map(|own| match own.continues {
        true => "a gap cannot be settled while its cause continues; see `ankusa status`",
        false => "a node has not applied the settlement",
    });
    context.print(
        options.format,
        &json!(Settled { items, continuing }),
        lines.join("\n"),
    )?;
    failure.map_or(Ok(()), |text| Err(Failure::Failed(text)))
}

fn confirm(selected: &[&MissedEvents], options: &Options) -> Result<(), Failure> {
    for missed in selected {
        eprintln!("{}", describe_gap(missed));
    }
    if options.is_confirmed {
        return Ok(());
    }
    match ask("Settling resends nothing, and the daily check will ignore these gaps. Settle them?")?
    {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::Failed("cancelled; these gaps were not settled")),
        None => Err(Failure::Usage(
            "the daily check ignores a settled gap; confirm that with --yes",
        )),
    }
}
