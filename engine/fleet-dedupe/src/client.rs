//! One core's side of fleet dedupe: batches requests for the Redis thread and hands out its answers.
//!
//! A batch of claims is whatever the ready tasks queue before the sending task gets its turn. No timer
//! delays it. No request waits for a promotion or release, so under load those are sent at intervals.
//! Runs on a shard core.
//!
//! A request *claims* its dedupe key before its commit. The claim is then *promoted* if the hook was committed, and
//! *released* otherwise. The code calls both of these *settlements*.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::claims::{FleetAnswer, FleetAsked, FleetClaims, FleetKey};
use ankusa_runtime::metrics::{CoreMetrics, FleetClaimResult as Counted};
use ankusa_wal::{HookId, Host, TaskClass};
use futures_channel::oneshot;
use tokio::sync::{Notify, mpsc};

use super::Fleet;
use super::ledger::Request;
use super::protocol::Digest;
use super::worker::Batch;

/// Unanswered claims per core. Further claims are treated as if Redis were down.
const WAITING_MAX: usize = 16_384;

/// Minimum time between two batches of promotions and releases.
const SETTLE_INTERVAL: Duration = Duration::from_millis(5);

/// The fleet claims of one core.
pub struct FleetClient {
    claims: Outbox,
    settlements: Outbox,
    submit: Box<dyn Fn(Vec<Request>)>,
    waiting: RefCell<HashMap<HookId, oneshot::Sender<FleetAnswer>, foldhash::fast::RandomState>>,
    metrics: Rc<CoreMetrics>,
}

impl FleetClient {
    /// Starts the core's sending and receiving tasks.
    pub fn start(fleet: Fleet, host: Rc<dyn Host>, metrics: Rc<CoreMetrics>) -> Rc<Self> {
        Self::start_with(move |batch| fleet.submit(batch), host, metrics)
    }

    pub(super) fn start_with(
        submit: impl Fn(Batch) + 'static,
        host: Rc<dyn Host>,
        metrics: Rc<CoreMetrics>,
    ) -> Rc<Self> {
        let (reply_to, mut replies) = mpsc::unbounded_channel::<Vec<(HookId, FleetAnswer)>>();
        let client = Rc::new(FleetClient {
            claims: Outbox::default(),
            settlements: Outbox::default(),
            submit: Box::new(move |requests| {
                let reply_to = reply_to.clone();
                submit(Batch { requests, reply_to });
            }),
            waiting: RefCell::default(),
            metrics,
        });
        let [claimer, settler, receiver] = [(); 3].map(|()| Rc::clone(&client));
        let claim = async move {
            loop {
                claimer.claims.has_requests.notified().await;
                (claimer.submit)(claimer.claims.requests.take());
            }
        };
        let timer = Rc::clone(&host);
        let settle = async move {
            loop {
                settler.settlements.has_requests.notified().await;
                settler.flush();
                timer.sleep(SETTLE_INTERVAL).await;
            }
        };
        let receive = async move {
            while let Some(answers) = replies.recv().await {
                for (id, answer) in answers {
                    let waiter = receiver.waiting.borrow_mut().remove(&id);
                    if let Some(waiter) = waiter {
                        // The send fails if the request was cancelled. Such a request has already released its claim.
                        let _ = waiter.send(answer);
                    }
                }
            }
        };
        host.spawn(TaskClass::Ingest, Box::pin(claim));
        host.spawn(TaskClass::Ingest, Box::pin(settle));
        host.spawn(TaskClass::Ingest, Box::pin(receive));
        client
    }

    /// Claims `key` for the hook `id`, and applies the source's policy if Redis is unavailable.
    async fn ask(&self, id: HookId, key: FleetKey<'_>) -> FleetAnswer {
        let has_capacity = self.waiting.borrow().len() < WAITING_MAX;
        let answer = if has_capacity {
            let (waiter, answer) = oneshot::channel();
            self.waiting.borrow_mut().insert(id, waiter);
            self.claims.push(Request::Claim(id, Digest::of(&key)));
            answer.await.unwrap_or(FleetAnswer::Unavailable)
        } else {
            FleetAnswer::Unavailable
        };
        let (counted, answer) = match (answer, key.falls_back) {
            (FleetAnswer::Granted, _) => (Counted::Granted, answer),
            (FleetAnswer::Duplicate(_), _) => (Counted::Duplicate, answer),
            (FleetAnswer::Pending, _) => (Counted::Pending, answer),
            (FleetAnswer::Unavailable, false) => (Counted::Refused, answer),
            (FleetAnswer::Unavailable, true) => (Counted::Fallback, FleetAnswer::Granted),
        };
        self.metrics.fleet_claim(counted);
        answer
    }

    /// Sends all queued requests now. Claims go first, because a release must follow its claim.
    pub fn flush(&self) {
        let mut requests = self.claims.requests.take();
        requests.append(&mut self.settlements.requests.borrow_mut());
        (self.submit)(requests);
    }
}

/// Requests that wait for their sending task.
#[derive(Default)]
struct Outbox {
    requests: RefCell<Vec<Request>>,
    has_requests: Notify,
}

impl FleetClaims for FleetClient {
    fn claim<'a>(&'a self, id: HookId, key: FleetKey<'a>) -> FleetAsked<'a> {
        Box::pin(self.ask(id, key))
    }

    fn promote(&self, id: HookId, ttl_s: u32) {
        self.settlements.push(Request::Promote(id, ttl_s));
    }

    fn release(&self, id: HookId) {
        self.settlements.push(Request::Release(id));
    }

    fn suspend(&self, id: HookId) {
        self.settlements.push(Request::Suspend(id));
    }
}

impl Outbox {
    fn push(&self, request: Request) {
        let mut requests = self.requests.borrow_mut();
        if requests.is_empty() {
            self.has_requests.notify_one();
        }
        requests.push(request);
    }
}
