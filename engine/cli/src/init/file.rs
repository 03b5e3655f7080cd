//! The text of the configuration that `init` writes.

use std::net::ToSocketAddrs;
use std::path::Path;

use ankusa_config::egress::{AddressClass, classify};
use ankusa_config::{UrlHost, parse_url};

use super::chat::Chat;
use super::kafka_login::Login;
use super::secrets::{Secrets, reference, require, variable};
use super::{Destination, InitArgs, InitError, SourceArgs, pull_port};
use crate::service::HOME;

/// Where the node reads the values that it shares with the provider.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Values {
    Environment,
    /// Beside the configuration, and named after the source.
    Files,
}

pub(super) struct Lines(pub(super) String);

impl Lines {
    /// Adds a constant line, and aligns its comment.
    pub(super) fn fixed(&mut self, line: &'static str) {
        let (setting, comment) = line.split_once(" # ").unwrap_or((line, ""));
        self.add(setting, comment);
    }

    pub(super) fn add(&mut self, setting: &str, comment: &str) {
        self.0 += &match comment {
            "" => format!("{setting}\n"),
            _ => format!("{setting:<34} # {comment}\n"),
        };
    }
}

pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The text for `file`. Adds the files to which it refers to `secrets`.
pub(super) fn configuration(
    file: &Path,
    args: &InitArgs,
    secrets: &mut Secrets,
) -> Result<String, InitError> {
    let is_system = args.system.system;
    let values = if is_system {
        Values::Files
    } else {
        Values::Environment
    };
    if matches!(&args.options.to, Some(Destination::Kafka(sink)) if args.dual.is_intake_topic(sink))
    {
        return Err(InitError::SameTopic);
    }
    let has_brokers = args.dual.kafka.is_some() || args.options.has_kafka_sink();
    let login = args
        .options
        .login
        .resolve(has_brokers, file, values, secrets)?;
    let mut lines = Lines("# `ankusa config-reference` describes every key.\n".into());
    let mut mode = "";
    let mut node = String::new();
    let mut signing_key = String::new();
    if args.dual.is_on() {
        args.dual.check(file)?;
        signing_key = secrets.generate(&file.with_extension("signing-key"), "")?;
        mode = "type: dual, ";
        node += &format!("name: {}, ", quoted(&args.dual.node_id()));
    }
    if is_system {
        node += &format!("data_dir: {HOME}, ");
    }
    lines.add(
        &format!("node: {{ {node}cores: {} }}", args.cores),
        "the default is every CPU",
    );
    let segment = args.segment_mib();
    lines.add(
        &format!("wal: {{ {mode}segment_bytes: {segment}MiB }}"),
        "a segment must hold the largest body",
    );
    args.system
        .write_http(&mut lines, args.lowered_body_bytes(), secrets)?;
    if is_system {
        let token = secrets.generate(&file.with_extension("admin-token"), "")?;
        lines.add(&format!("admin: {{ token: {token} }}"), "");
    }
    lines.fixed("dispatch:");
    lines.fixed("  concurrency: auto # follows each consumer's response time");
    args.dual
        .write(&mut lines, &signing_key, args.record_bytes(), &login);
    if is_system && args.dual.is_on() {
        lines.fixed("  configuration: true # stores this file and its secrets, encrypted");
    }
    lines.fixed("archive: # keeps bodies, so that hooks can be shown and resent");
    let store = args.dual.store("archive");
    let data_dir = if is_system { HOME } else { "./data" };
    let store = store.unwrap_or_else(|| format!("{{ type: local, root: {data_dir}/archive }}"));
    lines.add(&format!("  store: {store}"), "");
    lines.fixed("  retention_days: 7");
    if args.dual.store("archive").is_none() {
        lines.fixed("  evict_delivered: true # frees delivered hooks before the disk is full");
    }
    let handler = args.options.handler_url();
    let mut hosts = Vec::from_iter(handler.and_then(|url| private_host(url, is_system)));
    if let Some(url) = &args.notify {
        let url = notifications(&mut lines, file, url.clone(), secrets)?;
        hosts.extend(private_host(&url, is_system));
    }
    lines.fixed("egress:");
    lines.fixed("  managed_allow: [] # sources created through the API reach no private address");
    hosts.dedup();
    let off = if hosts.is_empty() { "# " } else { "" };
    lines.add(
        &format!("  {off}allow: [{}]", hosts.join(", ")),
        "hosts that may have a private address or plain HTTP",
    );
    if args.options.has_pull_sink() {
        lines.add(
            &format!("pull: {{ port: {} }}", pull_port::PORT),
            "for `ankusa listen` and SQS clients",
        );
    }
    lines.fixed("sources:");
    Ok(lines.0 + &source(file, args.source(), &args.options, values, &login, secrets)?)
}

/// Adds `lifecycle`, and returns the URL of the chat.
fn notifications(
    lines: &mut Lines,
    file: &Path,
    url: Option<String>,
    secrets: &mut Secrets,
) -> Result<String, InitError> {
    let path = file.with_extension("notify-url");
    let url = secrets.add(&path, url.or(variable("NOTIFY_URL")), || {
        require("NOTIFY_URL")
    })?;
    let chat = Chat::of(&parse_url(&url).map_err(InitError::Notify)?);
    lines.fixed("lifecycle: # posts the problems of `ankusa status`");
    lines.add(&chat.sinks(), "");
    lines.add(&format!("      url: {}", reference(&path)?), "");
    Ok(url)
}

