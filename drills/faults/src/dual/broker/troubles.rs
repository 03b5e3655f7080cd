//! The faults of the `broker` drill, and the node's required response to each. Each case ends with all three
//! brokers running and valid topic settings.

use super::*;
use crate::dual::{acked_ids, remove};

/// The controller's node id after `drills/kafka up separate`.
pub(super) const CONTROLLER: u32 = 100;

impl Drill {
    pub(super) fn one_down(&mut self) -> Result<String> {
        let [one, _] = self.others()?;
        self.topic.kafka(&format!("kill {one}"))?;
        let killed = Instant::now();
        std::thread::sleep(Duration::from_secs(6));
        // Confirmations stall until the other brokers detect the failure.
        let first = self.accepted(killed + Duration::from_secs(4), WAIT_TIMEOUT)?;
        let gap = (first.sent + first.took).duration_since(killed);
        self.topic.kafka(&format!("start {one}"))?;
        self.drained()?;
        Ok(format!(
            "accepting with two brokers ({gap:.1?} after the kill)"
        ))
    }

    /// Kills both followers and returns the current time.
    pub(super) fn two_away(&mut self) -> Result<Instant> {
        for broker in self.others()? {
            self.topic.kafka(&format!("kill {broker}"))?;
        }
        Ok(Instant::now())
    }

    pub(super) fn two_down(&mut self) -> Result<String> {
        let [one, other] = self.others()?;
        let killed = self.two_away()?;
        let busy = BusyMark::now();
        std::thread::sleep(OPENS_WITHIN + Duration::from_secs(4));
        let refused = self.all_refused(killed, &busy)?;
        std::thread::scope(|scope| {
            let starting = scope.spawn(|| self.topic.kafka(&format!("start {one} {other}")));
            let back = self.back();
            match starting.join() {
                Ok(started) => started?,
                Err(_) => bail!("panicked"),
            };
            Ok(format!("{refused}; {}", back?))
        })
    }

    /// Loses the host and lets its replacement reach only a deposed leader. The other brokers have elected a
    /// new leader and confirmed more records, so the node must not trust the old leader's end offset.
    pub(super) fn leader_cut_off(&mut self) -> Result<String> {
        let old = self.leader()?;
        self.topic.kafka(&format!("pause {old}"))?;
        let paused = Instant::now();
        self.accepted(paused + Duration::from_secs(1), WAIT_TIMEOUT)?;
        std::thread::sleep(Duration::from_secs(2));
        self.kill_node()?;
        self.allowed += self.numbers.load(Ordering::Relaxed) as usize;
        remove(&self.node_plan.data_dir())?;
        remove(&self.node_plan.dir.join("backup"))?;
        let others = [1, 2, 3, CONTROLLER].into_iter().filter(|n| *n != old);
        for other in others.clone() {
            self.topic.kafka(&format!("pause {other}"))?;
        }
        self.topic.kafka(&format!("resume {old}"))?;
        self.node = self.node_plan.start(&[DUAL])?;
        std::thread::sleep(Duration::from_secs(12));
        let (is_ready, view) = (self.node.is_ready(), self.intake()?);
        for other in others {
            self.topic.kafka(&format!("resume {other}"))?;
        }
        let again = self.serving_again()?;
        if is_ready || view["state"] != "recovering" {
            bail!("the node trusted a stale leader and became ready: {view}");
        }
        Ok(format!(
            "an emptied host waited ({}), then ready; {again} hooks sent again",
            view["reason"]
        ))
    }

    /// Fills the leader's disk.
    pub(super) fn broker_full(&mut self) -> Result<String> {
        let leader = self.leader()?;
        self.topic.kafka(&format!("full {leader}"))?;
        self.gap_and_start(leader)
    }

    /// Reassigns the replicas so that another broker becomes the leader.
    pub(super) fn reassigned(&mut self) -> Result<String> {
        let [one, other] = self.others()?;
        let leader = self.leader()?;
        let partition = self.partition;
        let plan = format!("{partition} {one},{other},{leader}");
        self.topic.topic("reassign", &plan)?;
        let asked = Instant::now();
        while self.leader()? != one {
            if asked.elapsed() > WAIT_TIMEOUT {
                bail!("broker {one} did not become the leader");
            }
        }
        let first = self.accepted(Instant::now(), Duration::from_secs(5))?;
        self.drained()?;
        Ok(format!(
            "accepting {:.1?} after the leader had changed",
            first.took
        ))
    }

