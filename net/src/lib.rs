//! HTTP servers and an HTTP client for glommio cores. The servers are generic over a handler.
//!
//! - [`server`]: the strict HTTP/1.1 and HTTP/2 server of the ingest port.
//! - [`web`]: a general server built on hyper, for the admin port.
//! - [`client`]: an HTTP client with a connection pool.
//! - [`tls`]: the certificate and key of a server.
//! - [`dns`]: name resolution on dedicated threads.
//!
//! The crate has no product logic: the handler defines the paths, the error bodies and the meaning of a
//! request. Everything except the threads of [`dns`] is single-threaded and runs on a reactor core.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod byte_check;
pub mod client;
pub mod dns;
mod hyper_io;
mod listen;
mod paced;
pub mod server;
pub mod tls;
pub mod web;

pub use ankusa_ring::lock;
pub use byte_check::all_bytes;
pub use listen::{ListenError, Listener, ReservedPort, ensure_unclaimed, listen, reserve};

/// The HTTP types that [`client`] and [`web`] speak in.
pub mod types {
    pub use http_body_util::Full;
    pub use hyper::body::{Body, Bytes, Frame, SizeHint};
    pub use hyper::header::{HeaderMap, HeaderName, HeaderValue};
    pub use hyper::http::uri::PathAndQuery;
    pub use hyper::{Method, Request, Response, StatusCode, Uri};
}
