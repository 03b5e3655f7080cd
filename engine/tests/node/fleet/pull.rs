//! Pull ports that do not reach each other.

use super::*;
use crate::broker_sinks::pull;
use crate::broker_sinks::servers::Daemon;

#[test]
fn a_node_that_the_consumers_of_another_cannot_reach_discards_nothing() {
    let (fleet, ports) = (Fleet::new(200), [free_port(), free_port()]);
    // As on two hosts that both advertise a loopback address.
    let url = format!("http://{}", ports[0]);
    let [a, b] = [("a", ports[0]), ("b", ports[1])].map(|(name, port)| {
        let port = port.port().to_string();
        let env = [
            ("ANKUSA_PULL_PORT", &*port),
            ("ANKUSA_PULL_ADVERTISE_URL", &url),
        ];
        let node = fleet.start_with(name, SHARED, &env);
        let sources = pull::source("s", ", discard_after_ms: 3s")
            + &pull::source("clock", ", discard_after_ms: 6s");
        edit(&node, "sources:\n", &format!("sources:\n{sources}"));
        node.reload();
        node
    });
    until_state(&a, "b", "live");
    let (queue_url, target) = (
        format!("{url}/default/s/out0"),
        format!("http://{}/", fleet.sink.address),
    );
    let args = ["listen", "--queue", &queue_url, "--forward-to", &target];
    let _consumer = Daemon::spawn(binary().args(args).env("PULL_SECRET", pull::SECRET));
    a.until_logged("leads to another node");
    b.post("s", &json!({}));
    a.post("clock", &json!({}));
    a.until_logged("discarded hooks");
    assert_eq!(queue(&b)["waiting"], 1);
}
