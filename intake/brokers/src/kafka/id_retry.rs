//! Makes an ordered Kafka sink idempotent again after the brokers have refused it a producer ID for lack of an ACL.
//! With that ID, a broker drops a request that arrives after its own retry, which keeps the records of a key in
//! order. Runs on the background thread that opens the sink's clients.
//!
//! Meanwhile the sink sends through a *plain* client, which is not idempotent. From time to time, a new idempotent
//! client asks for a producer ID. It gets no record until it has one, so a broker that keeps refusing delays no hook.
//!
//! Each outstanding record holds a permit of the sink's semaphore, so taking all permits waits for those records and
//! blocks new ones.
//!
//! Invariant: the clients switch only while no record is outstanding. Otherwise a record in the old client
//! could reach the broker after a newer one of its key.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ankusa_ring::lock;
use rdkafka::producer::Producer;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::settings::KafkaSettings;
use super::sink_client::{Kind, Native, PERMITS, close, open, unusable};

/// The pause before a try doubles from this, because each refusal is a line in the brokers' audit log.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a new client may take to get its ID. The client reports its ID only in its statistics, every two seconds.
const ID_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long new records may wait for the outstanding ones. If that is not enough, a later try switches.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of a sink that its return to idempotence needs.
pub(super) struct IdRetry {
    pub(super) settings: Arc<KafkaSettings>,
    /// The sink's librdkafka producer.
    pub(super) current: Weak<Mutex<Option<Native>>>,
    pub(super) permits: Arc<Semaphore>,
    /// The number of tries so far, which sets the pause. It is never reset, so a broker that grants an ID but then
    /// refuses the records is tried less and less often.
    pub(super) tries: Arc<AtomicU32>,
}

fn pause_after(tries: u32) -> Duration {
    let factor = 2u32.saturating_pow(tries);
    FIRST_PAUSE.saturating_mul(factor).min(PAUSE_MAX)
}

impl IdRetry {
    /// Runs until the sink is idempotent again, or its producer stops.
    pub(super) async fn run(self) {
        loop {
            sleep(pause_after(self.tries.fetch_add(1, Ordering::Relaxed))).await;
            // The settings have worked before. A file that is missing now can be back at the next try.
            let Ok(candidate) = open(&self.settings, Kind::Idempotent) else {
                continue;
            };
            let has_id = timeout(ID_TIMEOUT, gets_id(&candidate)).await == Ok(true);
            if has_id && let Some(plain) = self.switch_to(&candidate).await {
                tracing::info!("an ordered Kafka sink has a producer ID, and is idempotent again");
                drop(candidate);
                return close(plain).await;
            }
            close(candidate).await;
        }
    }

    /// Makes `candidate` the sink's client, and returns the previous one. Returns `None` if that still has records
    /// after `DRAIN_TIMEOUT`, or if the sink is gone.
    async fn switch_to(&self, candidate: &Native) -> Option<Native> {
        let all_permits = timeout(DRAIN_TIMEOUT, self.permits.acquire_many(PERMITS));
        let _all_permits = all_permits.await.ok()?.ok()?;
        let current = self.current.upgrade()?;
        let plain = lock(&current).replace(Arc::clone(candidate))?;
        assert_eq!(
            plain.context().kind,
            Kind::Plain,
            "only this task ends the plain client"
        );
        // IMPORTANT: do this before the permits are released. The records that wait for a permit have already chosen
        // the old client, which must now refuse them, so that they go to the new one.
        plain.context().supersede();
        Some(plain)
    }
}

/// Waits until the brokers have granted or refused an ID.
async fn gets_id(candidate: &Native) -> bool {
    while unusable(candidate).is_none() {
        if candidate.context().has_id() {
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::pause_after;

    #[test]
    fn the_pause_doubles_up_to_a_minute() {
        let seconds = [0, 1, 4, 5, u32::MAX].map(|tries| pause_after(tries).as_secs());
        assert_eq!(seconds, [2, 4, 32, 60, 60]);
    }
}
