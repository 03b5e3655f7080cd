//! `GET /v1/search`: finds hooks by the provider's event id, which the node stores as their dedupe key. Runs on the
//! admin core.

use std::rc::Rc;

use ankusa_api::{Search, lossy};
use ankusa_cores::Core;
use ankusa_events::history::{Purpose, Row};
use ankusa_routing::dedupe::DedupeKey;

use super::events::TIME_LIMIT;
use super::{compile, complete_since, lookup};
use crate::access::Principal;
use crate::input::{Query, invalid};
use crate::replays::check_known;
use crate::reply::{self, Refused, Reply};
use crate::{Services, archive};

const RESULTS_MAX: usize = 20;

/// The key in the form in which it is stored.
pub(super) fn stored_key(key: &str) -> Result<String, Refused> {
    let key = DedupeKey::of_bytes(key.as_bytes()).ok_or_else(|| invalid("key"))?;
    Ok(lossy(key.as_bytes()))
}

pub(crate) async fn search(
    core: &Rc<Core>,
    services: &Services,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let key = stored_key(query.get("key").ok_or_else(|| invalid("key"))?)?;
    let wanted = query.wanted()?;
    let search = compile(core, wanted.clone().into(), who, Purpose::Lookup)?.with_key(Some(key));
    let found = search
        .find(core, &services.events, None, RESULTS_MAX + 1, TIME_LIMIT)
        .await?;
    if found.rows.is_empty()
        && let Err(refused) = check_known(core, &wanted).await
        && refused.code == "unknown_source"
    {
        return Err(refused);
    }
    let mut complete = found.next.is_none() && !found.has_gap() && found.rows.len() <= RESULTS_MAX;
    let mut items = Vec::new();
    for Row { trace, .. } in found.rows.into_iter().take(RESULTS_MAX) {
        let (mut view, _) = lookup(core, services, trace.id, false, who).await?;
        if view.state == "erased" {
            continue;
        }
        if trace.holds_key {
            view.add_place(trace.id, "dedupe", trace.tenant, trace.source, trace.key);
        } else if view.found_in.is_empty() || view.history_archived.is_some() {
            match archive::by_id(core, services, trace.id, false).await {
                Ok(Some(hook)) => view.add_archived(trace.id, hook),
                other => complete &= other.is_ok(),
            }
        }
        items.push(view);
    }
    let page = Search {
        items: Vec::new(),
        complete,
        history_since: complete_since(core).await?,
    };
    Ok(reply::page(core.host(), &page, items).await)
}
