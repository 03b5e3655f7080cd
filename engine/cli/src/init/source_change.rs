//! Turns the options of a `source` command into edits, which are the same for a source of the file and a
//! managed one.

use std::path::Path;

use ankusa_config::edit::{Action, Edit, items};
use ankusa_config::managed::{SECRET_POINTERS, as_written};
use ankusa_config::parse_url;
use ankusa_config::providers::about;
use ankusa_config::providers::deciders::{self, Candidate};
use ankusa_runtime::eprintln;
use clap::{Args, Subcommand};
use serde_json::{Map, Value};

use super::file::{self, Values};
use super::kafka_login::{Login, LoginArgs};
use super::request::HandlerUrl;
use super::secrets::{self, Secrets};
use super::sender::SenderArgs;
use super::topic::{self, Topic};
use super::{Destination, InitError, SourceArgs, destination, group_expression};
use crate::args::name;
use crate::operator::source::SourceName;
use crate::output::escape;

/// Not the provider's variable, which usually still has the old secret.
const NEW_SECRET: &str = "NEW_SECRET";
const NO_HOST: &str = "A managed sink cannot set Host. If the handler ignores X-Forwarded-Host, give its public URL in --to.\n";

#[derive(Debug, Subcommand)]
pub(crate) enum Change {
    /// Change the URL of a sink. Its waiting hooks go to the new URL
    SetUrl(SetUrl),
    /// Add a sink, which receives the hooks that arrive from now on
    AddSink(Box<AddSink>),
    /// Remove a sink
    RemoveSink(RemoveSink),
    /// Accept a new secret beside the current one, or end that overlap
    ///
    /// The secret comes from the variable NEW_SECRET or from a prompt. Run the command again with --finish when
    /// the provider has switched.
    RotateSecret(Rotate),
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) source: SourceName,
    /// Only print the differences
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SetUrl {
    #[command(flatten)]
    target: Target,
    /// The sink; required if the source has several
    #[arg(long, value_parser = name)]
    sink: Option<String>,
    /// The new URL
    #[arg(
        long,
        value_name = "URL",
        required_unless_present = "handler_public_url"
    )]
    to: Option<String>,
    /// The URL at which the provider has called your handler so far. The handler then sees that host name and scheme
    #[arg(long, value_name = "URL", value_parser = HandlerUrl::parse)]
    handler_public_url: Option<HandlerUrl>,
}

#[derive(Debug, Args)]
pub(crate) struct AddSink {
    #[command(flatten)]
    target: Target,
    /// The name of the new sink
    #[arg(long, value_parser = name)]
    sink: String,
    /// The URL of your application, a postgres:// URL, kafka://HOST:PORT/TOPIC, or `pull` for `ankusa listen`
    #[arg(long, value_name = "URL", value_parser = destination)]
    to: Destination,
    /// Sign deliveries as the provider does, with its secret, so that your handler needs no change
    #[arg(long, value_name = "SCHEME", value_parser = ["provider"])]
    sign_as: Option<String>,
    /// The URL at which the provider has called your handler so far. The handler then sees that host name and scheme
    #[arg(long, value_name = "URL", value_parser = HandlerUrl::parse)]
    handler_public_url: Option<HandlerUrl>,
    /// Deliver the hooks for which this expression has the same value in the order of arrival, such as body.order.id. It also gives the key of a Kafka record, and becomes the source's group_by
    #[arg(long, value_name = "EXPRESSION", value_parser = group_expression)]
    order_by: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveSink {
    #[command(flatten)]
    target: Target,
    /// The sink
    #[arg(long, value_parser = name)]
    pub(crate) sink: String,
    /// Turn waiting deliveries into dead letters instead of refusing
    #[arg(long)]
    pub(crate) dead_letter: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Rotate {
    #[command(flatten)]
    target: Target,
    /// End the overlap: accept only the secret that was added last
    #[arg(long)]
    finish: bool,
    /// Stop accepting the current secrets at once, because they are wrong or have leaked
    #[arg(long, conflicts_with = "finish")]
    replace: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("--sink must name one of the source's sinks: {0}")]
    NoSink(String),
    #[error("the sink {0} exists already; choose another name")]
    SinkExists(String),
    #[error(
        "the source groups its hooks by `{0}`, and all its sinks share those groups. Give that expression in --order-by"
    )]
    OtherGroups(String),
    #[error(
        "the sink {0} gets all hooks of the source in order, and with --order-by it would keep only the order of each group. If you want that, first add group_by to the source"
    )]
    WeakerOrder(String),
    #[error("this is the source's only sink. Add another one first, or delete the source")]
    LastSink,
    #[error("the sink {0} has no URL")]
    NoUrl(String),
    #[error("--handler-public-url needs an HTTP sink")]
    NotHttp,
    #[error("the URL of --to is invalid: {0}")]
    Url(&'static str),
    #[error("the source has no secret to rotate")]
    NoSecret,
    #[error("the source accepts this secret already")]
    SameSecret,
    #[error(
        "the secrets were listed by hand, so the newest is unknown. Enter the one to keep with --replace"
    )]
    UnknownOrder,
}

