//! The query of a PostgreSQL URL. The library parses the parameters that it knows.

use std::error::Error as _;
use std::io;

use ankusa_net::client::Checks;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslNegotiation};

use crate::Secret;
use crate::areas::delivery::read_pem;
use crate::sink_types::server::Server;

/// In the order of `Server::pem`.
const FILES: [&str; 3] = ["sslrootcert", "sslcert", "sslkey"];

/// These change neither where rows go nor how the connection is protected.
#[rustfmt::skip]
const IGNORED: &[&str] = &[
    "client_encoding", "fallback_application_name", "keepalives", "keepalives_count", "keepalives_idle",
    "keepalives_interval", "keepalives_retries", "load_balance_hosts", "sslcompression", "sslsni", "tcp_user_timeout",
    // For other drivers and their pools.
    "connection_limit", "pgbouncer", "pool_timeout", "socket_timeout", "statement_cache_size", "supa", "uselibpqcompat",
];

#[derive(Clone, Debug)]
pub struct Parameters {
    pub config: Config,
    /// TLS is not tried, unless a setting requires it.
    pub is_plain: bool,
    /// TLS starts without a request for it.
    pub is_direct: bool,
    pub ignored: Vec<String>,
}

/// No text has a value, which may be secret.
#[derive(Debug, thiserror::Error)]
pub(in crate::sink_types) enum ParameterError {
    #[error("sslmode must be disable, allow, prefer, require, verify-ca or verify-full")]
    Mode,
    #[error("the parameter {0} is not supported; name the hosts before the database")]
    Address(String),
    #[error(
        "needs 1 to {} TCP hosts, and one port or a port for each",
        super::hosts::HOSTS_MAX
    )]
    Hosts,
    #[error("target_session_attrs must be any, read-write or primary, because the sink writes")]
    ReadOnly,
    #[error("{0}: file paths are allowed only in the configuration file")]
    Managed(&'static str),
    #[error("cannot read the file of {0}: {1}")]
    File(&'static str, io::Error),
    #[error("sslmode is disable, but another parameter requires TLS")]
    Conflict,
    #[error(
        "a parameter is invalid, or special characters in the password are not percent-encoded"
    )]
    Unencoded,
    #[error("{}", .0.source().map(ToString::to_string).unwrap_or_default())]
    Library(tokio_postgres::Error),
}

impl Default for Parameters {
    fn default() -> Parameters {
        let mut config = Config::new();
        // Channel binding fails behind a proxy that terminates TLS.
        config.channel_binding(ChannelBinding::Disable);
        Parameters {
            config,
            is_plain: false,
            is_direct: false,
            ignored: Vec::new(),
        }
    }
}

impl Parameters {
    pub(super) fn read(
        &mut self,
        query: &str,
        server: &mut Server,
        is_managed: bool,
    ) -> Result<(), ParameterError> {
        let (mut mode, mut others) = (
            "prefer".to_owned(),
            "postgres://?channel_binding=disable".to_owned(),
        );
        let decode = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or(ParameterError::Unencoded)?;
            let (name, value) = (decode(name), decode(value));
            match (&*name, &*value) {
                ("sslmode", _) => mode = value.to_string(),
                ("ssl", "true") | ("sslrootcert", "system") => server.uses_tls = true,
                ("user", user) => server.user = user.into(),
                ("password", password) => server.password = Some(Secret::from(password)),
                ("dbname", database) => server.path = database.into(),
                ("hostaddr", _) => {
                    return Err(ParameterError::Address(name.to_string()));
                }
                // `hosts` has applied the first two. The sink always chooses a host that accepts writes.
                ("host" | "port", _)
                | ("target_session_attrs", "any" | "read-write" | "primary")
                | ("gssencmode", "disable" | "prefer") => {}
                ("target_session_attrs", _) => return Err(ParameterError::ReadOnly),
                both @ (name, _) if IGNORED.contains(&name) || both == ("schema", "public") => {
                    self.ignored.push(name.into())
                }
                (name, path) => match FILES.iter().position(|file| *file == name) {
                    Some(index) if is_managed => return Err(ParameterError::Managed(FILES[index])),
                    Some(index) => {
                        let pem = read_pem(path)
                            .map_err(|error| ParameterError::File(FILES[index], error))?;
                        (server.pem[index], server.uses_tls) = (Some(pem), true);
                    }
                    // The library takes all before an @ for the user.
                    None => others.extend(["&", &pair.replace('@', "%40")]),
                },
            }
        }
        self.config = others
            .parse::<Config>()
            .map_err(|error| match query.contains('@') {
                true => ParameterError::Unencoded,
                false => ParameterError::Library(error),
            })?;
        self.is_direct = self.config.get_ssl_negotiation() == SslNegotiation::Direct;
        server.uses_tls |= self.is_direct;
        match &*mode {
            "disable" if server.uses_tls => return Err(ParameterError::Conflict),
            "disable" => self.is_plain = true,
            "allow" | "prefer" => {}
            // Only with `sslrootcert`: configurations with `tls.ca` rely on the check of the name.
            "verify-ca" if server.pem[0].is_some() => server.checks = Checks::WithoutName,
            "require" | "verify-ca" | "verify-full" => server.uses_tls = true,
            _ => return Err(ParameterError::Mode),
        }
        Ok(())
    }
}
