//! A TCP relay on loopback that can be cut.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The relayed connections, or `None` while the relay is cut.
type Links = Arc<Mutex<Option<Vec<Weak<TcpStream>>>>>;

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    links: Links,
}

impl Relay {
    pub(crate) fn start(to: SocketAddr) -> io::Result<Relay> {
        Relay::start_at(ankusa_harness::free_address()?, to)
    }

    pub(crate) fn start_at(address: SocketAddr, to: SocketAddr) -> io::Result<Relay> {
        let listener = TcpListener::bind(address)?;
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
    pub(crate) fn set_cut(&self, is_cut: bool) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *links, (!is_cut).then(Vec::new));
        for link in old.iter().flatten().filter_map(Weak::upgrade) {
            let _ = link.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.set_cut(true);
        self.links = Links::default();
        // The thread closes the port at its next connection.
        let _ = TcpStream::connect(self.address);
    }
}

fn copy(from: Arc<TcpStream>, to: Arc<TcpStream>) {
    let _ = to.set_nodelay(true);
    std::thread::spawn(move || {
        let _ = io::copy(&mut &*from, &mut &*to);
        let _ = to.shutdown(Shutdown::Both);
    });
}
