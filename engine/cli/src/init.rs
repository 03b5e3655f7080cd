//! `init`: writes a first configuration for one provider. It never replaces a file that the user has edited.

pub(super) mod add;
mod changes;
mod chat;
pub(super) mod config_command;
mod discarded;
mod dual;
mod file;
mod handler;
mod host;
mod kafka_login;
mod listeners;
mod other_nodes;
mod pull;
mod pull_port;
pub(super) mod rehearse;
mod request;
mod secrets;
mod sender;
mod sizes;
pub(super) mod source_change;
mod stored;
mod system;
mod topic;
pub(super) mod update;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use ankusa_config::{Config, ConfigError, DEFAULT_FILE, FILE_VARIABLE, Routing, providers};
use ankusa_operations::test_hook::transport::local_address;
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::names::shell_word;
use clap::Args;

use self::changes::{Access, Changes};
use super::admin_client::CallError;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    options: SourceArgs,
    /// The name of the source, which is part of its URL [default: the provider's name, or sender]
    #[arg(long, value_parser = super::args::name)]
    source: Option<String>,
    /// Send problems to this webhook of Slack, Discord, Teams or a chat that is compatible with Slack. Without a value, it comes from $NOTIFY_URL or a prompt
    #[arg(long, value_name = "URL")]
    notify: Option<Option<String>>,
    /// The number of cores. Each adds a permanent shard to the store
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    cores: u16,
    #[command(flatten)]
    system: system::SystemArgs,
    #[command(flatten)]
    dual: dual::DualArgs,
    #[command(flatten)]
    host: host::HostArgs,
}

#[derive(Debug, Args)]
struct SourceArgs {
    /// The preset for the sender of the hooks. For any other sender, use --verify
    #[arg(long, value_name = "NAME", value_parser = sender::PresetParser)]
    #[arg(default_value = "standard_webhooks")]
    provider: Option<String>,
    #[command(flatten)]
    sender: sender::SenderArgs,
    /// The URL of your application, a postgres:// URL, kafka://HOST:PORT/TOPIC, or `pull` for `ankusa listen` [default: append to a file in the node's directory]
    #[arg(long, value_name = "URL", value_parser = destination)]
    to: Option<Destination>,
    /// Sign deliveries as the provider does, or else forward its signature, so that your handler needs no change
    #[arg(long, value_name = "SCHEME", value_parser = ["provider"], requires = "to")]
    sign_as: Option<String>,
    /// The URL at which the provider has called your handler so far. The handler then sees that host name and scheme
    #[arg(long, value_name = "URL", value_parser = request::HandlerUrl::parse, requires = "to")]
    handler_public_url: Option<request::HandlerUrl>,
    /// Deliver the hooks for which this expression has the same value in the order of arrival, such as body.order.id. It also gives the key of a Kafka record
    #[arg(long, value_name = "EXPRESSION", value_parser = group_expression)]
    order_by: Option<String>,
    #[command(flatten)]
    login: kafka_login::LoginArgs,
    /// The source has no shared secret, whatever `provider` implies.
    #[arg(skip)]
    lacks_secret: bool,
}

