//! A TCP relay on loopback that can be cut.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The relayed connections, or `None` while the relay is cut.
type Links = Arc<Mutex<Option<Vec<Weak<TcpStream>>>>>;

pub(super) struct Relay {
    pub(super) address: SocketAddr,
    links: Links,
}

impl Relay {
    pub(super) fn start(to: SocketAddr) -> io::Result<Relay> {
        let listener = TcpListener::bind(ankusa_harness::free_address()?)?;
        let relay = Relay {
            address: listener.local_addr()?,
            links: Arc::new(Mutex::new(Some(Vec::new()))),
        };
        let links = Arc::downgrade(&relay.links);
        std::thread::spawn(move || {
            for (client, links) in listener
                .incoming()
                .flatten()
                .map_while(|c| Some((c, links.upgrade()?)))
            {
                let mut links = links.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(links) = links.as_mut()
                    && let Ok(server) = TcpStream::connect(to)
                {
                    let [client, server] = [client, server].map(Arc::new);
                    links.retain(|link| link.strong_count() > 0);
                    links.push(Arc::downgrade(&client));
                    copy(Arc::clone(&client), Arc::clone(&server));
                    copy(server, client);
                }
            }
        });
        Ok(relay)
    }

    /// A cut relay closes every connection.
    pub(super) fn set_cut(&self, is_cut: bool) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *links, (!is_cut).then(Vec::new));
        for link in old.iter().flatten().filter_map(Weak::upgrade) {
            let _ = link.shutdown(Shutdown::Both);
        }
    }
}

fn copy(from: Arc<TcpStream>, to: Arc<TcpStream>) {
    let _ = to.set_nodelay(true);
    std::thread::spawn(move || {
        let _ = io::copy(&mut &*from, &mut &*to);
        let _ = to.shutdown(Shutdown::Both);
    });
}