/// The source before the change.
pub(crate) struct Current<'a> {
    pub(crate) name: &'a str,
    /// As written. The secrets of a managed source are redacted.
    pub(crate) settings: &'a Value,
    /// `None` for a managed source.
    pub(crate) file: Option<&'a Path>,
    /// The content of `file`. Null for a managed source, which must not get the node's credentials.
    pub(crate) written: &'a Value,
    /// The preset as the configuration has resolved it. `None` for a managed source.
    pub(crate) sender: Option<&'a str>,
}

#[derive(Default)]
pub(crate) struct Plan {
    /// Relative to the source.
    pub(crate) edits: Vec<Edit>,
    pub(crate) secrets: Secrets,
    /// The login of a new Kafka sink, whose TLS files are among `secrets`.
    pub(crate) login: Login,
    /// A URL that the node must be allowed to call.
    pub(crate) url: Option<String>,
    pub(crate) needs_pull_port: bool,
    /// The sink whose waiting hooks should be tried at once.
    pub(crate) moved_sink: Option<String>,
    /// What the user must do next.
    pub(crate) notes: String,
    /// An effect that the user may not expect.
    warning: Option<String>,
    /// The `Host` header that a sink keeps although its URL gets another host.
    kept_host: Option<String>,
}

impl Change {
    pub(crate) fn target(&self) -> &Target {
        match self {
            Change::SetUrl(SetUrl { target, .. })
            | Change::RemoveSink(RemoveSink { target, .. })
            | Change::RotateSecret(Rotate { target, .. }) => target,
            Change::AddSink(args) => &args.target,
        }
    }

    /// Reads the secret that the change needs. `written` is the content of the configuration file.
    pub(crate) fn new_secret(
        &self,
        source: &str,
        written: &Value,
    ) -> Result<Option<String>, InitError> {
        if !matches!(self, Change::RotateSecret(Rotate { finish: false, .. })) {
            return Ok(None);
        }
        eprintln!("warning: {}", ankusa_config::notes::SECOND_SENDER);
        let secret =
            secrets::variable(NEW_SECRET).map_or_else(|| secrets::require(NEW_SECRET), Ok)?;
        secrets::note_mistake(NEW_SECRET, &secret);
        match secrets::source_with(written, &secret) {
            Some(other) if other != source => {
                eprintln!("note: the source {other} has the same secret")
            }
            Some(_) if matches!(self, Change::RotateSecret(Rotate { replace: false, .. })) => {
                return Err(ChangeError::SameSecret.into());
            }
            _ => {}
        }
        Ok(Some(secret))
    }

    pub(crate) fn plan(
        &self,
        current: &Current<'_>,
        new_secret: Option<&str>,
    ) -> Result<Plan, InitError> {
        let mut plan = Plan::default();
        match self {
            Change::SetUrl(args) => plan.set_url(current, args)?,
            Change::AddSink(args) => plan.add_sink(current, args)?,
            Change::RemoveSink(args) => {
                let index = current.find_sink(Some(&args.sink))?;
                if current.sinks().len() == 1 {
                    return Err(ChangeError::LastSink.into());
                }
                plan.push(format!("/sinks/{index}"), Action::Remove);
                plan.warning = current.lost_answers(index);
            }
            Change::RotateSecret(args) => plan.rotate(current, args, new_secret)?,
        }
        Ok(plan)
    }
}

fn sink_name(sink: &Value) -> &str {
    sink["name"]
        .as_str()
        .or(sink["type"].as_str())
        .unwrap_or_default()
}

/// The name of a header as the sink has it.
fn header_key<'a>(sink: &'a Value, name: &str) -> Option<&'a str> {
    let mut keys = sink["headers"].as_object()?.keys().map(String::as_str);
    keys.find(|key| key.eq_ignore_ascii_case(name))
}