#[derive(Clone, Debug)]
enum Destination {
    Http(request::HandlerUrl),
    Postgres(String),
    Kafka(topic::Topic),
    Pull,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InitError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
    #[error("{0} exists already, so nothing was written. Name another file with --config")]
    Exists(PathBuf),
    #[error("cannot write {0}: {1}")]
    Write(PathBuf, io::Error),
    #[error("the configuration cannot refer to {0}: the path contains }} or is not UTF-8")]
    Path(PathBuf),
    #[error("the system has no random numbers for a secret")]
    Random,
    #[error("--sign-as needs an HTTP URL or `pull` in --to")]
    SignAs,
    #[error("--handler-public-url needs an HTTP URL in --to")]
    PublicUrl,
    #[error("the options for TLS and SASL need --kafka, or kafka:// in --to")]
    LoginWithoutKafka,
    #[error(
        "a managed source cannot refer to files, so it cannot have --ssl-ca or --ssl-cert. Use --ssl, or a source of the configuration file"
    )]
    ManagedTlsFile,
    #[error("--topic names the intake log, which only nodes can read. Give --to another topic")]
    SameTopic,
    #[error("{0} is not a PEM file. Convert a Java keystore with keytool and openssl")]
    NotPem(PathBuf),
    #[error(
        "nothing was changed, because the brokers failed that check. Correct it, and repeat this command"
    )]
    BrokerCheck,
    #[error("--{0} does not apply to this value of --verify")]
    OtherScheme(&'static str),
    #[error("nothing was changed, because the configuration would be invalid:\n{0}")]
    Invalid(#[from] ConfigError),
    #[error("the URL of --notify is invalid: {0}")]
    Notify(&'static str),
    #[error(
        "{0} is not set. Enter it at the prompt on a terminal, or pass it with --env-file or sudo --preserve-env"
    )]
    Missing(String),
    #[error("{0} has another value than the one given, so nothing was changed. Remove one of them")]
    OtherValue(PathBuf),
    #[error(
        "--system needs systemd and the installed package. Run it with sudo, and without --config"
    )]
    NoService,
    #[error(
        "with --system, --dual needs a bucket, because the service can write only to its data directory"
    )]
    Directory,
    #[error(
        "{DEFAULT_FILE} is edited or in use, so nothing was changed. Add or change a source with `ankusa source`, such as `ankusa source add`, or move the file away to start again"
    )]
    Configured,
    #[error(
        "cannot listen on port {0}: {1}. Nothing was changed. Stop the program that `sudo ss -ltnp sport = {0}` shows; to run behind a web server, omit --domain"
    )]
    Port(u16, io::Error),
    #[error(
        "nothing was changed, because a pull sink needs a port, and {0} is not available: {1}. Set pull.port to a free one, and restart the node"
    )]
    PullPort(u16, io::Error),
    #[error("nothing was changed, because a check as the service user failed:\n{0}")]
    Check(String),
    #[error(
        "the files are written, but the service is not ready. `sudo journalctl -u ankusa` shows the cause"
    )]
    Start,
    #[error(
        "the service is set up, and waits. `sudo systemctl disable --now ankusa` cancels that.\n{0}"
    )]
    Waiting(String),
    #[error(transparent)]
    Store(#[from] ankusa_backup::SetupError),
    #[error("nothing was changed: {0}")]
    Find(#[from] ankusa_fleet::configuration::record::FindError),
    #[error(
        "nothing was changed, because the signing key is wrong. Use the first key of the node's backup.signing_key"
    )]
    WrongKey,
    #[error("nothing was changed, because {0} is a symbolic link or outside the directory")]
    Outside(PathBuf),
    #[error(
        "the store already has a node {0}. Choose another ID with --node-id, or replace that node with --from"
    )]
    NodeExists(String),
    #[error("this host has no route to the fleet's address {0}. Give its own with --address")]
    NoRoute(std::net::IpAddr),
    #[error("cannot listen on {0}: {1}. --address must be an address of this host")]
    Address(std::net::IpAddr, io::Error),
    #[error("this command needs a configuration file with backup.enabled")]
    NoBackups,
    #[error(
        "this command needs systemd and the installed package. Run it with sudo, and without --config"
    )]
    NotInstalled,
    #[error(
        "nothing was changed, because the file already has fleet.shared or admin.tls. Remove them, or add hosts as in docs/operate/fleet.md"
    )]
    OwnFleet,
    #[error("the node has not stored its configuration. `ankusa status` shows the cause")]
    NotStored,
    #[error(
        "nothing was changed, because backup.signing_key is a placeholder, with which anyone could decrypt the stored secrets. Put a random key in front of it, and restart the node"
    )]
    GuessableKey,
    #[error("cancelled; nothing was changed")]
    Cancelled,
    #[error(
        "nothing was changed, because the stored configuration needs other values of {0}. Set them for the node and for this command"
    )]
    Variables(String),
    #[error(
        "nothing was changed, because the node reads another file. If its container mounts only this file, mount the directory instead, and restart the container"
    )]
    NotRead,
    #[error(
        "the files are written, but the service was not started, because the brokers failed the check above.\nCorrect the brokers, or `intake` in {DEFAULT_FILE}. Then run:\n  sudo ankusa doctor && sudo systemctl enable ankusa && sudo systemctl restart ankusa"
    )]
    Brokers,
    #[error(transparent)]
    Rehearsal(#[from] rehearse::RehearsalError),
    #[error("{0}\nThe service keeps running. If an option was wrong, run init again.")]
    Certificate(String),
    #[error(
        "a source of the configuration file is changed on the node's host, with the node's file in --config. `ankusa source apply` creates sources without that file"
    )]
    NoFile,
    #[error("the source {0} exists already; choose another name")]
    SourceExists(String),
    #[error(
        "cannot add to `{0}` as the file has it. Write each of its entries on its own line, without braces around them"
    )]
    Layout(&'static str),
    #[error("nothing was changed: {0}")]
    Node(CallError),
    #[error("nothing was changed: {0}")]
    Change(#[from] source_change::ChangeError),
    #[error("nothing was changed, because {0} was edited meanwhile; run the command again")]
    Edited(PathBuf),
    #[error(
        "nothing was changed, because the file cannot be edited safely, for example where an alias shares a value. Make this edit by hand, and run `ankusa reload`:\n  {}",
        .0.join("\n  ")
    )]
    ByHand(Vec<String>),
}

