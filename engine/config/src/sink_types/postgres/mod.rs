//! `type: postgres`: one row per event in an inbox table.

pub(super) mod hosts;
mod parameters;

use ankusa_net::client::Checks;

use self::parameters::Parameters;
use super::server::Server;
use super::{Broker, Registration, SinkType, Transport};
use crate::areas::broker_sinks::BrokerSinkConfig;
use crate::areas::dedupe_key::ignores_mismatch;
use crate::key::Key;
use crate::problem::Fault;
use crate::text::{self, Rule};
use crate::values::Reader;
use crate::{DispatchConfig, Secret, SinkKind};

const NAMES: &[&str] = &["postgres"];

/// IMPORTANT: the name becomes part of the SQL text.
static TABLE: Rule = text::rule(
    "a table name of letters, digits and _, optionally after a schema and a dot",
    "",
    |name| {
        let is_valid = |part: &str| part.len() < 64 && text::is_name(part) && !part.contains('-');
        name.splitn(2, '.').all(is_valid).then_some(()).ok_or("")
    },
);

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::text("sources.*.sinks.#.table", &TABLE, "The [inbox table](../guides/queues.md#postgresql). The name is case-sensitive. The node never creates it.").or("ankusa_inbox").types(NAMES).live(),
    ],
    shared_keys: &["url", "tls", "timeout_ms", "key_from", "max_record_bytes"],
    read,
};

#[derive(Clone, Debug)]
pub struct Postgres {
    pub server: Server,
    /// The hosts after the first. They differ from it only in their address.
    pub others: Vec<Server>,
    pub parameters: Parameters,
    /// Whether a row with the hook's idempotency key and another body fails the delivery.
    pub compares_bodies: bool,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let urls = r.text_opt("url").and_then(|url| {
        hosts::split(&url)
            .map_err(|error| r.fault("url", Fault::Rule(error.to_string())))
            .ok()
    });
    let mut urls = urls.into_iter().flatten();
    let (server, parameters) = read_host(r, urls.next());
    let others = urls.map(|url| read_host(r, Some(url)).0).collect();
    BrokerSinkConfig::read(
        r,
        dispatch,
        Postgres {
            server,
            others,
            parameters,
            // A transform can give one event different bodies, for example by reading a header.
            compares_bodies: !r.has("transform") && !ignores_mismatch(&source_of(r)),
        },
        r.text("table"),
    )
    .into_kind()
}

/// A reader at the map that has the list with this sink.
fn source_of<'a>(sink: &Reader<'a>) -> Reader<'a> {
    let owner = |path: &str| path[..path.rfind(".sinks").unwrap_or(0)].to_owned();
    Reader {
        values: sink.values,
        path: owner(&sink.path),
        pattern: owner(&sink.pattern),
    }
}

fn read_host(r: &Reader<'_>, url: Option<String>) -> (Server, Parameters) {
    let schemes = [("postgres", 5432, false), ("postgresql", 5432, false)];
    let mut parameters = Parameters::default();
    let mut server = Server::read_url(r, url, &schemes, |query, server| {
        if let Err(error) = parameters.read(query, server, r.values.is_managed) {
            r.fault("url", Fault::Rule(error.to_string()));
        }
        Ok(())
    });
    parameters.is_plain |= !r.at("tls").boolean("enabled");
    if !server.uses_tls {
        server.checks = Checks::Nothing;
    }
    if server.user.is_empty() && !server.address.is_empty() {
        r.fault("url", Fault::Rule("needs a user name".into()));
    }
    (server, parameters)
}

impl Postgres {
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.server).chain(&self.others)
    }
}

impl SinkType for Postgres {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.server.secrets()
    }

    fn addresses(&self) -> Vec<&str> {
        self.servers()
            .map(|server| server.address.as_str())
            .collect()
    }

    fn inbox<'a>(&'a self, table: &'a str) -> Option<[&'a str; 3]> {
        let Server {
            address,
            path,
            user,
            ..
        } = &self.server;
        let database = if path.is_empty() { user } else { path };
        Some([
            address,
            database,
            table.strip_prefix("public.").unwrap_or(table),
        ])
    }

    fn ignored_parameters(&self) -> &[String] {
        &self.parameters.ignored
    }

    fn has_raw_body(&self) -> bool {
        true
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Client(Broker::Postgres(self))
    }
}
