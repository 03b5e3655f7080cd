//! `backup.wait_for_owner`: a starting node asks the owner of its ID whether it still accepts hooks. Blocking.
//!
//! The starting node writes a random question to the node's prefix, and a ready owner copies it to the answer.
//! No clocks are compared, and the owner writes nothing while nobody asks.
//!
//! The *prefix* is the node's folder in the backup store, and the *owner* is the process that its owner file names.
//! The starting node takes over the ID when the owner has not answered for [`SILENCE`]. Time in which the store fails
//! does not count, because the owner may then be unable to answer.

use std::time::Duration;

use ankusa_backup::last_run::RunInfo;
use ankusa_backup::stores::{Role, Stores, Unavailable};
use ankusa_config::Config;
use ankusa_recovery::backup::{Owner, SendError, catalog, owner};
use ankusa_runtime::FlagFile;
use ankusa_runtime::objects::{Objects, StoreError};
use ankusa_runtime::system::{Deadline, System};
use ankusa_wal::data_dir::Home;

use super::verdict::judge;

/// The start of the message of a node that waits.
pub const OWNER_RUNNING: &str = "owner_running";
/// How often the owner looks for a question.
pub const ANSWER_INTERVAL: Duration = Duration::from_secs(3);
/// An owner that has not answered for this long is replaced.
pub const SILENCE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long an unavailable backup store delays the start of a node that has its data.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
const QUESTION: &str = "owner-question";
const ANSWER: &str = "owner-answer";

fn own_prefix(stores: &Stores) -> Objects {
    Objects(stores.list[0].objects.folder(&stores.names.prefix))
}

/// Returns the owner of the node's ID, or `None` if there is none or it is known to have ended. It has ended if it
/// stopped cleanly, or if it ran on this same data directory.
pub fn possible_owner(config: &Config, stores: &Stores) -> Result<Option<Owner>, Unavailable> {
    let folder = own_prefix(stores).0;
    let owner = match owner::read(&*folder) {
        Ok(Some(owner)) => owner,
        // An invalid owner file counts as no owner here. The backup worker reports it.
        Ok(None) | Err(SendError::Foreign { .. }) => return Ok(None),
        Err(error) => return Err(stores.list[0].unavailable(&error)),
    };
    let is_predecessor = ankusa_backup::location(&stores.system, &config.node.data_dir)
        .is_some_and(|location| owner.writer.starts_with(&hex::encode(location)));
    let has_stopped = || {
        let number = *catalog::numbers(&*folder).ok()?.first()?;
        let manifest = catalog::read(&*folder, &stores.key, number).ok()?;
        Some(RunInfo::read(&*folder, &manifest)?.ended_with(&manifest))
    };
    Ok((!is_predecessor && has_stopped() != Some(true)).then_some(owner))
}

/// Whether a start on the existing data directory could take the ID from a running node. Returns false if the
/// directory is *superseded*, which means that another one has the right to the ID. The node then takes nothing,
/// and starts in order to report that.
pub fn may_displace_owner(system: &System, config: &Config) -> bool {
    let dir = &config.node.data_dir;
    if FlagFile::TakeOver.take(dir) || FlagFile::Superseded.is_set(dir) {
        return false;
    }
    let (done, result) = std::sync::mpsc::channel();
    let spawned = system.spawn("backup-owner", {
        let system = system.clone();
        let config = config.clone();
        move || {
            let stores = Stores::open(&system, &config, Some(Role::Primary)).ok();
            drop(done.send(stores.and_then(|stores| possible_owner(&config, &stores).ok()?)));
        }
    });
    let owner = spawned
        .ok()
        .and_then(|()| system.recv_timeout(&result, STORE_TIMEOUT).ok()?);
    owner.is_some_and(|owner| {
        Home::hold(dir).is_ok_and(|home| judge(home.facts(), &owner, true, false).is_none())
    })
}

/// Waits until the owner has not answered for `SILENCE`, or the operator runs `ankusa take-over`. Returns an error if
/// the backup store fails for that long and the owner has never answered. After an answer, the owner is known to run,
/// so the wait continues through any outage.
pub fn wait(
    config: &Config,
    stores: &Stores,
    set_status: &dyn Fn(String),
) -> Result<(), StoreError> {
    let system = &stores.system;
    let node = &stores.names.prefix;
    let prefix = own_prefix(stores);
    let mut asked = None;
    let mut has_answered = false;
    let mut silence = system.deadline(SILENCE);
    let mut outage = system.deadline(SILENCE);
    set_status(format!(
        "checking for up to {SILENCE:?} whether another host runs node {node}"
    ));
    while !FlagFile::TakeOver.take(&config.node.data_dir) {
        let slow = system.deadline(ANSWER_INTERVAL);
        let result = poll(system, &prefix, &mut asked);
        if result.is_ok() {
            outage = system.deadline(SILENCE);
        }
        match result {
            // A slow poll means that the store's client has retried through a fault, which may have hit the owner
            // too.
            Ok(false) if has_answered && slow.has_passed() => silence = system.deadline(SILENCE),
            Ok(false) if silence.has_passed() => break,
            Ok(false) => {}
            Ok(true) => {
                has_answered = true;
                silence = system.deadline(SILENCE);
                set_status(config.in_commands(&format!(
                    "{OWNER_RUNNING}: another host accepts hooks as node {node}, so this one waits. It takes over \
                     {SILENCE:?} after the other stops, or at once if you run `ankusa take-over` here. If this \
                     is only a test, stop this node and run `ankusa rehearse`"
                )));
            }
            Err(error) if !has_answered && outage.has_passed() => return Err(error),
            // The owner may be unable to reach the store too.
            Err(_) => silence = system.deadline(SILENCE),
        }
        system.sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The question that waits for an answer.
struct Asked {
    question: [u8; 16],
    /// The content of the answer file when the question was written.
    last_answer: Vec<u8>,
    repeat: Deadline,
}

/// Reads the answer file, and returns whether it has changed since the question in `asked`. Writes a new question
/// on the first call and after each change. Any change counts, because several nodes may ask.
fn poll(system: &System, prefix: &Objects, asked: &mut Option<Asked>) -> Result<bool, StoreError> {
    let last_answer = prefix.get(ANSWER)?.unwrap_or_default();
    if let Some(asked) = asked
        .as_mut()
        .filter(|asked| asked.last_answer == last_answer)
    {
        // Write the question again, to notice a store that fails only writes. The owner cannot answer then.
        if asked.repeat.has_passed() {
            prefix.replace(QUESTION, &asked.question)?;
            asked.repeat = system.deadline(ANSWER_INTERVAL);
        }
        return Ok(false);
    }
    let mut question = [0; 16];
    system.fill_random(&mut question);
    prefix.replace(QUESTION, &question)?;
    let repeat = system.deadline(ANSWER_INTERVAL);
    Ok(asked
        .replace(Asked {
            question,
            last_answer,
            repeat,
        })
        .is_some())
}

/// Copies the current question to the answer file if the node is ready and the question differs from `answered`, the
/// one that it answered last. Returns true if another node is waiting. The result is false for the first question that
/// this process answers, because that one may be left over from an earlier start.
pub fn answer(
    stores: &Stores,
    answered: &mut Vec<u8>,
    is_ready: impl FnOnce() -> bool,
) -> Result<bool, StoreError> {
    let prefix = own_prefix(stores);
    if let Some(question) = prefix.get(QUESTION)?
        && question != *answered
        && is_ready()
    {
        prefix.replace(ANSWER, &question)?;
        return Ok(!std::mem::replace(answered, question).is_empty());
    }
    Ok(false)
}