fn destination(text: &str) -> Result<Destination, &'static str> {
    match text.split_once("://") {
        None if text == "pull" => Ok(Destination::Pull),
        Some(("postgres" | "postgresql", _)) => Ok(Destination::Postgres(text.into())),
        Some(("kafka", rest)) => topic::Topic::parse(rest).map(Destination::Kafka),
        Some((scheme, _)) if !["http", "https"].contains(&&*scheme.to_lowercase()) => Err(
            "the scheme must be http, https, postgres or kafka; add any other sink to the file, as in docs/guides/queues.md",
        ),
        _ => request::HandlerUrl::parse(text).map(Destination::Http),
    }
}

impl InitArgs {
    fn source(&self) -> &str {
        self.source.as_deref().unwrap_or(self.options.provider())
    }
}

fn group_expression(text: &str) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    ankusa_syntax::expression::Expression::compile_key(text)?;
    Ok(text.into())
}

impl SourceArgs {
    /// The name of the preset. With `--verify`, it is one that no preset has.
    fn provider(&self) -> &str {
        match (&self.provider, self.sender.verify) {
            (Some(preset), None) => preset,
            _ => sender::NAME,
        }
    }

    fn handler_url(&self) -> Option<&str> {
        match &self.to {
            Some(Destination::Http(handler)) => Some(&handler.url),
            _ => None,
        }
    }

    fn has_kafka_sink(&self) -> bool {
        matches!(self.to, Some(Destination::Kafka(_)))
    }

    fn has_pull_sink(&self) -> bool {
        matches!(self.to, Some(Destination::Pull))
    }

    fn has_shared_secret(&self) -> bool {
        !self.lacks_secret && self.variables().any(|(key, _)| key == "secret")
    }

    fn is_signed(&self) -> bool {
        matches!(self.to, Some(Destination::Http(_) | Destination::Pull))
    }

    /// Whether the handler gets the provider's own signature, because the node cannot make one.
    fn forwards_signature(&self) -> bool {
        self.sign_as.is_some() && !self.has_shared_secret()
    }

    /// The consumers of a pull sink also authenticate with it.
    fn has_sink_secret(&self) -> bool {
        (self.is_signed() && self.sign_as.is_none())
            || (self.has_pull_sink() && self.forwards_signature())
    }

    /// The source keys that the sender needs, each with its environment variable.
    fn variables(&self) -> impl Iterator<Item = (&'static str, String)> {
        let keys = providers::parameters(self.provider()).into_iter();
        let keys = keys.chain(self.sender.secret_key().map(|_| "secret"));
        keys.map(|key| (key, format!("{}_{key}", self.provider()).to_uppercase()))
    }

    /// What the consumer must know.
    fn notes(&self, room_bytes: u64, has_known_login: bool) -> String {
        let mut notes = self.size_note(room_bytes);
        if self.has_sink_secret() && self.sign_as.is_none() {
            notes += "\nYour application verifies deliveries with the secret in the .sink-secret file.\n";
            if self.sender.secret_key().is_some() {
                notes += "If it checks the sender's credential instead, set up the source again with --sign-as provider.\n";
            } else if self.has_shared_secret() {
                notes += "If it verifies the provider's signature instead, it may refuse late retries. In that case,\nset up the source again with --sign-as provider.\n";
            }
        }
        if let Some(Destination::Postgres(_)) = self.to {
            notes += "\nCreate the table with the output of `ankusa sink schema`.\n";
        }
        if self.has_kafka_sink() {
            notes += topic::NOTES;
            if has_known_login {
                notes += topic::KNOWN_LOGIN;
            } else if !self.login.is_given() {
                notes += topic::NO_LOGIN;
            }
            if self.order_by.is_none() {
                notes += topic::SHARED_KEY;
                notes += "To spread them over the partitions, add a key to the sink, such as `key_from: body.id`.\n--order-by body.id does that too and keeps the order, but a key then sends one record at a time.\n";
            }
        }
        notes += &self.order_notes();
        crate::output::paragraphs(&(notes + &handler::notes(self) + request::notes(self)))
    }

