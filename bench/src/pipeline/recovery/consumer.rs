//! An HTTP consumer that takes 30 ms, and can hang or answer 502.

use std::io::{self, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ankusa_harness::http::Message;

const WORK: Duration = Duration::from_millis(30);

/// Listens until the process ends.
pub(super) struct Consumer {
    pub(super) address: SocketAddr,
    pub(super) hangs: AtomicBool,
    pub(super) fails: AtomicBool,
}

impl Consumer {
    pub(super) fn start() -> io::Result<Arc<Consumer>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let consumer = Arc::new(Consumer {
            address: listener.local_addr()?,
            hangs: AtomicBool::new(false),
            fails: AtomicBool::new(false),
        });
        let handle = Arc::clone(&consumer);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let consumer = Arc::clone(&consumer);
                std::thread::spawn(move || consumer.serve(&client));
            }
        });
        Ok(handle)
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let mut requests = BufReader::new(client);
        loop {
            Message::read(&mut requests)?;
            if self.fails.load(Ordering::Acquire) {
                client.write_all(b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n")?;
                continue;
            }
            std::thread::sleep(WORK);
            while self.hangs.load(Ordering::Acquire) {
                std::thread::sleep(WORK);
            }
            client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
        }
    }
}
