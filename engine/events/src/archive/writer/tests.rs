#![allow(clippy::unwrap_used)]

use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use ankusa_cores::NodeState;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::LocalStore;
use ankusa_runtime::metrics::{MetricsConfig, Registry};
use ankusa_runtime::system::System;

use super::*;
use crate::archive::SharedStore;
use crate::archive::encoder::Output;
use crate::archive::tests::hook;
use crate::history::Place;
use crate::index::Index;

/// A group whose encoders show each object to the test, and then wait for [`Rig::resume`].
struct Rig {
    writers: Vec<Writer>,
    /// The encoder of each object, and the times of its hooks.
    objects: Receiver<(usize, Vec<u64>)>,
    resumes: Vec<Sender<()>>,
    headroom: Arc<Headroom>,
    _dir: tempfile::TempDir,
}

impl Rig {
    fn start() -> Rig {
        let dir = tempfile::tempdir().unwrap();
        let config = Arc::new(ankusa_config::testing::for_test("{}"));
        let mut settings = config.archive.clone();
        settings.roll_ms = 300_000;
        let state = NodeState::new(System::REAL, &config, GROUP_CORES, Default::default());
        let store = SharedStore::new(Arc::new(LocalStore(dir.path().into())));
        let headroom = Arc::clone(state.headroom());
        let index = Index::new(state.system(), Place::Archive, &store, &config, &headroom);
        let registry = Registry::new(MetricsConfig {
            cores: GROUP_CORES,
            sources: Vec::new(),
            sinks: Vec::new(),
            with_intake: false,
        });
        let (finished, objects) = mpsc::channel();
        let mut resumes = Vec::new();
        let mut encoders = Vec::new();
        for encoder in 0..GROUP_CORES {
            let finished = finished.clone();
            let (resume, resumed) = mpsc::channel();
            let output: Output = Box::new(move |object, receipts| {
                assert_eq!(object.ids.len(), receipts.len());
                let times = Vec::from_iter(object.ids.iter().map(|id| received_ms(&id.0)));
                let _ = finished.send((encoder, times));
                let _ = resumed.recv();
                Ok(())
            });
            resumes.push(resume);
            encoders.push(Queue::start(state.system(), &settings, &index, output).unwrap());
        }
        let group = Group {
            encoders,
            uploaders: Uploaders::start(
                &state,
                &Default::default(),
                "n",
                &store,
                &index,
                &registry,
            )
            .unwrap(),
            headroom: Arc::clone(&headroom),
            object_bytes: settings.roll_bytes as u64,
        };
        Rig {
            writers: group.into_writers().collect(),
            objects,
            resumes,
            headroom,
            _dir: dir,
        }
    }

    fn send(&self, core: usize, at_ms: u64, body_bytes: usize) {
        let mut batch = Batch::default();
        batch.push(&hook(at_ms, body_bytes).to_envelope());
        self.writers[core].send(batch);
    }

    /// The next object after a flush by `core`.
    fn flush(&self, core: usize) -> (usize, Vec<u64>) {
        self.writers[core].flush();
        self.objects.recv_timeout(Duration::from_secs(60)).unwrap()
    }

    fn resume(&self, encoder: usize) {
        self.resumes[encoder].send(()).unwrap();
    }

    /// Stops the first encoder, and fills its queue with a hook of the time 2.
    fn fall_behind(&self) {
        self.send(0, 1, 1);
        assert_eq!(self.flush(0), (0, vec![1]));
        self.send(0, 2, BEHIND_BYTES);
    }
}

#[test]
fn at_a_low_rate_the_cores_share_one_object() {
    let rig = Rig::start();
    for core in 0..GROUP_CORES {
        rig.send(core, core as u64, 1);
    }
    assert_eq!(rig.flush(3), (0, vec![0, 1, 2, 3]));
}

#[test]
fn a_core_uses_its_own_encoder_until_the_load_ends() {
    let rig = Rig::start();
    rig.fall_behind();
    rig.send(1, 3, 1);
    rig.resume(0);
    assert_eq!(rig.flush(0), (0, vec![2]));
    // The first encoder has caught up, but the core's object is still open.
    rig.send(1, 4, 1);
    rig.send(2, 5, 1);
    assert_eq!(rig.flush(1), (1, vec![3, 4]));
    rig.send(1, 6, 1);
    rig.resume(0);
    assert_eq!(rig.flush(1), (0, vec![5, 6]));
}

#[test]
fn without_memory_no_further_encoder_is_used() {
    let rig = Rig::start();
    rig.headroom.set_memory(100, 100);
    rig.fall_behind();
    rig.send(1, 3, 1);
    rig.resume(0);
    assert_eq!(rig.flush(1), (0, vec![2, 3]));
}

#[test]
fn the_queue_limit_covers_all_encoders_of_a_group() {
    let rig = Rig::start();
    rig.fall_behind();
    rig.send(1, 3, 1);
    assert_eq!(rig.flush(1), (1, vec![3]));
    assert!(rig.writers.iter().all(Outlet::has_room));
    rig.send(1, 4, QUEUE_BYTES_MAX - BEHIND_BYTES);
    assert!(!rig.writers.iter().any(Outlet::has_room));
}
