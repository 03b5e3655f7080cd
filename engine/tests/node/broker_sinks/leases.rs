//! The leases and receipts of pull sinks.

use super::consumer::{Consumer, hook_id};
use super::*;

const INVALID: [&str; 1] = ["ReceiptHandleIsInvalid"];

fn start_with(settings: &str, sources: &str) -> (Node, Consumer) {
    let port = free_port();
    let settings = format!("{settings}\npull: {{ port: {} }}\n", port.port());
    (
        Node::start_as(free_port(), &[], &settings, sources),
        Consumer(port, "default/s/out0"),
    )
}

/// Runs a shell command in the node's directory while it is stopped.
fn restart(node: &mut Node, queue: Consumer, meanwhile: &str) {
    node.stop();
    assert!(!node.log().contains("unclean"));
    output(
        Command::new("sh")
            .args(["-c", meanwhile])
            .current_dir(node.dir.path()),
    );
    node.start_again(&[]);
    queue.until_serving(node);
}

fn post_and_receive(node: &Node, queue: Consumer, lease_s: u64) -> (String, Vec<Value>) {
    let id = node.post(queue.1.split('/').nth(1).unwrap(), &json!({}));
    let messages = queue.receive(node, 1, lease_s);
    assert_eq!(hook_id(&messages[0]), id);
    assert_eq!(messages[0]["MessageId"], id);
    (id, messages)
}

fn until_counts(node: &Node, queue: Consumer, counts: [&str; 3]) {
    node.until(&format!("the counts {counts:?}"), || {
        queue.counts() == counts
    });
}

#[test]
fn postponed_messages_block_nothing_and_outlast_a_restart() {
    let (mut node, queue) = start_with(
        "dispatch: { max_inflight: 32, retry: { max_attempts: 1 } }",
        &pull::source("s", ""),
    );
    (0..260).for_each(|n| drop(node.post("s", &json!(n))));
    let held = queue.receive(&node, 260, 600);
    queue.postpone(&held, 40_000);
    assert_eq!(
        queue.try_settle(&held[..1], Some(43_200)),
        ["InvalidParameterValue"]
    );
    queue.delete(&post_and_receive(&node, queue, 600).1);
    node.ask(&["hook", "erase", &hook_id(&held[259]), "--yes"]);
    for path in ["default/s.out0", "000000000000/default.s.out0"] {
        until_counts(&node, Consumer(queue.0, path), ["0", "259", "0"]);
    }
    restart(&mut node, queue, "");
    until_counts(&node, queue, ["0", "259", "0"]);
    queue.delete(&held[2..]);
    queue.postpone(&held[..1], 1);
    assert_eq!(
        queue.receive(&node, 1, 600)[0]["MessageId"],
        held[0]["MessageId"]
    );
    expect(&node, "sink retry --source s", 0, &[]);
    queue.delete(&queue.receive(&node, 2, 600));
    node.until("no hook", || node.get("/v1/wal").1["wal"]["hooks"] == 0);
}

#[test]
fn late_repeated_and_older_receipts_delete_only_their_own_message() {
    let with_retry = |name, retry: &str| {
        pull::source(name, "").replace("verify:", &format!("retry: {{ {retry} }}, verify:"))
    };
    let sources = [
        pull::source("s", ""),
        with_retry("once", "max_attempts: 1"),
        with_retry("slow", "base_ms: 5m"),
    ];
    let (mut node, queue) = start_with(
        "archive: { roll_ms: 100, store: { type: local, root: archive } }",
        &sources.concat(),
    );
    let [once, slow] =
        ["default/once/out0", "default/slow/out0"].map(|path| Consumer(queue.0, path));

    // The archive makes a second copy of a waiting hook.
    let (id, mut copies) = post_and_receive(&node, queue, 600);
    node.until("the archive", || {
        node.get(&format!("/v1/archive/hooks/{id}")).0 == 200
    });
    assert_eq!(
        node.order("POST", "/v1/replays", &json!({ "kind": "archive" }))
            .0,
        201
    );
    copies.extend(queue.receive(&node, 1, 600));
    assert_eq!(hook_id(&copies[1]), id);
    assert_ne!(copies[1]["MessageId"], id);
    restart(&mut node, queue, "");
    queue.postpone(&copies[1..], 1);
    assert_eq!(
        queue.receive(&node, 1, 600)[0]["MessageId"],
        copies[1]["MessageId"]
    );
    (0..2).for_each(|_| queue.delete(&copies[..1]));
    until_counts(&node, queue, ["0", "1", "0"]);
    assert_eq!(once.try_settle(&copies[1..], None), INVALID);
    queue.delete(&copies);

    // The message is visible again, waits for its retry delay, or is a dead letter.
    for (queue, counts) in [
        (queue, ["1", "0", "0"]),
        (slow, ["0", "0", "1"]),
        (once, ["0"; 3]),
    ] {
        let (id, late) = post_and_receive(&node, queue, 1);
        until_counts(&node, queue, counts);
        (0..2).for_each(|_| queue.delete(&late));
        wait_delivered(&node, &id);
        assert_eq!(queue.try_settle(&late, Some(5)), INVALID);
    }
    assert_eq!(node.get("/v1/status").1["counters"]["delivered"], 5);

    let (id, old) = post_and_receive(&node, queue, 0);
    until_counts(&node, queue, ["1", "0", "0"]);
    queue.postpone(&old, 600);
    until_counts(&node, queue, ["0", "1", "0"]);
    queue.postpone(&old, 0);
    let new = queue.receive(&node, 1, 600);
    assert_eq!(new[0]["Attributes"]["ApproximateReceiveCount"], "2");
    assert_eq!(queue.try_settle(&old, Some(0)), INVALID);
    queue.delete(&old);
    wait_delivered(&node, &id);
    queue.delete(&new);
}

