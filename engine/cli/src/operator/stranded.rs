//! Names the hooks that an erased hook had superseded. Nothing is delivered in their place any more.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_api::{DebouncedDelivery, Events, Names};
use ankusa_runtime::eprintln;
use ankusa_runtime::text::counted;

use super::Context;
use super::requests::Filter;
use super::search::collect;
use crate::output::text;

/// The superseded hooks of a sink that are examined.
const HOOKS_MAX: usize = 100_000;

pub(super) fn warn(context: &Context<'_>, erased: &[DebouncedDelivery]) {
    let mut by_sink = BTreeMap::<_, Vec<&DebouncedDelivery>>::new();
    for own in erased {
        let names = Names {
            tenant: Some(own.tenant.clone()),
            source: Some(own.source.clone()),
            sink: Some(own.sink.clone()),
        };
        by_sink.entry(names).or_default().push(own);
    }
    for (names, erased) in by_sink {
        let flags = format!(
            "--tenant {} --source {} --sink {}",
            text(&names.tenant),
            text(&names.source),
            text(&names.sink)
        );
        let filter = Filter {
            names: names.clone(),
            since: erased.iter().map(|own| own.since).min(),
            outcome: Some("superseded".into()),
            ..Filter::default()
        };
        let found = collect(context, filter.into(), HOOKS_MAX, None)
            .map_or_else(|_| Events::default(), |found| found.body);
        let ids = BTreeSet::from_iter(erased.iter().map(|own| &own.id));
        // The search returns the newest first.
        let mut bursts = BTreeMap::new();
        for hook in &found.items {
            let delivery = hook
                .deliveries
                .iter()
                .find(|own| Some(&own.sink) == names.sink.as_ref());
            if let Some(by) = delivery
                .and_then(|own| own.superseded_by.as_ref())
                .filter(|by| ids.contains(by))
            {
                bursts.entry(by).or_insert((&hook.id, 0)).1 += 1;
            }
        }
        for (by, (newest, count)) in bursts {
            eprintln!(
                "warning: {} had superseded {}, and was erased before its delivery. To deliver the newest of them, run `ankusa hook resend {flags} --id {}`",
                text(by),
                counted(count, "hook"),
                text(newest)
            );
        }
        if !found.complete || found.next.is_some() {
            eprintln!(
                "warning: an erased hook may have superseded others before its delivery. See `ankusa hook list {flags} --outcome superseded`"
            );
        }
    }
}
