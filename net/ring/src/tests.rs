//! Tests with real sockets and files. Peers use blocking sockets on other threads.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::{poll_fn, poll_once, yield_now};
use futures_lite::{AsyncReadExt, AsyncWriteExt};

use crate::idle::{Wait, Waits};
use crate::testing::on_epoll;
use crate::uring::{BUFFER_BYTES, BUFFERS};
use crate::{Class, Ring, TcpStream, Timer, install, sleep, with_glommio};

const TICK: Duration = Duration::from_millis(1);

thread_local! {
    /// New rings of this thread wait as they do before Linux 6.15.
    pub(crate) static IS_OLD_KERNEL: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy)]
enum Backend {
    Epoll,
    /// With both ways of waiting.
    IoUring,
}

impl Backend {
    fn run<F: Future<Output = ()> + 'static>(
        self,
        test: impl FnOnce(&'static Ring) -> F + Copy + Send + 'static,
    ) {
        match self {
            Backend::Epoll => on_epoll(async move { test(Ring::current().unwrap()).await }),
            Backend::IoUring => {
                on_io_uring(test);
                let on_old_kernel = std::thread::spawn(move || {
                    IS_OLD_KERNEL.set(true);
                    on_io_uring(test);
                });
                on_old_kernel.join().unwrap();
            }
        }
    }
}

/// Makes a test of each function for each back end.
macro_rules! on_both_backends {
    ($($name:ident),* $(,)?) => {
        mod with_epoll {
            $(#[test] fn $name() { super::$name(super::Backend::Epoll); })*
        }

        mod with_io_uring {
            $(#[test] #[ignore = "needs io_uring"] fn $name() { super::$name(super::Backend::IoUring); })*
        }
    };
}

on_both_backends!(
    writes_of_every_size_arrive_in_order_at_a_peer_that_reads_late,
    a_dropped_stream_sends_its_queued_write_and_closes,
    a_failed_send_ends_the_stream,
    a_peer_that_is_not_read_from_is_stopped_and_loses_nothing,
    an_idle_core_is_woken_by_a_socket_and_by_another_thread,
    tasks_that_always_yield_stop_neither_timers_nor_maintenance,
    a_dropped_write_keeps_its_buffer_until_it_has_ended,
    a_refused_connection_is_an_error,
    timers_fire_in_order_and_never_early,
    the_end_of_a_stream_is_seen_if_it_arrives_with_the_last_bytes,
    bytes_that_arrive_between_two_reads_are_not_missed,
    a_cancelled_wait_releases_its_listener_and_can_be_repeated,
    failed_file_operations_keep_their_errno,
    deferred_work_runs_when_no_task_is_ready_or_the_slice_ends,
);

fn on_io_uring<F: Future<Output = ()> + 'static>(test: impl FnOnce(&'static Ring) -> F) {
    let executor = glommio::LocalExecutorBuilder::default().make().unwrap();
    executor.run(async {
        let ring = install().unwrap();
        ring.spawn(Class::Ingest, test(ring)).await;
    });
}

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn pair() -> (TcpStream, std::net::TcpStream) {
    let (listener, address) = listen();
    let own = TcpStream::connect(address).await.unwrap();
    (own, listener.accept().unwrap().0)
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n % 251) as u8).collect()
}

async fn join<T>(thread: std::thread::JoinHandle<T>) -> T {
    while !thread.is_finished() {
        sleep(TICK).await;
    }
    thread.join().unwrap()
}

fn writes_of_every_size_arrive_in_order_at_a_peer_that_reads_late(backend: Backend) {
    for size in [1_000, 16 << 10, (16 << 10) + 1, 300_000] {
        let test = move |_| async move {
            let (mut own, mut peer) = pair().await;
            let reader = std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(100));
                let mut received = Vec::new();
                peer.read_to_end(&mut received).unwrap();
                received
            });
            let sent = pattern(12 << 20);
            for (n, part) in sent.chunks(size).enumerate() {
                own.write_all(part).await.unwrap();
                own.flush().await.unwrap();
                if n % 3 > 0 {
                    yield_now().await;
                }
            }
            own.close().await.unwrap();
            assert!(join(reader).await == sent, "writes of {size} bytes");
        };
        std::thread::spawn(move || backend.run(test))
            .join()
            .unwrap();
    }
}

