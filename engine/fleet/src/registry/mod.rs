//! The nodes of the fleet, as this node knows them.
//!
//! Each node regularly writes a *heartbeat*, a signed object in the backup store. The *listing* of those objects takes
//! the same few requests whatever the size of the fleet, and only the objects that have changed are read. The result is
//! the [`View`], which also has each node's rescue and retirement.
//!
//! The thread `fleet-heartbeat` writes and lists, and `fleet-search` finds the nodes that send no heartbeats. Any
//! thread may read the view. The methods that list block, so a core must not call them.

mod absence;
pub(super) mod directory;
mod heartbeat;
mod node;
mod profile;
pub(super) mod search;
mod unfinished;

pub(crate) use absence::{WATCH_MS, was_stopped_long};
pub(super) use heartbeat::run;
pub use heartbeat::stop;
pub(crate) use node::has_newer;
pub use node::{Heartbeat, Node};
pub use profile::Setting;
pub(crate) use unfinished::Unfinished;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_ring::lock;
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::states::PeerState;
use ankusa_runtime::system::Signal;

use self::directory::{Directory, Names, Read};
use super::Fleet;

/// The limit on the nodes that are tracked.
const NODES_MAX: usize = 10_000;

/// What is known about each node, by its id.
pub type View = BTreeMap<String, Node>;

/// This node's view of the fleet, and the state of its own heartbeats.
#[derive(Default)]
pub struct Registry {
    view: Mutex<Arc<View>>,
    /// When the last successful listing began. Held during requests, so a core must not lock it.
    listed_at: Mutex<Option<Instant>>,
    /// Held while a heartbeat is written, so that none follows the final one.
    sent: Mutex<LastSent>,
    has_listed: AtomicBool,
    /// Held during a search for nodes without a heartbeat.
    searching: Mutex<()>,
    /// When the last successful search began.
    searched_at: Mutex<Option<Instant>>,
    is_unready: AtomicBool,
    /// The nodes whose hooks this node's consumers could not pull. The next heartbeat reports them.
    pub pull_unreached: Mutex<Vec<String>>,
    error: Mutex<Option<String>>,
    wake: Signal,
}

/// The last heartbeat that this process has tried to write.
#[derive(Default)]
struct LastSent {
    number: u64,
    /// Whether it was the heartbeat of a clean stop.
    is_final: bool,
}

impl Registry {
    /// The nodes as of the last listing.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.view))
    }

    /// Whether the consumers of another node may be unable to pull the hooks of the node `id`.
    pub fn may_miss_consumers(&self, id: &String) -> bool {
        let view = self.view();
        let mut live = view
            .values()
            .filter(|node| node.state() == PeerState::Live)
            .flat_map(|node| &node.heartbeat);
        !self.has_listed()
            || lock(&self.error).is_some()
            || live.any(|beat| beat.pull_unreached.contains(id))
    }

    /// Whether any listing has succeeded. Until then, the view lacks the other nodes.
    pub fn has_listed(&self) -> bool {
        self.has_listed.load(Ordering::SeqCst)
    }

    /// Why the last heartbeat or listing failed.
    pub fn error(&self) -> Option<String> {
        lock(&self.error).clone()
    }

    /// Sets what the next heartbeats say about this node's readiness.
    pub fn report_readiness(&self, is_ready: bool) {
        self.is_unready.store(!is_ready, Ordering::Relaxed);
    }

    /// Makes the thread `fleet-heartbeat` list the nodes without waiting for its next heartbeat.
    pub fn wake(&self) {
        self.wake.set();
    }

    /// Lists the nodes now. A heartbeat is normally read only if more than its counts of hooks has changed. With
    /// `counts`, every new heartbeat is read, so that those counts are current. Blocking.
    pub fn refresh(&self, fleet: &Fleet, counts: bool) -> Result<Arc<View>, StoreError> {
        self.list(fleet, counts).map(|_| self.view())
    }

    /// Lists the nodes and updates the view. Returns the objects of this node. With `counts`, reads every new
    /// heartbeat.
    fn list(&self, fleet: &Fleet, counts: bool) -> Result<Names, StoreError> {
        let (place, mut listed_at) = (fleet.place(), fleet.system.lock(&self.listed_at));
        let (directory, now) = (Directory::of(&place), fleet.system.now());
        let previous = listed_at.take();
        fleet.check_store(&place)?;
        let mut listing = directory.list()?;
        // Without `fleet.shared`, the node does not list regularly and cannot judge silence, so it ignores heartbeats.
        for names in listing.values_mut().filter(|_| !fleet.is_shared) {
            (names.beats, names.unverified) = Default::default();
        }
        let known = self.view();
        directory.add_recent(&mut listing, |id, announcement| {
            let node = known.get(id);
            id == fleet.id || node.is_none_or(|n| announcement.number > n.beat || n.may_run())
        })?;
        // A node's silence grows only between two successful listings, and by a limited time. While this node could not
        // list heartbeats, the others may have been unable to write them.
        let elapsed = previous.map_or(Duration::ZERO, |at| now - at);
        let elapsed = elapsed.min(fleet.sharing().heartbeat * 3);
        let mut view = View::clone(&known);
        for id in listing.keys().take(NODES_MAX) {
            view.entry(id.clone()).or_default();
        }
        // A node whose objects were deleted is forgotten, unless its hooks may still need a rescue.
        view.retain(|id, node| {
            let needs_rescue = matches!(node.state(), PeerState::Live | PeerState::Silent);
            listing.contains_key(id) || needs_rescue || !node.backups.is_empty()
        });
        let none = Names::default();
        for (id, node) in &mut view {
            let names = listing.get(id).unwrap_or(&none);
            node.observe(names.beats.last().map_or(0, |beat| beat.number), elapsed);
            node.announced = names.announcement().map(|b| (b.number, b.digest.clone()));
            read_changes(&directory, id, names, node, counts)?;
        }
        *listed_at = Some(now);
        *lock(&self.view) = Arc::new(view);
        self.has_listed.store(true, Ordering::SeqCst);
        Ok(listing.remove(&fleet.id).unwrap_or_default())
    }
}

