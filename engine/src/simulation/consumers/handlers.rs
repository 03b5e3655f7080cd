//! Sends the same events to a handler twice: directly, by the provider's rules, and through a node with the
//! file that `init` writes. These rows take minutes or days. The node tests compare requests and replies.

mod load;
mod recovery;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::providers::{Retries, facts};
use ankusa_net::client::CallError;
use ankusa_net::dns::ResolverThreads;

use crate::simulation::groups::FILE;
use crate::simulation::setup::{SECRET, Setup, token};
use crate::simulation::stored::Stage;
use crate::simulation::tests::on_executor;
use crate::simulation::{World, provider, world};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const CONNECT_TIMEOUT_MS: u64 = 5_000;
const PROXY_TIMEOUT_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Refused,
    DroppedPackets,
    WrongCertificate,
    /// The handshake succeeds, and the request fails.
    RejectedClientCertificate,
    Status(u16),
    /// Only for the second event.
    StatusOfOne(u16),
    /// Also for the first event, so that the node has seen no success.
    StatusOfAll(u16),
    /// It ends before the last event.
    StatusUntil {
        status: u16,
        until_ms: u64,
    },
    /// Two of every three events get 500.
    ErrorOfPairs,
    /// The events from the second to the seventh get this status.
    StatusOfSix(u16),
    Hang,
    /// Only the requests before this time hang.
    HangUntil(u64),
    /// Every second event hangs, and the others take a second.
    HangOfHalf,
    /// Requests queue for the workers, behind a proxy with a timeout. This does not end with the fault.
    Workers {
        count: usize,
        work_ms: u64,
    },
    /// The handler succeeds after this time, even if its caller has left.
    Slow(u64),
    /// Four events in a row exceed the timeout of a proxy, and the others almost reach it.
    SlowWithFourTimeouts,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    provider: &'static str,
    signs_as_provider: bool,
    /// It spares the first event.
    fault: Fault,
    fault_ms: u64,
    /// Events are sent at this interval until the fault ends.
    interval_ms: u64,
    event_type: &'static str,
    /// This many events have another type, and come first.
    other_events: usize,
    /// A text in the file, and its replacement.
    edit: [&'static str; 2],
    /// The source's `retry`, in place of its default. An outage still suspends its `max_attempts`.
    retry: Option<&'static str>,
}

impl Row {
    /// The second event follows the first at once, so that it meets the whole fault.
    fn events(self) -> impl Iterator<Item = (usize, u64)> {
        [0].into_iter()
            .chain((0..self.fault_ms).step_by(self.interval_ms as usize))
            .enumerate()
    }

    /// The status and the duration of a request. `None` if the connection fails.
    fn response(self, event: usize, at_ms: u64) -> Option<(u16, u64)> {
        match self.fault {
            Fault::StatusOfAll(status) => {
                Some((if at_ms < self.fault_ms { status } else { 200 }, 1))
            }
            Fault::Workers { work_ms, .. } => Some((200, work_ms)),
            _ if event == 0 || at_ms >= self.fault_ms => Some((200, 1)),
            Fault::Refused
            | Fault::DroppedPackets
            | Fault::WrongCertificate
            | Fault::RejectedClientCertificate => None,
            Fault::Status(status) => Some((status, 1)),
            Fault::StatusOfOne(status) => Some((if event == 1 { status } else { 200 }, 1)),
            Fault::StatusOfSix(status) => Some((if event <= 6 { status } else { 200 }, 1)),
            Fault::StatusUntil { status, until_ms } => {
                Some((if at_ms < until_ms { status } else { 200 }, 1))
            }
            Fault::ErrorOfPairs => Some((if event.is_multiple_of(3) { 200 } else { 500 }, 1)),
            Fault::HangOfHalf if event.is_multiple_of(2) => Some((200, 1_000)),
            Fault::HangUntil(until_ms) if at_ms >= until_ms => Some((200, 1)),
            Fault::Hang | Fault::HangUntil(_) | Fault::HangOfHalf => Some((500, DAY)),
            Fault::Slow(ms) => Some((200, ms)),
            Fault::SlowWithFourTimeouts => Some(match event {
                2..=5 => (504, PROXY_TIMEOUT_MS),
                _ => (200, PROXY_TIMEOUT_MS - 1_000),
            }),
        }
    }