fn a_dropped_stream_sends_its_queued_write_and_closes(backend: Backend) {
    backend.run(|_| async {
        let (mut own, mut peer) = pair().await;
        assert!(poll_once(own.read(&mut [0])).await.is_none());
        own.write_all(b"last").await.unwrap();
        drop(own);
        let reader = std::thread::spawn(move || std::io::read_to_string(&mut peer).unwrap());
        assert_eq!(join(reader).await, "last");
    });
}

fn a_failed_send_ends_the_stream(backend: Backend) {
    backend.run(|ring| async move {
        let (mut own, peer) = pair().await;
        let peer = socket2::Socket::from(peer);
        peer.set_linger(Some(Duration::ZERO)).unwrap();
        drop(peer);
        own.write_all(b"lost").await.unwrap();
        ring.next_turn().await;
        assert!(!matches!(own.read(&mut [0]).await, Ok(1)));
        assert!(own.flush().await.is_err());
    });
}

fn a_peer_that_is_not_read_from_is_stopped_and_loses_nothing(backend: Backend) {
    backend.run(|_| async {
        let (mut own, mut peer) = pair().await;
        assert!(poll_once(own.read(&mut [0])).await.is_none());
        // More than the input buffers and the sockets hold together.
        let sent = pattern(8 * usize::from(BUFFERS) * BUFFER_BYTES);
        let expected = sent.clone();
        let writer = std::thread::spawn(move || peer.write_all(&sent).unwrap());
        sleep(Duration::from_millis(300)).await;
        assert!(!writer.is_finished());
        let mut received = Vec::new();
        own.read_to_end(&mut received).await.unwrap();
        assert!(received == expected);
    });
}

#[test]
#[ignore = "needs io_uring"]
fn streams_work_while_others_hold_every_buffer_with_io_uring() {
    on_io_uring(|ring| async move {
        let mut unread = Vec::new();
        while ring.with_io(|io| io.kernel.has_free_buffer()) {
            let (mut own, mut peer) = pair().await;
            peer.set_nodelay(true).unwrap();
            assert!(poll_once(own.read(&mut [0])).await.is_none());
            for n in 0..20 {
                peer.write_all(&[n]).unwrap();
                ring.next_turn().await;
            }
            unread.push((own, peer));
        }
        // Each has stopped receiving near its limit.
        assert!(unread.len() >= usize::from(BUFFERS) / (crate::sockets::CHUNKS_MAX + 2));
        let (mut own, mut peer) = pair().await;
        let mut bytes = [0; 20];
        for _ in 0..3 {
            assert!(poll_once(own.read(&mut bytes)).await.is_none());
            peer.write_all(b"hook").unwrap();
            own.read_exact(&mut bytes[..4]).await.unwrap();
            assert_eq!(&bytes[..4], b"hook");
        }
        for (mut own, _peer) in unread {
            own.read_exact(&mut bytes).await.unwrap();
            assert_eq!(bytes[..], pattern(20));
        }
        assert!(ring.with_io(|io| io.kernel.has_free_buffer()));
    });
}

fn an_idle_core_is_woken_by_a_socket_and_by_another_thread(backend: Backend) {
    for pause in [0, 300, 1_000, 30_000].map(Duration::from_micros) {
        let test = move |_| async move {
            let (mut own, mut peer) = pair().await;
            let (wakers, waiting) = mpsc::channel::<std::task::Waker>();
            let is_woken = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&is_woken);
            std::thread::spawn(move || {
                for waker in waiting {
                    std::thread::sleep(pause);
                    flag.store(true, SeqCst);
                    waker.wake();
                    std::thread::sleep(pause);
                    let _ = peer.write_all(b"x");
                }
            });
            for _ in 0..10 {
                let mut wakers = Some(&wakers);
                poll_fn(|cx| match wakers.take() {
                    Some(wakers) => wakers
                        .send(cx.waker().clone())
                        .map_or(Poll::Ready(()), |()| Poll::Pending),
                    None => Poll::Ready(()),
                })
                .await;
                assert!(is_woken.swap(false, SeqCst));
                own.read_exact(&mut [0]).await.unwrap();
            }
        };
        std::thread::spawn(move || backend.run(test))
            .join()
            .unwrap();
    }
}

