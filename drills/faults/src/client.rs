//! A provider that sends hooks over keep-alive connections, retries unacked hooks that have a dedupe key, and
//! records every request and response.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::ledger::{Answer, Ledger, MARK, body, content_type, mark, number_of};

/// The read and write timeout of a connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// The hooks that each connection of a paced load sends at full speed.
const UNPACED_HOOKS: u64 = 50;

/// The settings of a load.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    /// The node's ingest address.
    pub address: SocketAddr,
    /// The number of connections, each with its own thread.
    pub connections: usize,
    /// The body size in bytes.
    pub body_bytes: usize,
    /// Every n-th hook has a dedupe key and is retried until it is acked. With 0, no hook has a key.
    pub keyed_every: u64,
}

/// A load that runs until it is stopped.
pub struct Load {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts sending. Sharing the counter `numbers` keeps request numbers unique across loads.
    pub fn start(plan: LoadPlan, ledger: Ledger, numbers: Arc<AtomicU64>) -> Load {
        Load::start_paced(plan, ledger, numbers, Duration::ZERO)
    }

    /// Like [`Load::start`]. After its first [`UNPACED_HOOKS`], each connection pauses between two hooks.
    pub(crate) fn start_paced(
        plan: LoadPlan,
        ledger: Ledger,
        numbers: Arc<AtomicU64>,
        pause: Duration,
    ) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let threads = (0..plan.connections)
            .map(|_| {
                let (plan, ledger) = (plan.clone(), ledger.clone());
                let (stop, numbers) = (Arc::clone(&stop), Arc::clone(&numbers));
                std::thread::spawn(move || send_until(&plan, &ledger, &numbers, &stop, pause))
            })
            .collect();
        Load { stop, threads }
    }

    /// Waits for requests in flight and stops. Unacked hooks are not retried further.
    pub fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

fn send_until(
    plan: &LoadPlan,
    ledger: &Ledger,
    numbers: &AtomicU64,
    stop: &AtomicBool,
    pause: Duration,
) {
    let mut connection = None;
    for sent in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        if sent >= UNPACED_HOOKS {
            std::thread::sleep(pause);
        }
        let number = numbers.fetch_add(1, Ordering::Relaxed);
        let keyed = plan.keyed_every > 0 && number.is_multiple_of(plan.keyed_every);
        let key = keyed.then(|| format!("key-{number}"));
        let body = body(number, plan.body_bytes);
        ledger.sending(number, &body, key.as_deref());
        loop {
            let answer = post(&mut connection, plan.address, key.as_deref(), &body);
            let acked = answer.as_ref().is_ok_and(Answer::is_ack);
            if answer.is_err() {
                connection = None;
            }
            ledger.ended(number, answer.ok());
            if acked || stop.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
            if key.is_none() {
                break;
            }
        }
    }
}

/// A keep-alive connection.
pub struct Connection {
    reader: BufReader<TcpStream>,
}

impl Connection {
    /// Whether the node has closed this idle connection.
    pub(crate) fn is_closed(&self) -> bool {
        let stream = self.reader.get_ref();
        let peeked = stream
            .set_nonblocking(true)
            .and_then(|()| stream.peek(&mut [0]));
        let is_idle = peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        !is_idle || stream.set_nonblocking(false).is_err()
    }
}

/// Posts one hook to the source `drill`, or with a key to `keyed`.
pub fn post(
    connection: &mut Option<Connection>,
    address: SocketAddr,
    key: Option<&str>,
    body: &[u8],
) -> io::Result<Answer> {
    if connection.is_none() {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        *connection = Some(Connection {
            reader: BufReader::new(stream),
        });
    }
    let Some(open) = connection.as_mut() else {
        return Err(io::ErrorKind::NotConnected.into());
    };
    let number = number_of(body).unwrap_or_default();
    let mut request = format!(
        "POST /webhooks/{} HTTP/1.1\r\nHost: drill\r\nContent-Type: {}\r\n\
         {MARK}: {}\r\nContent-Length: {}\r\n",
        if key.is_some() { "keyed" } else { "drill" },
        content_type(number),
        mark(number),
        body.len()
    );
    if let Some(key) = key {
        request.push_str(&format!("X-Event-Id: {key}\r\n"));
    }
    request.push_str("\r\n");
    let mut bytes = request.into_bytes();
    bytes.extend_from_slice(body);
    open.reader.get_mut().write_all(&bytes)?;
    let (answer, is_whole) = read_answer(&mut open.reader)?;
    if !is_whole {
        *connection = None;
    }
    Ok(answer)
}

/// Reads a response, and returns it with whether it was complete. A 2xx status line counts as an ack even if
/// the rest is unreadable, because a provider would not resend the hook.
fn read_answer(reader: &mut impl BufRead) -> io::Result<(Answer, bool)> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let status = line
        .split(' ')
        .nth(1)
        .and_then(|s| s.parse().ok())
        .ok_or_else(|| bad("no status"))?;
    match read_rest(reader, status) {
        Ok(answer) => Ok((answer, true)),
        Err(error) => {
            let answer = Answer {
                status,
                id: None,
                duplicate: false,
                error: None,
                retry_after: None,
            };
            let is_ack = answer.is_ack();
            is_ack.then_some((answer, false)).ok_or(error)
        }
    }
}

fn bad(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

fn read_rest(reader: &mut impl BufRead, status: u16) -> io::Result<Answer> {
    let mut line = String::new();
    let (mut length, mut retry_after) = (0usize, None);
    loop {
        line.clear();
        if reader.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let header = line.trim_end();
        if header.is_empty() {
            break;
        }
        let Some((name, value)) = header.split_once(':') else {
            continue;
        };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse().map_err(|_| bad("length"))?;
        } else if name.eq_ignore_ascii_case("retry-after") {
            retry_after = Some(value.trim().to_owned());
        }
    }
    let mut body = vec![0u8; length];
    reader.read_exact(&mut body)?;
    let json: serde_json::Value = serde_json::from_slice(&body).map_err(|_| bad("not JSON"))?;
    let text = |name: &str| json.get(name).and_then(|v| v.as_str()).map(str::to_owned);
    Ok(Answer {
        status,
        id: text("id"),
        duplicate: json.get("duplicate").and_then(serde_json::Value::as_bool) == Some(true),
        error: text("error"),
        retry_after,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(answer: &str) -> io::Result<(Answer, bool)> {
        read_answer(&mut answer.as_bytes())
    }

    #[test]
    fn an_ack_counts_whatever_is_wrong_with_the_rest_of_it() {
        let whole = "HTTP/1.1 201 Created\r\nContent-Length: 10\r\n\r\n{\"id\":\"a\"}";
        let (answer, is_whole) = read(whole).unwrap();
        assert_eq!((answer.id.as_deref(), is_whole), (Some("a"), true));
        for cut in ["HTTP/1.1 201 Created\r\n", &whole[..whole.len() - 3]] {
            let (answer, is_whole) = read(cut).unwrap();
            assert!(answer.is_ack() && answer.id.is_none() && !is_whole);
        }
        assert!(read("HTTP/1.1 503 No\r\n").is_err());
        assert!(read("").is_err());
    }
}
