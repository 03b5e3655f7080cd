//! Compares the settings with the memory limit of the calling process.

use ankusa_config::{Config, memory};
use ankusa_runtime::text::size;

use super::Check;

const NAME: &str = "memory";

pub(super) fn check(config: &Config) -> Vec<Check> {
    let mut config = config.clone();
    config.fit_memory(memory::limit());
    let Some(limit) = config.memory_limit() else {
        return vec![Check::warning(
            NAME,
            "cannot read the limit; set node.memory_bytes",
        )];
    };
    let allowed = format!("{} allows {}", limit.origin, size(limit.bytes));
    vec![match (config.memory_excess(), config.lowered_defaults()) {
        (Some(excess), _) => Check::warning(NAME, excess),
        (None, Some(lowered)) => Check::ok(NAME, format!("{allowed}; lowered defaults: {lowered}")),
        (None, None) => Check::ok(NAME, allowed),
    }]
}
