//! `send`: posts a signed test hook to a source of the running node.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use ankusa_api::{Tenants, to_value};
use ankusa_config::Config;
use ankusa_operations::test_hook::{self, Options, Sent, header};
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use base64::Engine as _;
use clap::Args;
use serde_json::json;

use super::admin_client::{CallError, call};
use super::output::{fields, safe_json, suggestion, text};

/// The highest body limit that a source can have.
const BODY_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// A source in the configuration file, or a managed source
    #[arg(long, value_parser = super::args::name)]
    source: String,
    /// The tenant that the source must belong to
    #[arg(long, value_parser = super::args::name)]
    tenant: Option<String>,
    /// The body: text, @FILE, or @- for standard input [default: a small test event]
    #[arg(long, short)]
    data: Option<String>,
    /// The event id to put in the source's dedupe field. Without it, a new id is used, except that
    /// none is added to the body from --data
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// The event type. Without it, ankusa.test is used, except that none is added to the body from --data
    #[arg(long = "type", value_name = "TYPE")]
    event_type: Option<String>,
    /// An extra header; may be repeated
    #[arg(long, short = 'H', value_name = "NAME: VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("the configuration file has no source {name}{}; {node}", hint.as_deref().unwrap_or("; pass the node's file with --config"))]
    NoSource {
        name: String,
        hint: Option<String>,
        node: String,
    },
    #[error("the source {name} of the configuration file belongs to the tenant {tenant}; {node}")]
    OtherTenant {
        name: String,
        tenant: String,
        node: String,
    },
    #[error("several tenants have a source {0}; name one with --tenant")]
    SeveralTenants(String),
    #[error("cannot read {0}: {1}")]
    Read(String, io::Error),
    #[error(transparent)]
    Admin(#[from] CallError),
    #[error(transparent)]
    Hook(#[from] test_hook::SendError),
}

impl SendArgs {
    /// The parts of the configuration that must be valid. Other secrets need not be available.
    pub(super) fn parts(&self) -> Vec<String> {
        let keys = [
            "verify",
            "secret",
            "username",
            "provider",
            "tenant",
            "dedupe",
            "event_type",
            "methods",
            "public_url",
        ];
        keys.iter()
            .map(|key| format!("sources.{}.{key}", self.source))
            .chain(["http".into()])
            .collect()
    }
}

/// `admin` loads the settings of the admin port, which only a managed source needs.
pub(super) fn run(
    config: &Config,
    admin: impl FnOnce() -> Option<Config>,
    args: &SendArgs,
    out: &mut impl Write,
) -> io::Result<Exit> {
    if let Some(data) = &args.data {
        warn_if_file_name(data);
    }
    let sent = match send(config, admin, args) {
        Ok(sent) => to_value(sent),
        Err(error) => {
            eprintln!("ankusa: {error}");
            return Ok(Exit::Failure);
        }
    };
    let labels = [
        ("Tenant", "tenant"),
        ("Status", "status"),
        ("Hook", "id"),
        ("Key", "dedupe_key"),
        ("Response", "response"),
    ];
    match args.json {
        true => writeln!(out, "{}", safe_json(&sent))?,
        false => writeln!(
            out,
            "{}",
            fields(labels.map(|(label, name)| (label, text(&sent[name]))))
        )?,
    }
    if sent["unsigned"] == true {
        eprintln!(
            "warning: only an admin's test hook has the provider's signature; a handler that checks it will refuse this one"
        );
    }
    if sent["accepted"] == true {
        return Ok(Exit::Ok);
    }
    // The node itself never redirects.
    if let Some(300..400) = sent["status"].as_u64() {
        eprintln!(
            "ankusa: the hook was stored, and your handler answered with a redirect. If that is a success, the sink's success_when must say so, or the hook may be retried"
        );
        return Ok(Exit::Failure);
    }
    let next_step = config.in_commands(next_step(sent["status"].as_u64()));
    eprintln!("ankusa: the hook was not accepted. {next_step}");
    Ok(Exit::Failure)
}

pub(super) fn warn_if_file_name(data: &str) {
    if Path::new(data).is_file() {
        eprintln!(
            "warning: the body is the text \"{data}\"; to send that file, use --data @{data}"
        );
    }
}

fn next_step(status: Option<u64>) -> &'static str {
    match status {
        Some(500..) => "Run `ankusa status` to find the cause",
        Some(429) => "A rate limit or the tenant's backlog quota is reached",
        Some(413) => "The body is too large; the node's log names the limit that applies",
        Some(409) => "A hook with the same key is being committed; try again",
        _ => {
            "If the configuration file has changed, reload the node. For a decision, the response may be your handler's"
        }
    }
}

