//! The two clients of an engine under test: a provider, which commits hooks with keys, and a consumer, which finishes them.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};

use ankusa_wal::disk::sim::SimDisk;
use ankusa_wal::hook::{HookDraft, Verification};
use ankusa_wal::sim::SimHost;
use ankusa_wal::state::RowState;
use ankusa_wal::{
    Delivery, DeliveryState, HookExtra, HookId, Host, Outcome, Record, Seq, SinkNo, TaskClass,
};

use crate::Engine;
use crate::claims::{Claim, ClaimRouter, ClaimStore, Claimed, Committing, KeyHash, dedupe_hash};
use crate::group::{Item, Listener, StoredState, Verdict};

pub(super) const HASH_KEY: [u8; 16] = [3; 16];
const TENANT: &[u8] = b"default";
const SOURCE: &[u8] = b"keyed";
const KEY_TTL_S: u32 = 24 * 3600;

pub(super) fn sink(engine: &Engine<SimDisk>) -> SinkNo {
    engine.sink_no(TENANT, SOURCE, b"out").unwrap()
}

/// What a provider is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Committed(HookId),
    Duplicate(HookId),
    /// A hook whose commit is incomplete has the key.
    Carried,
    /// Nothing was written.
    Refused,
    Failed(Verdict),
}

impl Reply {
    /// The ID of the hook, if it is acknowledged.
    pub(super) fn id(self) -> Option<HookId> {
        match self {
            Reply::Committed(id) | Reply::Duplicate(id) => Some(id),
            _ => None,
        }
    }
}

/// A hook that a provider has sent, and its reply once there is one.
pub(super) struct Sent {
    host: Rc<SimHost>,
    engine: Rc<Engine<SimDisk>>,
    claims: Rc<ClaimRouter>,
    sink: SinkNo,
    key: String,
    claim: Claim,
    received_at_ms: u64,
    reply: OnceCell<Reply>,
}

impl Sent {
    /// Starts to commit a hook with the dedupe key `key`. IDs rise with time.
    pub(super) fn start(
        host: &Rc<SimHost>,
        engine: &Rc<Engine<SimDisk>>,
        claims: &Rc<ClaimRouter>,
        key: &str,
        number: u32,
    ) -> Rc<Sent> {
        let id = u128::from(host.wall_ms()) << 80
            | u128::from(number) << 48
            | u128::from(host.random() >> 16);
        let sent = Rc::new(Sent {
            host: Rc::clone(host),
            engine: Rc::clone(engine),
            claims: Rc::clone(claims),
            sink: sink(engine),
            key: key.into(),
            claim: Claim {
                key: KeyHash(dedupe_hash(&HASH_KEY, TENANT, SOURCE, key.as_bytes())),
                id: HookId(id.to_be_bytes()),
            },
            received_at_ms: host.wall_ms(),
            reply: OnceCell::new(),
        });
        host.spawn(TaskClass::Ingest, Box::pin(Rc::clone(&sent).submit()));
        sent
    }

    async fn submit(self: Rc<Self>) {
        let (commit, began_us) = (&self.engine.commit, self.host.mono_us());
        let asked = ClaimStore::claim(
            &*self.claims,
            [TENANT, SOURCE],
            self.claim,
            self.now_s(),
            began_us,
        );
        let reply = match asked.await {
            Claimed::Granted(_) => {
                if commit.admit().is_ok() && commit.submit(self.clone(), began_us).is_ok() {
                    return;
                }
                ClaimStore::release(&*self.claims, self.claim);
                Reply::Refused
            }
            Claimed::Duplicate(id) => Reply::Duplicate(id),
            Claimed::Carried(_) => Reply::Carried,
            Claimed::Pending | Claimed::Crowded | Claimed::TimedOut => Reply::Refused,
        };
        self.reply.set(reply).unwrap();
    }

    fn now_s(&self) -> u32 {
        (self.host.steady_ms() / 1000) as u32
    }

    pub(super) fn is_open(&self) -> bool {
        self.reply.get().is_none()
    }

    pub(super) fn reply(&self) -> Reply {
        *self.reply.get().expect("a reply")
    }

    pub(super) fn acked_id(&self) -> Option<HookId> {
        self.reply().id()
    }

