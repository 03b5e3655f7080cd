//! The three hosts: their configuration files, their faults, and the start and end of their processes.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::channel;

use super::log::SimulatedLog;
use super::process::{Handle, Process};
use super::{HEARTBEAT_MS, RESCUE_AFTER_MS, World, world};
use crate::commit::dual::{DualSettings, NodeLog};
use crate::commit::log::{Adapter, Intake, Topic};
use crate::config::Config;
use crate::cores::Core;
use crate::cores::message::{Event, Message};
use crate::node::simulated::{Machine, serve};
use crate::platform::exit::Exit;
use crate::platform::mesh::Mesh;
use crate::platform::system::System;

/// The secret with which the provider signs.
pub(super) const SECRET: &str = "sixteen-byte-key";

/// What differs between configuration files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct File {
    pub(super) cores: usize,
    pub(super) has_audit_sink: bool,
    /// Otherwise the node quarantines the provider's hooks.
    pub(super) has_right_secret: bool,
}

/// A host's connection to something. Holds the time until which it is cut.
#[derive(Default)]
pub(super) struct Link(pub(super) Cell<u64>);

pub(super) struct Host {
    pub(super) id: &'static str,
    pub(super) store: Link,
    pub(super) log: Link,
    pub(super) peers: Link,
    pub(super) redis: Link,
    /// Counts the disks that the host has had.
    disk: Cell<u32>,
    process: RefCell<Option<Rc<Process>>>,
    /// The host is lost after this many more steps of its requests to the store.
    pub(super) requests_left: Cell<Option<u64>>,
}

pub(super) fn address(host: usize) -> String {
    format!("127.0.0.{}:4002", host + 1)
}

impl Link {
    pub(super) fn is_cut(&self) -> bool {
        world().now_ms() < self.0.get()
    }
}

impl Host {
    pub(super) fn new(id: &'static str) -> Host {
        Host {
            id,
            store: Link::default(),
            log: Link::default(),
            peers: Link::default(),
            redis: Link::default(),
            disk: Cell::new(0),
            process: RefCell::default(),
            requests_left: Cell::new(None),
        }
    }

    pub(super) fn process(&self) -> Option<Rc<Process>> {
        self.process
            .borrow()
            .clone()
            .filter(|process| !process.is_dead.get())
    }
}

