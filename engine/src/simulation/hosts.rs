//! The three hosts: their configuration files, their faults, and the start and end of their processes.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::channel;

use ankusa_commit::dual::NodeLog;
use ankusa_config::{Config, Origin};
use ankusa_cores::log::{Adapter, BucketLog, Intake, Topic, dual_settings};
use ankusa_cores::{Core, Event, Message};
use ankusa_runtime::exit::Exit;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::system::System;

use super::log::HostLog;
use super::process::{Handle, Process};
use super::setup::{File, SEGMENT_BYTES, to_yaml};
use super::{World, world};
use crate::node::simulated::{Machine, serve};

/// A host's connection to something. Holds the time until which it is cut.
#[derive(Default)]
pub(super) struct Link(pub(super) Cell<u64>);

/// A pause of a disk or a server, in which requests wait and none fails.
#[derive(Default)]
pub(super) struct Stall {
    pub(super) until_ms: Cell<u64>,
}

pub(super) struct Host {
    pub(super) id: &'static str,
    pub(super) store: Link,
    pub(super) log: Link,
    pub(super) peers: Link,
    pub(super) redis: Link,
    /// When a write to the log in the bucket last failed.
    pub(super) failed_write_ms: Cell<u64>,
    /// The end of the last period in which such writes hung or failed repeatedly.
    pub(super) write_outage_ms: Cell<u64>,
    pub(super) log_stall: Stall,
    pub(super) redis_stall: Stall,
    /// The disk of the process that wrote the owner file last.
    pub(super) owner_disk: Cell<u32>,
    /// Counts the disks that the host has had.
    pub(super) disk: Cell<u32>,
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

impl Stall {
    pub(super) fn left_us(&self) -> u64 {
        match self.until_ms.get() {
            // Other unit tests use the disk without a world.
            0 => 0,
            until_ms => (until_ms * 1000).saturating_sub(world().sim.now_us()),
        }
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
            failed_write_ms: Cell::new(0),
            write_outage_ms: Cell::new(0),
            log_stall: Stall::default(),
            redis_stall: Stall::default(),
            owner_disk: Cell::new(0),
            disk: Cell::new(0),
            process: RefCell::default(),
            requests_left: Cell::new(None),
        }
    }

    pub(super) fn links(&self) -> [&Link; 4] {
        [&self.store, &self.log, &self.peers, &self.redis]
    }

    pub(super) fn process(&self) -> Option<Rc<Process>> {
        self.process
            .borrow()
            .clone()
            .filter(|process| !process.is_dead.get())
    }
}

pub(super) fn parse_text(text: &str) -> Config {
    let mut config = ankusa_config::testing::for_test(text);
    config.wal.segment_bytes = SEGMENT_BYTES;
    config
}

impl World {
    pub(super) fn any_file(&self) -> File {
        let choices = self.setup.choices;
        File {
            cores: if choices.has("cores") {
                self.pick(&[1, 1, 2, 3]).unwrap()
            } else {
                1
            },
            is_revised: self.below(2) == 0 && choices.has("rollout"),
            has_wrong_secret: self.below(2) == 0 && choices.has("downtime"),
            ..File::default()
        }
    }