    pub(super) fn id(&self) -> HookId {
        self.acked_id().expect("an acknowledgement")
    }

    pub(super) fn is_acked(&self) -> bool {
        self.acked_id().is_some()
    }

    pub(super) fn is_duplicate(&self) -> bool {
        matches!(self.reply(), Reply::Duplicate(_))
    }
}

impl Item for Sent {
    fn draft(&self, f: &mut dyn FnMut(&HookDraft<'_>)) {
        f(&HookDraft {
            id: self.claim.id,
            received_at_ms: self.received_at_ms,
            tenant: TENANT,
            source: SOURCE,
            method: b"POST",
            target: b"/",
            headers: &[] as &[(&[u8], &[u8]); 0],
            content_type: b"",
            body: b"body",
            dedupe_key: Some(self.key.as_bytes()),
            dedupe_ttl_s: KEY_TTL_S,
            verification: Verification::None,
            client: ([0; 4], 0).into(),
            extra: HookExtra {
                sinks: &[self.sink],
                dedupe_hash: Some(self.claim.key.0),
                archive: false,
                log: true,
            },
        });
    }

    fn record_bytes(&self) -> usize {
        512
    }

    fn settle(&self, _: Seq, verdict: Verdict, stored: StoredState) {
        let committing = Committing {
            claims: &*self.claims,
            log: self.engine.commit.log().map(|log| &**log),
            claim: self.claim,
            ttl_s: KEY_TTL_S,
        };
        committing.settle(stored, self.now_s());
        self.abandon(verdict);
    }

    fn cut(&self) {
        ClaimStore::release(&*self.claims, self.claim);
    }

    fn abandon(&self, verdict: Verdict) {
        self.reply.get_or_init(|| match verdict {
            Verdict::Committed => Reply::Committed(self.claim.id),
            failed => Reply::Failed(failed),
        });
    }
}

/// Once started, finishes each durable hook, and records its ID.
pub(super) struct Consumer {
    host: Rc<SimHost>,
    this: Weak<Consumer>,
    pub engine: OnceCell<Rc<Engine<SimDisk>>>,
    is_running: Cell<bool>,
    taken: RefCell<BTreeSet<Seq>>,
    pub delivered: RefCell<Vec<HookId>>,
}

impl Consumer {
    pub(super) fn new(host: &Rc<SimHost>) -> Rc<Consumer> {
        Rc::new_cyclic(|this| Consumer {
            host: Rc::clone(host),
            this: this.clone(),
            engine: OnceCell::new(),
            is_running: Cell::new(false),
            taken: RefCell::default(),
            delivered: RefCell::default(),
        })
    }

    pub(super) fn start(&self) {
        self.is_running.set(true);
        self.wake();
    }

    pub(super) fn pause(&self) {
        self.is_running.set(false);
    }

    fn wake(&self) {
        if let Some(this) = self.this.upgrade().filter(|_| self.is_running.get()) {
            self.host.spawn(
                TaskClass::Dispatch,
                Box::pin(async move { this.finish_due_hooks() }),
            );
        }
    }

    fn finish_due_hooks(&self) {
        let engine = self.engine.get().unwrap();
        let sink = sink(engine);
        let state = engine.store.state();
        let hooks = state.hooks().filter_map(|slot| state.hook(slot));
        let mut due = Vec::from_iter(hooks.filter(|hook| {
            let row = state.row_of(hook.seq, sink).map(|row| state.row(row).state);
            hook.is_durable
                && matches!(row, Some(RowState::Due { .. }))
                && self.taken.borrow_mut().insert(hook.seq)
        }));
        drop(state);
        due.sort_by_key(|hook| hook.seq);
        for hook in due {
            self.delivered.borrow_mut().push(hook.id);
            assert!(engine.store.enqueue(Record::Delivery(Delivery {
                seq: hook.seq,
                sink,
                attempts: 1,
                due_ms: 0,
                state: DeliveryState::Delivered,
                reason: 0,
            })));
        }
        engine.commit.nudge();
    }
}

impl Listener for Consumer {
    fn durable(&self, _: Seq) {
        self.wake();
    }

    fn makes_room(&self) -> bool {
        self.is_running.get()
    }

    fn group_started(&self, _records: usize, _bytes: usize) {}

    fn group_settled(&self, _: Outcome, _micros: u64) {}
}
