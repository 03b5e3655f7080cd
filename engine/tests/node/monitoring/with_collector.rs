//! Spans as the OTLP receiver of the OpenTelemetry Collector decodes them.

use std::process::{Command, Stdio};

use super::traces::{check_spans, deliver_one};
use super::*;

#[test]
#[ignore = "needs drills/servers/collector/install"]
fn the_otlp_receiver_accepts_the_spans() {
    let (address, output) = (free_port(), tempfile::NamedTempFile::new().unwrap());
    let mut receiver = Command::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../target/otlp-receiver"
    ))
    .arg(address.to_string())
    .stdin(Stdio::piped())
    .stdout(output.reopen().unwrap())
    .spawn()
    .unwrap();
    let (node, _sink, trace) = deliver_one(address);
    check_spans(&node, &trace, || {
        let text = std::fs::read_to_string(output.path()).unwrap();
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    });
    // Waiting closes its standard input, which ends it.
    assert!(receiver.wait().unwrap().success());
}