    /// A broker comes back at another address, and later at the old one.
    pub(super) fn address_changed(&mut self) -> Result<String> {
        let leader = self.leader()?;
        for _ in 0..2 {
            self.topic.kafka(&format!("move {leader}"))?;
            // Make it the leader again, at its new address.
            let [one, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
            let plan = format!("{} {leader},{one},{other}", self.partition);
            self.topic.topic("reassign", &plan)?;
            self.accepted(Instant::now(), Duration::from_secs(15))?;
        }
        self.drained()?;
        Ok(format!(
            "accepting with broker {leader} at another address, and back"
        ))
    }

    pub(super) fn leader_moved(&mut self) -> Result<String> {
        let leader = self.leader()?;
        self.topic.kafka(&format!("stop {leader}"))?;
        self.gap_and_start(leader)
    }

    /// Called when the leader has just gone. Checks that acks resume, restarts the broker, and waits for all
    /// carried hooks to complete.
    fn gap_and_start(&mut self, leader: u32) -> Result<String> {
        let gone = Instant::now();
        let first = self.accepted(gone, Duration::from_secs(15))?;
        let gap = (first.sent + first.took).duration_since(gone);
        self.topic.kafka(&format!("start {leader}"))?;
        self.drained()?;
        Ok(format!(
            "accepting {gap:.1?} after broker {leader} was gone"
        ))
    }

    pub(super) fn follower_hung(&mut self) -> Result<String> {
        let [one, _] = self.others()?;
        self.topic.kafka(&format!("pause {one}"))?;
        let hung = Instant::now();
        std::thread::sleep(Duration::from_secs(6));
        let first = self.accepted(hung + Duration::from_secs(4), WAIT_TIMEOUT)?;
        let gap = (first.sent + first.took).duration_since(hung);
        self.topic.kafka(&format!("resume {one}"))?;
        self.drained()?;
        Ok(format!("accepting {gap:.1?} after broker {one} hung"))
    }

    pub(super) fn all_paused(&mut self) -> Result<String> {
        for n in 1..=3 {
            self.topic.kafka(&format!("pause {n}"))?;
        }
        let (paused, busy) = (Instant::now(), BusyMark::now());
        std::thread::sleep(Duration::from_secs(self.plan.paused_s) + OPENS_WITHIN);
        let refused = self.all_refused(paused, &busy)?;
        for n in 1..=3 {
            self.topic.kafka(&format!("resume {n}"))?;
        }
        Ok(format!("{refused}; {}", self.back()?))
    }

    /// Sets a quota, so that the brokers accept a burst and then stop reading for a while.
    pub(super) fn throttled(&mut self) -> Result<String> {
        self.topic.kafka("throttle 20000")?;
        let from = Instant::now();
        std::thread::sleep(Duration::from_secs(10));
        let samples = self.prober.since(from);
        let odd = |s: &&Sample| s.status != 201 && !(s.status == 503 && s.retry_after);
        if let Some(odd) = samples.iter().find(odd) {
            bail!("neither a 201 nor a 503 with Retry-After: {odd:?}");
        }
        let refused = samples.iter().filter(|s| s.status == 503).count();
        if refused == 0 {
            bail!("nothing was refused: the quota had no effect");
        }
        self.topic.kafka("throttle off")?;
        let (acked, back) = (samples.len() - refused, self.back()?);
        Ok(format!("{acked} acked, {refused} refused; {back}"))
    }

    pub(super) fn record_too_large(&mut self) -> Result<String> {
        self.topic.topic("set", "max.message.bytes=65536")?;
        std::thread::sleep(Duration::from_secs(1));
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let body = crate::ledger::body(number, 150_000);
        self.ledger.sending(number, &body, None);
        let began = Instant::now();
        let answer = crate::client::post(&mut None, self.node.address(), None, &body)?;
        self.ledger.ended(number, Some(answer.clone()));
        if answer.status != 503 {
            bail!("a record over the limit is answered {answer:?}");
        }
        let end = Instant::now() + WAIT_TIMEOUT;
        while self.intake()?["stuck"] != 1 {
            if Instant::now() > end {
                bail!("not stuck: {}", self.intake()?);
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        let stuck = Instant::now();
        std::thread::sleep(Duration::from_secs(3));
        let (harmed, acked): (Vec<_>, Vec<_>) =
            (self.prober.since(began).into_iter()).partition(|sample| sample.status != 201);
        self.topic.topic("set", "max.message.bytes=12000000")?;
        self.drained()?;
        // A broker rejects a whole request. The record is published twice before it is stuck, and the prober has one
        // hook in flight, so at most two of its hooks share a request with the record.
        if harmed.len() > 2 || harmed.iter().any(|sample| sample.sent > stuck) {
            bail!("other hooks were not acked: {harmed:?}");
        }
        if !acked.iter().any(|sample| sample.sent > stuck) {
            bail!("no hook was acked while the record was stuck");
        }
        Ok(format!(
            "503, stuck, {} other hooks rejected with it, completed after the limit was restored",
            harmed.len()
        ))
    }

    /// Kills the node and restarts it while two brokers are down.
    pub(super) fn boot_without_brokers(&mut self) -> Result<String> {
        let [one, other] = self.others()?;
        self.kill_node()?;
        self.two_away()?;
        self.node = self.node_plan.start(&[DUAL])?;
        std::thread::sleep(Duration::from_secs(3));
        if self.node.has_ended()? {
            bail!("the node exited:\n{}", log_tail(&self.node_plan.log_file()));
        }
        self.topic.kafka(&format!("start {one} {other}"))?;
        let again = self.serving_again()?;
        Ok(format!("waited, then ready; {again} hooks sent again"))
    }

    /// Kills the node and stops the load.
    pub(super) fn kill_node(&mut self) -> Result<()> {
        self.node.kill()?;
        if let Some(load) = self.load.take() {
            load.stop();
        }
        Ok(())
    }

    /// After a restart, waits for readiness, resumes the load, and waits for all carried hooks to complete.
    /// Returns the number of hooks resent.
    pub(super) fn serving_again(&mut self) -> Result<usize> {
        until_ready(&mut self.node, &self.node_plan)?;
        let again = send_again(&self.ledger, self.node.address(), 600)?;
        let numbers = Arc::clone(&self.numbers);
        self.prober = Prober::start(self.node.address(), self.ledger.clone(), numbers);
        self.load();
        self.accepted(Instant::now(), WAIT_TIMEOUT)?;
        self.drained()?;
        Ok(again)
    }

    /// Kills the node and deletes all records of the topic, including those past the node's offset. The
    /// node's store still has the hooks.
    pub(super) fn retention_passed(&mut self) -> Result<String> {
        self.kill_node()?;
        let head = self.topic.head(self.partition)?;
        let partition = self.partition;
        self.topic.topic("trim", &format!("{partition} {head}"))?;
        self.before = acked_ids(&self.ledger);
        let rows = self.ledger.rows().into_iter();
        let open: Vec<u64> = rows
            .filter(|(_, row)| !row.is_acked())
            .map(|(number, _)| number)
            .collect();
        self.node = self.node_plan.start(&[DUAL])?;
        let again = self.serving_again()?;
        // An unacked hook may have been confirmed before the trim, with only its response lost.
        let rows = self.ledger.rows();
        let told = open.iter().filter_map(|number| rows.get(number)?.acked());
        self.before.extend(told.map(str::to_owned));
        let log = std::fs::read_to_string(self.node_plan.log_file())?;
        let said = log.lines().rfind(|line| line.contains("reaches back"));
        let said = said.map_or("", |_| ", warning logged");
        Ok(format!(
            "ready with {head} records gone{said}; {again} hooks sent again"
        ))
    }

    pub(super) fn topic_recreated(&mut self) -> Result<String> {
        let done = self.acked_unkeyed();
        self.topic.topic("delete", "")?;
        let deleted = Instant::now();
        std::thread::sleep(Duration::from_secs(2));
        self.topic.topic("create", "")?;
        self.accepted(deleted + Duration::from_secs(2), 2 * WAIT_TIMEOUT)?;
        self.published_again(done);
        Ok("all local hooks are in the new topic".into())
    }

    /// The acked hooks without a dedupe key, which leave the store on delivery. The others wait for the
    /// paused sink.
    pub(super) fn acked_unkeyed(&self) -> BTreeSet<String> {
        let rows = self.ledger.rows();
        let acked = rows.values().filter(|row| row.key.is_none());
        acked
            .filter_map(|row| row.acked().map(str::to_owned))
            .collect()
    }

    /// Waits until a recreated topic contains every hook that is still in the store. It need not contain
    /// `done`, or hooks without a key that were acked while the old topic was being deleted.
    pub(super) fn published_again(&mut self, done: BTreeSet<String>) {
        self.before = done.union(&self.acked_unkeyed()).cloned().collect();
        let end = Instant::now() + 3 * WAIT_TIMEOUT;
        while self.all_in_topic().is_err() && Instant::now() < end {
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// Makes two topic settings unsafe at once. The node must stop acking and name both, and then only the
    /// remaining one as they are fixed.
    pub(super) fn setting_changed(&mut self) -> Result<String> {
        let (replicas, retention) = ("min.insync.replicas", "retention.ms");
        self.topic
            .topic("set", &format!("{replicas}=1 {retention}=60000"))?;
        let changed = Instant::now();
        self.unready_for(&[replicas, retention], &[])?;
        let unready = changed.elapsed();
        if self
            .accepted(Instant::now(), Duration::from_secs(2))
            .is_ok()
        {
            bail!("a hook was acknowledged with {replicas}=1");
        }
        self.topic.topic("set", &format!("{replicas}=2"))?;
        self.unready_for(&[retention], &[replicas])?;
        self.topic.topic("set", &format!("{retention}=604800000"))?;
        until_ready(&mut self.node, &self.node_plan)?;
        self.accepted(Instant::now(), WAIT_TIMEOUT)?;
        Ok(format!(
            "unready after {unready:.0?} with both named, ready again"
        ))
    }

    /// Waits until the node is unready with a reason that contains all of `with` and none of `without`.
    pub(super) fn unready_for(&self, with: &[&str], without: &[&str]) -> Result<()> {
        let end = Instant::now() + 2 * WAIT_TIMEOUT;
        loop {
            // A node that has just started does not respond yet.
            let said = match self.intake() {
                Ok(view) => view["reason"].to_string(),
                Err(error) => error.to_string(),
            };
            let has = |word: &&str| said.contains(*word);
            if !self.node.is_ready() && with.iter().all(has) && !without.iter().any(has) {
                return Ok(());
            }
            if Instant::now() > end {
                bail!("{with:?} should be named and {without:?} not: {said}");
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }
}
