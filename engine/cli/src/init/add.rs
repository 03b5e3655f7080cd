//! `source add`: inserts a source into the configuration file and reloads the node.

use std::io::Write;

use ankusa_config::{Config, edit};
use clap::Args;
use serde_json::{Map, Value};

use super::file::{self, Values};
use super::kafka_login::Login;
use super::secrets::Secrets;
use super::update::LockedFile;
use super::{Destination, InitError, SourceArgs};
use crate::admin_client::{CallError, call};

#[derive(Debug, Args)]
#[command(mut_arg("provider", |arg| arg.required_unless_present("verify").default_value(None::<&'static str>)))]
pub(crate) struct AddArgs {
    /// The name of the source, which is part of its URL
    #[arg(value_parser = crate::args::name, required_unless_present = "source")]
    name: Option<String>,
    /// The same as NAME
    #[arg(long, value_parser = crate::args::name, conflicts_with = "name")]
    source: Option<String>,
    #[command(flatten)]
    options: SourceArgs,
}

pub(crate) fn run(config: &Config, args: &AddArgs, out: &mut dyn Write) -> Result<(), InitError> {
    let options = &args.options;
    let name = &args
        .name
        .clone()
        .or(args.source.clone())
        .unwrap_or_default();
    let mut file = LockedFile::open(config)?;
    if file.written["sources"].get(name).is_some() {
        return Err(InitError::SourceExists(name.clone()));
    }
    if file.is_running {
        match call::<Value>(
            config,
            "GET",
            &format!("/v1/tenants/default/sources/{name}"),
            None,
        ) {
            Ok(_) => return Err(InitError::SourceExists(name.clone())),
            Err(CallError::Refused { status: 404, .. }) => {}
            Err(error) => return Err(InitError::Node(error)),
        }
    }
    let mut secrets = Secrets::beside(&file.written);
    let base = file.path.with_file_name(name);
    let known = match &options.to {
        Some(Destination::Kafka(topic)) if !options.login.is_given() => {
            topic.known_login(&file.written)
        }
        _ => Map::new(),
    };
    let login = match known.is_empty() {
        true => {
            (options.login).resolve(options.has_kafka_sink(), &base, Values::Files, &mut secrets)?
        }
        false => Login::of(&known),
    };
    let source = file::source(
        file.path,
        name,
        options,
        Values::Files,
        &login,
        &mut secrets,
    )?;
    let mut edits = Vec::from_iter(options.handler_url().and_then(|url| file.allow(url)));
    if options.has_pull_sink() {
        edits.extend(file.add_pull_port()?);
    }
    let new = edit::insert(
        &file.edited(&edits, &Secrets::default())?,
        "sources",
        &source,
    )
    .ok_or(InitError::Layout("sources"))?;
    file.check(&login.with_original_files(&new), &secrets)?;
    file.install(&new, &secrets, out)?;
    write!(
        out,
        "{}{}",
        options.url_notes(config, name),
        options.notes(config.preset_room_bytes(), !known.is_empty())
    )?;
    Ok(())
}
