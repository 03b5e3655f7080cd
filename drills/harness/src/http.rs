//! A minimal HTTP/1.1 client and server that show messages exactly as they were sent.

use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const GET_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: usize = 1 << 20;

/// A request or a response.
#[derive(Clone, Debug)]
pub struct Message {
    /// The first line and the headers, including the final empty line.
    pub head: String,
    /// The body.
    pub body: Vec<u8>,
}

impl Message {
    /// Reads one message framed by `Content-Length`, and no byte beyond it.
    pub fn read(from: &mut impl Read) -> io::Result<Message> {
        let mut message = Message::read_head(from)?;
        let length = message.header("content-length").unwrap_or("0");
        let length: u64 = length.parse().map_err(io::Error::other)?;
        if from.take(length).read_to_end(&mut message.body)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(message)
    }

    fn read_head(from: &mut impl Read) -> io::Result<Message> {
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(io::Error::other("the HTTP head is larger than 1 MiB"));
            }
            from.read_exact(&mut byte)?;
            head.push(byte[0]);
        }
        Ok(Message {
            head: String::from_utf8_lossy(&head).into_owned(),
            body: Vec::new(),
        })
    }

    /// The status code of a response.
    pub fn status(&self) -> Option<u16> {
        self.head.split(' ').nth(1)?.parse().ok()
    }

    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().skip(1).find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }
}

/// Opens a connection on which connecting and each read are limited to `timeout`.
pub fn connect(to: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(stream)
}

/// Sends a request with a JSON or empty body on a new connection. Returns the status and the body.
pub fn request(
    to: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<(u16, String)> {
    let text = format!(
        "{method} {path} HTTP/1.1\r\nhost: {to}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = BufReader::new(connect(to, timeout)?);
    stream.get_mut().write_all(text.as_bytes())?;
    let status = Message::read_head(&mut stream)?.status();
    let status = status.ok_or_else(|| io::Error::other("the response is not HTTP"))?;
    Ok((status, io::read_to_string(stream)?))
}

/// Sends a GET request with a timeout of 10 seconds.
pub fn get(to: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    request(to, "GET", path, "", GET_TIMEOUT)
}

/// What a [`Server`] does with a connection after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    /// Waits for the next request.
    KeepAlive,
    /// Sends `Connection: close` and closes it.
    Close,
}

/// A loopback server with one thread per connection. It runs until [`Server::stop`].
#[derive(Clone)]
pub struct Server {
    address: SocketAddr,
    stopped: Arc<AtomicBool>,
}

impl Server {
    /// Answers each request with the status that `handler` returns and an empty body.
    pub fn start(
        connection: Connection,
        handler: impl Fn(Message) -> u16 + Clone + Send + 'static,
    ) -> io::Result<Server> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let server = Server {
            address: listener.local_addr()?,
            stopped: Arc::default(),
        };
        let stopped = Arc::clone(&server.stopped);
        std::thread::spawn(move || {
            let streams = listener.incoming().flatten();
            for stream in streams.take_while(|_| !stopped.load(Ordering::SeqCst)) {
                let handler = handler.clone();
                // The result is ignored: clients are killed on purpose.
                std::thread::spawn(move || serve(stream, connection, handler));
            }
        });
        Ok(server)
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections.
    pub fn stop(&self) {
        if !self.stopped.swap(true, Ordering::SeqCst) {
            // Wakes the accepting thread.
            let _ = connect(self.address, GET_TIMEOUT);
        }
    }
}

fn serve(
    stream: TcpStream,
    connection: Connection,
    handler: impl Fn(Message) -> u16,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    let close = match connection {
        Connection::KeepAlive => "",
        Connection::Close => "connection: close\r\n",
    };
    loop {
        let status = handler(Message::read(&mut stream)?);
        let text = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n{close}\r\n");
        stream.get_mut().write_all(text.as_bytes())?;
        if connection == Connection::Close {
            return Ok(());
        }
    }
}
