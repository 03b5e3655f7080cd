//! An HTTP/1.1 client with TLS and a connection pool.
//!
//! Each core has one [`Client`]. The caller resolves the host with [`crate::dns`], checks the result and
//! passes the address to connect to. The client does not resolve names, follow redirects or store cookies.
//! Every call has a timeout and a limit on the response size. The client runs on a reactor core, but
//! [`TlsClient::load`] reads files and must run on a thread that may block.
//!
//! [`send`] borrows its request and allocates nothing, for deliveries. [`Client::call`] wraps it for other requests.

mod call;
mod deadlines;
mod error;
mod pool;
mod request;
mod response;
mod route;
mod send;
mod stream;
mod tls;
mod trust;

pub use call::{Answer, Call};
pub use error::CallError;
pub use pool::{Client, ClientConfig, ClientGauges, Destination, Scheme};
pub use request::{FixedHeaders, Headers, Request, RequestLine};
pub use response::{Relay, Response, ResponseError, ResponseReader};
pub use route::{Proxy, Route};
pub use send::{send, try_connect};
pub use tls::{PemError, TlsClient, TlsError, tls_from_files};
pub use trust::Checks;