/// Reads those objects of a node that are new and needed.
fn read_changes(
    directory: &Directory<'_>,
    id: &str,
    names: &Names,
    node: &mut Node,
    counts: bool,
) -> Result<(), StoreError> {
    if let Some(beat) = names.beats.last().filter(|b| b.number > node.read_beat)
        && (counts || beat.digest != node.digest || node.is_silent())
        && let Some(heartbeat) = take(
            directory.heartbeat(beat),
            "heartbeat",
            &mut node.invalid.heartbeat,
        )?
    {
        (node.read_beat, node.digest) = (beat.number, beat.digest.clone());
        node.heartbeat = heartbeat.or(node.heartbeat.take());
    }
    if names.unverified.last() > names.beats.last() {
        let why = "its heartbeat is forged, or signed with a key that is not in backup.signing_key";
        (node.invalid.heartbeat, node.digest) = (Some(why.into()), String::new());
    } else if names.beats.is_empty() {
        node.invalid.heartbeat = None;
    }
    let number = names.rescues.last().copied().unwrap_or(0);
    if number != node.rescue_number
        && let Some(record) = match number {
            0 => {
                node.invalid.rescue = None;
                Some(None)
            }
            _ => take(
                directory.rescue(id, number),
                "rescue record",
                &mut node.invalid.rescue,
            )?,
        }
    {
        (node.rescue_number, node.rescue) = (number, record);
    }
    let number = names.retirements.last().copied().unwrap_or(0);
    if number == 0 {
        (
            node.retirement_number,
            node.retirement,
            node.invalid.retirement,
        ) = (0, None, None);
    } else if number != node.retirement_number {
        let read = directory.retirement(id, number);
        if let Some(retirement) = take(read, "retirement", &mut node.invalid.retirement)? {
            (node.retirement_number, node.retirement) = (number, retirement);
        }
    }
    Ok(())
}

/// Unwraps the result of a read, and stores in `invalid` why the object cannot be used. Returns `None` if the object is
/// gone, and `Some(None)` if it is invalid.
fn take<T>(
    read: Read<T>,
    what: &str,
    invalid: &mut Option<String>,
) -> Result<Option<Option<T>>, StoreError> {
    Ok(read?.map(|object| {
        let error = object.as_ref().err();
        *invalid = error.map(|error| format!("its {what} cannot be used: {error}"));
        object.ok()
    }))
}

impl Fleet {
    /// The ids of the live nodes, in order. This node is among them.
    pub fn live_nodes(&self) -> Vec<String> {
        let view = self.registry.view();
        let live = view.iter().filter(|(_, n)| n.state() == PeerState::Live);
        let mut ids: Vec<_> = live.map(|(id, _)| id.clone()).collect();
        if let Err(at) = ids.binary_search(&self.id) {
            ids.insert(at, self.id.clone());
        }
        ids
    }
}