    /// What `--order-by` costs.
    fn order_notes(&self) -> String {
        let Some(expression) = &self.order_by else {
            return String::new();
        };
        let of_kafka = match self.has_kafka_sink() {
            true => {
                "\nEach key sends one record per round trip. If you only want partitions, remove `ordered`\nfrom the sink, and keep `key_from`.\n"
            }
            false => "",
        };
        format!(
            "{of_kafka}\nHooks with the same {expression} are delivered one at a time, so one that fails delays\nthe later ones. Hooks without that value wait for each other; see docs/guides/groups.md.\n"
        )
    }

    fn url_notes(&self, config: &Config, source: &str) -> String {
        let tenant = match config.http.routing {
            Routing::Path => "",
            Routing::TenantPath => "/default",
        };
        let query = match self.provider() {
            "azure_event_grid" => "?token=SECRET",
            _ => "",
        };
        let path = format!("{}{tenant}/{source}{query}", config.http.prefix);
        let base = config.public_url().unwrap_or("https://YOUR_HOST".into());
        let mut notes = format!("\nURL for the provider: {base}{path}\n");
        if config.http.tls.is_none() {
            let address = local_address(config.http.ip, config.http.port);
            notes += &format!("Your proxy or tunnel must forward it to http://{address}{path}\n");
        }
        notes + &self.sender.notes()
    }
}

/// `named` is the value of `--config`.
pub(super) fn run(named: Option<&Path>, args: &InitArgs, out: &mut impl Write) -> io::Result<Exit> {
    let in_env = std::env::var_os(FILE_VARIABLE).filter(|name| !name.is_empty());
    let file = named.or(in_env.as_deref().map(Path::new));
    let done = match args.system.system {
        true => system::run(file.unwrap_or(Path::new(DEFAULT_FILE)), args, out),
        false => write_local(file.unwrap_or(Path::new("ankusa.yml")), args, out),
    };
    match done {
        Err(InitError::Io(error)) if !args.system.system => Err(error),
        done => Ok(exit(done)),
    }
}

/// Fails if the operator declines. A script is not asked.
fn confirm(question: &str) -> Result<(), InitError> {
    match io::stderr().is_terminal() && super::operator::ask(question)? == Some(false) {
        true => Err(InitError::Cancelled),
        false => Ok(()),
    }
}

/// Prints the error, if there is one.
pub(super) fn exit(done: Result<(), InitError>) -> Exit {
    match done {
        Ok(()) => Exit::Ok,
        Err(error) => {
            eprintln!("ankusa: {error}");
            Exit::Failure
        }
    }
}

fn write_local(file: &Path, args: &InitArgs, out: &mut dyn Write) -> Result<(), InitError> {
    let mut secrets = secrets::Secrets::new(false);
    let yaml = file::configuration(file, args, &mut secrets)?;
    other_nodes::check_local(&args.dual)?;
    let mut changes = Changes::default();
    // The configuration is private too, because the URL of the sink may contain a token.
    changes.create(file, &yaml, Access::PRIVATE)?;
    secrets.write(&mut changes, Access::PRIVATE)?;
    let written = changes.commit();
    let options = &args.options;
    write!(
        out,
        "{}",
        options
            .url_notes(&Config::tryout(), args.source())
            .trim_start()
    )?;
    writeln!(
        out,
        "\nNext, set the values that you share with the provider and start the node:"
    )?;
    let variables = options.variables().map(|(_, variable)| variable);
    let others = args
        .dual
        .variable()
        .into_iter()
        .chain(options.login.variable());
    for variable in variables.chain(others.map(String::from)) {
        writeln!(out, "  export {variable}=...")?;
    }
    let is_found = file == Path::new("ankusa.yml") && std::env::var_os(FILE_VARIABLE).is_none();
    let config = match is_found {
        true => String::new(),
        false => format!(" --config {}", shell_word(&file.to_string_lossy())),
    };
    writeln!(out, "  ankusa serve{config}")?;
    if let Some(Destination::Pull) = options.to {
        writeln!(
            out,
            "  ankusa listen{config} --forward-to {}",
            request::listen_url(options).unwrap_or("URL")
        )?;
    }
    write!(out, "\n{written}")?;
    if args.dual.is_on() {
        writeln!(
            out,
            "Keep a copy of these files off this host: without the signing key, a replacement\ncannot recover any hook."
        )?;
    }
    write!(out, "{}", args.dual.mark_directory())?;
    write!(
        out,
        "{}",
        args.dual.prerequisites("start it with this configuration")
    )?;
    write!(
        out,
        "{}",
        args.dual
            .create_command(args.record_bytes(), options.login.is_given())
    )?;
    for (_, name) in options.variables() {
        secrets::variable(&name).inspect(|value| secrets::note_mistake(&name, value));
    }
    write!(out, "{}", args.notes())?;

    Ok(())
}