#[test]
fn a_receipt_deletes_nothing_else_in_a_restored_store_and_keeps_a_group_in_order() {
    let source =
        pull::source("s", ", ordered: true").replace("verify:", "group_by: body.group, verify:");
    let (mut node, queue) = start_with("node: { data_dir: ./data, cores: 1 }", &source);
    restart(&mut node, queue, "cp -a data copy");
    let (_, lost) = post_and_receive(&node, queue, 600);
    restart(&mut node, queue, "rm -r data && mv copy data");
    let (first, old) = post_and_receive(&node, queue, 600);
    let shard_and_seq = |of: &[Value]| of[0]["ReceiptHandle"].as_str().unwrap()[19..].to_owned();
    assert_eq!(shard_and_seq(&lost), shard_and_seq(&old));
    queue.delete(&lost);
    assert_eq!(queue.try_settle(&lost, Some(0)), INVALID);

    let [second, other] = [json!({}), json!({ "group": 1 })].map(|body| node.post("s", &body));
    assert_eq!(hook_id(&queue.receive(&node, 1, 600)[0]), other);
    queue.postpone(&old, 0);
    let new = queue.receive(&node, 1, 600);
    assert_eq!(hook_id(&new[0]), first);
    queue.delete(&old);
    restart(&mut node, queue, "");
    until_counts(&node, queue, ["1", "2", "0"]);
    assert!(queue.poll(10, 600).is_empty());
    queue.delete(&new);
    assert_eq!(hook_id(&queue.receive(&node, 1, 600)[0]), second);
}

#[test]
fn listen_and_its_script_extend_the_lease_and_record_the_response() {
    let (mut command, mut script) = (binary(), Command::new("python3"));
    command.arg("listen");
    script.arg(format!("{HERE}/../../../../docs/examples/listen.py"));
    let (node, queue) = start_with(
        "dispatch: { retry: { base_ms: 5m } }",
        &(pull::source("a", "") + &pull::source("b", "")),
    );
    let check = |source: &str, command: &mut Command| {
        let ((reached, breakpoint), (resume, resumed)) =
            (std::sync::mpsc::channel(), std::sync::mpsc::channel::<()>());
        let target = respond_with(move |_| {
            let _ = (reached.send(()), resumed.recv());
            (400, String::new(), "no such\ncustomer".into())
        });
        let url = format!("http://{}/default/{source}/out0", queue.0);
        command.args(["--queue", &url, "--forward-to", &format!("{target}/hooks")]);
        let listen = Daemon::spawn(command.env("PULL_SECRET", pull::SECRET));
        let id = node.post(source, &json!({}));
        breakpoint.recv_timeout(WAIT_TIMEOUT).unwrap();
        // The first lease began before now, and lasts for 15 seconds.
        let extended_ms = jiff::Timestamp::now().as_millisecond() + 16_000;
        node.until("an extension", || {
            node.get(&format!("/v1/hooks/{id}")).1["deliveries"][0]["due_at"].as_i64()
                > Some(extended_ms)
        });
        resume.send(()).unwrap();
        listen.until_logged("ms  no such customer");
        let history = node.get(&format!("/v1/hooks/{id}/history")).1.to_string();
        assert!(
            history.contains(":400") && history.contains("no such") && !history.contains("timeout"),
            "{history}"
        );
        drop(listen);
        let listen = Daemon::spawn(command.args(["--timeout", "100ms"]));
        listen.until_logged("Forwarding");
        node.post(source, &json!({}));
        listen.until_logged("timed out");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check("a", &mut command));
        check("b", &mut script);
    });
}