/// A host's file up to its sources.
pub(super) fn node_settings(at: usize, id: &str, is_dual: bool, is_shared: bool) -> String {
    let url = address(at);
    let (mode, intake) = match is_dual {
        true => ("dual", format!("intake: {{ type: memory, node_id: {id} }}")),
        false => ("disk", String::new()),
    };
    format!("node: {{ name: {id}, data_dir: /unused, cores: 1, shutdown_ms: 1000 }}
http: {{ ip: 127.0.0.1, max_body_bytes: 16 KiB }}
wal: {{ type: {mode}, segment_bytes: 1 MiB, group_max_bytes: 64 KiB }}
{intake}
backup: {{ enabled: true, interval_ms: 20s, max_age_ms: 1h, signing_key: a-key-of-some-length, store: {{ type: local, root: /unused }} }}
fleet: {{ shared: {is_shared}, advertise_url: 'http://{url}', heartbeat_ms: {HEARTBEAT_MS}, rescue_after_ms: {RESCUE_AFTER_MS} }}
history: {{ max_bytes: 0, max_disk_bytes: 0 }}
quarantine: {{ burst: 1000 }}
source_store: {{ type: persistent }}
dispatch: {{ breaker_open_ms: 500, breaker_max_open_ms: 500, retry: {{ max_ms: 500, max_attempts: 4095 }} }}
")
}

/// Parses a host's file, without its data directory.
fn parse(at: usize, id: &str, file: File) -> Config {
    let node = node_settings(at, id, true, true);
    let audit = if file.has_audit_sink {
        ", { name: audit, type: log }"
    } else {
        ""
    };
    let secret = if file.has_right_secret {
        SECRET
    } else {
        "an-outdated-secret"
    };
    parse_text(&format!(
            "{node}sources:
  app: {{ verify: {{ type: none }}, sinks: [ {{ name: main, type: log }}{audit} ] }}
  signed: {{ verify: {{ type: github, secret: {secret} }}, on_verify_failure: quarantine, sinks: [ {{ name: main, type: log }} ] }}
"
))
}

pub(super) fn parse_text(text: &str) -> Config {
    let mut config = crate::config::for_test(text);
    // Below the limit of the configuration, because every start fills segments with zeros.
    config.wal.segment_bytes = 128 << 10;
    config
}

impl World {
    /// Starts a process on the host's current disk.
    pub(super) fn start(&self, at: usize, file: File) {
        thread_local! {
            /// Parsing for each start would take an eighth of the time.
            static PARSED: RefCell<HashMap<(usize, File), Config>> = RefCell::default();
        }
        let host = &self.hosts[at];
        let config = PARSED.with_borrow_mut(|parsed| {
            (parsed
                .entry((at, file))
                .or_insert_with(|| parse(at, host.id, file)))
            .clone()
        });
        self.start_with(at, file, config);
    }

    pub(super) fn start_with(&self, at: usize, file: File, mut config: Config) {
        let host = &self.hosts[at];
        // Clones share the managed sources and the pauses.
        config.managed = Default::default();
        config.managed.is_writable = true;
        config.node.data_dir = self
            .dir
            .path()
            .join(format!("{}-{}", host.id, host.disk.get()));
        let (mesh, events) = (Mesh::new(file.cores), channel());
        // The kernel would have released the lock of a killed process.
        drop(std::fs::remove_file(config.node.data_dir.join("lock")));
        // A due time up to an hour ahead is kept, because it may come from `Retry-After`. The offsets
        // avoid that range, in which a delivery is late but not lost.
        let skew_ms = self
            .pick(&[0, 0, 0, -7_200_000, -2_000, 2_000, 7_200_000])
            .unwrap();
        self.note(
            "start",
            format_args!("{} {file:?}, clock {skew_ms:+} ms", self.hosts[at].id),
        );
        let process = Rc::new(Process {
            host: at,
            file,
            tasks: self.sim.host(),
            skew_ms,
            started_ms: self.now_ms(),
            served_ms: Cell::new(None),
            events: events.0.clone(),
            cores: RefCell::default(),
            admin: RefCell::default(),
            is_dead: Cell::new(false),
        });
        let handle = Handle(self.processes.borrow().len());
        self.processes.borrow_mut().push(Rc::clone(&process));
        self.hosts[at].process.replace(Some(process));
        let system = System::simulated(Arc::new(handle));
        for core in 0..file.cores {
            let add =
                move |core: &Rc<Core>| handle.process().cores.borrow_mut().push(Rc::clone(core));
            mesh.send_blocking(&system, core, Message::Call(Box::new(add)));
        }
        let machine = Machine {
            system: system.clone(),
            network: Box::new(handle),
            intake: config.intake.as_ref().map(|settings| {
                Arc::new(Intake {
                    adapter: Adapter::Simulated(SimulatedLog(at)),
                    log: NodeLog::new(DualSettings::of(&config).unwrap(), file.cores),
                    status: Default::default(),
                    node: settings.node_id.clone(),
                    topic: Topic::of(&config, settings),
                    is_verifying: true,
                })
            }),
            resolver: self.resolver.clone(),
            mesh,
            events,
        };
        let main = move || {
            let (exit, world) = (serve(config, machine), world());
            let event = if exit == Exit::Ok { "exit" } else { "failed" };
            world.note(event, world.hosts[at].id);
            world.sim.after(0, move || handle.process().kill());
        };
        system.spawn("main", main).unwrap();
    }

    /// Sends SIGTERM, and waits until the process has ended.
    pub(super) async fn stop(&self, process: &Process) {
        self.note("stop", self.hosts[process.host].id);
        drop(process.events.send(Event::Signal(libc::SIGTERM)));
        if !self.until(120_000, || process.is_dead.get()).await {
            self.violate(format!(
                "node {} does not stop",
                self.hosts[process.host].id
            ));
        }
    }

    /// Gives the host an empty disk. A process that runs keeps the old one.
    pub(super) fn replace_disk(&self, at: usize) {
        let host = &self.hosts[at];
        host.disk.set(host.disk.get() + 1);
        host.requests_left.set(None);
        self.ledger.borrow_mut().record_disk_loss(at, self.now_ms());
    }

    pub(super) fn lose(&self, at: usize) {
        self.note("lose", self.hosts[at].id);
        self.hosts[at].process().inspect(|process| process.kill());
        self.replace_disk(at);
    }

    /// Counts one step of a request to the store, which may be the host's last.
    pub(super) fn count_request(&self, process: &Process) {
        let (at, left) = (process.host, &self.hosts[process.host].requests_left);
        if left.replace(left.get().and_then(|left| left.checked_sub(1))) == Some(0) {
            self.sim.after(0, move || world().lose(at));
        }
    }

    /// The current processes that serve.
    pub(super) fn serving(&self) -> Vec<Rc<Process>> {
        let processes = self.hosts.iter().filter_map(Host::process);
        processes.filter(|process| process.is_serving()).collect()
    }
}
