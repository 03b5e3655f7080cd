//! Operator actions, and the fixed and seeded sequences of them. No I/O.

use crate::rng::Rng;

/// One thing that an operator does. The node is stopped between actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Starts the node, sends hooks and ends the node.
    Serve(Consumer, End),
    /// Removes the data directory.
    LoseDisk,
    /// Removes the data directory and configures a new, empty backup folder.
    StartEmpty,
    /// Restores the backup at this index, counted from the newest, modulo their number.
    Restore(usize),
    /// Copies the data directory.
    Snapshot,
    /// Returns to the snapshot at this index, modulo their number, and to its backup folder.
    RollBack(usize),
    /// Sets `node.cores`.
    Cores(u64),
    /// Switches between `disk` and `dual`.
    SwitchMode,
    /// Deletes the log records that the newest backup covers.
    TrimToBackup,
    /// Deletes all log records except the last few.
    TrimKeeping(u64),
}

/// Whether the sink accepts deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consumer {
    Up,
    Down,
}

/// How a run of the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// SIGTERM, which takes a last backup.
    Stop,
    /// SIGKILL.
    Kill,
}

/// Short sequences that each test one way to lose hooks.
pub(super) fn scenarios() -> Vec<(&'static str, Vec<Action>)> {
    use Action::*;
    let deliver = Serve(Consumer::Up, End::Stop);
    let back_up = Serve(Consumer::Down, End::Stop);
    let crash = Serve(Consumer::Down, End::Kill);
    vec![
        (
            "two-new-stores",
            vec![
                deliver,
                Snapshot,
                TrimKeeping(0),
                StartEmpty,
                crash,
                RollBack(0),
            ],
        ),
        (
            "two-restores",
            vec![
                back_up,
                Restore(0),
                deliver,
                Snapshot,
                Restore(2),
                crash,
                RollBack(0),
            ],
        ),
        (
            "rollback",
            vec![deliver, Snapshot, back_up, TrimKeeping(0), RollBack(0)],
        ),
        (
            "rollback-and-mode-switch",
            vec![deliver, Snapshot, back_up, RollBack(0), SwitchMode, deliver],
        ),
        ("backup-only", vec![back_up, TrimKeeping(0), LoseDisk]),
        (
            "more-cores",
            vec![back_up, crash, TrimToBackup, Cores(2), Restore(0)],
        ),
        (
            "mode-switch",
            vec![SwitchMode, back_up, SwitchMode, LoseDisk],
        ),
    ]
}

/// `runs` runs of the node, each followed by one to three other actions.
pub(super) fn random(seed: u64, runs: u32) -> Vec<Action> {
    let (mut rng, mut actions) = (Rng::new(seed), Vec::new());
    for _ in 0..runs {
        let consumer = if rng.one_in(3) {
            Consumer::Up
        } else {
            Consumer::Down
        };
        let end = if rng.one_in(2) { End::Stop } else { End::Kill };
        actions.push(Action::Serve(consumer, end));
        for _ in 0..rng.range(1, 3) {
            let index = rng.range(0, 7) as usize;
            actions.push(match rng.range(0, 12) {
                0 | 1 => Action::LoseDisk,
                2 => Action::StartEmpty,
                3 | 4 => Action::Restore(index),
                5 | 6 if actions.contains(&Action::Snapshot) => Action::RollBack(index),
                5..=7 => Action::Snapshot,
                8 => Action::Cores(rng.range(1, 3)),
                9 => Action::SwitchMode,
                10 | 11 => Action::TrimToBackup,
                _ => Action::TrimKeeping(rng.range(0, 1) * 5),
            });
        }
    }
    actions
}