fn candidate(sink: &Value) -> Candidate {
    Candidate::of(|key| match &sink[key] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        value => Some(value.to_string()),
    })
}

fn changes_host(sink: &Value, to: &HandlerUrl) -> bool {
    let host = |url: &str| parse_url(url).ok().map(|url| url.host);
    sink["url"].as_str().and_then(host) != host(&to.url)
}

/// Names the settings that may hold credentials, if `sink` moves to another host.
fn following_credentials(sink: &Value, to: &HandlerUrl) -> Option<String> {
    if !changes_host(sink, to) {
        return None;
    }
    let is_kept_secret = |name: &&String| match name.to_ascii_lowercase().as_str() {
        "authorization" => to.authorization.is_none(),
        "host" | "content-type" | "user-agent" => false,
        name => !name.starts_with("x-forwarded-"),
    };
    let headers = sink["headers"]
        .as_object()
        .into_iter()
        .flat_map(|all| all.keys());
    let mut keys = Vec::from_iter(
        headers
            .filter(is_kept_secret)
            .map(|name| format!("headers.{name}")),
    );
    keys.extend(sink.get("auth").map(|_| "auth".into()));
    keys.extend(sink.pointer("/tls/cert").map(|_| "tls.cert".into()));
    (!keys.is_empty()).then(|| format!("the new host gets the sink's {}. If those credentials were only for the old host, remove them from the sink and replace them", keys.join(", ")))
}

impl Current<'_> {
    fn provider(&self) -> String {
        let written = self.settings["provider"].as_str();
        written
            .map_or("standard_webhooks", |written| {
                self.sender.unwrap_or(written)
            })
            .trim()
            .to_ascii_lowercase()
            .replace('-', "_")
    }

    fn sinks(&self) -> &[Value] {
        items(&self.settings["sinks"])
    }

    /// The sinks as possible deciders. Empty if the source gets no decisions by default.
    fn candidates(&self) -> Vec<Candidate> {
        let has_decisions = about(&self.provider(), "decisions").is_some()
            && [Value::Null, false.into(), "false".into()].contains(&self.settings["split"]);
        self.sinks()
            .iter()
            .filter(|_| has_decisions)
            .map(candidate)
            .collect()
    }

    /// What changes for the provider when this sink is removed.
    fn lost_answers(&self, index: usize) -> Option<String> {
        let all = Vec::from_iter(self.sinks().iter().map(candidate));
        let mut candidates = self.candidates();
        let before = deciders::deciding(&candidates);
        let place = before.iter().position(|at| *at == index);
        (place.is_some() || deciders::chosen(&all) == Some(index)).then_some(())?;
        // The filter of a sink that is asked earlier has left these decisions out.
        let asked = &before[..place.unwrap_or(0)];
        if index < candidates.len() {
            candidates.remove(index);
        }
        let mut after = deciders::deciding(&candidates)
            .into_iter()
            .map(|at| at + usize::from(at >= index));
        let name = sink_name(&self.sinks()[index]);
        let effect = match after.find(|at| !asked.contains(at)) {
            Some(next) if all[next].has_filter() => "the first remaining sink that receives a decision answers it. The node answers the others with a success".into(),
            Some(next) => format!("sink {} answers its decisions", sink_name(&self.sinks()[next])),
            None if place.is_some() || all[index].has_decisions => "the node answers every decision with a success, and other sinks retry it like an event".into(),
            None => "the provider gets a fixed response".to_owned(),
        };
        Some(format!(
            "sink {name} answers the provider. Without it, {effect}. To move a handler, keep its sink and use `ankusa source set-url`"
        ))
    }

    fn has_shared_secret(&self) -> bool {
        let mut pointers = SECRET_POINTERS
            .iter()
            .filter(|at| !at.ends_with("public_key"));
        self.settings["verify"]["type"] != "none"
            && pointers.any(|at| self.settings.pointer(at).is_some())
    }

    fn find_sink(&self, name: Option<&str>) -> Result<usize, ChangeError> {
        let names = Vec::from_iter(self.sinks().iter().map(sink_name));
        let found = match name {
            Some(name) => names.iter().position(|own| *own == name),
            None => (names.len() == 1).then_some(0),
        };
        found.ok_or_else(|| ChangeError::NoSink(names.join(", ")))
    }
}

