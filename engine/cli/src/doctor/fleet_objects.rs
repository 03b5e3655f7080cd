//! Checks the objects that the nodes of a fleet share.

use std::time::Duration;

use ankusa_config::Config;
use ankusa_fleet::inspect::{Inspection, inspect};

use super::Check;

const NAME: &str = "fleet objects";
/// Every node lists the heartbeats at each of its own.
const SLOW_LISTING: Duration = Duration::from_secs(1);

pub(super) fn check(config: &Config) -> Vec<Check> {
    if !config.backup.enabled || !config.sharing.is_shared {
        return Vec::new();
    }
    match inspect(config) {
        Ok(found) => report(found),
        Err(error) => vec![Check::failed(NAME, error.to_string())],
    }
}

fn report(found: Inspection) -> Vec<Check> {
    let mut checks: Vec<_> = found
        .faults
        .into_iter()
        .map(|fault| Check::failed(NAME, fault))
        .collect();
    if found.listing > SLOW_LISTING {
        checks.push(Check::warning(
            NAME,
            format!(
                "listing the heartbeats took {} ms, and no rescue starts while it times out. If the \
                 bucket has versioning, expire the old versions and delete markers below fleet=shared/nodes/",
                found.listing.as_millis()
            ),
        ));
    }
    if checks.is_empty() {
        let detail = format!(
            "settings, erasures and node records are valid; nodes: {}",
            found.nodes
        );
        checks.push(Check::ok(NAME, detail));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_listing_is_a_warning_that_names_delete_markers() {
        let checks = |ms| {
            report(Inspection {
                nodes: 3,
                listing: Duration::from_millis(ms),
                faults: Vec::new(),
            })
        };
        assert_eq!(checks(900)[0].result, "ok");
        assert!(checks(2_000)[0].detail.contains("delete markers"));
    }
}
