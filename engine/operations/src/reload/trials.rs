//! Tries the new credentials of a store before they replace the old ones.
//!
//! Each store has a thread, so an unreachable one delays nothing else. The thread repeats the trial until
//! it passes or the next reload ends it, because a new key can take minutes to become valid.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use ankusa_bucket::Traffic;
use ankusa_config::Config;
use ankusa_config::resolved::{Credentials, STORE_KEYS};
use ankusa_cores::log::ROOT;
use ankusa_recovery::backup::folder::read_small;
use ankusa_runtime::system::System;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The test of one store's new credentials. Dropping it ends the thread after its next attempt.
pub struct Trial {
    /// The new credentials, which take effect once the trial has passed.
    pub credentials: Credentials,
    results: Receiver<io::Result<()>>,
    /// `None` until the store has answered.
    pub latest: Option<io::Result<()>>,
}

/// The running trials, by the configuration key of their store, such as `backup.store`.
pub type Trials = BTreeMap<&'static str, Trial>;

/// Starts a trial for each store whose credentials have changed, and puts the old credentials back into `new`.
pub fn start(system: &System, old: &Config, new: &mut Config) -> Trials {
    let mut trials = Trials::new();
    for key in STORE_KEYS {
        let credentials = new.credentials(key);
        let is_used = new.backup.enabled || key == "archive.store";
        if !is_used || credentials == old.credentials(key) {
            continue;
        }
        let configs = [old.clone(), new.clone()];
        let (sender, results) = sync_channel(1);
        let clock = system.clone();
        let started = system.spawn("store-trial", move || {
            loop {
                let result = probe(key, &configs[0], &configs[1]);
                let has_passed = result.is_ok();
                if sender.send(result).is_err() || has_passed {
                    return;
                }
                clock.sleep(RETRY_DELAY);
            }
        });
        trials.insert(
            key,
            Trial {
                credentials,
                results,
                latest: started.err().map(Err),
            },
        );
        new.set_credentials(key, old.credentials(key));
    }
    new.runtime.stores_on_trial = trials.keys().copied().collect();
    trials
}

impl Trial {
    /// Collects the results so far, and returns whether the latest attempt succeeded.
    pub fn has_passed(&mut self) -> bool {
        self.latest = self.results.try_iter().last().or(self.latest.take());
        matches!(self.latest, Some(Ok(())))
    }

    /// Tells the operator why the store with this configuration key still uses its old credentials.
    pub fn warning(&self, key: &str) -> String {
        let cause = match &self.latest {
            Some(Err(error)) => error.to_string(),
            _ => "the store has not answered".into(),
        };
        format!(
            "{key} keeps its old credentials until the new ones work, so do not revoke them: {cause}"
        )
    }
}

/// Tests the new credentials of the store `key`. It makes the kinds of requests that the node needs, within the
/// prefixes that the store's access policy must allow.
fn probe(key: &'static str, old: &Config, new: &Config) -> io::Result<()> {
    let store = new.open_store(key, Traffic::Background)?;
    let in_use = old.open_store(key, Traffic::Background).ok();
    // Credentials can also select the store, because an Azure connection string names the account. Such a change cannot
    // be applied by a reload.
    if in_use
        .as_ref()
        .is_some_and(|old| old.describe() != store.describe())
    {
        return Err(io::Error::other(
            "they name another store, which needs a restart",
        ));
    }
    let node = new.store_prefix();
    let is_archive = key == "archive.store";
    let mut dirs = vec![if is_archive {
        String::new()
    } else {
        node.clone()
    }];
    if key == "backup.store" && new.has_bucket_log() {
        dirs.push(format!("{ROOT}/{node}"));
    }
    let name = format!(".doctor-{node}");
    for dir in dirs {
        let folder = store.folder(&dir);
        folder.list("")?;
        // A disabled archive may be read-only.
        if is_archive && !new.archive.enabled {
            break;
        }
        let mut file = folder.create(&name)?;
        file.write(b"Written to test new credentials.\n")?;
        file.sync()?;
        read_small(&*folder, &name, 1024)?;
        // A node accepts hooks without deleting, so the new key must only be as good as the old one.
        if let Err(error) = folder.remove(&name)
            && let Some(old) = &in_use
            && old.folder(&dir).remove(&name).is_ok()
        {
            return Err(error);
        }
    }
    Ok(())
}
