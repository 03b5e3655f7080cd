//! A spare host that starts with `backup.wait_for_owner` while the owner of its ID runs.

use std::rc::Rc;

use ankusa_runtime::FlagFile;

use super::World;
use super::process::Process;
use super::setup::Mode;

/// How much later than without the key a failed owner must be replaced.
const DELAY_MS_MAX: u64 = 20_000;

impl World {
    /// The spare must change nothing while the owner accepts hooks, and must replace it afterwards.
    pub(super) async fn start_spare(&self) -> Result<(), &'static str> {
        let crashed = self.serve_in(0, Mode::Waiting).await?;
        self.send_to(&crashed).await;
        self.note("kill", crashed.id());
        crashed.kill();
        let owner = self.serve_in(0, Mode::Waiting).await?;
        if owner.served_ms.get() > Some(owner.started_ms + DELAY_MS_MAX / 2) {
            return Err("a restarted node waits for its own predecessor");
        }
        self.replace_disk(0);
        self.start_in(0, Mode::Waiting);
        let spare = self.hosts[0].process().unwrap();
        if self.below(3) == 0 {
            self.sleep_ms(self.below(5_000)).await;
            self.note("spare without the store", "");
            self.hosts[0].store.0.set(self.now_ms() + DELAY_MS_MAX);
            self.sleep_ms(DELAY_MS_MAX).await;
        }
        self.sleep_ms(DELAY_MS_MAX).await;
        if !spare.cores.borrow().is_empty() {
            return Err("a spare starts beside an idle owner");
        }
        self.send_to(&owner).await;
        self.end_owner(&owner, &spare).await;
        let end_ms = self.now_ms() + DELAY_MS_MAX;
        while !self.until(2_000, || spare.is_serving()).await {
            if self.now_ms() >= end_ms {
                return Err("a spare does not replace its owner");
            }
            if owner.is_serving() {
                self.send_request(&owner);
            }
        }
        self.sleep_ms(3_000).await;
        owner.kill();
        Ok(())
    }

    async fn end_owner(&self, owner: &Rc<Process>, spare: &Process) {
        let ends = [
            "owner dies",
            "owner stops",
            "owner's disk fails",
            "take-over",
        ];
        let end = self.pick(&ends).unwrap();
        self.note(end, "");
        match end {
            "owner dies" => owner.kill(),
            "owner stops" => self.stop(owner).await,
            "owner's disk fails" => {
                owner
                    .device
                    .fails_until_ms
                    .set(self.now_ms() + 2 * DELAY_MS_MAX);
                self.send_request(owner);
            }
            _ => {
                let dir = self
                    .dir
                    .path()
                    .join(format!("{}-{}", spare.id(), spare.disk));
                std::fs::create_dir_all(&dir).unwrap();
                FlagFile::TakeOver.set(&dir).unwrap();
            }
        }
    }
}