fn tasks_that_always_yield_stop_neither_timers_nor_maintenance(backend: Backend) {
    backend.run(|ring| async move {
        let classes = [
            Class::Ingest,
            Class::Commit,
            Class::Dispatch,
            Class::Control,
        ];
        let _busy = classes.map(|class| {
            ring.spawn(class, async {
                loop {
                    yield_now().await;
                }
            })
        });
        let maintenance = ring.spawn(Class::Maintenance, async {
            sleep(TICK).await;
            7
        });
        assert_eq!(maintenance.await, 7);
    });
}

#[test]
#[ignore = "needs io_uring"]
fn a_reactor_turn_fires_the_timers_that_are_due_with_io_uring() {
    struct Flag(AtomicBool);
    impl std::task::Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }
    let executor = glommio::LocalExecutorBuilder::default().make().unwrap();
    executor.run(async {
        for _ in 0..50 {
            let fired = Arc::new(Flag(AtomicBool::new(false)));
            let (waker, mut timer) = (Arc::clone(&fired).into(), Box::pin(sleep(TICK)));
            let poll = timer
                .as_mut()
                .poll(&mut std::task::Context::from_waker(&waker));
            std::thread::sleep(TICK);
            crate::reactor_turn().await;
            assert_eq!(fired.0.load(SeqCst), poll.is_pending());
        }
    });
}

fn a_dropped_write_keeps_its_buffer_until_it_has_ended(backend: Backend) {
    backend.run(|ring| async move {
        let file: Rc<dyn AsRawFd> = Rc::new(tempfile::tempfile().unwrap());
        let mut buffer = glommio::allocate_dma_buffer_global(8192);
        buffer.as_bytes_mut().copy_from_slice(&pattern(8192));
        let buffer = Rc::new(buffer);
        let write = ring.write_at(Rc::clone(&file), Rc::clone(&buffer), 0);
        assert!(poll_once(write).await.is_none());
        assert_eq!(Rc::strong_count(&buffer), 2);
        while Rc::strong_count(&buffer) > 1 {
            sleep(TICK).await;
        }
        ring.sync_data(Rc::clone(&file)).await.unwrap();
        let into = glommio::allocate_dma_buffer_global(8192);
        let (read, count) = ring.read_at(file, into, 4096).await.unwrap();
        assert_eq!(read.as_bytes()[..count], pattern(8192)[4096..]);
    });
}

fn a_refused_connection_is_an_error(backend: Backend) {
    backend.run(|_| async {
        // The port is bound, so no other test can listen on it.
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        let socket = socket.unwrap();
        (socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        let error = TcpStream::connect(address).await.err().unwrap();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
    });
}

fn timers_fire_in_order_and_never_early(backend: Backend) {
    backend.run(|ring| async move {
        let began = std::time::Instant::now();
        let [late, mut early, mut never] =
            [TICK * 3, Duration::ZERO, Duration::MAX].map(Timer::new);
        late.await;
        assert!(began.elapsed() >= TICK * 3);
        assert!(poll_once(&mut early).await.is_some());
        assert!(poll_once(&mut never).await.is_none());
        drop(never);
        assert_eq!(ring.timers.borrow().earliest(), None);
    });
}

#[test]
#[ignore = "needs io_uring"]
fn a_timer_of_glommio_fires_with_and_without_the_wrapper_with_io_uring() {
    on_io_uring(|_| async {
        let began = std::time::Instant::now();
        with_glommio(glommio::timer::sleep(TICK)).await;
        glommio::timer::sleep(TICK).await;
        assert!(began.elapsed() >= TICK * 2);
    });
}

fn the_end_of_a_stream_is_seen_if_it_arrives_with_the_last_bytes(backend: Backend) {
    backend.run(|ring| async move {
        // Each stream reuses the index of one that has ended.
        for _ in 0..3 {
            let (mut stream, mut peer) = pair().await;
            assert!(poll_once(stream.read(&mut [0])).await.is_none());
            peer.write_all(b"last").unwrap();
            drop(peer);
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, b"last");
            drop(stream);
            ring.next_turn().await;
        }
    });
}

fn bytes_that_arrive_between_two_reads_are_not_missed(backend: Backend) {
    backend.run(|_| async {
        let (mut stream, mut peer) = pair().await;
        for _ in 0..3 {
            peer.write_all(b"x").unwrap();
            sleep(TICK).await;
            assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 1);
        }
    });
}

