//! Limits the heap allocations for one hook, from the request to the delivery.
//!
//! A node runs in this process. Hooks are sent one at a time, so every group has one hook, and the count
//! includes the fixed cost of a group. Every allocation of the node counts, unless an idle node makes it
//! with the same stack, as its periodic timers and reactor turns do. Work such as a checkpoint adds to a
//! few hooks, so the test judges the lower quartile.

#![allow(clippy::unwrap_used)]
#![expect(unsafe_code, reason = "a global allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use ankusa_harness::http::{self, Connection, Message, Server};
use ankusa_harness::{free_address, node, poll};
use aws_lc_rs::hmac;

/// A number of allocations, and their total size.
type Cost = [usize; 2];

/// The hook's shared state, and for its group: the write task, two handles of the buffer, and a list of sinks.
const HOOK_MAX: Cost = [5, 2_000];
/// aws-lc-rs allocates the context of an HMAC of several parts, to verify the hook and to sign its delivery. Its call
/// without allocation would need a copy of the body.
const HMAC_MAX: Cost = [2, 2_600];
/// The timer after which delivery results get a group of their own. It restarts at most once per hook.
const RESULT_TIMER_MAX: Cost = [2, 200];
/// That group. The slower the host, the more hooks have one.
const RESULT_GROUP_MAX: Cost = [3, 1_000];
/// What glommio and the ring allocate for the tasks and timers of a hook with both groups.
const EXECUTOR_MAX: Cost = [5, 2_000];

const IDLE_TIME: Duration = Duration::from_secs(1);
const WARM_UP_HOOKS: usize = 60;
const COUNTED_HOOKS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(60);
const PACKAGE_DIR: &str = env!("CARGO_MANIFEST_DIR");
const SECRET: &str = "a-secret-for-this-test";

/// The size of an allocation, and the innermost return addresses of its stack.
type Allocation = (usize, Vec<usize>);

static IS_RECORDING: AtomicBool = AtomicBool::new(false);
static RECORDED: Mutex<Vec<Allocation>> = Mutex::new(Vec::new());

thread_local! {
    /// Set on the threads of the test and its consumer, and while an allocation is being recorded.
    static IS_EXEMPT: Cell<bool> = const { Cell::new(false) };
}

struct Recorder;

#[global_allocator]
static ALLOCATOR: Recorder = Recorder;

