//! Restores the data directory from the backup stores, for `serve`, `recover` and `restore`.
//!
//! The process may be killed at any point. The directory is marked as incomplete until the last
//! step, and the next restore starts again. Blocking; runs before the cores start, or offline.

mod download;
mod stamp;

use std::fmt;

use ankusa_backup::last_run::{RunInfo, was_dual};
use ankusa_backup::stores::{Role, SetupError, Stores, Unavailable};
use ankusa_config::{Config, OnVerifyFailure};
use ankusa_recovery::backup::CatalogError;
use ankusa_recovery::restore::search::{self, Ambiguous, Candidate};
use ankusa_recovery::restore::{self, Download, Plan, RestoreError};
use ankusa_runtime::text;
use ankusa_wal::data_dir::Restoring;
use ankusa_wal::{OpenError, mutations};

use crate::restore::stamp::stamp_shards;

/// How many rejected backups a message or an audit record lists.
const REJECTED_SHOWN_MAX: usize = 4;

/// Which backups a restore may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The newest backup that verifies. Objects are verified while they are written.
    NewestValid,
    /// The newest backup of a store. Objects are verified before anything is written.
    Newest,
    /// This backup. Objects are verified before anything is written.
    Number(u64),
}

/// The parameters of one restore attempt.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The command, for the audit record.
    pub actor: &'static str,
    /// Which backups may be used.
    pub choice: Choice,
    /// Restricts the restore to one store. The other is still read, because the restored node's *incarnation*, a
    /// number that each restore raises, must exceed those in both.
    pub only: Option<Role>,
    /// Whether to restore from one store although the other is unavailable.
    pub may_fall_back: bool,
    /// Whether recovery ignores the deliveries and purges that the intake log has recorded since the backup.
    pub repeats_deliveries: bool,
}

/// Receives the current step, the bytes done and the total bytes.
pub type Progress<'a> = &'a mut (dyn FnMut(&str, u64, u64) + Send);

/// A completed restore.
pub struct Restored {
    /// The manifest of the backup, and the metadata of the restored store.
    pub plan: Plan,
    /// The store from which the backup was read.
    pub role: Role,
    /// The location of the node's folder in that store, for messages.
    pub place: String,
    /// The stores and newer backups that could not be used, each with its cause.
    pub skipped: Vec<String>,
    /// Whether the backup is from the last clean stop of the node.
    pub(super) is_final: bool,
    /// Whether the node was in `dual` mode at the time of the backup and stayed in it. Only then does the intake log
    /// have all later hooks.
    pub(super) was_dual: bool,
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A backup store cannot be opened with this configuration.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// A store that may have the backup does not answer, or refuses access.
    #[error(transparent)]
    Unavailable(Unavailable),
    /// The prefixes in the stores do not show which backups are this node's.
    #[error(transparent)]
    Ambiguous(#[from] Ambiguous),
    /// Every backup of the node fails verification. The texts give the reasons for the first few.
    #[error(
        "no_valid_backup: this node has backups, but none passes verification: {}. Check \
         backup.signing_key. To start without the hooks in these backups, run `ankusa backup \
         set-aside` and start the node again",
        .0.join("; ")
    )]
    NoneValid(Vec<String>),
    /// The backup that was asked for fails verification, and no older one was tried. The texts give the reasons.
    #[error(
        "{}. List the other backups with `ankusa backup list`, and select one with `ankusa restore \
         --manifest ID --resume`",
        .0.join("; ")
    )]
    Rejected(Vec<String>),
    /// The restore has failed for another reason, such as an error of the data directory.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl Error {
    /// Whether a later attempt can succeed without a change to the node.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Error::Unavailable(_)
                | Error::Restore(RestoreError::Backup(CatalogError::Superseded { .. }))
        )
    }
}

impl Restored {
    /// The warning to show in `dual` mode, if the lost host did not publish its quarantined hooks.
    pub fn quarantine_warning(&self, config: &Config) -> Option<String> {
        let mut actions = config
            .sources
            .iter()
            .map(|source| &source.on_verify_failure);
        // Managed sources are not known until the store is open.
        let may_quarantine = config.managed.is_writable
            || actions.any(|action| *action == OnVerifyFailure::Quarantine);
        let is_complete = self.is_final || self.plan.manifest.logs_quarantine();
        (config.intake.is_some() && may_quarantine && !is_complete).then(|| {
            format!(
                "any hooks that were quarantined after the backup began at {} are lost, because \
                 its release did not write them to the intake log. If a source with on_verify_failure: quarantine \
                 was failing to verify genuine hooks, ask its provider to resend them",
                text::time(self.plan.manifest.began_at_ms)
            )
        })
    }

    /// The warning to show if the restored backup may not be the newest one.
    pub fn warning(&self) -> Option<String> {
        (!self.skipped.is_empty()).then(|| {
            format!(
                "the restored backup may not be the newest one. It lacks the hooks acknowledged \
                 after {}; only wal.type dual recovers those, from the intake log. Skipped: {}",
                text::time(self.plan.manifest.began_at_ms),
                self.skipped.join("; ")
            )
        })
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { manifest, facts } = &self.plan;
        write!(
            f,
            "restored backup {} of node {} from the {} store ({}): taken at {}, {} hooks, {}, {} \
             shards, incarnation {}",
            manifest.number,
            manifest.node,
            self.role.name(),
            self.place,
            text::time(manifest.began_at_ms),
            manifest.hooks(),
            text::size(manifest.bytes()),
            facts.shards,
            facts.incarnation
        )
    }
}

