//! An HTTP/1.1 client with TLS and a connection pool.
//!
//! Each core has one [`Client`]. The caller resolves the host with [`crate::dns`], checks the result and
//! passes the address to connect to. The client does not resolve names, follow redirects or store cookies.
//! Every call has a timeout and a limit on the response size. The client runs on a reactor core, but
//! [`TlsClient::load`] reads files and must run on a thread that may block.
//!
//! [`Client::call`] is a general client built on hyper. Deliveries use the internal `send`, which shares
//! its pool, limits, proxy and TLS code.

mod body;
mod call;
mod deadlines;
mod pool;
pub(crate) mod request;
pub(crate) mod response;
mod route;
pub(crate) mod send;
mod stream;
pub(crate) mod tls;
pub(crate) mod trust;

pub use body::Chunks;
pub use call::{Answer, Call, CallError};
pub use pool::{Client, ClientConfig, ClientGauges, Destination, Scheme};
pub use route::{Proxy, Route};
pub use tls::{PemError, TlsClient, TlsError};