    /// What the handler processes without the node. The provider is assumed to retry every minute.
    fn direct(self) -> BTreeSet<usize> {
        let period_ms = match facts(self.provider).retries {
            Retries::For { period_ms } => period_ms,
            Retries::Never | Retries::Unknown => 0,
        };
        let is_processed = |&(event, sent_ms): &(usize, u64)| {
            let mut attempts = (sent_ms..=sent_ms + period_ms).step_by(MINUTE as usize);
            attempts.any(|at_ms| matches!(self.response(event, at_ms), Some((200, _))))
        };
        self.events()
            .filter(is_processed)
            .map(|(event, _)| event)
            .collect()
    }
}

pub(super) struct Handler {
    row: Row,
    began_ms: u64,
    /// The event and the time of each run that has processed one.
    runs: RefCell<Vec<(usize, u64)>>,
    requests: Cell<u64>,
    failed_connections: Cell<u64>,
    /// When each request that has queued for a worker ends, in order.
    ends_ms: RefCell<Vec<u64>>,
    open_max: Cell<usize>,
    /// The shortest periodic timer of the node. Days would take too long with the real intervals.
    tick: Cell<Duration>,
}

thread_local! {
    static HANDLER: RefCell<Option<Rc<Handler>>> = const { RefCell::new(None) };
}

/// The only consumer, while a row runs.
pub(super) fn current() -> Option<Rc<Handler>> {
    HANDLER.with_borrow(Clone::clone)
}

/// Lengthens a timer, unless it is as short as those of the disk and the commit.
pub(in crate::simulation) fn coarsen(duration: Duration) -> Duration {
    let tick = current().map(|handler| handler.tick.get());
    tick.filter(|_| duration.as_millis() >= 5)
        .map_or(duration, |tick| tick.max(duration))
}

impl Handler {
    pub(super) fn is_listening(&self) -> bool {
        let at_ms = world().now_ms() - self.began_ms;
        self.row.response(usize::MAX, at_ms).is_some()
            || matches!(self.row.fault, Fault::RejectedClientCertificate)
    }

    /// Queues a request for the workers, and returns the time until it ends.
    fn enqueue(&self, workers: usize, work_ms: u64, at_ms: u64) -> u64 {
        let mut ends_ms = self.ends_ms.borrow_mut();
        let free_ms = ends_ms.iter().nth_back(workers - 1).copied().unwrap_or(0);
        let end_ms = free_ms.max(at_ms) + work_ms;
        ends_ms.push(end_ms);
        let open = ends_ms.len() - ends_ms.partition_point(|ms| *ms <= at_ms);
        self.open_max.update(|max| max.max(open));
        end_ms - at_ms
    }

    pub(super) async fn receive(&self, event: usize, timeout_ms: u64) -> Result<u16, CallError> {
        let at_ms = world().now_ms() - self.began_ms;
        let Some((mut status, mut took_ms)) = self.row.response(event, at_ms) else {
            self.failed_connections.update(|count| count + 1);
            return Err(match self.row.fault {
                Fault::Refused => CallError::Connect(std::io::ErrorKind::ConnectionRefused.into()),
                Fault::DroppedPackets => {
                    world().sleep_ms(CONNECT_TIMEOUT_MS).await;
                    CallError::ConnectTimeout(CONNECT_TIMEOUT_MS)
                }
                _ => CallError::Tls(std::io::ErrorKind::InvalidData.into()),
            });
        };
        self.requests.update(|count| count + 1);
        self.runs
            .borrow_mut()
            .extend((status == 200).then_some((event, at_ms)));
        if let Fault::Workers { count, work_ms } = self.row.fault {
            took_ms = self.enqueue(count, work_ms, at_ms).min(PROXY_TIMEOUT_MS);
            if took_ms == PROXY_TIMEOUT_MS {
                status = 504;
            }
        }
        world().sleep_ms(took_ms.min(timeout_ms)).await;
        (took_ms < timeout_ms)
            .then_some(status)
            .ok_or(CallError::Timeout(timeout_ms))
    }
}

struct Outcome {
    runs: Vec<(usize, u64)>,
    requests: u64,
    failed_connections: u64,
    open_max: usize,
    replies: usize,
    dead_letters: usize,
    /// Those of `status` when the fault ends.
    problems: String,
}

