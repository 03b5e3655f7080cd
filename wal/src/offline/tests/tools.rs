//! Tests `stat`, `dump` and `bench`.

use super::log::*;
use crate::config::SyncMode;
use crate::disk::glommio::GlommioDisk;
use crate::offline::judge::Expect;
use crate::offline::recommend::{Disturbance, Settings};
use crate::offline::{BenchConfig, DumpOptions, device_bench, dump, stat};

#[test]
fn stat_counts_what_is_there() {
    let (mut image, spots) = log();
    image.put("slot-0003.wal", &vec![0; SLOT_BYTES]);
    let report = on(&image, async |disk| {
        stat(disk, Expect::default(), &mut |_, _| {}).await.unwrap()
    })
    .0;
    assert_eq!(
        (report.slots, report.blank_slots, report.damages),
        (4, 1, 0)
    );
    assert_eq!(report.segments.len(), 3);
    assert_eq!(
        report.segments.iter().map(|s| s.frames).sum::<u64>(),
        LAST_LSN
    );
    let bytes: u64 = report.segments.iter().map(|s| s.frame_bytes).sum();
    assert_eq!(bytes, spots.iter().map(|s| s.bytes).sum::<u64>());
    assert_eq!(report.to_json()["records"]["hook"]["records"], 2 * LAST_LSN);
    assert!(report.to_string().contains("no damage"), "{report}");
}

#[test]
fn dump_shows_headers_frames_records_and_damage() {
    let (mut image, spots) = log();
    image.flip(&spots[2].file(), spots[2].offset + 100, 1);
    image.overwrite(&file_of(2), 0, &[1; 8]);
    let collect = |options: DumpOptions| {
        let mut out = (Vec::new(), Vec::new());
        on(&image, async |disk| {
            dump(disk, &options, &mut |item| {
                out.0.push(item.to_string());
                out.1.push(item.to_json());
            })
            .await
            .unwrap();
        });
        out
    };
    let (text, json) = collect(DumpOptions {
        records: true,
        bodies: true,
        ..Default::default()
    });
    let count = |needle: &str| text.iter().filter(|t| t.contains(needle)).count();
    assert_eq!(count("segment 1 of shard 1"), 1);
    assert_eq!(count("no segment: no segment header"), 1);
    assert_eq!(count("DAMAGED: record checksum"), 1);
    assert_eq!(
        count("(left over from an earlier segment)"),
        PER_SEGMENT as usize,
        "its header is gone"
    );
    assert_eq!(count("acme/stripe POST /in?x=1 100 bytes"), 2 * 7);
    let hooks: Vec<_> = json.iter().filter(|v| v["kind"] == "hook").collect();
    assert_eq!(hooks.len(), 2 * (LAST_LSN as usize - 1));
    assert_eq!(hooks[0]["record"]["body"], "x".repeat(100));
    assert_eq!(hooks[0]["record"]["headers"][0][0], "content-length");
    assert_eq!(hooks[0]["record"]["sinks"][0], 3);
    let few = DumpOptions {
        file: Some(file_of(0)),
        from_lsn: Some(crate::Lsn(2)),
        to_lsn: Some(crate::Lsn(2)),
        ..Default::default()
    };
    assert_eq!(collect(few).0.len(), 2, "one slot, one frame");
    let none = DumpOptions {
        file: Some("slot-9.wal".into()),
        ..Default::default()
    };
    let dumped = on(&image, async |disk| dump(disk, &none, &mut |_| {}).await).0;
    let error = dumped.unwrap_err().to_string();
    assert_eq!(error, "slot slot-9.wal does not exist");
}

#[test]
fn bench_measures_every_cell_and_cleans_up() {
    let base = std::env::current_exe().unwrap();
    let dir = tempfile::tempdir_in(base.parent().unwrap()).unwrap();
    let path = dir.path().to_owned();
    let mut report = ankusa_ring::testing::on_core(async move {
        let disk = GlommioDisk::open(&path).unwrap();
        let config = BenchConfig {
            file_bytes: 4 << 20,
            sizes: vec![4096, 65536],
            inflight: vec![1, 2],
            cell: std::time::Duration::from_millis(2),
            rounds: 1,
            default_sync: SyncMode::Fdatasync,
        };
        device_bench(&disk, &config, &mut |_, _| {}).await.unwrap()
    });
    assert_eq!(report.cells.len(), 2 * 2 * 2);
    assert!(
        report
            .cells
            .iter()
            .all(|c| c.writes >= c.inflight && c.p50_us > 0),
        "{report}"
    );
    assert!(report.cells.iter().all(|c| c.round_p50_us == [c.p50_us]));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);

    // The outcome of the run depends on the load of this host.
    report.recommended = Ok(Settings {
        sync: SyncMode::Dsync,
        groups_inflight: 1,
    });
    let line = "\nrecommended: wal.sync: dsync, wal.groups_inflight: 1";
    assert!(report.to_string().ends_with(line), "{report}");
    assert_eq!(report.to_json()["recommended"]["wal.sync"], "dsync");
    report.recommended = Err(Disturbance::Busy { idle_percent: 3 });
    assert!(!report.to_string().contains("recommended:"), "{report}");
    let json = report.to_json();
    assert!(json["recommended"].is_null(), "{json}");
    assert!(
        json["disturbance"].to_string().contains("3 % idle"),
        "{json}"
    );
}
