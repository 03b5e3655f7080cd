//! The steps of a feature sequence, and the fixed and seeded sequences. No I/O.

use crate::fleet::Wal;
use crate::rng::Rng;

/// One thing that happens. The node runs between steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Providers send events to every source, and repeat some at the other node.
    Send,
    /// A provider sends two different events with one dedupe key.
    SendSameKey,
    /// Like `Send`, while the consumer rejects every delivery permanently.
    SendRejected,
    ConsumerUp,
    ConsumerDown,
    Backup,
    /// Gives both Stripe sources a wrong secret, so that their hooks are quarantined.
    BreakSecrets,
    /// Corrects the secrets and releases the quarantined hooks.
    Release,
    RenameSink,
    RenameSource,
    /// Moves the sinks of the managed source to new URLs.
    ChangeManaged,
    /// Points the file at an empty backup store and reloads.
    MoveBackups,
    /// Purges the dead letters of the source `pay` of the file, without naming its tenant.
    Purge,
    /// Starts replays of all dead letters and does not wait for them.
    Replay,
    Restart,
    Crash,
    /// Replaces the host with one that has this many cores.
    LoseHost(u64),
    /// Replaces the host after all log records have expired.
    Gap,
    /// Like `Gap`, and restores the last backup that the operator took, not the newest.
    GapWithOldBackup,
}

/// The steps of one run.
pub(in crate::fleet::operator) struct Sequence {
    pub(super) name: String,
    pub(super) wal: Wal,
    pub(super) steps: Vec<Step>,
}

/// Short sequences that each test one way to lose hooks between features.
pub(in crate::fleet::operator) fn scenarios() -> Vec<Sequence> {
    use Step::*;
    let quarantine = [ConsumerDown, BreakSecrets, Send];
    let sequence = |name: &str, wal, steps: &[&[Step]]| Sequence {
        name: name.into(),
        wal,
        steps: steps.concat(),
    };
    let dual = |name, steps| sequence(name, Wal::Dual, steps);
    vec![
        dual("same-key", &[&[SendSameKey]]),
        dual("quarantine-and-host-loss", &[&quarantine, &[LoseHost(1)]]),
        dual(
            "release-after-gap",
            &[&quarantine, &[Backup, Release, GapWithOldBackup]],
        ),
        dual("resend-after-gap", &[&[ConsumerDown, Send, Gap]]),
        sequence(
            "resend-after-restore",
            Wal::Disk,
            &[&[ConsumerDown, Send, LoseHost(2)]],
        ),
        dual(
            "reloaded-backup-store",
            &[&[ConsumerDown, Send, MoveBackups, Backup, Gap]],
        ),
        dual("purge-with-two-tenants", &[&[SendRejected, Purge]]),
        dual(
            "renames",
            &[&[
                ConsumerDown,
                Send,
                RenameSink,
                RenameSource,
                Send,
                LoseHost(1),
            ]],
        ),
    ]
}

/// `rounds` times: hooks, and then two or three other steps. Every fourth seed uses `disk` mode,
/// unless `needs_log` is set.
pub(in crate::fleet::operator) fn random(seed: u64, rounds: u32, needs_log: bool) -> Sequence {
    use Step::*;
    let (mut rng, mut steps) = (Rng::new(seed), vec![ConsumerDown]);
    for _ in 0..rounds {
        let sends = [Send, Send, Send, SendSameKey, SendRejected];
        steps.push(sends[rng.range(0, 4) as usize]);
        for _ in 0..rng.range(2, 3) {
            let replace = LoseHost(rng.range(1, 2));
            let choices = [
                ConsumerUp,
                ConsumerDown,
                ConsumerDown,
                Backup,
                BreakSecrets,
                BreakSecrets,
                Release,
                Release,
                RenameSink,
                RenameSource,
                ChangeManaged,
                MoveBackups,
                Purge,
                Replay,
                Restart,
                Crash,
                replace,
                replace,
                Gap,
                GapWithOldBackup,
            ];
            steps.push(choices[rng.range(0, choices.len() as u64 - 1) as usize]);
        }
    }
    Sequence {
        name: format!("seed {seed}"),
        wal: match seed.is_multiple_of(4) && !needs_log {
            true => Wal::Disk,
            false => Wal::Dual,
        },
        steps,
    }
}