fn start_node(world: &World, row: Row) {
    let file = world.file_path(0);
    let signing = if row.signs_as_provider {
        " --sign-as provider"
    } else {
        ""
    };
    let options = format!(
        "--provider {} --source app --to http://127.0.0.1/app{signing}",
        row.provider
    );
    let line = ["ankusa", "init", "--config", file.to_str().unwrap()]
        .into_iter()
        .chain(options.split(' '));
    assert_eq!(
        crate::run(line.map(Into::into)),
        ankusa_runtime::exit::Exit::Ok
    );
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(row.edit[0]), "{text}");
    let mut text = text.replace(row.edit[0], row.edit[1]);
    if let Some(retry) = row.retry {
        text = text
            .replace("dispatch:", "dispatch:\n  retry: { outage_ms: 4d }")
            .replace(
                "    sinks:",
                &format!("    retry: {{ {retry} }}\n    sinks:"),
            );
    }
    std::fs::write(&file, text).unwrap();
    let secret = format!("{}_SECRET", row.provider.to_uppercase());
    let env = ankusa_config::Env::of(&[
        (&secret, SECRET),
        ("ANKUSA_ADMIN_TOKEN", &token(None)),
        ("ANKUSA_NODE_CORES", "1"),
        ("ANKUSA_HISTORY_MAX_BYTES", "0"),
        ("ANKUSA_WAL_GROUP_MAX_BYTES", "64 KiB"),
    ]);
    let mut config = ankusa_config::load(Some(&file), &env).unwrap().config;
    // The upkeep of the archive and the history would take most of the time.
    config.archive.enabled = false;
    config.archive.store = None;
    // Every start fills segments with zeros.
    config.wal.segment_bytes = 4 << 20;
    world.start_with(0, FILE, config);
    world.sim.run_until(|| !world.serving().is_empty()).unwrap();
}

