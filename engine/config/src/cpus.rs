//! The CPUs that the process may use, and warnings about a `node.cores` that does not fit them.
//!
//! Background threads are placed on CPUs without a reactor core, if there are any.

use ankusa_runtime::text::counted;

use crate::Cores;

/// The CPUs that this process may use, the lowest first; never empty.
pub fn allowed() -> Vec<usize> {
    #[expect(unsafe_code, reason = "std does not tell which CPUs a process may use")]
    // SAFETY: a zeroed cpu_set_t is valid, the call writes at most its size, and CPU_ISSET reads
    // below CPU_SETSIZE only.
    let cpus: Vec<usize> = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        if libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &mut set) == 0 {
            (0..libc::CPU_SETSIZE as usize)
                .filter(|cpu| libc::CPU_ISSET(*cpu, &set))
                .collect()
        } else {
            Vec::new()
        }
    };
    if cpus.is_empty() { vec![0] } else { cpus }
}

/// Sorts `cpus` by thread: first one thread of each physical core, then the second threads, and so on.
pub fn by_thread(cpus: &[usize]) -> Vec<Vec<usize>> {
    group_by_thread(cpus, |cpu| {
        let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
        std::fs::read_to_string(file).ok()
    })
}

/// `core_of` identifies the physical core of a CPU. A CPU without one counts as a core of its own.
fn group_by_thread<C: Eq>(cpus: &[usize], core_of: impl Fn(usize) -> Option<C>) -> Vec<Vec<usize>> {
    let mut threads: Vec<Vec<usize>> = Vec::new();
    let mut seen = Vec::new();
    for &cpu in cpus {
        let core = core_of(cpu);
        let thread = seen
            .iter()
            .filter(|other| Some(*other) == core.as_ref())
            .count();
        seen.extend(core);
        threads.resize(threads.len().max(thread + 1), Vec::new());
        threads[thread].push(cpu);
    }
    threads
}

/// The number of cores for `node.cores: all`: the allowed CPUs, limited by the cgroup (v1 or v2) CPU
/// quota, rounded down. At least 1.
pub fn usable_count() -> usize {
    std::thread::available_parallelism().map_or_else(|_| allowed().len(), usize::from)
}

/// The allowed CPUs that no reactor core uses, or all allowed CPUs if there are no spare ones.
pub fn spared(allowed: &[usize], used: &[usize]) -> Vec<usize> {
    let spared = allowed.iter().copied().filter(|cpu| !used.contains(cpu));
    let spared: Vec<usize> = spared.collect();
    if spared.is_empty() {
        allowed.to_vec()
    } else {
        spared
    }
}

/// Runs `work` with this thread restricted to `cpus`. Threads that it starts, and their children, keep that
/// restriction permanently.
pub fn within<T>(cpus: &[usize], work: impl FnOnce() -> T) -> T {
    if cpus.is_empty() {
        return work();
    }
    let before = allowed();
    allow(cpus);
    let done = work();
    allow(&before);
    done
}

/// Sets this thread's CPU affinity. A failure keeps the current affinity, which affects only performance.
fn allow(cpus: &[usize]) {
    #[expect(unsafe_code, reason = "std does not set which CPUs a thread may use")]
    // SAFETY: a zeroed cpu_set_t is valid, CPU_SET writes below CPU_SETSIZE only, and the call reads the
    // set's size.
    let result = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        for cpu in cpus.iter().filter(|cpu| **cpu < libc::CPU_SETSIZE as usize) {
            libc::CPU_SET(*cpu, &mut set);
        }
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set)
    };
    if result != 0 {
        let error = std::io::Error::last_os_error();
        tracing::debug!(%error, "cannot restrict background threads to CPUs {}", spoken(cpus));
    }
}

/// A warning if `cores` does not fit the `allowed` CPUs. More cores than CPUs share the CPUs, which works,
/// for example to open a store with many shards, but is not faster.
pub fn oddness(cores: &Cores, allowed: &[usize]) -> Option<String> {
    match cores {
        Cores::All => None,
        Cores::Count(count) => (usize::from(*count) > allowed.len()).then(|| {
            let n = allowed.len();
            let cpus = counted(n as u64, "CPU");
            format!(
                "{count} cores share the {cpus} that this process may use, and each \
                 takes additional memory; to avoid sharing, use 1 to {n}, or all"
            )
        }),
        Cores::List(list) => {
            let absent = list
                .iter()
                .find(|cpu| !allowed.contains(&usize::from(**cpu)))?;
            Some(format!(
                "CPU {absent} is not available to this process; available: {}",
                spoken(allowed)
            ))
        }
    }
}

/// Formats a CPU list as ranges: `0-3, 8, 10-11`.
fn spoken(cpus: &[usize]) -> String {
    let mut runs: Vec<(usize, usize)> = Vec::new();
    for &cpu in cpus {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == cpu => *last = cpu,
            _ => runs.push((cpu, cpu)),
        }
    }
    let run = |(first, last): &(usize, usize)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    runs.iter().map(run).collect::<Vec<_>>().join(", ")
}

/// The CPUs that this thread may use: one thread of each physical core, then the second threads.
pub fn allowed_by_thread() -> Vec<Vec<usize>> {
    by_thread(&allowed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_threads_of_all_cores_come_first() {
        let all = [0, 1, 2, 3];
        assert_eq!(group_by_thread(&all, |cpu| Some(cpu / 2)), [[0, 2], [1, 3]]);
        assert_eq!(group_by_thread(&all, |cpu| Some(cpu % 2)), [[0, 1], [2, 3]]);
        assert_eq!(group_by_thread(&all, |_| None::<usize>), [all]);
        assert_eq!(
            group_by_thread(&all[1..], |cpu| Some(cpu / 2)),
            [vec![1, 2], vec![3]]
        );
    }

    #[test]
    fn more_cores_than_cpus_and_a_cpu_that_is_not_there_are_odd() {
        let cpus = [0, 1, 2, 5];
        for cores in [Cores::All, Cores::Count(4), Cores::List(vec![5, 0])] {
            assert_eq!(oddness(&cores, &cpus), None, "{cores:?}");
        }
        let of = |cores| oddness(&cores, &cpus).unwrap_or_default();
        assert!(
            of(Cores::Count(5)).starts_with("5 cores share the 4 CPUs that this process may use")
                && of(Cores::Count(5)).ends_with("to avoid sharing, use 1 to 4, or all")
        );
        assert_eq!(
            of(Cores::List(vec![0, 3])),
            "CPU 3 is not available to this process; available: 0-2, 5"
        );
    }

    #[test]
    fn what_no_core_uses_is_spared_and_where_nothing_is_all_are_shared() {
        assert_eq!(spared(&[0, 1, 2, 5], &[0, 2]), [1, 5]);
        assert_eq!(spared(&[0, 1], &[1, 0, 1, 0]), [0, 1]);
    }

    #[test]
    fn threads_started_within_stay_there_and_the_starter_goes_back() {
        let before = allowed();
        let last = &before[before.len() - 1..];
        let started = within(last, || std::thread::spawn(allowed));
        assert_eq!(started.join().ok().as_deref(), Some(last));
        assert_eq!(allowed(), before);
    }

    #[test]
    fn this_process_may_use_a_cpu() {
        assert!(!allowed().is_empty());
    }
}
