//! Spreads connections evenly over the servers of one port. Each core runs one server.
//!
//! A request's *head* is its request line and its headers.
//!
//! The kernel gives a connection to the server that accepts first, or chooses one by a hash of the addresses. Neither
//! is even. If the accepting server has clearly more connections than another, it therefore hands the new one to the
//! server with the fewest, before any byte is read. A connection never moves afterwards.
//!
//! All cores share the group. A core hands a connection over through the other server's locked inbox.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::task::{Context, Poll};

use atomic_waker::AtomicWaker;

use super::account::Totals;
use crate::listen::Accepted;

/// A server below its connection limit keeps a connection unless it has over 1/8 more than another, so that a busy
/// port rarely pays for a hand-over.
const TOLERANCE_DIVISOR: usize = 8;

/// The servers of one port, one per core. They balance their connections and share
/// [`Limits::body_bytes_held_max`](super::Limits::body_bytes_held_max).
#[derive(Default)]
pub struct ServerGroup {
    /// Written only when a server starts.
    members: RwLock<Vec<Arc<Member>>>,
    pub(super) totals: Arc<Totals>,
}

/// One server of a group.
#[derive(Default)]
pub(super) struct Member {
    /// Connections assigned to the server, including those that it has not opened yet.
    connections: AtomicUsize,
    /// Handed-over connections: at most the server's connection limit.
    inbox: Mutex<Vec<Accepted>>,
    has_left: AtomicBool,
    waker: AtomicWaker,
}

impl ServerGroup {
    pub(super) fn join(&self) -> Arc<Member> {
        let member = Arc::<Member>::default();
        let mut members = self.members.write().unwrap_or_else(PoisonError::into_inner);
        members.push(Arc::clone(&member));
        member
    }

    /// Assigns a connection that `own` accepted. Returns it unless it was handed over.
    pub(super) fn assign(
        &self,
        own: &Arc<Member>,
        stream: Accepted,
        connections_max: usize,
    ) -> Option<Accepted> {
        loop {
            let target = self.choose(own, connections_max);
            if Arc::ptr_eq(&target, own) {
                return Some(stream);
            }
            let mut inbox = target.inbox();
            // Checked under the lock: a server that has left no longer empties its inbox.
            if !target.has_left.load(SeqCst) {
                inbox.push(stream);
                drop(inbox);
                target.waker.wake();
                return None;
            }
            target.connection_ended();
        }
    }

    /// Chooses the server for a new connection and counts the connection there.
    fn choose(&self, own: &Arc<Member>, connections_max: usize) -> Arc<Member> {
        let members = self.members.read().unwrap_or_else(PoisonError::into_inner);
        loop {
            let here = own.connections();
            let (target, count) = members
                .iter()
                .filter(|member| !member.has_left.load(SeqCst))
                .map(|member| (member, member.connections()))
                .min_by_key(|(_, count)| *count)
                .filter(|(_, count)| *count < connections_max)
                .filter(|(_, count)| {
                    here >= connections_max || here > count + count / TOLERANCE_DIVISOR
                })
                .unwrap_or((own, here));
            if target
                .connections
                .compare_exchange(count, count + 1, SeqCst, SeqCst)
                .is_ok()
            {
                return Arc::clone(target);
            }
        }
    }

    /// A group in which connections, TLS handshakes, HTTP/2 streams and heads may take `bytes` of memory together. A
    /// connection's own memory stops counting once one of its requests has passed verification.
    pub fn with_memory(bytes: u64) -> ServerGroup {
        ServerGroup {
            members: RwLock::default(),
            totals: Arc::new(Totals::with_overhead_limit(bytes)),
        }
    }
}

impl Member {
    pub(super) fn connections(&self) -> usize {
        self.connections.load(SeqCst)
    }

    pub(super) fn connection_ended(&self) {
        self.connections.fetch_sub(1, SeqCst);
    }

    /// Stops further hand-overs to this server.
    pub(super) fn leave(&self) {
        self.has_left.store(true, SeqCst);
        self.waker.wake();
    }

    /// The next handed-over connections, or `None` after the server has left. The caller must call `bind` on each one,
    /// which attaches it to this core. Dropping an unbound stream does not close it.
    pub(super) fn poll_inbox(&self, cx: &Context<'_>) -> Poll<Option<Vec<Accepted>>> {
        self.waker.register(cx.waker());
        let mut inbox = self.inbox();
        if !inbox.is_empty() {
            Poll::Ready(Some(std::mem::take(&mut *inbox)))
        } else if self.has_left.load(SeqCst) {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }

    fn inbox(&self) -> MutexGuard<'_, Vec<Accepted>> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
