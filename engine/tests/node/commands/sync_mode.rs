//! The sync mode in the node's log, `status` and `print-config`.

use super::expect;
use crate::harness::*;

#[test]
fn the_log_the_status_and_print_config_name_the_same_mode() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let mode_of = |node: &Node| {
        let status = node.ask(&["status"]);
        let mode = status["wal_sync"].as_str().unwrap().to_owned();
        assert!(node.log().contains(&format!("wal.sync: {mode}")));
        expect(node, "status", 0, &[&format!(", wal.sync {mode}\n")]);
        mode
    };
    let default = mode_of(&node);
    let line = format!("\n  # sync: \"{default}\" # default: chosen for the disk");
    expect(&node, "print-config", 0, &[&line]);
    let printed = node.ask(&["print-config"]);
    assert_eq!(printed["keys"]["wal.sync"]["value"], *default);

    let other = if default == "dsync" {
        "fdatasync"
    } else {
        "dsync"
    };
    node.stop();
    node.start_again(&[("ANKUSA_WAL_SYNC", other)]);
    assert_eq!(mode_of(&node), other);
    node.lose_disk();
    expect(&node, "print-config", 0, &["node.data_dir was not found"]);
}