    pub(super) fn file_path(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("{at}.yml"))
    }

    pub(super) fn file_text(&self, at: usize, file: File) -> String {
        let mut all = self.setup.file(at, file);
        if self.has_bucket_log() {
            all["intake"]["type"] = "bucket".into();
        }
        to_yaml(&all)
    }

    /// Starts a process on the host's current disk.
    pub(super) fn start(&self, at: usize, file: File) {
        let mut config = parse_text(&self.file_text(at, file));
        config.origin = Origin::File(self.file_path(at));
        if self.setup.has_large_hooks() {
            // The quarantine writes several hooks at once, and relies on the smallest size that the configuration allows.
            config.wal.segment_bytes = 1 << 20;
        }
        // The file's short breaker periods would turn probes off, as they do again after a reload.
        config.dispatch.has_breaker_periods = !self.setup.choices.has("probes");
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
        let skew_ms = self.pick(self.setup.skews_ms).unwrap();
        self.note(
            "start",
            format_args!("{} {file:?}, clock {skew_ms:+} ms", self.hosts[at].id),
        );
        let dir = config.node.data_dir.clone();
        let device = Rc::clone(self.devices.borrow_mut().entry(dir).or_default());
        // A node does not start on a failing disk.
        device.fails_until_ms.set(0);
        let process = Rc::new(Process {
            device,
            host: at,
            disk: host.disk.get(),
            file: Cell::new(file),
            is_reloading: Cell::new(false),
            retire_ms: Cell::new(None),
            has_sigterm: Cell::new(false),
            is_announced: Cell::new(false),
            owns_backups: Cell::new(false),
            has_stopped_cleanly: Cell::new(false),
            tasks: self.sim.host(),
            skew_ms,
            started_ms: self.now_ms(),
            served_ms: Cell::new(None),
            events: events.0.clone(),
            cores: RefCell::default(),
            admin: RefCell::default(),
            is_dead: Cell::new(false),
            ended_ms: Cell::new(None),
            faults: RefCell::default(),
            has_rival: Cell::new(false),
        });
        let handle = Handle(self.processes.borrow().len());
        self.processes.borrow_mut().push(Rc::clone(&process));
        self.hosts[at].process.replace(Some(process));
        let system = System::simulated(Arc::new(handle));
        let owners = crate::node::running::Owners::new(file.cores);
        for core in 0..file.cores {
            let owners = owners.clone();
            let add =
                move |core: &Rc<Core>| handle.process().cores.borrow_mut().push(owners.of(core));
            mesh.send_blocking(&system, core, Message::Call(Box::new(add)));
        }
        let machine = Machine {
            owners,
            system: system.clone(),
            network: handle,
            is_socket_stored: handle.0.is_multiple_of(2),
            intake: config.intake.as_ref().map(|settings| {
                Arc::new(Intake {
                    adapter: match config.has_bucket_log() {
                        true => {
                            Adapter::Bucket(BucketLog::open(&system, &config, settings).unwrap())
                        }
                        false => Adapter::Simulated(Arc::new(HostLog(at))),
                    },
                    log: NodeLog::new(dual_settings(&config).unwrap(), file.cores),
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
            let process = handle.process();
            world.note("exit", format_args!("{} {exit:?}", process.id()));
            let has_store =
                process.owns_backups.get() && world.hosts[at].store.0.get() <= process.started_ms;
            process
                .has_stopped_cleanly
                .set(exit == Exit::Ok && has_store && !process.has_lost_disk());
            let is_explained = match exit {
                Exit::Ok => process.is_leaving(),
                // A retirement fails if it is interrupted, or without its final backup.
                _ => {
                    process.has_lost_disk()
                        || process.retire_ms.get().is_some_and(|ms| {
                            process.has_sigterm.get() || world.hosts[at].store.0.get() > ms
                        })
                }
            };
            if !is_explained {
                world.violate(format!("node {} has exited with {exit:?}", process.id()));
            }
            world.sim.after(0, move || handle.process().kill());
        };
        system.spawn("main", main).unwrap();
    }

    /// Sends SIGTERM, and waits until the process has ended.
    pub(super) async fn stop(&self, process: &Process) {
        self.note("stop", self.hosts[process.host].id);
        process.has_sigterm.set(true);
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

    pub(super) fn last_process(&self, at: usize) -> Option<Rc<Process>> {
        self.hosts[at].process.borrow().clone()
    }

    /// Whether a lost host is left to the rescue of the others.
    pub(super) fn is_abandoned(&self, at: usize) -> bool {
        !self.setup.choices.has("replacements")
            && self
                .last_process(at)
                .is_some_and(|last| last.has_lost_disk())
    }

    /// The current processes that serve.
    pub(super) fn serving(&self) -> Vec<Rc<Process>> {
        let processes = self.hosts.iter().filter_map(Host::process);
        processes.filter(|process| process.is_serving()).collect()
    }
}
