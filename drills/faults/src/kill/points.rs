//! The failpoints at which the node kills itself, and how the drill reaches each.
//!
//! Every run of the drill visits all of them. A difference between this table and the code fails a test, and
//! a failpoint that is not reached fails the drill.

use crate::rng::Rng;

/// The scenario that reaches a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// The first startup, in an empty directory.
    FirstBoot,
    /// Any later startup.
    Boot,
    /// Load in which some hooks stay undelivered, so that old segments become nearly empty.
    Load,
    /// Load for a while, then a clean stop.
    Stop,
}

/// One failpoint.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// The failpoint's name in the code.
    pub name: &'static str,
    /// The scenario that reaches it.
    pub way: Way,
    /// The node dies on a random pass through the failpoint, from the first up to this one.
    pub count_max: u64,
}

impl Point {
    /// The `count_max` for a node with this many cores.
    pub fn count_max(&self, cores: usize) -> u64 {
        times(self.count_max, cores)
    }
}

/// Adjusts a `count_max` to the core count. A value of 2 means once per shard, so it becomes 1 on one core.
pub fn times(count_max: u64, cores: usize) -> u64 {
    match (cores, count_max) {
        (1, 2) => 1,
        (_, most) => most,
    }
}

const fn at(name: &'static str, way: Way, count_max: u64) -> Point {
    Point {
        name,
        way,
        count_max,
    }
}

/// All failpoints. The counts assume two shards, so a step that runs once per shard has a count of 2.
pub const POINTS: &[Point] = &[
    // The data directory, and the first slot of each shard.
    at("home.written", Way::FirstBoot, 1),
    at("home.renamed", Way::FirstBoot, 1),
    at("slot.filled", Way::FirstBoot, 2),
    at("slot.renamed", Way::FirstBoot, 1),
    // The opening of a shard.
    at("open.surveyed", Way::Boot, 2),
    at("open.loaded", Way::Boot, 2),
    at("open.scanned", Way::Boot, 2),
    at("open.slot_chosen", Way::Boot, 2),
    at("open.rewritten", Way::Boot, 2),
    at("open.header_written", Way::Boot, 2),
    at("open.header_synced", Way::Boot, 2),
    at("open.done", Way::Boot, 2),
    // From open shards until the node serves.
    at("boot.opened", Way::Boot, 2),
    at("boot.claims_slice", Way::Boot, 2),
    at("boot.claims_restored", Way::Boot, 2),
    at("boot.sinks_numbered", Way::Boot, 2),
    at("boot.listening", Way::Boot, 2),
    // A group, and a new segment.
    at("commit.built", Way::Load, 300),
    at("commit.submitted", Way::Load, 300),
    at("commit.settled", Way::Load, 300),
    at("segment.chosen", Way::Load, 2),
    at("segment.header_written", Way::Load, 2),
    // Relocation.
    at("relocate.built", Way::Load, 2),
    at("relocate.submitted", Way::Load, 2),
    // Dedupe rows, and the checkpoint that lists them.
    at("generation.created", Way::Stop, 1),
    at("generation.written", Way::Stop, 1),
    at("generation.synced", Way::Stop, 1),
    at("checkpoint.written", Way::Stop, 2),
    at("checkpoint.synced", Way::Stop, 2),
    at("checkpoint.renamed", Way::Stop, 2),
    at("checkpoint.named", Way::Stop, 2),
    at("checkpoint.pruned", Way::Stop, 2),
    at("close.claimed", Way::Stop, 2),
    at("close.done", Way::Stop, 2),
];

/// Shuffles the failpoints whose scenario `of` selects, and distributes them over `rounds`.
pub fn deal(rng: &mut Rng, rounds: usize, of: impl Fn(Way) -> bool) -> Vec<Vec<Point>> {
    let mut points: Vec<Point> = POINTS.iter().copied().filter(|p| of(p.way)).collect();
    for last in (1..points.len()).rev() {
        let other = rng.range(0, last as u64) as usize;
        points.swap(last, other);
    }
    let mut dealt = vec![Vec::new(); rounds.max(1)];
    for (at, point) in points.into_iter().enumerate() {
        let round = at % rounds.max(1);
        dealt[round].push(point);
    }
    dealt
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn in_code(dir: &Path, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                in_code(&path, found);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let names = text.split("mutations::point(\"").skip(1);
                let names = names.filter_map(|rest| rest.split('"').next());
                found.extend(names.map(str::to_owned));
            }
        }
    }

    #[test]
    fn the_points_of_the_code_and_of_the_drill_are_the_same() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut code = BTreeSet::new();
        for part in ["wal/src", "engine", "recovery/src"] {
            in_code(&root.join(part), &mut code);
        }
        let drill: BTreeSet<String> = POINTS.iter().map(|p| p.name.to_owned()).collect();
        assert_eq!(drill.len(), POINTS.len(), "a point is named twice");
        let dual = crate::dual::points::POINTS.iter();
        let dual: BTreeSet<String> = dual.map(|p| p.name.to_owned()).collect();
        assert!(drill.is_disjoint(&dual), "a point is in both tables");
        assert_eq!(code, drill.union(&dual).cloned().collect());
    }

    #[test]
    fn every_point_is_dealt_out_once() {
        for rounds in [1, 3, 5, 40] {
            let dealt = deal(&mut Rng::new(7), rounds, |_| true);
            assert_eq!(dealt.len(), rounds);
            let names: BTreeSet<&str> = dealt.iter().flatten().map(|p| p.name).collect();
            assert_eq!(names.len(), POINTS.len());
        }
    }
}
