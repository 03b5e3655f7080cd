//! The fault of the `broker` drill that needs relays between a node and the brokers. It has a node of its own, with
//! its intake log and a sink on the brokers.

use std::io::Write;
use std::net::SocketAddr;

use ankusa_harness::{http, node, poll};
use anyhow::{Context, ensure};

use super::*;
use crate::relay::Relay;

/// `drills/kafka` gives each broker a listener on the first port plus its ID, which advertises the second plus its ID.
const LISTENER_PORTS: u16 = 19390;
const ADVERTISED_PORTS: u16 = 19490;
const CUT_FOR: Duration = Duration::from_secs(3);

fn port_of(ports: u16, broker: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], ports + broker))
}

/// Waits until the node is ready, acknowledges a hook, and has delivered one more to `sink_topic`.
fn flows(node: &Node, sink_topic: &Topic) -> Result<()> {
    let delivered = sink_topic.head(0)?;
    let post = || {
        http::request(
            node.address(),
            "POST",
            "/webhooks/to-kafka",
            "{}",
            OPENS_WITHIN,
        )
    };
    let wait = |what: &'static str, holds: &dyn Fn() -> bool| {
        poll(WAIT_TIMEOUT, || holds().then_some(())).context(what)
    };
    wait("no hook is acknowledged", &|| {
        matches!(post(), Ok((201, _)))
    })?;
    wait("the node is not ready", &|| node.is_ready())?;
    wait("the sink delivers nothing", &|| {
        sink_topic.head(0).is_ok_and(|head| head > delivered)
    })
}

impl Drill {
    /// The only configured address goes out of service, and the network then fails for three seconds. Every client
    /// must return to the brokers that it has learned.
    pub(super) fn bootstrap_gone(&mut self) -> Result<String> {
        let relay = |n| Relay::start_at(port_of(ADVERTISED_PORTS, n), port_of(LISTENER_PORTS, n));
        let network = [relay(1)?, relay(2)?, relay(3)?];
        let bootstrap = Relay::start(port_of(LISTENER_PORTS, 1))?;
        let brokers = format!("'{}'", bootstrap.address);
        let [log_topic, sink_topic] = ["log", "sink"].map(|name| Topic {
            name: format!("{}.{name}", self.topic.name),
            script: self.topic.script.clone(),
        });
        log_topic.topic("create", "")?;
        sink_topic.topic("create", "1")?;
        let more = &self.node_plan.more;
        let plan = NodePlan {
            dir: self.node_plan.dir.join("behind-relays"),
            more: (more.replace(BROKERS, &brokers)).replace(&self.topic.name, &log_topic.name),
            ..self.node_plan.clone()
        };
        let mut node = plan.start_ready(&[DUAL])?;
        let file = plan.dir.join(node::CONFIG_FILE);
        writeln!(
            std::fs::File::options().append(true).open(&file)?,
            "  to-kafka: {{ verify: none, sinks: [{{ type: kafka, brokers: [{brokers}], topic: {}, ordered: true }}] }}",
            sink_topic.name
        )?;
        let mut reload = Command::new(&plan.binary);
        reload.args(["reload", "--config"]).arg(&file).envs([DUAL]);
        let reloaded = reload.current_dir(&plan.dir).output()?;
        ensure!(reloaded.status.success(), "{reloaded:?}");
        flows(&node, &sink_topic).context("at the start")?;

        drop(bootstrap);
        // The sink's client reads the list of brokers half a second after its first record.
        std::thread::sleep(Duration::from_secs(2));
        flows(&node, &sink_topic).context("without the configured address")?;
        network.iter().for_each(|relay| relay.set_cut(true));
        std::thread::sleep(CUT_FOR);
        network.iter().for_each(|relay| relay.set_cut(false));
        let restored = Instant::now();
        flows(&node, &sink_topic).context("after the network fault")?;
        let took = restored.elapsed();
        node.stop_cleanly()?;
        Ok(format!(
            "acknowledging and delivering {took:.1?} after the network returned"
        ))
    }
}
