//! The limits that the kernel enforces: a memory cgroup, and a small file system on a loop device.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ankusa_harness::{http, poll};
use aws_lc_rs::hmac;

use super::*;

const SECRET: &str = "whsec_a-secret-of-some-length";

fn shell(dir: &Path, script: &str) {
    let status = Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .status();
    assert!(status.unwrap().success(), "{script}");
}

/// An ext4 file system of 256 MiB.
struct Volume(tempfile::TempDir);

impl Volume {
    fn mount() -> Volume {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        shell(
            dir.path(),
            "truncate -s 256M image; mkfs.ext4 -q -b 4096 image; mkdir mounted; mount -o loop image mounted",
        );
        Volume(dir)
    }

    /// Starts a node on the volume with the file that `init` writes there, after `edit`.
    fn serve(&self, sink: &Sink, edit: impl Fn(String) -> String) -> Node {
        let dir = tempfile::tempdir_in(self.0.path().join("mounted")).unwrap();
        Node::from_init(dir, sink.address, "--provider stripe", |text| {
            edit(text.replace("${STRIPE_SECRET}", SECRET))
        })
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        shell(self.0.path(), "umount --lazy mounted");
    }
}

/// Sends a signed event of 200 KB, and returns its hook ID.
fn send_event(node: &Node, number: usize, kind: &str) -> String {
    let body = format!(
        r#"{{"id":"evt_{number}","type":"{kind}","data":"{}"}}"#,
        incompressible_text(200_000)
    );
    let now = jiff::Timestamp::now().as_second();
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let tag = hex::encode(hmac::sign(&key, format!("{now}.{body}").as_bytes()));
    let request = format!(
        "POST /webhooks/stripe HTTP/1.1\r\nhost: a\r\nstripe-signature: t={now},v1={tag}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = connect(node.ingest);
    std::io::Write::write_all(&mut stream, request.as_bytes()).unwrap();
    let (status, answer) = read_answer(&mut stream).unwrap();
    assert!(status < 300, "hook {number}: {answer}");
    // A debug build accepts faster than it archives, which would fill the volume with a backlog.
    if number.is_multiple_of(10) {
        node.until("the archive", || {
            number as f64 - node.metric("ankusa_archive_hooks_total") < 100.0
        });
    }
    serde_json::from_str::<Value>(&answer).unwrap()["id"]
        .as_str()
        .unwrap()
        .into()
}

#[test]
#[ignore = "needs root and a loop device"]
fn the_file_of_init_accepts_more_than_its_volume_holds() {
    let volume = Volume::mount();
    let sink = Sink::start(200);
    let node = volume.serve(&sink, |text| {
        text.replace("- name: app\n", "- name: app\n        events: [wanted]\n")
    });
    node.until_ready();
    let mut wanted = BTreeSet::new();
    let mut skipped = BTreeSet::new();
    for number in 0..1500 {
        match number % 100 {
            1 => skipped.insert(send_event(&node, number, "other")),
            _ => wanted.insert(send_event(&node, number, "wanted")),
        };
    }
    node.until("every delivery", || received(&sink) == wanted);
    for id in skipped {
        node.until("a skipped hook", || {
            node.get(&format!("/v1/archive/hooks/{id}")).0 == 200
        });
    }
    println!(
        "{}",
        expect(
            &node,
            "status",
            0,
            &["in the archive", "were deleted from the archive"]
        )
    );
}

#[test]
#[ignore = "needs root and a loop device"]
fn default_segments_fit_and_a_growing_archive_is_reported_early() {
    let volume = Volume::mount();
    let sink = Sink::start(200);
    let too_large = volume.serve(&sink, |text| {
        text.replace("\nwal:", "\nwal: { segment_bytes: 128MiB } #")
    });
    too_large.until_logged("lower wal.segment_bytes");
    drop(too_large);

    let mut node = volume.serve(&sink, |text| {
        text.replace("\nwal:", "\n#")
            .replace("evict_delivered", "#")
    });
    node.until_ready();
    restart_with(&mut node, &[]);
    expect(&node, "doctor", 0, &["wal.segment_bytes of 8.0 MiB"]);
    assert!(!has_problem(&node, "history_failing"));
    (0..300).for_each(|number| drop(send_event(&node, number, "any")));
    node.until("the warning", || has_problem(&node, "archive_fills_disk"));
    assert_eq!(node.metric("ankusa_archive_evicted_hooks_total"), 0.0);
    println!("{}", expect(&node, "status", 0, &["The archive takes"]));
}

/// Erases hooks all over a backlog of 60 MB, while other hooks arrive and the backups are slow.
#[test]
#[ignore = "needs root and a loop device"]
fn an_erasure_on_a_small_volume_refuses_no_hook_and_evicts_none() {
    let volume = Volume::mount();
    let sink = Sink::start(200);
    let backups = volume.0.path().join("backups");
    let settings = format!(
        "\nbackup: {{ enabled: true, wait_for_owner: false, interval_ms: 1s, max_age_ms: 1h, keep: 1, bytes_per_s: 8MiB, signing_key: {SECRET}{SECRET}, store: {{ type: local, root: {backups:?} }} }}
sources:
  down: {{ verify: none, sinks: [{{ type: log, paused: true }}] }}
  up: {{ verify: none, sinks: [{{ type: log }}] }}"
    );
    let node = volume.serve(&sink, |text| {
        text.replace("\nsources:", &settings)
            .replace("  evict_delivered", "  roll_bytes: 1MiB\n  evict_delivered")
    });
    node.until_ready();
    (0..60).for_each(|number| drop(send_event(&node, number, "any")));
    let body = json!("x".repeat(200_000));
    let waiting = Vec::from_iter((0..300).map(|_| node.post("down", &body)));
    let ids = Vec::from_iter(waiting.iter().step_by(10));
    assert_eq!(
        node.order("POST", "/v1/erasures", &json!({ "ids": ids })).0,
        200
    );
    node.until("the erasure", || {
        node.post("up", &json!({}));
        node.log().contains("the bytes of erased hooks are removed")
    });
    assert_eq!(node.metric("ankusa_archive_evicted_hooks_total"), 0.0);
    node.until_metric("ankusa_store_deliveries", 270.0);
}

/// A cgroup with 512 MiB of memory and no swap.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create() -> Cgroup {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let (parent, script) = match groups.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => (
                format!("/sys/fs/cgroup/memory{path}"),
                "echo 512M >memory.limit_in_bytes; echo 0 >memory.swappiness",
            ),
            // In version 2, a cgroup with processes cannot limit its children.
            None => (
                "/sys/fs/cgroup".into(),
                "echo 512M >memory.max; [ ! -e memory.swap.max ] || echo 0 >memory.swap.max",
            ),
        };
        let group = Cgroup(format!("{parent}/ankusa-test-{}", std::process::id()).into());
        fs::create_dir(&group.0).unwrap();
        shell(&group.0, script);
        group
    }

    /// Kills the node, and starts it in the cgroup.
    fn restart(&self, node: &mut Node) {
        node.kill();
        let mut command = Command::new("sh");
        command.args([
            "-ec",
            r#"echo $$ >"$0/cgroup.procs"; exec "$1" serve 2>>log"#,
        ]);
        command.arg(&self.0).arg(binary().get_program());
        node.child = command.current_dir(&node.dir).spawn().unwrap();
        until_slow(node, || {
            node.call(node.ingest, "POST", "/webhooks/none", None).0 == 404
        });
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Waits for work on a million hooks, and prints the peak memory. Fails if the node is killed.
fn until_slow(node: &Node, holds: impl Fn() -> bool) {
    let peak = poll(Duration::from_secs(1800), || {
        std::thread::sleep(Duration::from_secs(1));
        let status = fs::read_to_string(format!("/proc/{}/status", node.child.id())).unwrap();
        let peak = status.lines().find(|line| line.starts_with("VmHWM"));
        assert!(peak.is_some(), "the node has exited");
        peak.filter(|_| holds()).map(String::from)
    });
    println!("{}", peak.unwrap());
}

/// Sends 200 bodies of 4 MB at once, and returns how many were accepted.
fn flood(node: &Node) -> usize {
    let body = incompressible_text(4_000_000);
    let send = || http::request(node.ingest, "POST", "/webhooks/app", &body, WAIT_TIMEOUT);
    std::thread::scope(|scope| {
        let senders = Vec::from_iter((0..200).map(|_| scope.spawn(send)));
        let answers = senders
            .into_iter()
            .flat_map(|sender| sender.join().unwrap());
        answers.filter(|(status, _)| *status == 201).count()
    })
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "needs root and a memory cgroup"]
    fn a_node_with_512_mib_fills_up_restarts_and_delivers_everything() {
        let cgroup = Cgroup::create();
        let sink = Sink::start(200);
        // The file sink fails until its directory exists.
        let source = "  batch: { verify: none, split: { json: $ }, dedupe: { json: id }, sinks: [{ type: file, path: out/hooks }] }\n";
        let settings = "wal: { type: disk }\narchive: { store: { type: local, root: archive } }\n";
        let mut node = Node::start_as(sink.address, &[], settings, source);
        cgroup.restart(&mut node);
        assert_eq!(
            node.metric("ankusa_memory_limit_bytes"),
            f64::from(512 << 20)
        );

        let mut batches = 0;
        while batches % 50 != 0 || !has_problem(&node, "memory_low") {
            assert!(offer_batch(&node, batches), "503 without a warning");
            batches += 1;
        }
        let large = flood(&node);
        until_slow(&node, || received(&sink).len() >= large);
        while offer_batch(&node, batches) {
            batches += 1;
        }
        let hooks = batches * BATCH_HOOKS;
        println!("accepted {hooks} small and {large} large hooks");
        until_slow(&node, || node.metric("ankusa_store_hooks") == hooks as f64);

        cgroup.restart(&mut node);
        assert!(!offer_batch(&node, batches));
        fs::create_dir(node.dir.path().join("out")).unwrap();
        expect(&node, "sink retry --source batch", 0, &[]);
        until_slow(&node, || node.metric("ankusa_store_hooks") == 0.0);
        let mut is_delivered = vec![false; hooks];
        let file = fs::File::open(node.dir.path().join("out/hooks")).unwrap();
        for line in BufReader::new(file).lines().map(Result::unwrap) {
            let (_, rest) = line.split_once(r#""dedupe_key":""#).unwrap();
            is_delivered[rest.split('"').next().unwrap().parse::<usize>().unwrap()] = true;
        }
        assert!(!is_delivered.contains(&false));
        assert!(offer_batch(&node, batches));
    }
}
