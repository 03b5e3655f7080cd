//! The nodes and stores of a case, and the recovery after the loss.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::json;

use super::{Case, HostLossArgs, HostLossError, Trial};
use crate::child::Node;
use crate::pipeline::distant_minio::DistantMinio;
use crate::pipeline::kafka::{Cluster, Topic};
use crate::pipeline::rescue;
use crate::pipeline::rig::{RemoveOnDrop, Setup, is_drained, poll_every, source};

/// More frequent admin requests would slow the recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Hosts<'a> {
    /// The node that is lost. A replacement has the same settings.
    pub(super) lost: Setup,
    // The rescuer is dropped before the storage that it uses.
    rescuer: Option<Node>,
    _storage: Storage<'a>,
}

/// What survives the loss: the intake log and the backups.
enum Storage<'a> {
    Kafka {
        _topic: Topic<'a>,
        _backups: RemoveOnDrop,
    },
    Bucket {
        _minio: DistantMinio,
    },
}

/// Both times count from the start of the replacement's process, or from the request for the rescue.
pub(super) struct Recovery {
    /// Until the replacement is ready, or the rescue is complete.
    pub(super) ready: Duration,
    /// Until no hook waits for its delivery.
    pub(super) drained: Duration,
}

impl<'a> Hosts<'a> {
    /// Empties the data directory, creates the stores, and starts the rescuer if the case has one.
    pub(super) fn prepare(
        args: &HostLossArgs,
        cluster: Option<&'a Cluster>,
        trial: &Trial<'_>,
        consumer: SocketAddr,
    ) -> Result<Hosts<'a>> {
        let mut lost = Setup {
            name: trial.name(),
            plan: args.node.plan(args.bench.server_core)?,
            config: json!({ "sources": { "demo": source(consumer) } }),
        };
        lost.plan.program.clone_from(&trial.build.program);
        lost.plan.is_floating = true;
        if args.ordered {
            lost.config["sources"]["demo"]["group_by"] = "body.id".into();
            lost.sink()["ordered"] = true.into();
        }
        let storage = if trial.case == Case::Bucket {
            let minio = DistantMinio::start(&args.minio, args.bench.load_core)?;
            minio.enable(&mut lost, "lost");
            Storage::Bucket { _minio: minio }
        } else {
            let topic = cluster.ok_or(HostLossError::NoBrokers)?.topic()?;
            topic.enable(&mut lost)?;
            // Backups on the disk of the WAL would delay commits.
            let backups = RemoveOnDrop::in_memory("backups")?;
            lost.config["backup"]["store"] = json!({ "type": "local", "root": backups.0 });
            Storage::Kafka {
                _topic: topic,
                _backups: backups,
            }
        };
        // The wait is a large part of the time that a replacement needs, and its default differs between releases.
        lost.config["backup"]["wait_for_owner"] = true.into();
        let mut rescuer = None;
        if trial.case == Case::Rescue {
            lost.config["fleet"] = json!({ "shared": true });
            rescuer = Some(peer_of(&lost)?.start()?);
        }
        Ok(Hosts {
            lost,
            rescuer,
            _storage: storage,
        })
    }

    /// Rescues or replaces the lost node, and waits until its successor has delivered all hooks.
    pub(super) fn recover(&self) -> Result<Recovery> {
        let began = Instant::now();
        let replacement;
        let successor = match &self.rescuer {
            Some(rescuer) => {
                let lost_id = node_id(&self.lost)?;
                rescue::start(rescuer, lost_id)?;
                poll_every(POLL_INTERVAL, "the rescue", || {
                    Ok(rescue::copied(rescuer, lost_id)?.is_some())
                })?;
                rescuer
            }
            None => {
                replacement = self.lost.start_until_ready()?;
                &replacement
            }
        };
        let ready = began.elapsed();
        poll_every(POLL_INTERVAL, "the backlog to drain", || {
            is_drained(successor)
        })?;
        Ok(Recovery {
            ready,
            drained: began.elapsed(),
        })
    }
}

/// Another node with the same sources, topic and backup store.
fn peer_of(setup: &Setup) -> Result<Setup> {
    let mut peer = Setup {
        name: "the rescuer".to_owned(),
        plan: setup.plan.clone(),
        config: setup.config.clone(),
    };
    peer.plan.dir.set_file_name("rescuer");
    peer.config["intake"]["node_id"] = format!("{}-rescuer", node_id(setup)?).into();
    Ok(peer)
}

fn node_id(setup: &Setup) -> Result<&str> {
    let id = setup.config["intake"]["node_id"].as_str();
    id.context("the node has no ID")
}
