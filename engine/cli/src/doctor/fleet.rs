//! Checks that Redis accepts claims, and that its settings let it keep the keys.

use ankusa_config::{Config, DedupeScope};
use ankusa_fleet_dedupe::{Fleet, ServerInfo};

use super::Check;

const EVICTION: &str = "Redis eviction";
const PERSISTENCE: &str = "Redis persistence";

pub(super) fn check(config: &Config) -> Vec<Check> {
    let (DedupeScope::Fleet, Some(url)) = (config.dedupe.scope, &config.dedupe.redis_url) else {
        return Vec::new();
    };
    let (address, servers) = match Fleet::ping(url, &config.dedupe) {
        Ok(found) => found,
        Err(error) => return vec![Check::failed("fleet dedupe", error)],
    };
    let mut checks = vec![Check::ok("fleet dedupe", format!("{address} responds"))];
    match servers {
        Ok(servers) => {
            checks.extend(servers.iter().map(eviction));
            checks.extend(servers.iter().map(persistence));
        }
        Err(error) => checks.push(Check::warning(
            EVICTION,
            format!(
                "INFO failed ({error}), so the eviction policy and persistence are unknown, and \
                 the node cannot detect evictions. Allow +info for the Redis user"
            ),
        )),
    }
    checks
}

fn eviction(server: &ServerInfo) -> Check {
    let policy = server.eviction_policy.as_deref().unwrap_or("not reported");
    let mut found = format!("{}maxmemory-policy is {policy}", prefix(server));
    if let Some(count) = server.evicted_keys {
        found += &format!("; evicted keys: {count}");
    }
    match policy {
        "noeviction" => Check::ok(EVICTION, found),
        _ => Check::warning(
            EVICTION,
            format!("{found}. Set it to noeviction, or a full server drops dedupe keys"),
        ),
    }
}

fn persistence(server: &ServerInfo) -> Check {
    let found = |state| format!("{}the append-only file is {state}", prefix(server));
    let advice = "Set appendonly yes, or a restart loses the keys since the last snapshot";
    match server.has_append_only_file {
        Some(true) => Check::ok(PERSISTENCE, found("on")),
        Some(false) => Check::warning(PERSISTENCE, format!("{}. {advice}", found("off"))),
        None => Check::warning(PERSISTENCE, format!("{}. {advice}", found("not reported"))),
    }
}

fn prefix(server: &ServerInfo) -> String {
    (server.member.as_ref()).map_or_else(String::new, |member| format!("{member}: "))
}
