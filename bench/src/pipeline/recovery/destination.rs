//! The server of a case, and the sink that delivers to it. The brokers are 2 ms away.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::Case;
use super::consumer::Consumer;
use super::faults::Fault;
use crate::intake::rig::Brokers;
use crate::pipeline::PipelineArgs;
use crate::pipeline::delay::DelayProxy;
use crate::pipeline::rig::source;

const ROUND_TRIP: Duration = Duration::from_millis(2);

enum Backend {
    Http(Arc<Consumer>),
    Kafka {
        brokers: Brokers,
        topic: String,
        _proxies: Vec<DelayProxy>,
    },
}

pub(super) struct Destination {
    pub(super) sink: Value,
    backend: Backend,
}

impl Destination {
    pub(super) fn start(args: &PipelineArgs, case: Case) -> Result<Destination> {
        match case {
            Case::HttpHang | Case::HttpErrors => {
                let consumer = Consumer::start()?;
                Ok(Destination {
                    sink: source(consumer.address)["sinks"][0].take(),
                    backend: Backend::Http(consumer),
                })
            }
            Case::KafkaHang => Destination::kafka(args, case),
        }
    }

    fn kafka(args: &PipelineArgs, case: Case) -> Result<Destination> {
        let brokers = Brokers::new(
            args.kafka
                .as_deref()
                .context("a fault of Kafka needs --kafka")?,
        )?;
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let proxies =
            (1..=3).map(|id| DelayProxy::start(local(19490 + id), local(19390 + id), ROUND_TRIP));
        let proxies = proxies.collect::<Result<Vec<_>, _>>()?;
        let addresses = Vec::from_iter(proxies.iter().map(DelayProxy::address));
        let topic = format!("bench.{}.{}", case.name(), std::process::id());
        brokers.call(&["topic", "create", &topic, "1"])?;
        Ok(Destination {
            sink: json!({ "type": "kafka", "brokers": addresses, "topic": topic, "message": "body" }),
            backend: Backend::Kafka {
                brokers,
                topic,
                _proxies: proxies,
            },
        })
    }

    pub(super) fn begin(&self, case: Case) -> Result<Fault<'_>> {
        match (&self.backend, case) {
            (Backend::Http(consumer), Case::HttpErrors) => Ok(Fault::set(&consumer.fails)),
            (Backend::Http(consumer), _) => Ok(Fault::set(&consumer.hangs)),
            (Backend::Kafka { brokers, .. }, _) => Fault::freeze_brokers(brokers),
        }
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        match &mut self.backend {
            Backend::Http(_) => {}
            Backend::Kafka { brokers, topic, .. } => {
                if let Err(error) = brokers.call(&["topic", "delete", topic]) {
                    eprintln!("cannot delete the topic {topic}: {error:#}");
                }
            }
        }
    }
}
