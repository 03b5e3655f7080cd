//! The server of a case, and the sink that delivers to it. Brokers and databases are 2 ms away.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ankusa_harness::process::find;
use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::Case;
use super::consumer::Consumer;
use super::faults::Fault;
use crate::intake::rig::Brokers;
use crate::peers::server::{Server, free_address};
use crate::peers::{nats, postgres, redis};
use crate::pipeline::delay::DelayProxy;
use crate::pipeline::rig::{Rig, source};
use crate::pipeline::{PipelineArgs, inbox};

const ROUND_TRIP: Duration = Duration::from_millis(2);

enum Backend {
    Http(Arc<Consumer>),
    Process(Server),
    Kafka {
        brokers: Brokers,
        topic: String,
        leader: String,
    },
}

pub(super) struct Destination {
    pub(super) sink: Value,
    backend: Backend,
    proxies: Vec<DelayProxy>,
}

impl Destination {
    pub(super) fn start(rig: &Rig<'_>, args: &PipelineArgs, case: Case) -> Result<Destination> {
        let dir = std::path::absolute(rig.directory())?;
        let core = rig.args.bench.load_core;
        let front = free_address()?;
        let behind_proxy = |server: Server, sink| {
            Ok(Destination {
                sink,
                proxies: vec![DelayProxy::start(front, server.address, ROUND_TRIP)?],
                backend: Backend::Process(server),
            })
        };
        match case {
            Case::HttpHang | Case::HttpErrors => {
                let consumer = Consumer::start()?;
                Ok(Destination {
                    sink: source(consumer.address)["sinks"][0].take(),
                    backend: Backend::Http(consumer),
                    proxies: Vec::new(),
                })
            }
            Case::PostgresHang => {
                let server = postgres::start(None, &dir, core)?.server;
                postgres::execute(server.address, inbox::TABLE)?;
                let url = format!("postgres://bench@{front}/postgres");
                behind_proxy(server, json!({ "type": "postgres", "url": url }))
            }
            Case::RedisHang | Case::RedisDrop => {
                let program = find("redis-server").or_else(|_| find("valkey-server"))?;
                let sink = json!({ "type": "redis", "url": format!("redis://{front}"), "stream": "hooks" });
                behind_proxy(redis::start(&program, &dir, core)?.server, sink)
            }
            Case::NatsHang => {
                let server = nats::start_with(&find("nats-server")?, &dir, core, "2m")?.server;
                behind_proxy(
                    server,
                    json!({ "type": "jetstream", "servers": [front], "subject": "hooks" }),
                )
            }
            Case::KafkaHang | Case::KafkaDrop | Case::KafkaLeader => Destination::kafka(args, case),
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
        let leader = brokers.call(&["topic", "leader", &topic, "0"])?;
        Ok(Destination {
            sink: json!({ "type": "kafka", "brokers": addresses, "topic": topic, "message": "body" }),
            backend: Backend::Kafka {
                brokers,
                topic,
                leader,
            },
            proxies,
        })
    }

    pub(super) fn begin(&self, case: Case) -> Result<Fault<'_>> {
        match (&self.backend, case) {
            (_, Case::KafkaDrop | Case::RedisDrop) => Fault::drop_packets(&Vec::from_iter(
                self.proxies.iter().map(DelayProxy::address),
            )),
            (Backend::Http(consumer), Case::HttpErrors) => Ok(Fault::set(&consumer.fails)),
            (Backend::Http(consumer), _) => Ok(Fault::set(&consumer.hangs)),
            (Backend::Process(server), _) => Fault::freeze(server.pid()),
            (
                Backend::Kafka {
                    brokers, leader, ..
                },
                Case::KafkaLeader,
            ) => Fault::freeze_brokers(brokers, vec![leader.trim()]),
            (Backend::Kafka { brokers, .. }, _) => {
                Fault::freeze_brokers(brokers, vec!["1", "2", "3"])
            }
        }
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        match &mut self.backend {
            Backend::Http(_) => {}
            Backend::Process(server) => server.stop(),
            Backend::Kafka { brokers, topic, .. } => {
                if let Err(error) = brokers.call(&["topic", "delete", topic]) {
                    eprintln!("cannot delete the topic {topic}: {error:#}");
                }
            }
        }
    }
}