// SAFETY: all memory comes from the system allocator and returns to it.
unsafe impl GlobalAlloc for Recorder {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if IS_RECORDING.load(SeqCst) && !IS_EXEMPT.replace(true) {
            let mut stack = Vec::new();
            backtrace::trace(|frame| {
                stack.push(frame.ip() as usize);
                stack.len() < 40
            });
            RECORDED.lock().unwrap().push((layout.size(), stack));
            IS_EXEMPT.set(false);
        }
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// The function at `address`, if it belongs to this workspace or to glommio.
fn function_at(address: usize) -> Option<String> {
    let mut found = None;
    backtrace::resolve(address as *mut _, |symbol| {
        let name = symbol.name().map(|name| format!("{name:#}"));
        let name = name.unwrap_or_default();
        let file = symbol.filename().unwrap_or("".as_ref());
        // With line tables, a name can lack its path. Without them, there is no file.
        let is_in = |krate: &str| name.trim_start_matches('<').starts_with(krate);
        let is_under = |dir| file.to_string_lossy().contains(dir);
        if file.ends_with(file!()) {
            return;
        }
        if is_in("glommio::")
            || is_in("ankusa_ring::")
            || is_under("/glommio-")
            || is_under("net/ring/")
        {
            found.get_or_insert("executor".to_owned());
        } else if is_in("ankusa_") || file.starts_with(PACKAGE_DIR.trim_end_matches("engine")) {
            found.get_or_insert(format!("{name} {}", file.display()));
        }
    });
    found
}

/// The allocations of one hook. Each has its size and the functions on its stack, innermost first.
#[derive(Debug, Default)]
struct Counted {
    own: Vec<(usize, Vec<String>)>,
    executor: Vec<(usize, Vec<String>)>,
}

impl Counted {
    fn has_result_timer(&self) -> bool {
        let mut functions = self.own.iter().flat_map(|(_, functions)| functions);
        functions.any(|function| function.contains("turn") && function.contains("linger"))
    }
}

fn is_within(allocations: &[(usize, Vec<String>)], limits: &[Cost]) -> bool {
    let [count, bytes] = [0, 1].map(|at| limits.iter().map(|cost| cost[at]).sum::<usize>());
    allocations.len() <= count && allocations.iter().map(|(size, _)| size).sum::<usize>() <= bytes
}

fn take_recorded() -> Vec<Allocation> {
    std::mem::take(&mut *RECORDED.lock().unwrap())
}

#[test]
fn a_hook_needs_few_allocations() {
    IS_EXEMPT.set(true);
    let (delivered, deliveries) = mpsc::channel();
    let consumer = Server::start(Connection::KeepAlive, move |_| {
        IS_EXEMPT.set(true);
        delivered.send(()).unwrap();
        200
    });
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (ingest, admin) = (free_address().unwrap(), free_address().unwrap());
    let url = format!("http://{}/", consumer.unwrap().address());
    let config = serde_json::json!({
        "node": { "data_dir": dir.path().join("data"), "cores": 1 },
        "log": { "level": "error" },
        "http": { "ip": "127.0.0.1", "port": ingest.port() },
        "admin": { "port": admin.port() },
        "wal": { "segment_bytes": 16 << 20, "allow_unsafe_filesystem": true },
        "egress": { "allow": ["127.0.0.1"] },
        "sources": { "app": {
            "provider": "github",
            "secret": SECRET,
            "sinks": [{ "type": "http", "url": url, "secret": format!("whsec_{}", "c2lu".repeat(8)) }],
        } },
    });
    let file = dir.path().join("ankusa.yml");
    std::fs::write(&file, config.to_string()).unwrap();
    let args = [
        "ankusa".into(),
        "serve".into(),
        "--config".into(),
        file.into_os_string(),
    ];
    std::thread::spawn(move || ankusa_engine::run(args));
    let is_ready = || matches!(http::get(ingest, "/ready"), Ok((200, _))).then_some(());
    poll(TIMEOUT, is_ready).unwrap();

    IS_RECORDING.store(true, SeqCst);
    std::thread::sleep(IDLE_TIME);
    IS_RECORDING.store(false, SeqCst);
    let idle: HashSet<_> = take_recorded()
        .into_iter()
        .map(|(_, stack)| stack)
        .collect();

    let mut stream = http::connect(ingest, TIMEOUT).unwrap();
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let groups = || {
        let page = http::get(admin, "/metrics").unwrap().1;
        node::metric(&page, "ankusa_wal_sync_duration_seconds_count", "").unwrap() as usize
    };
    let (mut by_hook, mut groups_before) = (Vec::new(), 0);
    for n in 0..WARM_UP_HOOKS + COUNTED_HOOKS {
        if n == WARM_UP_HOOKS {
            groups_before = groups();
        }
        IS_RECORDING.store(n >= WARM_UP_HOOKS, SeqCst);
        let body = format!(r#"{{"n":{n},"text":"{}"}}"#, "x".repeat(1000));
        let request = format!(
            "POST /webhooks/app HTTP/1.1\r\nhost: test\r\ncontent-type: application/json\r\n\
             x-github-event: push\r\nx-github-delivery: {n:036}\r\nx-hub-signature-256: sha256={}\r\n\
             content-length: {}\r\n\r\n{body}",
            hex::encode(hmac::sign(&key, body.as_bytes())),
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        assert_eq!(Message::read(&mut stream).unwrap().status(), Some(201));
        deliveries.recv_timeout(TIMEOUT).unwrap();
        by_hook.push(take_recorded());
    }
    IS_RECORDING.store(false, SeqCst);

    let result_groups = (groups() - groups_before).saturating_sub(COUNTED_HOOKS);

    let mut known = HashMap::new();
    let mut count = |allocations: &Vec<Allocation>| {
        let mut counted = Counted::default();
        for (size, stack) in allocations
            .iter()
            .filter(|(_, stack)| !idle.contains(stack))
        {
            let function =
                |at: &usize| known.entry(*at).or_insert_with(|| function_at(*at)).clone();
            let functions: Vec<_> = stack.iter().filter_map(function).collect();
            match functions.first().is_some_and(|first| first == "executor") {
                true => counted.executor.push((*size, functions)),
                false => counted.own.push((*size, functions)),
            }
        }
        counted
    };
    let mut by_hook: Vec<_> = by_hook[WARM_UP_HOOKS..].iter().map(&mut count).collect();
    by_hook.sort_by_key(|hook| hook.own.len());
    let typical = &by_hook[COUNTED_HOOKS / 4];
    assert!(!typical.own.is_empty(), "no allocation was recorded");
    // The hooks that had no second group, less a margin for periodic work.
    let with_one_group = (COUNTED_HOOKS * 4 / 5).saturating_sub(result_groups);
    for (second_group, hooks) in [([0, 0], with_one_group), (RESULT_GROUP_MAX, COUNTED_HOOKS)] {
        let is_cheap = |hook: &&Counted| {
            let mut limits = vec![HOOK_MAX, HMAC_MAX, second_group];
            limits.extend(hook.has_result_timer().then_some(RESULT_TIMER_MAX));
            is_within(&hook.own, &limits) && is_within(&hook.executor, &[EXECUTOR_MAX])
        };
        let cheap = by_hook.iter().filter(is_cheap).count();
        assert!(
            cheap >= hooks / 4,
            "only {cheap} of {hooks} hooks are within the limits; a typical one: {typical:#?}"
        );
    }
}
