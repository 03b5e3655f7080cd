//! What many cores cost, and the defaults that limit them. This is only advice, and changes no setting.

use crate::{Config, Cores, SinkKind};

/// The most cores that get no advice.
pub const FEW_CORES: u64 = 4;
/// The segments to plan for each shard. It keeps up to 21 after repeated crashes, and has spare ones.
const PLANNED_SEGMENTS: u64 = 24;

impl Config {
    /// The disk space to plan for this many shards, without undelivered hooks.
    pub fn planned_wal_bytes(&self, shards: u64) -> u64 {
        shards * PLANNED_SEGMENTS * self.wal.segment_bytes
    }

    /// Whether the node has many cores only because the host has many CPUs.
    pub fn takes_many_cpus(&self, cores: u64) -> bool {
        matches!(self.node.cores, Cores::All) && cores > FEW_CORES
    }

    /// A note if the default `dispatch.concurrency` is shared by many cores.
    pub fn concurrency_note(&self) -> Option<String> {
        let cores = self.core_count();
        let has_limited_sink = self.sinks().any(|sink| {
            let pacing = sink.config.pacing;
            matches!(sink.config.kind, SinkKind::Http(_))
                && pacing.concurrency.is_none()
                && !pacing.is_auto
        });
        let applies = has_limited_sink || self.managed.is_writable;
        (cores > FEW_CORES && applies && self.is_unset("dispatch.concurrency")).then(|| {
            let limit = self.dispatch.concurrency;
            format!(
                "the {cores} cores share the default of {limit} concurrent deliveries per HTTP sink, so a consumer \
                 that responds in 10 ms gets at most {} hooks per second. Set dispatch.concurrency to auto, or to \
                 what the consumers can take",
                limit * 100
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::for_test;

    fn note(cores: u64, dispatch: &str, sink: &str) -> Option<String> {
        let yaml = format!(
            "node: {{ cores: {cores} }}\n{dispatch}\nsources: {{ a: {{ verify: none, sinks: [{{ {sink} }}] }} }}"
        );
        for_test(&yaml).concurrency_note()
    }

    #[test]
    fn only_the_default_concurrency_of_many_cores_gets_a_note() {
        let http = "type: http, url: 'https://example.com/', allow_unsigned: true";
        let text = note(32, "", http).unwrap_or_default();
        assert!(
            text.contains("32 cores share the default of 32") && text.contains("3200 hooks"),
            "{text}"
        );
        assert_eq!(note(4, "", http), None);
        assert_eq!(note(32, "", "type: log"), None);
        for value in ["32", "auto"] {
            assert_eq!(
                note(32, &format!("dispatch: {{ concurrency: {value} }}"), http),
                None
            );
            assert_eq!(note(32, "", &format!("{http}, concurrency: {value}")), None);
        }
    }

    #[test]
    fn a_default_shard_is_planned_with_three_gibibytes() {
        assert_eq!(for_test("sources: {}").planned_wal_bytes(16), 48 << 30);
    }
}