fn through_node(row: Row) -> Outcome {
    let resolver = ResolverThreads::start().unwrap();
    let world = World::enter(
        1,
        Setup {
            skews_ms: &[0],
            ..Setup::default()
        },
        &resolver,
    );
    start_node(&world, row);
    let handler = Rc::new(Handler {
        row,
        began_ms: world.now_ms(),
        runs: RefCell::default(),
        requests: Cell::new(0),
        failed_connections: Cell::new(0),
        ends_ms: RefCell::default(),
        open_max: Cell::new(0),
        tick: Cell::new(Duration::from_millis(row.fault_ms / 2_000)),
    });
    HANDLER.set(Some(Rc::clone(&handler)));
    let process = world.hosts[0].process().unwrap();
    let gaps = std::sync::Arc::clone(process.cores.borrow()[0].gaps());
    let run_until = |at_ms: u64| {
        let left_ms = || (handler.began_ms + at_ms).saturating_sub(world.now_ms());
        while left_ms() >= HOUR {
            world.sim.run_for(Duration::from_millis(HOUR));
            // The node records every lengthened timer as a stall. Saving those gaps would take most of the time.
            gaps.record().expire(u64::MAX);
        }
        world.sim.run_for(Duration::from_millis(left_ms()))
    };
    let statuses = Rc::<RefCell<Vec<u16>>>::default();
    for (event, at_ms) in row.events() {
        run_until(at_ms);
        let core = Rc::clone(&process.cores.borrow()[0]);
        let event_type = if event < row.other_events {
            "other"
        } else {
            row.event_type
        };
        let body = format!(r#"{{"id":"<event {event}>","type":"{event_type}"}}"#);
        let receiver = Rc::clone(&process);
        let responses = Rc::clone(&statuses);
        world.sim.spawn(async move {
            let response = receiver.call(provider::post(&core, "app", body)).await;
            responses.borrow_mut().push(response.unwrap().status());
        });
        if event == 0 {
            world
                .sim
                .run_until(|| !statuses.borrow().is_empty())
                .unwrap();
        }
    }
    run_until(row.fault_ms);
    let status = world
        .sim
        .block_on(process.command("GET", "/v1/status", serde_json::Value::Null));
    let is_idle = || process.stored().iter().all(|row| row.stage == Stage::Dead);
    // The timers stay exact while a backlog drains.
    for after_ms in (5_000..=70_000).step_by(5_000) {
        run_until(row.fault_ms + after_ms);
        if is_idle() {
            break;
        }
    }
    if !is_idle() {
        handler.tick.set(Duration::from_secs(20));
        run_until(row.fault_ms + 2 * HOUR);
    }
    let count = |status| {
        statuses
            .borrow()
            .iter()
            .filter(|own| **own == status)
            .count()
    };
    assert_eq!(count(200) + count(201), row.events().count(), "{row:?}");
    let outcome = Outcome {
        replies: count(200),
        open_max: handler.open_max.get(),
        problems: status.unwrap().unwrap()["problems"].to_string(),
        runs: handler.runs.take(),
        requests: handler.requests.get(),
        failed_connections: handler.failed_connections.get(),
        dead_letters: process
            .stored()
            .iter()
            .filter(|row| row.stage == Stage::Dead)
            .count(),
    };
    world.leave();
    HANDLER.set(None);
    outcome
}

/// Checks that the handler processes once each event that it processes directly.
fn compare(row: Row) {
    let outcome = on_executor(|| through_node(row));
    let direct = row.direct();
    assert!(direct.len() > 1, "{row:?} compares nothing");
    for event in direct {
        let runs = outcome.runs.iter().filter(|(own, _)| *own == event);
        assert_eq!(runs.count(), 1, "event {event} of {row:?}");
    }
    assert_eq!(outcome.dead_letters, 0, "{row:?}");
}

const OUTAGE: Row = Row {
    provider: "stripe",
    signs_as_provider: false,
    fault: Fault::Refused,
    fault_ms: 3 * DAY,
    interval_ms: 12 * HOUR,
    event_type: "update",
    other_events: 0,
    edit: ["", ""],
    retry: None,
};
const DEPLOY: Row = Row {
    provider: "github",
    signs_as_provider: true,
    fault: Fault::Slow(40_000),
    fault_ms: HOUR,
    interval_ms: HOUR,
    event_type: "update",
    other_events: 0,
    edit: ["", ""],
    retry: None,
};

#[test]
#[ignore = "slow"]
fn an_outage_of_three_days_makes_no_dead_letter_at_any_rate() {
    for (fault, interval_ms) in [
        (Fault::Refused, 12 * HOUR),
        (Fault::Status(502), 4 * HOUR),
        (Fault::Status(503), HOUR),
        (Fault::Status(500), 3 * DAY),
        (Fault::Hang, DAY),
    ] {
        compare(Row {
            fault,
            interval_ms,
            ..OUTAGE
        });
    }
}

#[test]
fn an_adopted_handler_is_retried_for_three_days_whatever_its_status() {
    for (fault, interval_ms) in [
        (Fault::Status(400), 12 * HOUR),
        (Fault::Status(307), DAY),
        (Fault::StatusOfOne(404), HOUR),
    ] {
        compare(Row {
            signs_as_provider: true,
            fault,
            interval_ms,
            ..OUTAGE
        });
    }
}

#[test]
fn a_bad_hook_among_successes_and_an_endless_outage_still_make_dead_letters() {
    for (fault, fault_ms, interval_ms) in [
        (Fault::StatusOfOne(500), 12 * HOUR, HOUR),
        (Fault::Refused, 5 * DAY, 5 * DAY),
    ] {
        let row = Row {
            fault,
            fault_ms,
            interval_ms,
            ..OUTAGE
        };
        assert_eq!(on_executor(|| through_node(row)).dead_letters, 1, "{row:?}");
    }
}

#[test]
fn the_runs_of_a_slow_script_do_not_overlap() {
    compare(DEPLOY);
    let row = Row {
        fault: Fault::Slow(9 * MINUTE),
        ..DEPLOY
    };
    let mut runs = on_executor(|| through_node(row)).runs;
    runs.retain(|(event, _)| *event == 1);
    assert!(
        runs.len() > 1 && runs.is_sorted_by(|a, b| a.1 + 9 * MINUTE < b.1),
        "{runs:?}"
    );
}

#[test]
fn a_rejected_hook_is_retried_hourly_and_ends_after_three_days() {
    let row = Row {
        signs_as_provider: true,
        fault: Fault::StatusOfOne(400),
        fault_ms: 4 * DAY,
        interval_ms: 6 * HOUR,
        ..OUTAGE
    };
    let outcome = on_executor(|| through_node(row));
    let rejections = outcome.requests - outcome.runs.len() as u64;
    assert!((72..100).contains(&rejections), "{rejections}");
    assert_eq!(outcome.dead_letters, 1);
}

#[test]
fn status_reports_requests_that_hang_within_a_minute() {
    for (fault, is_reported) in [(Fault::Hang, true), (Fault::Slow(20_000), false)] {
        let row = Row {
            fault,
            fault_ms: MINUTE,
            interval_ms: 400,
            ..DEPLOY
        };
        let problems = on_executor(|| through_node(row)).problems;
        assert_eq!(
            problems.contains("does not respond"),
            is_reported,
            "{problems}"
        );
    }
}
