//! Name resolution that never blocks a core.
//!
//! A few dedicated threads call the system's resolver, and concurrent requests for one name share a lookup.
//! Each core has a [`Resolver`] with a small cache. An unreachable name server can block all threads for a
//! long time, so an expired entry is used if its refresh fails or takes over a second. The lookup queue, the cache and the
//! number of waiters are limited.
//!
//! A thread wakes the core through an atomic waker. Run the calling task in a latency-sensitive queue, or the
//! wake-up can be delayed by the executor's whole preemption interval.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::net::{IpAddr, ToSocketAddrs};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ankusa_ring::lock;
use atomic_waker::AtomicWaker;

/// Number of lookup threads. An unreachable name server blocks a thread for many seconds.
const THREADS: usize = 4;
/// The system's resolver may load modules whose stack use is unknown.
const STACK_BYTES: usize = 1024 * 1024;
/// Limit on lookups waiting for a thread.
const QUEUE_MAX: usize = 256;
/// Limit on cached names per core.
const NAMES_MAX: usize = 1024;
/// Limit on calls of one core that wait for one name.
const WAITERS_MAX: usize = 4096;
/// Limit on cached addresses per name.
const ADDRESSES_MAX: usize = 16;
/// How long a result is fresh. The system's resolver does not report the TTL.
const GOOD_FOR: Duration = Duration::from_secs(30);
/// How long after expiry addresses are still used, while no lookup succeeds.
const STALE_FOR: Duration = Duration::from_secs(3600);
/// How long a refresh is awaited. The expired addresses may belong to another host by now.
const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// How long a failure is cached.
const FAILED_FOR: Duration = Duration::from_secs(3);

/// A name could not be resolved. The failure may be temporary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The system's resolver returned an error or no address.
    #[error("{host}: {detail}")]
    Failed {
        /// The name.
        host: Rc<str>,
        /// The resolver's error message.
        detail: Arc<str>,
    },
    /// Too many lookups are waiting.
    #[error("too many DNS lookups are waiting")]
    Busy,
}

/// Passes the result of one lookup from a thread to one core.
#[derive(Default)]
struct Lookup {
    answer: OnceLock<Result<Vec<IpAddr>, Arc<str>>>,
    waker: AtomicWaker,
}

/// The names that are queued or being looked up, each with the cores that wait for it.
type Asked = Arc<Mutex<HashMap<Arc<str>, Vec<Arc<Lookup>>>>>;

/// The lookup threads, shared by all cores. They exit when the last handle is dropped.
#[derive(Clone)]
pub struct ResolverThreads {
    queue: SyncSender<Arc<str>>,
    asked: Asked,
}

/// A blocking function that resolves a name.
pub type LookupFn = fn(&str) -> std::io::Result<Vec<IpAddr>>;

impl ResolverThreads {
    /// Starts the threads with the system's resolver.
    pub fn start() -> std::io::Result<ResolverThreads> {
        ResolverThreads::start_with(|host| {
            Ok((host, 0).to_socket_addrs()?.map(|a| a.ip()).collect())
        })
    }

    /// Starts the threads with a custom lookup function, for tests.
    pub fn start_with(look_up: LookupFn) -> std::io::Result<ResolverThreads> {
        let (queue, names) = sync_channel(QUEUE_MAX);
        let names = Arc::new(Mutex::new(names));
        let asked = Asked::default();
        for n in 0..THREADS {
            let (names, asked) = (Arc::clone(&names), Arc::clone(&asked));
            let thread = std::thread::Builder::new()
                .name(format!("dns-{n}"))
                .stack_size(STACK_BYTES);
            thread.spawn(move || answer_lookups(&names, &asked, look_up))?;
        }
        Ok(ResolverThreads { queue, asked })
    }

