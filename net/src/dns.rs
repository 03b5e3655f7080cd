//! Names to addresses, without ever blocking a core.
//!
//! A few threads of their own call the system's resolver, for one name once at a time; each core has a
//! [`Resolver`] with a small cache in front. A dead name server can hold all threads for long: so who
//! asks for a name that is known goes on with the last answer while it is looked up again. Bounds:
//! lookups waiting for a thread, cached names, waiters. A wake-up reaches the core through one atomic
//! waker: have the calling task in a latency-critical queue, or it may come as late as the executor's
//! preemption interval.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::net::{IpAddr, ToSocketAddrs};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use atomic_waker::AtomicWaker;

/// Threads that look names up: a dead name server holds one for many seconds.
const THREADS: usize = 4;
/// The system's resolver may load modules of any appetite.
const STACK_BYTES: usize = 1024 * 1024;
/// Lookups waiting for a thread.
const QUEUE_MAX: usize = 256;
/// Names cached per core.
const NAMES_MAX: usize = 1024;
/// Calls of one core waiting for one name.
const WAITERS_MAX: usize = 4096;
/// Addresses kept of one name.
const ADDRESSES_MAX: usize = 16;
/// How long an answer is used; the system's resolver does not tell how long it holds.
const GOOD_FOR: Duration = Duration::from_secs(30);
/// How much longer addresses are used while no others are known.
const STALE_FOR: Duration = Duration::from_secs(3600);
/// How long a failure is believed.
const FAILED_FOR: Duration = Duration::from_secs(3);

/// A name could not be resolved now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The system's resolver says no.
    #[error("{host}: {detail}")]
    Failed {
        /// The name.
        host: Rc<str>,
        /// What it said.
        detail: Arc<str>,
    },
    /// Too many lookups are waiting.
    #[error("too many DNS lookups are waiting")]
    Busy,
}

/// What one core is told of a name.
#[derive(Default)]
struct Lookup {
    answer: OnceLock<Result<Vec<IpAddr>, Arc<str>>>,
    waker: AtomicWaker,
}

/// The names that wait for a thread or are with one, and who is to be told.
type Asked = Arc<Mutex<HashMap<Arc<str>, Vec<Arc<Lookup>>>>>;

/// The threads. Shared by all cores; they end when the last handle is gone.
#[derive(Clone)]
pub struct ResolverThreads {
    queue: SyncSender<Arc<str>>,
    asked: Asked,
}

/// How a name is looked up; blocking.
pub type LookupFn = fn(&str) -> std::io::Result<Vec<IpAddr>>;

impl ResolverThreads {
    /// Starts them.
    pub fn start() -> std::io::Result<ResolverThreads> {
        ResolverThreads::start_with(|host| {
            Ok((host, 0).to_socket_addrs()?.map(|a| a.ip()).collect())
        })
    }

    /// Starts them with another way to look names up, for tests.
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

    /// Has `host` looked up, unless it is already.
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
            // Set once: it was taken off the list.
            let _ = lookup.answer.set(answer.clone());
            lookup.waker.wake();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

type Answer = Result<Rc<[IpAddr]>, ResolveError>;

/// What a core knows of a name.
#[derive(Default)]
struct Name {
    /// The last answer, and until when it is good.
    last: Option<(Answer, Instant)>,
    /// Until when its addresses are used for want of others.
    stale_until: Option<Instant>,
    /// While it is looked up: the tasks that wait for it.
    waiters: Option<Vec<Waker>>,
}

type Cache = Rc<RefCell<HashMap<Rc<str>, Name>>>;

/// Resolves names for one core. A clone shares the cache.
#[derive(Clone)]
pub struct Resolver {
    threads: ResolverThreads,
    cache: Cache,
}

impl Resolver {
    /// A resolver of the current core.
    pub fn new(threads: ResolverThreads) -> Resolver {
        Resolver {
            threads,
            cache: Rc::default(),
        }
    }

    /// The addresses of `host`, in the system's order of preference; never an empty list. An
    /// address in text (also in brackets) is itself. Has no deadline of its own: the first answer of a
    /// name can take minutes where name servers are dead.
    ///
    /// # Cancel safety
    /// Dropping it leaves the lookup running for others.
    pub async fn resolve(&self, host: &str) -> Answer {
        let bare = host
            .strip_prefix('[')
            .and_then(|h| h.strip_suffix(']'))
            .unwrap_or(host);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Ok(Rc::from([ip]));
        }
        let host: Rc<str> = Rc::from(host);
        poll_fn(|cx| {
            let now = Instant::now();
            if let Some(answer) = self.known(&host, now, false) {
                return Poll::Ready(answer);
            }
            let asked = self.ask(&host);
            // The last answer, or one that came at once.
            match (self.known(&host, now, true), asked) {
                (Some(answer), _) => Poll::Ready(answer),
                (None, Ok(())) => self.wait(&host, cx),
                (None, Err(busy)) => Poll::Ready(Err(busy)),
            }
        })
        .await
    }

    /// The last answer while it is good; addresses also when they are `stale`.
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

    /// Has the name looked up, unless it is already.
    fn ask(&self, host: &Rc<str>) -> Result<(), ResolveError> {
        let is_asked = |name: &Name| name.waiters.is_some();
        if self.cache.borrow().get(host).is_some_and(is_asked) {
            return Ok(());
        }
        let lookup = self.threads.ask(host)?;
        self.make_room(host);
        let name = Rc::clone(host);
        self.cache.borrow_mut().entry(name).or_default().waiters = Some(Vec::new());
        // NOTE: the task runs before this returns, and the answer may be there.
        glommio::spawn_local(finish(Rc::clone(&self.cache), Rc::clone(host), lookup)).detach();
        Ok(())
    }

    /// Has the task woken when the look-up that is under way has ended.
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

    /// Forgets answers when the cache is full and `host` not in it: the stale ones, else any.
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
    let answer = poll_fn(|cx| {
        lookup.waker.register(cx.waker());
        match lookup.answer.get() {
            Some(answer) => Poll::Ready(answer.clone()),
            None => Poll::Pending,
        }
    })
    .await;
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
        // A name server that fails tells nothing about the sink.
        (Err(_), Some((Ok(old), _)), Some(end)) if end > now => {
            ((Ok(old), now + FAILED_FOR), Some(end))
        }
        (Err(error), ..) => ((Err(error), now + FAILED_FOR), None),
    };
    let name = Name {
        last: Some(last),
        stale_until,
        waiters: None,
    };
    names.insert(host, name);
    drop(names);
    let waiters = before.waiters.into_iter().flatten();
    waiters.for_each(Waker::wake);
}

#[cfg(test)]
mod tests;
