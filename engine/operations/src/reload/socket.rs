//! An abstract Unix socket on which a local process requests a reload and gets its result.
//!
//! The socket is named after the node's process id, so a client needs nothing from the configuration
//! file, which may be invalid or have a new admin address or token. Only root and the node's own user
//! may connect; they could also send SIGHUP. Each side writes one JSON value and closes its half.

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender};
use std::time::Duration;

use ankusa_config::Origin;
use ankusa_cores::Event;
use ankusa_runtime::local_users::{LocalUsers, Standing};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::reload::requests::{self, Outcome, ReloadError};

const IO_TIMEOUT: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Request {
    /// The device and inode of a file. If set, the node reloads only if this is its configuration.
    file: Option<(u64, u64)>,
}

/// Why the node did not attempt a reload.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
enum Denial {
    #[error("only root and the user that runs the node may reload it")]
    OtherUser,
    #[error("the node uses another configuration file")]
    OtherFile,
}

/// Starts the thread that serves the socket. It ends with the process.
pub fn listen(origin: &Origin, queue: requests::Requests, events: Sender<Event>) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&address(std::process::id())?)?;
    let users = LocalUsers::of_process();
    let file = match origin {
        Origin::File(file) => Some(file.clone()),
        Origin::Tryout => None,
    };
    let serve = move || {
        for stream in listener.incoming() {
            match stream {
                Ok(stream) => {
                    if let Err(error) = answer(&stream, users, &file, &queue, &events) {
                        tracing::debug!(%error, "cannot answer a reload request");
                    }
                }
                // The process may be out of file descriptors.
                Err(_) => std::thread::sleep(Duration::from_secs(1)),
            }
        }
    };
    let thread = std::thread::Builder::new().name("reload-socket".into());
    thread.spawn(serve).map(drop)
}

fn answer(
    stream: &UnixStream,
    users: LocalUsers,
    file: &Option<PathBuf>,
    queue: &requests::Requests,
    events: &Sender<Event>,
) -> io::Result<()> {
    if users.standing(peer(stream)?.uid) != Standing::Owner {
        return send(stream, &Err::<Outcome, _>(Denial::OtherUser));
    }
    let request: Request = receive(stream, IO_TIMEOUT)?;
    if request.file.is_some() && request.file != file.as_deref().and_then(|f| identity(f).ok()) {
        return send(stream, &Err::<Outcome, _>(Denial::OtherFile));
    }
    let outcome = queue.submit(events).and_then(|result| {
        result
            .recv_timeout(requests::TIMEOUT)
            .unwrap_or_else(|error| match error {
                RecvTimeoutError::Timeout => Err(ReloadError::Timeout),
                RecvTimeoutError::Disconnected => Err(ReloadError::NotServing),
            })
    });
    send(stream, &Ok::<_, Denial>(outcome))
}

/// Asks the node with this process id to reload, and waits. With `file`, fails unless that is the
/// node's configuration file.
pub fn request(pid: u32, file: Option<&Path>) -> io::Result<Outcome> {
    let stream = UnixStream::connect_addr(&address(pid)?)?;
    // Any process can bind an abstract name.
    if u32::try_from(peer(&stream)?.pid) != Ok(pid) {
        return Err(io::Error::other("another process holds its socket"));
    }
    let file = file.map(identity).transpose()?;
    // The node may deny the request without reading it, so its answer counts even if this fails.
    let sent = send(&stream, &Request { file });
    match receive::<Result<Outcome, Denial>>(&stream, requests::TIMEOUT + IO_TIMEOUT) {
        Ok(answer) => answer.map_err(io::Error::other),
        Err(error) => sent.and(Err(error)),
    }
}

/// Returns the address of the socket of the process `pid`. The name also has the PID namespace, because containers
/// can share a network namespace and have equal process ids.
fn address(pid: u32) -> io::Result<SocketAddr> {
    let namespace = std::fs::metadata("/proc/self/ns/pid").map_or(0, |link| link.ino());
    SocketAddr::from_abstract_name(format!("ankusa/reload/{namespace}/{pid}"))
}

fn identity(file: &Path) -> io::Result<(u64, u64)> {
    std::fs::metadata(file).map(|file| (file.dev(), file.ino()))
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    io::Write::write_all(&mut stream, &serde_json::to_vec(message)?)?;
    stream.shutdown(Shutdown::Write)
}

fn receive<T: DeserializeOwned>(stream: &UnixStream, timeout: Duration) -> io::Result<T> {
    stream.set_read_timeout(Some(timeout))?;
    let reader = io::BufReader::new(stream.take(MESSAGE_BYTES_MAX));
    Ok(T::deserialize(&mut serde_json::Deserializer::from_reader(
        reader,
    ))?)
}

/// The credentials of the process at the other end.
fn peer(stream: &UnixStream) -> io::Result<libc::ucred> {
    let mut peer = libc::ucred {
        pid: 0,
        uid: u32::MAX,
        gid: u32::MAX,
    };
    let mut bytes = size_of::<libc::ucred>() as libc::socklen_t;
    let (socket, value) = (stream.as_raw_fd(), (&raw mut peer).cast());
    let (level, option) = (libc::SOL_SOCKET, libc::SO_PEERCRED);
    #[expect(unsafe_code, reason = "std has no stable way to read SO_PEERCRED")]
    // SAFETY: `value` points to `bytes` writable bytes, and both outlive the call.
    let result = unsafe { libc::getsockopt(socket, level, option, value, &raw mut bytes) };
    match result {
        0 => Ok(peer),
        _ => Err(io::Error::last_os_error()),
    }
}
