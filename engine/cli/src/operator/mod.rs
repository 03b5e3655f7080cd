//! The commands that query or control a running node through its admin API.

mod backfill;
mod cancel;
pub(super) mod console;
pub(super) mod dlq;
mod events;
pub(super) mod filters;
pub(super) mod hook;
mod hook_view;
pub(super) mod node;
pub(super) mod problems;
pub(super) mod quarantine;
mod removal;
pub(super) mod replay;
mod replay_checks;
pub(super) mod report;
mod requests;
mod search;
pub(super) mod sink;
mod sink_test;
pub(super) mod source;
mod source_edit;
pub(super) mod status;
mod stranded;
mod tenant;

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use ankusa_api::{Names, Status, to_value};
use ankusa_config::Config;
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use clap::Args;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::requests::Query;
use super::admin_client::{CallError, Response, call_json, without_nulls};
use super::output::{safe_json, suggestion};

pub(super) use filters::ask;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Format {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Shorten long keys as for a terminal, even if the output is piped
    #[arg(long, conflicts_with = "json")]
    table: bool,
}

impl Format {
    /// A dedupe key in a list. For a terminal, a long one is cut after the provider's id.
    fn key(self, key: Option<&str>) -> String {
        const CHARS_MAX: usize = 40;
        let key = super::output::text(key);
        match key
            .char_indices()
            .nth(CHARS_MAX)
            .filter(|_| self.table || io::stdout().is_terminal())
        {
            Some((end, _)) => format!("{}…", &key[..end]),
            None => key,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The verdict of a check. `is_shown` if the reader of standard error has seen it already.
    #[error("{summary}")]
    Check {
        summary: String,
        is_pending: bool,
        is_shown: bool,
    },
    #[error(transparent)]
    Admin(#[from] CallError),
    #[error(transparent)]
    SinkTest(#[from] sink_test::TestError),
    #[error(transparent)]
    Apply(#[from] source::ApplyError),
    #[error(transparent)]
    Add(#[from] super::init::InitError),
    #[error(transparent)]
    Node(#[from] node::NodeError),
    #[error("{0}")]
    Usage(&'static str),
    #[error("{0}")]
    Failed(&'static str),
    #[error(
        "the node has no hook {0} and no record of it: whether it was delivered, purged or never received is unknown. If this is the provider's id, use `ankusa hook find --key {0}`"
    )]
    NoHook(String),
    #[error("{0} been rejected, erased or expired, or the source may have no dedupe setting")]
    NoKey(&'static str),
    #[error(
        "nothing was changed, because {0} would not be delivered; wait for the deliveries, or add --dead-letter"
    )]
    Waiting(String),
    #[error("{0}; wait for them, or add --dead-letter")]
    HasDeliveries(String),
    #[error("nothing was done: {0}")]
    SeveralTenants(String),
    #[error("the purge stopped after deleting at least {0}; run it again to finish: {1}")]
    PartialPurge(u64, CallError),
    #[error("some deliveries may not be cancelled; run the command again: {0}")]
    PartialCancel(CallError),
    #[error(
        "some attempts are still running. If the node restarts before they end, run the command again"
    )]
    StillRunning,
}

/// The members that all lists have.
#[derive(Deserialize)]
struct List<T> {
    #[serde(default = "Vec::new")]
    items: Vec<T>,
    next: Option<String>,
}

/// What a command works with: the node's address and standard output.
pub(super) struct Context<'a> {
    config: &'a Config,
    out: &'a mut dyn Write,
}

/// Runs a command, prints its failure if it has one, and returns its exit code.
pub(super) fn run<A>(
    config: Result<Config, Exit>,
    out: &mut dyn Write,
    command: impl FnOnce(&mut Context<'_>, A) -> Result<(), Failure>,
    args: A,
) -> io::Result<Exit> {
    let config = match &config {
        Ok(config) => config,
        Err(exit) => return Ok(*exit),
    };
    match command(&mut Context { config, out }, args) {
        Ok(()) => Ok(Exit::Ok),
        Err(Failure::Io(error)) => Err(error),
        Err(failure) => {
            if !matches!(failure, Failure::Check { is_shown: true, .. }) {
                eprintln!("ankusa: {}", config.in_commands(&failure.to_string()));
            }
            Ok(match failure {
                Failure::Usage(_) | Failure::SeveralTenants(_) => Exit::Usage,
                Failure::NoHook(_) | Failure::NoKey(_) if super::scope::is_partial() => {
                    Exit::Partial
                }
                Failure::Check {
                    is_pending: true, ..
                }
                | Failure::StillRunning => Exit::Partial,
                _ => Exit::Failure,
            })
        }
    }
}

impl Context<'_> {
    /// Calls the admin API. The members of `parameters` that are not null become the query of a GET
    /// or DELETE, and otherwise the body.
    fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        parameters: impl Serialize,
    ) -> Result<Response<T>, CallError> {
        Response::parse(self.call_json(method, path, &to_value(parameters))?)
    }

    fn call_json(&self, method: &str, path: &str, parameters: &Value) -> Result<Value, CallError> {
        let given = without_nulls(parameters);
        let pairs = given
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, value)| {
                (
                    name,
                    value
                        .as_str()
                        .map_or_else(|| value.to_string(), str::to_owned),
                )
            });
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs)
            .finish();
        match method {
            "GET" | "DELETE" => {
                let target = format!("{path}?{query}");
                call_json(self.config, method, target.trim_end_matches('?'), None)
            }
            _ => call_json(self.config, method, path, Some(&given)),
        }
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Response<T>, CallError> {
        self.call("GET", path, ())
    }