impl Plan {
    /// Fails if the operator declines at a terminal.
    pub(crate) fn warn(&self, dry_run: bool) -> Result<(), InitError> {
        if let Some(warning) = &self.warning {
            eprintln!("warning: {}", escape(warning));
        }
        if let Some(host) = &self.kept_host {
            eprintln!(
                "warning: the sink keeps sending `Host: {}`, so a proxy at the new URL may pass its hooks to the old application. --handler-public-url changes that header",
                escape(host)
            );
            if !dry_run {
                super::confirm("Keep this Host header?")?;
            }
        }
        Ok(())
    }

    fn push(&mut self, at: impl Into<String>, action: Action) {
        self.edits.push(Edit::new(at, action));
    }

    /// The value that stands for a new secret: itself, or a reference to a file named after the source.
    fn store(
        &mut self,
        current: &Current<'_>,
        extension: &str,
        secret: &str,
    ) -> Result<Value, InitError> {
        let Some(file) = current.file else {
            return Ok(secret.into());
        };
        let path = self
            .secrets
            .add_numbered(&file.with_file_name(current.name), extension, secret);
        Ok(secrets::unquoted_reference(&path)?.into())
    }

    fn set_url(&mut self, current: &Current<'_>, args: &SetUrl) -> Result<(), ChangeError> {
        let index = current.find_sink(args.sink.as_deref())?;
        let sink = &current.sinks()[index];
        if sink["url"].is_null() {
            return Err(ChangeError::NoUrl(sink_name(sink).into()));
        }
        self.moved_sink = Some(sink_name(sink).into());
        if let Some(public) = &args.handler_public_url {
            self.set_public_url(current, index, public)?;
        } else if !sink["signed_url"].is_null() || header_key(sink, "Host").is_some() {
            self.notes += "The sink's signed_url is unchanged, and so is any Host header. --handler-public-url sets them.\n";
        }
        let Some(to) = &args.to else {
            return Ok(());
        };
        if sink["type"] == "http" {
            let handler = HandlerUrl::parse(to).map_err(ChangeError::Url)?;
            self.warning = following_credentials(sink, &handler);
            if args.handler_public_url.is_none() && changes_host(sink, &handler) {
                let host = header_key(sink, "Host").and_then(|key| sink["headers"][key].as_str());
                self.kept_host = host.map(String::from);
            }
            if let Some(value) = handler.authorization {
                self.push(
                    format!("/sinks/{index}/headers/Authorization"),
                    Action::Set(value.expose_str().into()),
                );
            }
            self.url = Some(handler.url);
        }
        let url = self.url.as_deref().unwrap_or(to).into();
        self.push(format!("/sinks/{index}/url"), Action::Set(url));
        Ok(())
    }

    fn set_public_url(
        &mut self,
        current: &Current<'_>,
        index: usize,
        public: &HandlerUrl,
    ) -> Result<(), ChangeError> {
        let sink = &current.sinks()[index];
        if sink["type"] != "http" {
            return Err(ChangeError::NotHttp);
        }
        if sink["sign_as"] == "provider" || !sink["adopted"].is_null() {
            self.push(
                format!("/sinks/{index}/signed_url"),
                Action::Set(public.url.as_str().into()),
            );
        }
        for (name, value) in public.proxy_headers() {
            if name == "Host" && current.file.is_none() {
                self.notes += NO_HOST;
                continue;
            }
            let key = header_key(sink, name).unwrap_or(name);
            self.push(
                format!("/sinks/{index}/headers/{key}"),
                Action::Set(value.into()),
            );
        }
        Ok(())
    }

