//! The meaning of `--source` and `--sink` without `--tenant`: that name in any tenant. A list shows
//! all matches. A command that changes something requires that they belong to one tenant.

use ankusa_api::{Names, Tenant, Tenants};
use ankusa_runtime::eprintln;
use ankusa_runtime::names::name_options;
use ankusa_runtime::text::counted;

use super::requests::{Filter, Query};
use super::{Context, Failure};
use crate::admin_client::{self, CallError};
use crate::output::text;

const TENANTS_SHOWN: usize = 20;

impl Context<'_> {
    /// Sets the `tenant` of a request to the only tenant that has its source and sink, so that a source
    /// created while the command runs is not affected. Fails if there are several.
    pub(super) fn resolve_tenant(&self, request: &mut Names) -> Result<(), Failure> {
        let tenants = match self.tenants(request) {
            Err(CallError::Refused { status: 404, .. }) => {
                return Err(Failure::Usage(
                    "the node is older than this command and cannot list its tenants; add --tenant",
                ));
            }
            tenants => tenants?,
        };
        match &tenants.items[..] {
            [] => {}
            [only] => request.tenant = Some(only.tenant.clone()),
            _ => return Err(Failure::SeveralTenants(choices(request, &tenants))),
        }
        Ok(())
    }

    /// Like [`Context::resolve_tenant`], but asks the other nodes only if this one lacks the names. A node
    /// that does not answer then cannot delay the request.
    pub(super) fn resolve_tenant_here_first(&self, request: &mut Names) -> Result<(), Failure> {
        if let (None, Some(source)) = (&request.tenant, &request.source) {
            let sink = request.sink.as_ref().map(|sink| format!("&sink={sink}"));
            let path = format!(
                "/v1/tenants?limit=2&source={source}{}",
                sink.unwrap_or_default()
            );
            // The second request reports any error.
            if let Ok(own) = admin_client::call::<Tenants>(self.config, "GET", &path, None)
                && let [only] = &own.items[..]
            {
                request.tenant = Some(only.tenant.clone());
            }
        }
        self.resolve_tenant(request)
    }

    /// Asks only this node, so that an absent one causes no delay.
    pub(super) fn has_only_default_tenant(&self) -> bool {
        let tenants =
            admin_client::call::<Tenants>(self.config, "GET", "/v1/tenants?limit=2", None);
        tenants.is_ok_and(|all| all.items.iter().all(|own| own.tenant == "default"))
    }

    /// Points out that a list covers the same name in several tenants.
    pub(super) fn note_tenants(&self, filter: &Names) {
        if let Ok(tenants) = self.tenants(filter)
            && tenants.items.len() > 1
        {
            eprintln!("note: {}", choices(filter, &tenants));
        }
    }

    /// The first tenants that have the source and sink of `filter`. Empty if it names a tenant, or
    /// neither a source nor a sink.
    fn tenants(&self, filter: &Names) -> Result<Tenants, CallError> {
        if filter.tenant.is_some() || *filter == Names::default() {
            return Ok(Tenants::default());
        }
        let query = Query {
            limit: Some(TENANTS_SHOWN),
            ..Filter::from(filter.clone()).into()
        };
        Ok(self.call("GET", "/v1/tenants", &query)?.body)
    }
}

/// The names in a filter, such as `tenant acme, source payments`.
fn names(filter: &Names) -> String {
    let given = ["tenant", "source", "sink"].into_iter().zip(filter.parts());
    let parts: Vec<_> = given
        .filter_map(|(key, name)| Some(format!("{key} {}", text(name.as_ref()?))))
        .collect();
    parts.join(", ")
}

/// ` (tenant acme, source payments)`, to follow a count. Empty if the filter has no tenant.
pub(super) fn scope(filter: &Names) -> String {
    match filter.tenant.is_none() {
        true => String::new(),
        false => format!(" ({})", names(filter)),
    }
}

/// Lists the matching tenants, one per line.
fn choices(filter: &Names, tenants: &Tenants) -> String {
    let (total, shown) = (tenants.total, &tenants.items);
    let mut lines = vec![format!(
        "{} matches {total} tenants. To select one, add:",
        names(filter)
    )];
    for tenant in shown {
        let option = name_options(&[&text(&tenant.tenant)]);
        let Tenant {
            waiting,
            dead,
            quarantined,
            ..
        } = *tenant;
        let removed = match tenant.configured {
            true => "",
            false => "; no longer configured",
        };
        lines.push(format!(
            "  {option}  ({waiting} waiting, {}, {quarantined} quarantined{removed})",
            counted(dead, "dead letter")
        ));
    }
    if let more @ 1.. = total.saturating_sub(shown.len()) {
        lines.push(format!("  and {more} more"));
    }
    lines.join("\n")
}
