//! A strict HTTP/1.1 server: a parser, a connection loop and one listener per core. If TLS negotiates HTTP/2,
//! h2 does the framing, and the same handler gets the requests.
//!
//! A request's *head* is its request line and its headers.
//!
//! The server enforces framing, limits and timeouts. If the framing of a request is ambiguous, the server
//! refuses it and closes the connection, so no later byte is parsed as a request. Bodies reach the handler
//! exactly as received. The server does not route, decompress or build error responses (see
//! [`Handler::refusal`]).
//!
//! [`head`] and [`chunked`] are pure functions over bytes. Each core runs its own server, and a connection stays on one
//! core. The servers of a port share only what is in their `ServerGroup`.

pub(crate) mod accept;
pub(crate) mod account;
mod buffers;
pub mod chunked;
mod clock;
mod connect_failure;
mod connection;
mod first_bytes;
mod gauges;
pub(crate) mod group;
pub mod head;
mod http2;
mod limits;
pub mod proxy;
pub(crate) mod request;
mod response;
mod state;
mod table;
mod transport;

pub use accept::{ManualClock, Server, StopReport, serve_stream};
pub use account::clients::client_network;
pub use connect_failure::ConnectFailure;
pub use gauges::{Counter, Gauges};
pub use group::ServerGroup;
pub use head::{Head, MalformedPart, Version};
pub use limits::{Limits, LimitsError};
pub use request::{Handler, HeadDecision, HeadLimit, Refusal, Request, Unserved};
pub use response::{Body, HeaderValue, InlineBody, Response};
pub use transport::{Transport, TransportError};
