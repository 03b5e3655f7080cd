//! The disk benchmarks start a core as the node does, on both back ends.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use ankusa_bench::{device, sys};
use ankusa_harness::backend::{IO_URING_CALLS, host_backend, refuse_calls};
use ankusa_runtime::executor::BenchCore;
use serde_json::Value;

fn first_cpu() -> usize {
    sys::usable_cores().unwrap()[0]
}

/// Runs one short round of `wal`, checks that the store and the device wrote, and returns the I/O path.
fn io_path_of_wal(name: &str, prepare: impl FnOnce(&mut Command)) -> String {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}", std::process::id()));
    let mut command = Command::new(env!("CARGO_BIN_EXE_ankusa-bench"));
    command.args([
        "dev",
        "wal",
        "--groups",
        "4k",
        "--rounds",
        "1",
        "--warmup",
        "0s",
        "--duration",
        "1s",
    ]);
    command.args(["--server-core", &first_cpu().to_string()]);
    command.arg("--data").arg(dir.join("data"));
    command.arg("--out").arg(dir.join("out"));
    prepare(&mut command);
    let output = command.output().unwrap();
    let report = std::fs::read(dir.join("out/report.json"));
    std::fs::remove_dir_all(&dir).unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let report: Value = serde_json::from_slice(&report.unwrap()).unwrap();
    for (round, subject) in ["store", "device"].into_iter().enumerate() {
        let round = &report["rounds"][round];
        assert_eq!(round["subject"], subject);
        assert!(round["cpu_us_per_group"].as_f64().unwrap() > 0.0, "{round}");
    }
    report["more"]["io_path"].as_str().unwrap().to_owned()
}

#[test]
fn wal_runs_on_either_back_end() {
    let refused = io_path_of_wal("refused", |command| {
        refuse_calls(command, &IO_URING_CALLS, libc::EPERM);
    });
    assert_eq!(refused, "disk threads");
    let chosen = io_path_of_wal("chosen", |_| {});
    assert_eq!(
        chosen == "disk threads",
        host_backend() == "epoll",
        "{chosen}"
    );
}

#[test]
fn a_core_closes_its_rings() {
    let rings = || {
        let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        open.flat_map(|fd| std::fs::read_link(fd.path()))
            .filter(|target| target.to_string_lossy().contains("[io_uring]"))
            .count()
    };
    for _ in 0..3 {
        let (path, open) = device::on_core(None, first_cpu(), move || async move {
            Ok((BenchCore::io_path(), rings()))
        })
        .unwrap();
        assert_eq!(open == 0, path == "disk threads", "{path}");
    }
    assert_eq!(rings(), 0);
}
