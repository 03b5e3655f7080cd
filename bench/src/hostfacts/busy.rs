//! How idle the machine was over a span of time, from `/proc/stat`.

/// A sample of the machine's CPU time counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct BusyMark {
    idle: u64,
    interrupts: u64,
    total: u64,
}

/// Samples the counters.
pub fn busy_mark() -> BusyMark {
    parse(&super::read("/proc/stat"))
}

impl BusyMark {
    /// Samples the counters of `cpus` only.
    pub(crate) fn of(cpus: &[usize]) -> BusyMark {
        let stat = super::read("/proc/stat");
        let mut sum = BusyMark::default();
        for cpu in cpus {
            let mark = parse_line(&stat, &format!("cpu{cpu} "));
            sum.idle += mark.idle;
            sum.interrupts += mark.interrupts;
            sum.total += mark.total;
        }
        sum
    }

    /// Share of all cores' time that was idle since this mark (0 when nothing can be read).
    pub fn idle_since(&self) -> f64 {
        self.idle_until(busy_mark())
    }

    /// The share of the time until `later` that programs or the hypervisor used, without interrupts.
    pub(crate) fn programs_until(&self, later: BusyMark) -> f64 {
        let used = |mark: &BusyMark| mark.total - mark.idle - mark.interrupts;
        let total = later.total.saturating_sub(self.total).max(1);
        used(&later).saturating_sub(used(self)) as f64 / total as f64
    }

    pub(crate) fn idle_until(&self, later: BusyMark) -> f64 {
        let total = later.total.saturating_sub(self.total);
        if total == 0 {
            0.0
        } else {
            later.idle.saturating_sub(self.idle) as f64 / total as f64
        }
    }
}

fn parse(stat: &str) -> BusyMark {
    parse_line(stat, "cpu ")
}

fn parse_line(stat: &str, prefix: &str) -> BusyMark {
    let Some(line) = stat.lines().find(|line| line.starts_with(prefix)) else {
        return BusyMark::default();
    };
    let ticks: Vec<u64> = line
        .split_ascii_whitespace()
        .skip(1)
        .take(8)
        .filter_map(|t| t.parse().ok())
        .collect();
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal. iowait counts as idle.
    BusyMark {
        idle: ticks.get(3).unwrap_or(&0) + ticks.get(4).unwrap_or(&0),
        interrupts: ticks.get(5).unwrap_or(&0) + ticks.get(6).unwrap_or(&0),
        total: ticks.iter().sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_time_counts_as_another_program_and_interrupts_do_not() {
        let after = parse("cpu  10 0 10 30 10 10 10 20 0 0\n");
        assert_eq!(BusyMark::default().programs_until(after), 0.4);
    }

    #[test]
    fn waiting_for_the_disk_counts_as_idle() {
        let before = parse("cpu  100 0 100 700 100 0 0 0 0 0\ncpu0 1 2 3\n");
        let after = parse("cpu  150 0 150 750 150 0 0 0 0 0\n");
        assert!((before.idle_until(after) - 0.5).abs() < 1e-9);
        assert_eq!(before.idle_until(before), 0.0);
    }
}