    /// Reads pages until there are `limit` items or no more. A filtered page can be short.
    fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        mut query: Query,
        page: &filters::Page,
    ) -> Result<Response<List<T>>, CallError> {
        let _progress = super::progress::Progress::new("listing");
        let (limit, mut all) = (usize::from(page.limit), Vec::new());
        query.cursor = page.cursor.clone();
        loop {
            query.limit = Some(limit - all.len());
            let mut json = self.call_json("GET", path, &to_value(&query))?;
            let List::<Value> { items, next } = List::deserialize(&json)?;
            all.extend(items);
            if all.len() >= limit || next.is_none() {
                json["items"] = all.into();
                return Response::parse(json);
            }
            query.cursor = next;
        }
    }

    /// Prints `value` with `--json`, and otherwise `text`, which must be escaped already.
    fn print(&mut self, format: Format, value: &Value, text: impl Display) -> Result<(), Failure> {
        match format.json {
            true => writeln!(self.out, "{}", safe_json(value))?,
            false => writeln!(self.out, "{text}")?,
        }
        Ok(())
    }

    /// Prints a list. An empty one may be due to a mistyped name, which gets a warning.
    fn print_list<T>(
        &mut self,
        format: Format,
        page: &Response<List<T>>,
        names: &Names,
        table: String,
    ) -> Result<(), Failure> {
        if page.items.is_empty() {
            self.warn_if_unknown(names);
            return self.print(format, &page.json, "None found.");
        }
        self.print(format, &page.json, table)?;
        self.note_tenants(names);
        if let Some(next) = page.next.as_ref().filter(|_| !format.json) {
            eprintln!(
                "\nFor the next page, add --cursor {}",
                next.escape_default()
            );
        }
        Ok(())
    }

    fn warn_if_unknown(&self, names: &Names) {
        let Ok(status) = self.get::<Status>("/v1/status") else {
            return;
        };
        for (index, option) in ["tenant", "source", "sink"].into_iter().enumerate() {
            let sinks = || status.sinks.iter().map(|sink| sink.names());
            let known = || sinks().map(|id| [id.tenant, id.source, id.sink][index]);
            if let Some(name) = names.parts()[index]
                && status.sinks_total == status.sinks.len()
                && !known().any(|known| known == name)
            {
                let hint = suggestion(name, known()).unwrap_or_default();
                eprintln!("warning: --{option} {name} matches no configured sink{hint}");
            }
        }
    }
}
