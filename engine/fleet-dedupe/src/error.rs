//! Why Redis cannot be used, with the operator's next step. No message contains a password.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use redis::{ErrorKind, RedisError, ServerErrorKind};

/// Why the node cannot connect to Redis, or cannot keep dedupe keys there.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// Redis refused the login.
    #[error(
        "Redis rejected the credentials ({0}); check the user and password in fleet.redis_url or fleet.password"
    )]
    Credentials(RedisError),
    /// A Sentinel refused the login.
    #[error(
        "Sentinel rejected the credentials ({0}); check fleet.sentinel.username and fleet.sentinel.password"
    )]
    SentinelCredentials(RedisError),
    /// The user's ACL forbids a command or a key.
    #[error(
        "the Redis user lacks a permission ({0}); allow EVAL, EVALSHA, GET, SET and DEL on the keys under fleet.namespace"
    )]
    Permission(RedisError),
    /// A certificate or a private key was not accepted.
    #[error(
        "the TLS handshake with Redis failed ({0}); check fleet.tls and the host name in fleet.redis_url"
    )]
    Tls(RedisError),
    /// The TLS handshake failed with the discovered server that has this address.
    #[error(
        "the TLS handshake with the Redis server {0} failed ({1}); its certificate must be from a CA in fleet.tls.ca, and valid for that address or for the host name in fleet.redis_url"
    )]
    MemberTls(String, RedisError),
    /// The server is of another kind than `fleet.mode` says, or lacks the database or a command.
    #[error(
        "the Redis server does not match the configuration ({0}); check fleet.mode and fleet.redis_url"
    )]
    Mismatch(RedisError),
    /// Sentinel does not know the primary with this name.
    #[error("Sentinel does not monitor a primary named {0}; check fleet.sentinel.master")]
    UnknownMaster(String),
    /// This file of `fleet.tls` cannot be read.
    #[error("cannot read {} ({}); check fleet.tls", .0.display(), .1)]
    File(PathBuf, io::Error),
    /// The client's thread or its async runtime cannot be created.
    #[error("cannot start the Redis client thread: {0}")]
    Thread(io::Error),
    /// Redis refuses writes because it has reached `maxmemory`.
    #[error("Redis is out of memory ({0}); raise its maxmemory or lower dedupe ttl_seconds")]
    OutOfMemory(RedisError),
    /// The server is a replica, and refuses writes.
    #[error(
        "the Redis server is a read-only replica; point fleet.redis_url at the primary, or use fleet.mode: sentinel"
    )]
    ReadOnly,
    /// No reply arrived within this time.
    #[error(
        "Redis did not answer within {0:?}; check the server, the network and the scheme in fleet.redis_url, or raise fleet.timeout_ms"
    )]
    Timeout(Duration),
    /// Redis returned this value, which is not one that a node writes.
    #[error(
        "reading a dedupe key from Redis returned {0:?}; check the user's permissions, and that no other application uses fleet.namespace"
    )]
    UnexpectedValue(String),
    /// Any other failure, such as a lost connection.
    #[error(
        "the request to Redis failed ({0}); check the server, and the address and scheme in fleet.redis_url"
    )]
    Other(RedisError),
}

impl FleetError {
    /// Whether the error will last until an operator changes a setting.
    pub(super) fn is_misconfiguration(&self) -> bool {
        !matches!(
            self,
            Self::OutOfMemory(_) | Self::ReadOnly | Self::Timeout(_) | Self::Other(_)
        )
    }
}

impl From<RedisError> for FleetError {
    fn from(error: RedisError) -> Self {
        // Errors from scripts, TLS and cluster discovery carry their cause only as text.
        let text = format!("{} {error}", error.code().unwrap_or_default()).to_ascii_lowercase();
        let says = |causes: &[&str]| causes.iter().any(|cause| text.contains(cause));
        if says(&["noauth", "wrongpass", "authentication"]) {
            Self::Credentials(error)
        } else if says(&["noperm", "acl failure", "user executing the script"]) {
            Self::Permission(error)
        } else if says(&["maxmemory"]) {
            Self::OutOfMemory(error)
        } else if says(&["read only replica"]) {
            Self::ReadOnly
        } else if says(&["certificate", "private key", "unknownca"]) {
            Self::Tls(error)
        } else if error.kind() == ErrorKind::InvalidClientConfig
            || error.kind() == ErrorKind::Server(ServerErrorKind::Moved)
            || says(&["unknown command", "cluster support disabled", "db index"])
        {
            Self::Mismatch(error)
        } else {
            Self::Other(error)
        }
    }
}