    /// Queues a lookup of `host`, or joins the one in progress.
    fn ask(&self, host: &str) -> Result<Arc<Lookup>, ResolveError> {
        let lookup = Arc::new(Lookup::default());
        let mut asked = lock(&self.asked);
        if let Some(lookups) = asked.get_mut(host) {
            lookups.push(Arc::clone(&lookup));
            return Ok(lookup);
        }
        let host: Arc<str> = Arc::from(host);
        let queued = self.queue.try_send(Arc::clone(&host));
        queued.map_err(|_| ResolveError::Busy)?;
        asked.insert(host, vec![Arc::clone(&lookup)]);
        Ok(lookup)
    }
}

fn answer_lookups(names: &Mutex<Receiver<Arc<str>>>, asked: &Asked, look_up: LookupFn) {
    loop {
        let next = lock(names).recv();
        let Ok(host) = next else { return };
        let answer = look_up(&host).map_err(|e| Arc::from(e.to_string()));
        let lookups = lock(asked).remove(&host);
        for lookup in lookups.into_iter().flatten() {
            // Cannot fail: only the thread that removed the lookup from the map sets it.
            let _ = lookup.answer.set(answer.clone());
            lookup.waker.wake();
        }
    }
}

type Answer = Result<Rc<[IpAddr]>, ResolveError>;

/// The cache entry of a name.
#[derive(Default)]
struct Name {
    /// The last result and its expiry time.
    last: Option<(Answer, Instant)>,
    /// Until when the expired addresses may still be used.
    stale_until: Option<Instant>,
    /// The tasks that wait for the lookup in progress. `None` if there is no lookup.
    waiters: Option<Vec<Waker>>,
    /// The lookup in progress has taken longer than [`REFRESH_WAIT`].
    is_late: bool,
}

type Cache = Rc<RefCell<HashMap<Rc<str>, Name>>>;

/// Resolves names for one core. A clone shares the cache.
#[derive(Clone)]
pub struct Resolver {
    threads: ResolverThreads,
    cache: Cache,
}

impl Resolver {
    /// Creates a resolver for the current core.
    pub fn new(threads: ResolverThreads) -> Resolver {
        Resolver {
            threads,
            cache: Rc::default(),
        }
    }