/// Whether the backup stores must be checked before the data directory is opened.
pub fn is_needed(config: &Config) -> bool {
    config.backup.enabled && Restoring::is_vacant(&config.node.data_dir)
}

/// Makes one restore attempt. Returns `None` only if every store answered and has no such backup.
pub fn run(
    config: &Config,
    stores: &Stores,
    request: Request,
    progress: Progress<'_>,
) -> Result<Option<Restored>, Error> {
    let (found, mut unavailable) = stores.scan();
    let mut found = search::select(found, &stores.names)?;
    let job = Job {
        config,
        stores,
        request,
        incarnation_min: search::incarnation_max(&found).saturating_add(1),
    };
    if let Some(role) = request.only {
        found.retain(|found| stores.list[found.store].role == role);
        unavailable.retain(|store| store.role == role);
    }
    let mut rejected = Vec::new();
    for candidate in request.choice.filter(search::order(found, &stores.names)) {
        let store = &stores.list[candidate.store];
        if unavailable
            .iter()
            .any(|u| u.role == store.role || !request.may_fall_back)
        {
            continue;
        }
        let skipped = unavailable.iter().map(ToString::to_string);
        let skipped = skipped.chain(rejected.iter().cloned()).collect();
        match job.restore(&candidate, skipped, progress) {
            Ok(restored) => return Ok(Some(restored)),
            Err(error) if is_damage(&error) => {
                let place = store.objects.folder(&candidate.prefix).describe();
                rejected.push(format!("backup {} in {place}: {error}", candidate.number));
                rejected.truncate(REJECTED_SHOWN_MAX);
            }
            Err(RestoreError::Backup(error @ CatalogError::Io { .. })) => {
                unavailable.push(store.unavailable(&error));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(store) = unavailable.into_iter().next() {
        return Err(Error::Unavailable(store));
    }
    if rejected.is_empty() {
        return Ok(None);
    }
    Restoring::discard(&config.node.data_dir).map_err(RestoreError::from)?;
    Err(match request.choice {
        Choice::NewestValid => Error::NoneValid(rejected),
        Choice::Newest | Choice::Number(_) => Error::Rejected(rejected),
    })
}

impl Choice {
    /// Keeps the candidates that this choice allows. Except with `NewestValid`, that is the first match in each
    /// store.
    pub fn filter(self, mut candidates: Vec<Candidate>) -> Vec<Candidate> {
        if let Choice::Number(number) = self {
            candidates.retain(|candidate| candidate.number == number);
        }
        if self != Choice::NewestValid {
            let mut stores = std::collections::BTreeSet::new();
            candidates.retain(|candidate| stores.insert(candidate.store));
        }
        candidates
    }
}

/// Whether the fault is in the backup itself, so that another backup may work.
pub fn is_damage(error: &RestoreError) -> bool {
    match error {
        RestoreError::Backup(error) => error.is_damage(),
        RestoreError::Open { source, .. } => matches!(**source, OpenError::Damaged(_)),
        _ => false,
    }
}

struct Job<'a> {
    config: &'a Config,
    stores: &'a Stores,
    request: Request,
    /// The lowest incarnation that the restored node may get. It exceeds all those in the backup stores, because a node
    /// may not write over the backups of a higher incarnation.
    incarnation_min: u32,
}

impl Job<'_> {
    fn restore(
        &self,
        candidate: &Candidate,
        skipped: Vec<String>,
        progress: Progress<'_>,
    ) -> Result<Restored, RestoreError> {
        let (store, number) = (&self.stores.list[candidate.store], candidate.number);
        let folder = store.objects.folder(&candidate.prefix);
        let mut plan = restore::prepare(&*folder, &self.stores.key, &candidate.prefix, number)?;
        plan.facts.incarnation = plan.facts.incarnation.max(self.incarnation_min);
        let backup = format!("backup {number} from the {} store", store.role.name());
        let system = &self.stores.system;
        let threads = crate::restore::download::threads(system, self.config, &*store.objects);
        let download = Download {
            manifest: &plan.manifest,
            for_each_file: &|count, work| {
                let indexes = Vec::from_iter(0..count);
                system
                    .try_map(&indexes, threads, |index| {
                        work(*index, &*store.objects.folder(&plan.manifest.node))
                    })
                    .map(drop)
            },
        };
        if self.request.choice != Choice::NewestValid {
            let step = format!("verifying {backup}");
            download.check(|n, of| progress(&step, n, of))?;
        }
        let into = Restoring::begin(&self.config.node.data_dir, plan.facts.shards)?;
        mutations::point("restore.begun");
        let step = format!("restoring {backup}");
        download.unpack(&into, |n, of| progress(&step, n, of))?;
        mutations::point("restore.unpacked");
        let run = RunInfo::read(&*folder, &plan.manifest);
        let has_left_dual = run.as_ref().is_some_and(|run| run.has_left_dual);
        let restored = Restored {
            was_dual: !has_left_dual && was_dual(run.as_ref(), &plan.manifest),
            is_final: !has_left_dual && run.is_some_and(|run| run.ended_with(&plan.manifest)),
            plan,
            role: store.role,
            place: folder.describe(),
            skipped,
        };
        stamp_shards(
            &self.stores.system,
            self.config,
            &restored,
            self.request,
            &into,
        )?;
        into.finish(&restored.plan.facts)?;
        mutations::point("restore.finished");
        Ok(restored)
    }
}
