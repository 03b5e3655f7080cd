//! Keeps a working connection to Redis, and reports outages and data loss.
//!
//! A connection is published only after a test claim has succeeded on it. While there is none,
//! claims fail at once instead of each waiting for the timeout. Runs on the Redis thread.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ankusa_commit::claims::FleetAnswer;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_wal::HookId;
use redis::ConnectionAddr;
use tokio::sync::{Notify, mpsc, watch};

use super::connection::{Connection, Connector};
use super::protocol::{Action, Digest, Op, Protocol, parse_reply, unique_id};
use super::reset::{Observation, Reset, ResetDetector};
use super::server_info::ServerInfo;
use super::timer::{sleep, within};
use super::{FleetError, Registration};

const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The number of marker keys, and of this process's counter keys, by which `reset` detects lost data. There are several
/// so that they spread over the shards of a cluster.
const MARKER_COUNT: u8 = 16;

/// A working connection, and where to report its failure.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) connection: Connection,
    pub(super) failures: mpsc::Sender<FleetError>,
}

pub(super) struct Supervisor<'a> {
    connector: Connector,
    protocol: &'a Protocol,
    node: Option<Registration>,
    registry: &'a Registry,
    publish: watch::Sender<Option<Session>>,
    /// Tells the worker to write its keys again.
    keys_lost: &'a Notify,
    detector: RefCell<ResetDetector>,
    checks: Cell<u128>,
    /// Whether the current connection was refused `INFO`.
    is_info_denied: Cell<bool>,
    /// The nodes whose lease had lapsed at the last check.
    absent_nodes: RefCell<Vec<String>>,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        connector: Connector,
        protocol: &'a Protocol,
        node: Option<Registration>,
        registry: &'a Registry,
        publish: watch::Sender<Option<Session>>,
        keys_lost: &'a Notify,
    ) -> Self {
        Supervisor {
            connector,
            protocol,
            node,
            registry,
            publish,
            keys_lost,
            detector: RefCell::default(),
            checks: Cell::new(0),
            is_info_denied: Cell::new(false),
            absent_nodes: RefCell::default(),
        }
    }

    /// Reconnects forever. Closes `started` after the first attempt, unless that attempt shows a
    /// misconfiguration: then it sends the error and returns.
    pub(super) async fn run(self, started: std::sync::mpsc::Sender<FleetError>) {
        let mut started = Some(started);
        loop {
            let next_attempt = sleep(&self.protocol.system, RECONNECT_INTERVAL);
            match (self.connect().await, started.take()) {
                (Err(error), Some(started)) if error.is_misconfiguration() => {
                    let _ = started.send(error);
                    return;
                }
                (Err(error), _started) => self.report_down(&error),
                (Ok((connection, address)), started) => {
                    let mut failures = self.report_up(&connection, &address);
                    drop(started);
                    tokio::select! {
                        biased;
                        Some(error) = failures.recv() => self.report_down(&error),
                        error = self.check_until_failure(&connection) => self.report_down(&error),
                        () = self.primary_moved(&address) => {}
                    }
                }
            }
            next_attempt.await;
        }
    }

    async fn connect(&self) -> Result<(Connection, ConnectionAddr), FleetError> {
        let (connection, address) = self.connector.connect().await?;
        self.is_info_denied.set(false);
        self.check(&connection).await?;
        Ok((connection, address))
    }

    fn report_up(
        &self,
        connection: &Connection,
        address: &ConnectionAddr,
    ) -> mpsc::Receiver<FleetError> {
        let (failures, receiver) = mpsc::channel(1);
        let connection = connection.clone();
        self.publish.send_replace(Some(Session {
            connection,
            failures,
        }));
        self.registry.node_set(Metric::DedupeFleetDown, 0);
        tracing::info!(%address, "fleet dedupe is connected to Redis");
        receiver
    }

    fn report_down(&self, error: &FleetError) {
        self.publish.send_replace(None);
        self.registry.node_set(Metric::DedupeFleetDown, 1);
        ankusa_limits::log_limited!(error, LOG_INTERVAL, "fleet dedupe is unavailable: {error}");
    }

    async fn check_until_failure(&self, connection: &Connection) -> FleetError {
        if self
            .servers(connection)
            .await
            .iter()
            .any(ServerInfo::evicts)
        {
            ankusa_limits::log_limited!(
                warn,
                LOG_INTERVAL,
                "Redis evicts dedupe keys when it is full; set maxmemory-policy noeviction"
            );
        }
        loop {
            sleep(&self.protocol.system, CHECK_INTERVAL).await;
            if let Err(error) = self.check(connection).await {
                return error;
            }
        }
    }

    /// Completes when Sentinel names another primary. After a manual failover the old primary
    /// accepts writes for several more seconds, and then discards them.
    async fn primary_moved(&self, address: &ConnectionAddr) {
        loop {
            sleep(&self.protocol.system, CHECK_INTERVAL).await;
            // An unreachable Sentinel is no reason to leave a working primary.
            if self
                .connector
                .primary()
                .await
                .is_ok_and(|primary| primary.addr() != address)
            {
                return;
            }
        }
    }

    /// Registers the node, writes the lost periods that Redis lacks, renews the lease, claims and
    /// releases an unused key, and looks for signs that Redis lost keys.
    async fn check(&self, connection: &Connection) -> Result<(), FleetError> {
        if let Some(node) = &self.node {
            self.protocol.register(connection, node).await?;
        }
        self.protocol.share_lost(connection).await?;
        let holder = self.node.as_ref().map(|node| &node.holder);
        self.report_absent(self.protocol.renew_lease(connection, holder).await?);
        let (id, number) = (unique_id(), self.checks.get() + 1);
        self.checks.set(number);
        let test = Op::test_claim(id);
        let each =
            |action, id| (0..MARKER_COUNT).map(move |n| Op::new(action, Digest([n; 16]), id));
        let counts = each(Action::Count, HookId(number.to_be_bytes()));
        let ops: Vec<Op> = (test.into_iter().chain(each(Action::Mark, id)).chain(counts)).collect();
        let mut values = Vec::new();
        for reply in self
            .protocol
            .run(connection, &ops)
            .await?
            .iter()
            .skip(test.len())
        {
            values.push(match parse_reply(reply)? {
                FleetAnswer::Duplicate(existing) => Some(existing),
                _ => None,
            });
        }
        let counters = values.iter().skip(MARKER_COUNT.into());
        let counters = counters.map(|value| value.map_or(0, |id| u128::from_be_bytes(id.0)));
        let markers = values.iter().take(MARKER_COUNT.into());
        let observation = Observation {
            markers: markers.map(|value| value.unwrap_or(id)).collect(),
            number,
            previous_number: counters.min().unwrap_or(0),
            servers: self.servers(connection).await,
        };
        let reset = self.detector.borrow_mut().observe(observation);
        if let Some(reset) = reset {
            self.report_reset(reset);
        }
        Ok(())
    }

    fn report_absent(&self, nodes: Vec<String>) {
        self.registry
            .node_set(Metric::DedupeFleetAbsentNodes, nodes.len() as u64);
        let mut known = self.absent_nodes.borrow_mut();
        for node in nodes.iter().filter(|node| !known.contains(node)) {
            tracing::warn!(
                "node {node} no longer renews its lease in Redis, and may have undelivered hooks. \
                 The dedupe keys from before its absence are ignored, so resent events are accepted"
            );
        }
        *known = nodes;
    }

    fn report_reset(&self, reset: Reset) {
        self.registry.node_add(Metric::DedupeFleetResets, 0, 1);
        self.registry.node_set_series(
            Metric::DedupeFleetLastReset,
            0,
            self.protocol.system.wall_ms() / 1000,
        );
        ankusa_limits::log_limited!(
            error,
            LOG_INTERVAL,
            "Redis may have lost dedupe keys, so a retry that reaches another node may be accepted \
             as a new hook: {reset}"
        );
        // The worker writes its recent keys again, except after an eviction. On a full server, each rewritten key would
        // evict another.
        if reset != Reset::Eviction {
            self.keys_lost.notify_one();
        }
    }

    /// The result of `INFO`, or nothing if it fails. Claims do not depend on it.
    async fn servers(&self, connection: &Connection) -> Vec<ServerInfo> {
        if self.is_info_denied.get() {
            return Vec::new();
        }
        let info = within(
            &self.protocol.system,
            self.connector.timeout,
            ServerInfo::read(connection),
        );
        info.await.unwrap_or_else(|error| {
            if error.is_misconfiguration() {
                self.is_info_denied.set(true);
                ankusa_limits::log_limited!(
                    warn,
                    LOG_INTERVAL,
                    "Redis refuses INFO, so evictions are not detected; allow +info for its user"
                );
            }
            Vec::new()
        })
    }
}
