//! Notifications to systemd: ready, reloading, stopping, watchdog pings and the stored ingest socket. They
//! have no effect without a service manager.

use std::net::TcpListener;
use std::os::fd::{AsFd, FromRawFd};
use std::time::{Duration, Instant};

use sd_notify::NotifyState;

use super::beats::Beats;

/// The main thread's polling interval without a watchdog, and its upper limit with one.
const TICK: Duration = Duration::from_secs(5);

/// The name of the ingest socket in systemd's file descriptor store.
const SOCKET_NAME: &str = "ingest";

/// Takes the socket that the previous process has stored. Call it only once.
pub(super) fn take_socket() -> Option<TcpListener> {
    let mut passed = sd_notify::listen_fds_with_names().ok()?;
    let (descriptor, _) = passed.find(|(_, name)| name == SOCKET_NAME)?;
    #[expect(unsafe_code, reason = "systemd passes a descriptor by its number")]
    // SAFETY: the library has checked that the descriptor is open and was passed to this process.
    // Nothing else takes it.
    let socket = unsafe { TcpListener::from_raw_fd(descriptor) };
    Some(socket)
}

/// Lets systemd keep `socket` open for the next process. It closes the socket when the unit stops.
pub(super) fn store_socket(socket: &TcpListener) {
    let states = [NotifyState::FdStore, NotifyState::FdName(SOCKET_NAME)];
    if let Err(error) = sd_notify::notify_with_fds(&states, &[socket.as_fd()]) {
        tracing::warn!(%error, "cannot pass the ingest socket to systemd; a restart will close the port");
    }
}

/// Whether a service manager takes the socket of [`store_socket`]. Only systemd 254 and later can confirm that the
/// unit allows it, so any manager is assumed to.
pub(super) fn stores_sockets() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Makes systemd close its descriptor of the stored socket.
pub(super) fn release_socket() {
    notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(SOCKET_NAME)]);
}

/// Reports that the node is serving.
pub(super) fn ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Sets the line that `systemctl status` shows.
pub(super) fn status(text: &str) {
    notify(&[NotifyState::Status(text)]);
}

/// Asks the service manager to wait at least `within` for the current start or stop.
pub(super) fn extend_timeout(within: Duration) {
    let micros = u32::try_from(within.as_micros()).unwrap_or(u32::MAX);
    notify(&[NotifyState::ExtendTimeoutUsec(micros)]);
}

/// Reports that a reload has begun. [`ready`] reports its end.
pub(super) fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::debug!(%error, "cannot notify systemd"),
    }
}

/// Reports that the node is shutting down.
pub(super) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Pings systemd's watchdog, if one is configured.
pub(super) struct Watchdog {
    timeout: Option<Duration>,
    next: Instant,
}

impl Watchdog {
    /// Reads the watchdog timeout from the environment.
    pub(super) fn new() -> Watchdog {
        Watchdog {
            timeout: sd_notify::watchdog_enabled(),
            next: Instant::now(),
        }
    }

    /// How often [`Watchdog::ping_if_due`] should be called.
    pub(super) fn tick(&self) -> Duration {
        self.timeout.map_or(TICK, |p| (p / 4).min(TICK))
    }

    /// Sends a ping if one is due, unless a core is stalled.
    pub(super) fn ping_if_due(&mut self, beats: &Beats) {
        let Some(timeout) = self.timeout else {
            return;
        };
        if Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + self.tick() / 2;
        match beats.stuck(timeout / 2) {
            None => notify(&[NotifyState::Watchdog]),
            Some(core) => tracing::error!(
                core,
                "the core is unresponsive; not sending the watchdog ping"
            ),
        }
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}