    /// The sink gets the settings that `init` would give it.
    fn add_sink(&mut self, current: &Current<'_>, args: &AddSink) -> Result<(), InitError> {
        if current.find_sink(Some(&args.sink)).is_ok() {
            return Err(ChangeError::SinkExists(args.sink.clone()).into());
        }
        if args.login.is_given() && !matches!(args.to, Destination::Kafka(_)) {
            return Err(InitError::LoginWithoutKafka);
        }
        if let Some(expression) = &args.order_by {
            self.set_groups(current, expression)?;
        }
        let options = SourceArgs {
            provider: Some(current.provider()),
            sender: SenderArgs::of(current.settings),
            to: Some(args.to.clone()),
            sign_as: args.sign_as.clone(),
            handler_public_url: args.handler_public_url.clone(),
            order_by: args.order_by.clone(),
            login: Default::default(),
            lacks_secret: !current.has_shared_secret(),
        };
        let text = file::source(
            "model".as_ref(),
            "model",
            &options,
            Values::Environment,
            &Default::default(),
            &mut Secrets::default(),
        )?;
        let mut model =
            as_written(&format!("sources:\n{text}")).ok_or(InitError::Layout("sinks"))?;
        let mut sink = model["sources"]["model"]["sinks"][0].take();
        sink["name"] = args.sink.as_str().into();
        // Only one sink of a source can reply, and one without `sign_as` was not written for the provider.
        if let Some(keys) = sink.as_object_mut().filter(|_| !current.sinks().is_empty()) {
            keys.retain(|key, _| !key.starts_with("reply") && key != "decisions");
        }
        // A managed sink must not exceed the node's timeout.
        if let Some(keys) = sink.as_object_mut().filter(|_| current.file.is_none()) {
            keys.shift_remove("timeout_ms");
            let headers = keys.get_mut("headers").and_then(Value::as_object_mut);
            if headers
                .and_then(|headers| headers.shift_remove("Host"))
                .is_some()
            {
                self.notes += NO_HOST;
            }
        }
        if options.has_sink_secret() {
            let secret = secrets::random("whsec_")?;
            sink["secret"] = self.store(current, &format!("{}.sink-secret", args.sink), &secret)?;
            self.notes += &match self.secrets.paths().next() {
                Some(path) => format!(
                    "The consumer verifies deliveries with the secret in {}.\n",
                    path.display()
                ),
                None => format!(
                    "The consumer verifies deliveries with this secret, which is shown only once: {secret}\n"
                ),
            };
        }
        if let Destination::Kafka(topic) = &args.to {
            self.notes += topic::NOTES;
            let login = self.kafka_login(current, topic, &args.login)?;
            login.into_iter().for_each(|(key, value)| sink[key] = value);
            if args.order_by.is_none() {
                self.notes += topic::SHARED_KEY;
                self.notes += "To give each object its own key, add `key_from` to the sink.\n";
            }
        }
        self.notes += &options.order_notes();
        let mut settings = current.settings.clone();
        settings["sinks"] = Value::from_iter(current.sinks().iter().chain([&sink]).cloned());
        let after = Current {
            settings: &settings,
            ..*current
        };
        let (candidates, new) = (after.candidates(), current.sinks().len());
        if deciders::rivals(&candidates).is_some() && options.sign_as.is_some() {
            sink["decisions"] = "none".into();
            self.notes += "The new sink has `decisions: none`, because another sink answers the provider's decisions.\n";
        } else if new > 0 && deciders::deciding(&candidates).contains(&new) {
            self.warning = about(options.provider(), "decisions").map(|requests| {
                format!(
                    "the new sink answers {requests}. To prevent that, give it `decisions: none`"
                )
            });
        }
        self.url = options.handler_url().map(String::from);
        self.needs_pull_port = options.has_pull_sink();
        self.push("/sinks", Action::Append(sink));
        Ok(())
    }

    /// Gives the source the groups of `--order-by`, unless that would change what another sink receives.
    fn set_groups(&mut self, current: &Current<'_>, expression: &str) -> Result<(), ChangeError> {
        match current.settings["group_by"].as_str() {
            Some(existing) if existing.trim() == expression.trim() => return Ok(()),
            Some(existing) => return Err(ChangeError::OtherGroups(existing.into())),
            None => {}
        }
        // A variable in place of the value may be true.
        let is_unordered =
            |sink: &Value| [Value::Null, false.into(), "false".into()].contains(&sink["ordered"]);
        if let Some(sink) = current.sinks().iter().find(|sink| !is_unordered(sink)) {
            return Err(ChangeError::WeakerOrder(sink_name(sink).into()));
        }
        self.push("/group_by", Action::Set(expression.into()));
        Ok(())
    }

    /// The keys `ssl` and `sasl` of a new sink: those of the options, or else those that the file has for its brokers.
    fn kafka_login(
        &mut self,
        current: &Current<'_>,
        topic: &Topic,
        given: &LoginArgs,
    ) -> Result<Map<String, Value>, InitError> {
        if !given.is_given() {
            let known = topic.known_login(current.written);
            self.notes += match known.is_empty() {
                true => topic::NO_LOGIN,
                false => topic::KNOWN_LOGIN,
            };
            return Ok(known);
        }
        let Some(file) = current.file else {
            return given.for_managed();
        };
        let base = file.with_file_name(current.name);
        self.login = given.resolve(true, &base, Values::Files, &mut self.secrets)?;
        self.login.settings()
    }