fn send(
    config: &Config,
    admin: impl FnOnce() -> Option<Config>,
    args: &SendArgs,
) -> Result<Sent, SendError> {
    let data = args
        .data
        .as_ref()
        .map(|data| read(data).map_err(|error| SendError::Read(data.clone(), error)));
    let options = Options {
        data: data.transpose()?,
        key: args.key.clone(),
        event_type: args.event_type.clone(),
        headers: args.header.clone(),
    };
    if config.client().url.is_some() {
        return send_managed(config, args, &options);
    }
    let name = args.source.clone();
    let in_file = config.catalog().in_file.iter().find(|s| s.name == name);
    if let Some(source) = in_file.filter(|s| args.tenant.as_ref().is_none_or(|t| *t == s.tenant)) {
        return Ok(test_hook::send(config, source, &options)?);
    }
    let node = match admin().map(|admin| send_managed(&admin, args, &options)) {
        Some(Err(SendError::Admin(CallError::Refused { status: 404, .. }))) => {
            "the node has no such managed source".into()
        }
        Some(Err(SendError::Admin(error @ CallError::Unreachable(..)))) => error.to_string(),
        Some(result) => return result,
        None => "a managed source needs the admin settings".into(),
    };
    let known = config.sources.iter().map(|source| source.name.as_str());
    Err(match in_file {
        Some(source) => SendError::OtherTenant {
            name,
            tenant: source.tenant.clone(),
            node,
        },
        None => SendError::NoSource {
            hint: suggestion(&name, known),
            name,
            node,
        },
    })
}

fn send_managed(admin: &Config, args: &SendArgs, options: &Options) -> Result<Sent, SendError> {
    let tenant = match &args.tenant {
        Some(tenant) => tenant.clone(),
        None => {
            let mut tenants = call::<Tenants>(
                admin,
                "GET",
                &format!("/v1/tenants?source={}", args.source),
                None,
            )?
            .body
            .items;
            tenants.retain(|tenant| tenant.configured);
            if tenants.len() > 1 {
                return Err(SendError::SeveralTenants(args.source.clone()));
            }
            tenants
                .pop()
                .map_or_else(|| "default".into(), |only| only.tenant)
        }
    };
    let headers = options
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}"));
    let mut body = json!({ "headers": Vec::from_iter(headers) });
    if let Some(data) = &options.data {
        body["body_base64"] = base64::prelude::BASE64_STANDARD.encode(data).into();
    }
    if let Some(key) = &options.key {
        body["key"] = key.as_str().into();
    }
    if let Some(event_type) = &options.event_type {
        body["event_type"] = event_type.as_str().into();
    }
    let path = format!("/v1/tenants/{tenant}/sources/{}/test-hooks", args.source);
    Ok(call::<Sent>(admin, "POST", &path, Some(&body))?.body)
}

pub(super) fn read(data: &str) -> io::Result<Vec<u8>> {
    let input: Box<dyn Read> = match data.strip_prefix('@') {
        None => return Ok(data.into()),
        Some("-") => Box::new(io::stdin()),
        Some(path) => Box::new(File::open(path)?),
    };
    let mut body = Vec::new();
    if input.take(BODY_BYTES_MAX + 1).read_to_end(&mut body)? as u64 > BODY_BYTES_MAX {
        return Err(io::Error::other("it is larger than 64 MiB"));
    }
    Ok(body)
}