    /// Returns the addresses of `host` in the system's order of preference, never an empty list. An IP
    /// literal, with or without brackets, needs no lookup. There is no timeout: the first lookup of a name
    /// can take minutes if the name servers are unreachable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lookup continues for other callers.
    pub async fn resolve(&self, host: &str) -> Answer {
        let bare = host
            .strip_prefix('[')
            .and_then(|h| h.strip_suffix(']'))
            .unwrap_or(host);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Ok(Rc::from([ip]));
        }
        if let Some(answer) = self.known(host, Instant::now(), false) {
            return answer;
        }
        let host: Rc<str> = Rc::from(host);
        poll_fn(|cx| {
            let now = Instant::now();
            if let Some(answer) = self.known(&host, now, false) {
                return Poll::Ready(answer);
            }
            let asked = self.ask(&host);
            let is_late = || {
                self.cache
                    .borrow()
                    .get(&host)
                    .is_some_and(|name| name.is_late)
            };
            // The lookup may have finished already.
            match (self.known(&host, now, asked.is_err() || is_late()), asked) {
                (Some(answer), _) => Poll::Ready(answer),
                (None, Ok(())) => self.wait(&host, cx),
                (None, Err(busy)) => Poll::Ready(Err(busy)),
            }
        })
        .await
    }

    /// Returns the cached result if it is fresh. With `stale`, also returns expired addresses.
    fn known(&self, host: &str, now: Instant, stale: bool) -> Option<Answer> {
        let cache = self.cache.borrow();
        let name = cache.get(host)?;
        let (answer, until) = name.last.as_ref()?;
        let until = match name.stale_until {
            Some(end) if stale && answer.is_ok() => end,
            _ => *until,
        };
        (until > now).then(|| answer.clone())
    }

    /// Starts a lookup of `host` unless this core already waits for one.
    fn ask(&self, host: &Rc<str>) -> Result<(), ResolveError> {
        let is_asked = |name: &Name| name.waiters.is_some();
        if self.cache.borrow().get(host).is_some_and(is_asked) {
            return Ok(());
        }
        let lookup = self.threads.ask(host)?;
        self.make_room(host);
        let name = Rc::clone(host);
        self.cache.borrow_mut().entry(name).or_default().waiters = Some(Vec::new());
        // NOTE: the task may run before `spawn` returns, and may already find the result.
        ankusa_ring::spawn(finish(Rc::clone(&self.cache), Rc::clone(host), lookup));
        Ok(())
    }

    /// Registers the task to be woken when the lookup in progress ends.
    fn wait(&self, host: &str, cx: &Context<'_>) -> Poll<Answer> {
        let mut cache = self.cache.borrow_mut();
        let waiters = cache.get_mut(host).and_then(|name| name.waiters.as_mut());
        match waiters {
            Some(waiters) if waiters.len() < WAITERS_MAX => {
                waiters.push(cx.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(Err(ResolveError::Busy)),
        }
    }

    /// Evicts entries if the cache is full and lacks `host`: expired ones first, then all without a lookup in
    /// progress.
    fn make_room(&self, host: &str) {
        let mut cache = self.cache.borrow_mut();
        if cache.len() < NAMES_MAX || cache.contains_key(host) {
            return;
        }
        let now = Instant::now();
        let is_good = |name: &Name| name.last.as_ref().is_some_and(|(_, until)| *until > now);
        cache.retain(|_, name| name.waiters.is_some() || is_good(name));
        if cache.len() >= NAMES_MAX {
            cache.retain(|_, name| name.waiters.is_some());
        }
    }
}

async fn finish(cache: Cache, host: Rc<str>, lookup: Arc<Lookup>) {
    let late = async {
        ankusa_ring::sleep(REFRESH_WAIT).await;
        let waiters = cache.borrow_mut().get_mut(&host).and_then(|name| {
            name.is_late = true;
            name.waiters.as_mut().map(std::mem::take)
        });
        waiters.into_iter().flatten().for_each(Waker::wake);
        std::future::pending().await
    };
    let answer = poll_fn(|cx| {
        lookup.waker.register(cx.waker());
        match lookup.answer.get() {
            Some(answer) => Poll::Ready(answer.clone()),
            None => Poll::Pending,
        }
    });
    let answer = futures_lite::future::or(answer, late).await;
    let failed = |detail| ResolveError::Failed {
        host: Rc::clone(&host),
        detail,
    };
    let answer: Answer = match answer {
        Ok(mut addresses) => {
            let mut seen = std::collections::HashSet::new();
            addresses.retain(|ip| seen.insert(*ip));
            addresses.truncate(ADDRESSES_MAX);
            if addresses.is_empty() {
                Err(failed(Arc::from("no address")))
            } else {
                Ok(Rc::from(addresses))
            }
        }
        Err(detail) => Err(failed(detail)),
    };
    let now = Instant::now();
    let mut names = cache.borrow_mut();
    let before = names.remove(&host).unwrap_or_default();
    let (last, stale_until) = match (answer, before.last, before.stale_until) {
        (Ok(new), ..) => {
            let until = now + GOOD_FOR;
            ((Ok(new), until), Some(until + STALE_FOR))
        }
        // A name server failure does not mean that the sink has moved, so keep its addresses.
        (Err(_), Some((Ok(old), _)), Some(end)) if end > now => {
            ((Ok(old), now + FAILED_FOR), Some(end))
        }
        (Err(error), ..) => ((Err(error), now + FAILED_FOR), None),
    };
    let name = Name {
        last: Some(last),
        stale_until,
        ..Name::default()
    };
    names.insert(host, name);
    drop(names);
    let waiters = before.waiters.into_iter().flatten();
    waiters.for_each(Waker::wake);
}

#[cfg(test)]
mod tests;