    /// The new secret comes last, so that a handler keeps getting signatures with the one that it knows.
    fn rotate(
        &mut self,
        current: &Current<'_>,
        args: &Rotate,
        new_secret: Option<&str>,
    ) -> Result<(), InitError> {
        let found = SECRET_POINTERS
            .iter()
            .find_map(|at| Some((*at, current.settings.pointer(at)?)));
        let (at, old) = found.ok_or(ChangeError::NoSecret)?;
        let old = items(old);
        let removed = match new_secret {
            Some(secret) => {
                let value = self.store(current, "secret", secret)?;
                self.push(at, Action::Append(value));
                if args.replace { old.len() } else { 0 }
            }
            None => {
                let last = old.last().and_then(Value::as_str).unwrap_or_default();
                if old.len() > 1 && current.file.is_some() && !secrets::is_numbered(last) {
                    return Err(ChangeError::UnknownOrder.into());
                }
                old.len().saturating_sub(1)
            }
        };
        for index in (0..removed).rev() {
            self.push(format!("{at}/{index}"), Action::Remove);
        }
        let is_used_by_handler = current
            .sinks()
            .iter()
            .any(|sink| sink["sign_as"] == "provider" && sink["secret"].is_null());
        self.notes += match (args.finish || args.replace, is_used_by_handler) {
            (false, false) => {
                "Both secrets are accepted. Switch the provider to the new one, and repeat this command with --finish.\n"
            }
            (false, true) => {
                "Both secrets are accepted. Switch the provider to the new one. Then give it to your handler,\nand at once repeat this command with --finish.\n"
            }
            (true, false) => "Only the new secret is accepted.\n",
            (true, true) => {
                "Only the new secret is accepted, and your handler must verify with it.\n"
            }
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The sink that `add-sink` appends for a topic, and the plan. This also runs in a build without Kafka.
    fn kafka_sink(file: Option<&Path>, options: &str) -> Result<(Value, Plan), InitError> {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: AddSink,
        }
        let line = format!("add-sink --source shop --sink copy --to pull {options}");
        let mut args = <Line as clap::Parser>::parse_from(line.split_whitespace()).args;
        args.to = Destination::Kafka(Topic::new(&["a:1"], "copy"));
        let written =
            json!({ "intake": { "kafka": { "brokers": ["a:1"], "sasl": { "username": "log" } } } });
        let current = Current {
            name: "shop",
            settings: &json!({ "verify": { "type": "none" }, "sinks": [{ "type": "log" }] }),
            file,
            written: file.map_or(&Value::Null, |_| &written),
            sender: None,
        };
        let plan = Change::AddSink(Box::new(args)).plan(&current, None)?;
        let mut source = current.settings.clone();
        for edit in &plan.edits {
            assert_eq!(edit.apply(&mut source), Some(()));
        }
        Ok((source["sinks"][1].take(), plan))
    }

    #[test]
    fn the_options_of_a_kafka_sink_replace_the_known_login_and_give_the_key()
    -> Result<(), InitError> {
        let dir = tempfile::tempdir()?;
        let [file, ca, copy] =
            ["ankusa.yml", "ca.crt", "shop.kafka-ca"].map(|name| dir.path().join(name));
        std::fs::write(&ca, "-----BEGIN CERTIFICATE-----")?;
        let (sink, _) = kafka_sink(Some(&file), "")?;
        assert_eq!(sink["sasl"]["username"], "log");

        let options = format!("--ssl-ca {} --order-by body.id", ca.display());
        let (sink, plan) = kafka_sink(Some(&file), &options)?;
        assert_eq!(
            (&sink["ssl"], &sink["sasl"]),
            (&json!({ "ca": copy }), &Value::Null)
        );
        assert_eq!(sink["key_from"], "body.id");
        assert_eq!(Vec::from_iter(plan.secrets.paths()), [&copy]);
        let checked = plan.login.with_original_files(&plan.edits[1].to_string());
        assert!(checked.contains("ca.crt"), "{checked}");

        assert_eq!(kafka_sink(None, "--ssl")?.0["ssl"], true);
        let with_file = kafka_sink(None, &options);
        assert!(matches!(with_file, Err(InitError::ManagedTlsFile)));
        Ok(())
    }
}