/// The quoted host of `url`, if it needs an entry in `egress.allow`. With `resolves`, a name is looked up.
pub(super) fn private_host(url: &str, resolves: bool) -> Option<String> {
    let url = parse_url(url).ok()?;
    let name = match &url.host {
        UrlHost::Ip(ip) => return Some(quoted(&ip.to_string())),
        UrlHost::Name(name) => name.as_str(),
    };
    let is_private = || {
        let mut addresses = (name, url.port).to_socket_addrs().into_iter().flatten();
        addresses.any(|address| classify(address.ip()) != AddressClass::Global)
    };
    (!url.https || name == "localhost" || (resolves && is_private())).then(|| quoted(name))
}

/// An entry of `sources` in `file`.
pub(super) fn source(
    file: &Path,
    source: &str,
    args: &SourceArgs,
    values: Values,
    login: &Login,
    secrets: &mut Secrets,
) -> Result<String, InitError> {
    if args.sign_as.is_some() && !args.is_signed() {
        return Err(InitError::SignAs);
    }
    if args.handler_public_url.is_some() && args.handler_url().is_none() {
        return Err(InitError::PublicUrl);
    }
    let (base, output) = match values {
        Values::Environment => (file.to_path_buf(), "delivered"),
        Values::Files => (file.with_file_name(source), source),
    };
    let mut lines = Lines(String::new());
    lines.add(
        &format!("  {}:", quoted(source)),
        &format!("POST /webhooks/{source}"),
    );
    match args.sender.verify {
        Some(scheme) => args.sender.write_source(scheme, &mut lines)?,
        None => lines.add(
            &format!("    provider: {}", args.provider()),
            "sets the verification, dedupe key and response",
        ),
    }
    for (key, name) in args.variables() {
        let setting = match args.sender.secret_key() {
            Some(in_verify) => format!("      {in_verify}"),
            None => format!("    {key}"),
        };
        if values == Values::Environment {
            lines.add(
                &format!("{setting}: \"${{{name}}}\""),
                "read from the environment",
            );
        } else {
            let path = secrets.add_shared(&base, key, &name)?;
            lines.add(&format!("{setting}: {}", reference(&path)?), "");
        }
    }
    super::handler::write_source(&mut lines, args);
    if let Some(expression) = &args.order_by {
        lines.add(
            &format!("    group_by: {}", quoted(expression)),
            "hooks with the same value form a group",
        );
    }
    sink(&mut lines, args, output, login);
    if args.has_sink_secret() {
        let secret = secrets.generate(&base.with_extension("sink-secret"), "whsec_")?;
        lines.add(&format!("        secret: {secret}"), "");
    }
    super::request::write_sink(&mut lines, args);
    super::handler::write_sink(&mut lines, args);
    Ok(lines.0)
}

/// `output` names the file that gets the hooks without `--to`.
fn sink(lines: &mut Lines, args: &SourceArgs, output: &str, login: &Login) {
    lines.fixed("    sinks:");
    let (kind, url, comment) = match &args.to {
        None => {
            let order = args.order_by.as_ref().map_or("", |_| ", ordered: true");
            return lines.add(
                &format!("      - {{ type: file, path: ./{output}.ndjson{order} }}"),
                "",
            );
        }
        Some(Destination::Http(handler)) => {
            ("http", Some(&handler.url), "retries failed deliveries")
        }
        Some(Destination::Postgres(url)) => {
            ("postgres", Some(url), "inserts into the table ankusa_inbox")
        }
        Some(Destination::Kafka(_)) => ("kafka", None, "publishes one record per hook"),
        Some(Destination::Pull) => ("pull", None, "keeps hooks until a consumer fetches them"),
    };
    lines.fixed("      - name: app");
    lines.add(&format!("        type: {kind}"), comment);
    if let Some(url) = url {
        lines.add(&format!("        url: {}", quoted(url)), "");
    }
    if let Some(Destination::Kafka(topic)) = &args.to {
        topic.write_sink(lines, args.order_by.as_deref(), login);
    }
    if args.order_by.is_some() {
        lines.fixed("        ordered: true # one hook of a group at a time");
    }
    if args.sign_as.is_some() && args.has_shared_secret() {
        lines.fixed("        sign_as: provider # your handler verifies as it does today");
    } else if args.forwards_signature() && !args.has_sink_secret() {
        lines
            .fixed("        allow_unsigned: true # your handler gets the provider's own signature");
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: InitArgs,
    }

    #[test]
    fn the_service_has_a_pull_port_only_for_a_pull_sink() -> Result<(), InitError> {
        let dir = tempfile::tempdir()?;
        for (to, has_port) in [("pull", true), ("http://127.0.0.1:9/", false)] {
            let line = Line::parse_from(["init", "--system", "--verify", "none", "--to", to]);
            let yaml = configuration(
                &dir.path().join("ankusa.yml"),
                &line.args,
                &mut Secrets::default(),
            )?;
            assert_eq!(yaml.contains("\npull: { port: 4003 }"), has_port, "{yaml}");
        }
        Ok(())
    }
}
