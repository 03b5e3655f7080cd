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

pub use listen::{ListenError, Listener, ReservedPort, ensure_unclaimed};

/// The path of [`server`] in release 0.1.0.
#[doc(hidden)]
pub use server as http1;

/// Items for the other crates of this workspace. They are not offered to other programs, and can
/// change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::byte_check::all_bytes;
    pub use ankusa_ring::lock;
    pub use hyper::body::{Body, Bytes, Frame, SizeHint};

    pub use crate::client::request::{FixedHeaders, Headers, Request, RequestLine};
    pub use crate::client::response::{Relay, Response, ResponseError, ResponseReader};
    pub use crate::client::send::{SendError, send, try_connect};
    pub use crate::client::tls::{tls_from_files, tls_with_checks};
    pub use crate::client::trust::Checks;
    pub use crate::listen::{listen, reserve};
    pub use crate::server::accept::{drain_pools, stop_accepting};
    pub use crate::server::account::clients::client_network;
    pub use crate::server::group::group_with_memory;
    pub use crate::server::request::{HeadLimit, Unserved};

    /// Tells the server whether the request has passed verification. At a limit, such a client is dropped last.
    #[inline]
    pub fn set_verified(response: &mut crate::server::Response, is_verified: bool) {
        response.is_verified = is_verified;
    }

    /// The TLS settings for a client on another runtime.
    pub fn client_tls(client: &crate::client::TlsClient) -> std::sync::Arc<rustls::ClientConfig> {
        client.config.clone()
    }

    /// The current TLS settings for an HTTP/1.1 server on another runtime.
    pub fn server_tls(
        identity: &crate::tls::CurrentIdentity,
    ) -> std::sync::Arc<rustls::ServerConfig> {
        identity.http1_config()
    }

    /// The identity that new connections get.
    pub fn current_identity(identity: &crate::tls::CurrentIdentity) -> crate::tls::Identity {
        identity.get()
    }

    /// Changes the TLS settings of new connections, until the identity is replaced.
    pub fn edit_server_tls(
        identity: &crate::tls::CurrentIdentity,
        edit: impl FnOnce(&mut rustls::ServerConfig),
    ) {
        identity.edit(edit);
    }

    /// A response body that needs no allocation and no formatting.
    pub fn short_body<const N: usize>(text: &[u8; N]) -> crate::server::Body {
        crate::server::Body::Inline(crate::server::InlineBody::of(text))
    }

    /// A request with the head and the peer of `request`, and another body.
    pub fn with_body(
        request: &crate::server::Request,
        body: bytes::Bytes,
    ) -> crate::server::Request {
        crate::server::Request {
            head: request.head.clone(),
            parsed: request.parsed.clone(),
            body,
            peer: request.peer,
        }
    }

    /// Moves a request out of a borrow, after which the original must not be read. Every `async fn` that takes
    /// a request by value holds two copies of it, in memory that has usually left the CPU cache.
    #[inline]
    pub fn take_request(request: &mut crate::server::Request) -> crate::server::Request {
        crate::server::Request {
            head: std::mem::take(&mut request.head),
            parsed: request.parsed.take(),
            body: std::mem::take(&mut request.body),
            peer: request.peer,
        }
    }

    /// Like `WebServer::start`, with TLS if there is an identity.
    pub fn start_web_server<S: crate::web::WebService>(
        listener: crate::Listener,
        service: std::rc::Rc<S>,
        limits: crate::web::WebLimits,
        identity: Option<crate::tls::CurrentIdentity>,
    ) -> crate::web::WebServer {
        crate::web::start_web_server(listener, service, limits, identity)
    }
}

/// The HTTP types that [`client`] and [`web`] speak in.
pub mod types {
    pub use http_body_util::Full;
    pub use hyper::header::{HeaderMap, HeaderName, HeaderValue};
    pub use hyper::http::uri::PathAndQuery;
    pub use hyper::{Method, Request, Response, StatusCode, Uri};
}