fn a_cancelled_wait_releases_its_listener_and_can_be_repeated(backend: Backend) {
    backend.run(|ring| async move {
        let (listener, address) = listen();
        let listener = Rc::new(socket2::Socket::from(listener));
        assert!(
            poll_once(ring.readable(Rc::clone(&listener)))
                .await
                .is_none()
        );
        while Rc::strong_count(&listener) > 1 {
            sleep(TICK).await;
        }
        let _peer = std::net::TcpStream::connect(address).unwrap();
        ring.readable(listener).await.unwrap();
    });
}

fn failed_file_operations_keep_their_errno(backend: Backend) {
    backend.run(|ring| async move {
        let full: Rc<dyn AsRawFd> = Rc::new(
            std::fs::File::options()
                .write(true)
                .open("/dev/full")
                .unwrap(),
        );
        let written = ring.write_at(Rc::clone(&full), block(1), 0).await;
        assert_eq!(written.unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        let synced = ring.sync_data(full).await;
        assert_eq!(synced.unwrap_err().raw_os_error(), Some(libc::EINVAL));
    });
}

fn block(byte: u8) -> Rc<glommio::io::DmaBuffer> {
    let mut buffer = glommio::allocate_dma_buffer_global(4096);
    buffer.as_bytes_mut().fill(byte);
    Rc::new(buffer)
}

#[test]
fn an_epoll_core_ends_after_its_abandoned_writes() {
    let file = Rc::new(tempfile::tempfile().unwrap());
    let shared: Rc<dyn AsRawFd> = file.clone();
    on_epoll(async move {
        let ring = Ring::current().unwrap();
        for n in 0..=u8::MAX {
            let write = ring.write_at(Rc::clone(&shared), block(n), u64::from(n) * 4096);
            assert!(poll_once(write).await.is_none());
        }
    });
    let mut written = Vec::new();
    Rc::into_inner(file)
        .unwrap()
        .read_to_end(&mut written)
        .unwrap();
    assert!(
        written
            .into_iter()
            .eq((0..=u8::MAX).flat_map(|n| [n; 4096]))
    );
}

#[test]
fn only_the_disk_and_a_busy_core_of_an_old_kernel_count_as_io_wait() {
    for (has_flag, idle, busy) in [
        (true, Wait::Flagged, Wait::Flagged),
        (false, Wait::Polled, Wait::Counted),
    ] {
        let mut now = std::time::Instant::now();
        let mut waits = Waits::new(has_flag, now);
        for (pause, settling, expected) in [
            (TICK * 20, 0, idle),
            (TICK, 100, busy),
            (TICK * 100, 1, idle),
        ] {
            for turn in 0..500 {
                now += pause;
                let wait = waits.choose(false, || now);
                assert!(
                    turn < settling || wait == expected,
                    "{pause:?}, turn {turn}"
                );
                assert_eq!(waits.choose(true, || now), Wait::Counted);
            }
        }
    }
}

/// Starts a task that waits for deferred work and then three others, each of which takes `busy`. Returns the order
/// in which they ended.
async fn order_around_deferred_work(ring: &'static Ring, busy: Duration) -> Vec<u8> {
    let order = Rc::new(std::cell::RefCell::new(Vec::new()));
    let own = Rc::clone(&order);
    let mut has_waited = false;
    let waiting = poll_fn(move |cx| {
        if std::mem::replace(&mut has_waited, true) {
            own.borrow_mut().push(0);
            return Poll::Ready(());
        }
        assert_eq!(ring.ready_tasks(), 3);
        let wakers = vec![cx.waker().clone()];
        ring.after_ready(Box::new(move || ring.wake_first(wakers)));
        Poll::Pending
    });
    let waiting = ring.spawn(Class::Dispatch, waiting);
    let others = [1, 2, 3].map(|number| {
        let own = Rc::clone(&order);
        ring.spawn(Class::Dispatch, async move {
            std::thread::sleep(busy);
            own.borrow_mut().push(number);
        })
    });
    waiting.await;
    for other in others {
        other.await;
    }
    order.take()
}

fn deferred_work_runs_when_no_task_is_ready_or_the_slice_ends(backend: Backend) {
    backend.run(|ring| async move {
        assert_eq!(
            order_around_deferred_work(ring, Duration::ZERO).await.len(),
            4
        );
        let order = order_around_deferred_work(ring, TICK * 5).await;
        assert_eq!(order[2..], [2, 3], "it waited for later slices");
    });
}
