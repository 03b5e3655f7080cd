use ankusa_wal::SyncMode::{Dsync, Fdatasync};
use ankusa_wal::disk::WriteCache;

use super::sync::DataDisk;
use super::volume::Volume;
use super::*;

fn two_cores(settings: &str) -> Config {
    crate::testing::for_test(&format!("node: {{ cores: 2 }}\n{settings}"))
}

fn with_memory(settings: &str, mebibytes: u64) -> Config {
    let mut config = two_cores(settings);
    config.fit_memory(Some(MemoryLimit {
        bytes: mebibytes * MIB,
        origin: "the cgroup",
    }));
    config
}

#[test]
fn defaults_fit_the_memory_and_chosen_values_stay() {
    for mebibytes in [256, 512, 1024, 4096] {
        assert_eq!(with_memory("", mebibytes).memory_excess(), None);
    }
    assert_eq!(with_memory("", 8192).lowered_defaults(), None);
    let chosen = with_memory(
        "dedupe: { max_keys: 20000000 }\nhttp: { max_body_bytes: 60MiB }",
        512,
    );
    assert_eq!(chosen.dedupe.max_keys, 20_000_000);
    assert!(
        chosen
            .queue
            .max_bytes
            .min(chosen.dispatch.max_inflight_bytes)
            > 60 * MIB
    );
    assert!(
        chosen
            .memory_excess()
            .is_some_and(|text| text.ends_with("lower dedupe.max_keys"))
    );
}

#[test]
fn segments_fit_the_volume_and_the_largest_hook() {
    for (settings, space, existing, expected) in [
        ("", 220, None, 8),
        ("", 950, None, 16),
        ("", 4096, None, 128),
        ("", 1 << 30, None, 128),
        ("", 950, Some(128), 128),
        ("", 2048, Some(8), 64),
        ("http: { max_body_bytes: 25MiB }", 220, None, 26),
        ("http: { max_body_bytes: 1000 }", 0, None, 2),
        ("wal: { segment_bytes: 128MiB }", 220, None, 128),
    ] {
        let mut config = two_cores(settings);
        config.fit_segments(Volume {
            bytes: space * MIB,
            shards: 0,
            smallest_segment: existing.map(|size: u64| size * MIB),
        });
        assert_eq!(
            config.wal.segment_bytes,
            expected * MIB,
            "{space} {settings}"
        );
    }
}

#[test]
fn pending_limits_grow_with_the_memory_only_for_kept_hooks() {
    for (rule, pending, mebibytes, expected) in [
        ("keep", "", 1024, (43, 50_000)),
        ("keep", "", 16_384, (811, 158_145)),
        ("keep", "", 262_144, (1024, 199_680)),
        ("keep", "max_bytes: 64MiB", 262_144, (64, 199_680)),
        ("keep", "max_records: 9000", 262_144, (1024, 9000)),
        ("refuse", "", 262_144, (256, 50_000)),
    ] {
        let settings = format!(
            "wal: {{ type: dual }}
backup: {{ enabled: true, store: {{ type: local, root: /backups }}, signing_key: a-key-of-some-length, max_age_ms: 1h }}
intake: {{ type: bucket, node_id: a, pending: {{ {pending} }} }}
sources: {{ git: {{ verify: {{ type: none }}, on_intake_down: {rule}, sinks: [{{ type: log }}] }} }}"
        );
        let started = with_memory(&settings, mebibytes);
        let mut reloaded = two_cores(&settings);
        reloaded.inherit_fit(&started);
        for config in [started, reloaded] {
            let limits = config
                .intake
                .map(|own| (own.pending_max_bytes / MIB, own.pending_max_records));
            assert_eq!(limits, Some(expected), "{settings}");
        }
    }
}

#[test]
fn only_a_node_with_enough_memory_makes_requests_in_parallel() {
    for (mebibytes, expected) in [(256, (1, 1)), (2048, (2, 16)), (65_536, (8, 16))] {
        let config = with_memory("", mebibytes);
        assert_eq!(
            (config.parallel_files(), config.parallel_requests()),
            expected
        );
    }
}

const FUA: WriteCache = WriteCache::WriteBack { has_fua: true };
const NO_FUA: WriteCache = WriteCache::WriteBack { has_fua: false };

fn on_disk(mut config: Config, cache: WriteCache) -> Config {
    config.fit_sync(DataDisk {
        cache,
        has_data_dir: true,
    });
    config
}

#[test]
fn a_disk_with_a_volatile_cache_and_fua_gets_dsync_unless_the_mode_is_set() {
    let [no_fua, fua] = [NO_FUA, FUA];
    for (settings, cache, expected, shown) in [
        ("", fua, Dsync, "dsync"),
        ("", no_fua, Fdatasync, "fdatasync"),
        ("", WriteCache::WriteThrough, Fdatasync, "fdatasync"),
        ("", WriteCache::Unknown, Fdatasync, "fdatasync"),
        ("wal: { sync: fdatasync }", fua, Fdatasync, "fdatasync"),
        ("wal: { sync: dsync }", no_fua, Dsync, "dsync"),
    ] {
        let started = on_disk(two_cores(settings), cache);
        let mut reloaded = two_cores(settings);
        reloaded.inherit_fit(&started);
        for config in [started, reloaded] {
            assert_eq!(config.wal.sync, expected, "{settings} {cache:?}");
            let entry = config.effective.iter().find(|own| own.path == "wal.sync");
            assert!(
                entry.is_some_and(|entry| entry.value == shown),
                "{settings}"
            );
        }
    }
}

#[test]
fn a_printed_configuration_takes_only_a_sync_mode_that_was_set_to_another_disk() {
    for (settings, here, line, there, expected) in [
        ("", FUA, "# sync: \"dsync\" # default", NO_FUA, Fdatasync),
        ("", NO_FUA, "# sync: \"fdatasync\" # default", FUA, Dsync),
        (
            "wal: { sync: fdatasync }",
            NO_FUA,
            "sync: \"fdatasync\"",
            FUA,
            Fdatasync,
        ),
    ] {
        let printed = on_disk(two_cores(settings), here).to_yaml();
        assert!(printed.contains(&format!("\n  {line}")), "{printed}");
        let copy = crate::testing::for_test(&printed);
        assert_eq!(on_disk(copy, there).wal.sync, expected, "{line}");
    }
}

#[test]
fn a_change_of_the_sync_key_needs_a_restart_only_if_it_changes_the_mode() {
    let (dsync, fdatasync) = ("wal: { sync: dsync }", "wal: { sync: fdatasync }");
    for (cache, before, after, needs_restart) in [
        (FUA, "", "", false),
        (FUA, "", dsync, false),
        (FUA, dsync, "", false),
        (FUA, "", fdatasync, true),
        (FUA, fdatasync, "", true),
        (NO_FUA, fdatasync, "", false),
        (NO_FUA, "", dsync, true),
    ] {
        let diff = Config::diff(&on_disk(two_cores(before), cache), &two_cores(after));
        let expected = Vec::from_iter(needs_restart.then_some("wal.sync"));
        assert_eq!(diff.restart, expected, "{cache:?}: {before:?} to {after:?}");
    }
}
