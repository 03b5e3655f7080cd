//! The steps of a script, and the fixed and seeded scripts. No I/O.

use crate::rng::Rng;

/// A number is the index of a node. The consumer is stalled until the script has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Sends genuine hooks to every running node.
    Send,
    /// Sends hooks with a wrong signature to every running node, which quarantines them.
    Forge,
    /// Sends hooks that the consumer rejects, and waits until they are dead letters.
    Reject(usize),
    /// Moves the managed source to a new URL.
    Change(usize),
    /// Kills the node and removes its disk.
    Destroy(usize),
    /// Destroys a node that must have undelivered hooks, and requires another node to copy all of them.
    Lose(usize),
    Crash(usize),
    Stop(usize),
    Start(usize),
    /// Kills the node that is rescuing this one, once it has stored some progress. It is started again
    /// when the last node has rescued both. From the kill on, a rescue copies [`Script::hooks`] per second.
    KillRescuerOf(usize),
    /// Cuts the node off from the store and its peers until it has been rescued twice.
    Cut(usize),
    Retire(usize),
    /// Waits until the nodes that are down have been rescued.
    Settle,
    /// Retires the nodes that are down, removes their disks, and deletes every record of the log.
    Trim,
}

pub(in crate::fleet) struct Script {
    pub(super) name: String,
    pub(super) steps: Vec<Step>,
    /// Hooks per node in each `Send`.
    pub(super) hooks: u64,
    pub(super) rescue_per_second: u64,
    /// Without automatic rescue, the script passes only if `status` reports the stranded hooks.
    pub(super) is_automatic: bool,
}

fn script(name: &str, hooks: u64, steps: Vec<Step>) -> Script {
    Script {
        name: name.into(),
        steps,
        hooks,
        rescue_per_second: 5000,
        is_automatic: true,
    }
}

pub(in crate::fleet) fn acceptance(hooks: u64) -> Script {
    use Step::*;
    #[rustfmt::skip]
    let steps = vec![
        Send, Forge, Change(1), Send, Destroy(2), KillRescuerOf(2), Change(0), Cut(1), Start(2), Send,
        Reject(1), Retire(1), Trim, Start(1), Send,
    ];
    Script {
        // Progress is visible only after a backup, which on a busy host outlasts a faster rescue.
        rescue_per_second: 1,
        ..script("rescue", hooks, steps)
    }
}

pub(in crate::fleet) fn without_rescue(hooks: u64) -> Script {
    Script {
        is_automatic: false,
        ..script(
            "control without rescue",
            hooks,
            vec![Step::Send, Step::Destroy(2)],
        )
    }
}

/// One node is retired and returns. Another is lost permanently, so only its rescue can deliver its hooks.
pub(in crate::fleet) fn lost_host() -> Script {
    use Step::*;
    let steps = vec![
        Send,
        Forge,
        Retire(1),
        Trim,
        Start(1),
        Send,
        Reject(2),
        Lose(2),
    ];
    script("shared, lost host", 8, steps)
}

/// Two nodes rescue each other in turn, so each gets copies of ids that it has.
pub(in crate::fleet) fn mutual() -> Script {
    use Step::*;
    #[rustfmt::skip]
    let steps = vec![
        Retire(2), Send, Forge, Reject(0), Crash(0), Settle, Start(0), Send, Destroy(1), Settle, Start(1),
        Change(1), Destroy(0),
    ];
    script("shared, mutual rescue", 8, steps)
}

/// `rounds` times: hooks, and then two other steps. At least one node always runs.
pub(in crate::fleet) fn random(seed: u64, rounds: u32) -> Script {
    use Step::*;
    let (mut rng, mut steps, mut is_up) = (Rng::new(seed), Vec::new(), [true; 3]);
    for _ in 0..rounds {
        steps.push(Send);
        for _ in 0..2 {
            let node = rng.range(0, 2) as usize;
            let has_peer = is_up.iter().filter(|up| **up).count() > 1;
            let ends = [
                Destroy(node),
                Destroy(node),
                Crash(node),
                Stop(node),
                Retire(node),
                Cut(node),
            ];
            let others = [Forge, Reject(node), Change(node), Settle, Trim];
            let step = match rng.range(0, 10) as usize {
                _ if !is_up[node] => Start(node),
                at @ ..6 if has_peer => ends[at],
                at => others[at % 5],
            };
            is_up[node] = !matches!(step, Destroy(_) | Crash(_) | Stop(_) | Retire(_));
            steps.push(step);
        }
    }
    script(&format!("shared, seed {seed}"), 8, steps)
}
