//! Which CPUs run the node's cores, its background threads and the load.
//!
//! The node gets the highest physical cores. For each, one of the lowest runs a generator and a process of the
//! consumer. The node's background threads get the remaining CPUs. If there are none, they share those of the load.

use ankusa_config::cpus;

use super::ReportArgs;
use super::error::SizingError;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) cores: Vec<usize>,
    pub(super) load: Vec<usize>,
    pub(super) background: Vec<usize>,
    /// Whether the node has to run on physical cores that the load also uses.
    pub(super) shares_cores: bool,
}

impl Placement {
    /// `threads` has the first CPU of each physical core, then the second of each, and so on.
    fn new(threads: &[Vec<usize>], count: usize) -> Result<Placement, SizingError> {
        let all = threads.concat();
        if count > all.len() {
            return Err(SizingError::TooManyCores {
                cores: count,
                cpus: all.len(),
            });
        }
        let used = &all[..threads[0].len().max(count)];
        let cores = used[used.len() - count..].to_vec();
        let load = used[..count].to_vec();
        let without_core = cpus::spared(&all, &cores);
        Ok(Placement {
            background: cpus::spared(&without_core, &load),
            shares_cores: 2 * count > used.len(),
            cores,
            load,
        })
    }

    /// One placement for each number of cores to measure, the fewest first.
    pub(super) fn all(
        threads: &[Vec<usize>],
        args: &ReportArgs,
    ) -> Result<Vec<Placement>, SizingError> {
        let most = (threads[0].len() / 2).max(1);
        let mut counts = Vec::from_iter(args.cores.iter().copied().map(usize::from));
        if counts.is_empty() {
            counts = match (args.target(), args.quick) {
                (Some(_), _) => Vec::from_iter(1..=most),
                (None, false) => {
                    Vec::from_iter((0..=most.ilog2()).map(|power| 1 << power).chain([most]))
                }
                (None, true) => vec![1, most],
            };
        }
        counts.sort_unstable();
        counts.dedup();
        counts
            .iter()
            .map(|&count| Placement::new(threads, count))
            .collect()
    }

    /// Every CPU that runs a part of the measurement.
    pub(super) fn cpus(&self) -> Vec<usize> {
        let mut all = [&self.cores[..], &self.load, &self.background].concat();
        all.sort_unstable();
        all.dedup();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_threads_share_the_cpus_of_the_load_only_without_others() -> Result<(), SizingError>
    {
        let with_hyperthreads = [vec![0, 1, 2, 3], vec![4, 5, 6, 7]];
        let placement = Placement::new(&with_hyperthreads, 1)?;
        assert_eq!(placement.cores, [3]);
        assert_eq!(placement.load, [0]);
        assert_eq!(placement.background, [1, 2, 4, 5, 6, 7]);

        let small = [vec![0, 1]];
        assert_eq!(Placement::new(&small, 1)?.background, [0]);
        assert!(!Placement::new(&small, 1)?.shares_cores);
        assert!(Placement::new(&small, 2)?.shares_cores);
        assert!(Placement::new(&small, 3).is_err());
        Ok(())
    }
}
