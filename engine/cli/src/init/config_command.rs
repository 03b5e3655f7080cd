//! `config …`: stores the configuration in the backup store, and brings it from there to this host.

use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use ankusa_config::edit::{Action, Edit};
use ankusa_config::snapshot::DIRECTORY;
use ankusa_config::{Config, Env};
use ankusa_fleet::Place;
use ankusa_fleet::configuration::record::{FLEET_CERTIFICATE, Record};
use ankusa_operations::reload::requests::Report;
use ankusa_runtime::FlagFile;
use ankusa_runtime::system::System;
use clap::Subcommand;
use serde_json::{Value, json};

use super::changes::{self, Access, Changes};
use super::{InitError, host, stored, system};
use crate::admin_client::{CallError, call};
use crate::service::Service;

pub(super) const KEY_NOTICE: &str = "The backup store holds the configuration and its secrets, encrypted. Whoever has the signing key\n\
    and can read the store can unlock them. Keep a copy of that key off this host: a replacement needs it.";
/// The name in the certificate that joined hosts share.
const SERVER_NAME: &str = "fleet.ankusa.invalid";
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Store the configuration and its secrets in backup.store, now and after each change
    Push,
    /// Apply the newest stored configuration to this host, and keep a copy of the files that it replaces
    Pull,
    /// Declare that this node's configuration is right, although the stored one differs
    Keep,
    /// Like push, and restart the installed service so that other hosts can join it
    Share {
        /// The address at which the other hosts reach this one, preferably a private one
        #[arg(long, value_name = "IP")]
        address: IpAddr,
    },
}

pub(crate) fn run(
    file: Option<&Path>,
    command: &ConfigCommand,
    out: &mut dyn Write,
) -> Result<(), InitError> {
    let file = file.ok_or(InitError::NoBackups)?;
    let config = load(file)?;
    if !config.backup.enabled {
        return Err(InitError::NoBackups);
    }
    match command {
        ConfigCommand::Push | ConfigCommand::Share { .. } if config.has_guessable_signing_key() => {
            Err(InitError::GuessableKey)
        }
        ConfigCommand::Push => push(file, &config, out),
        ConfigCommand::Pull => super::pull::run(file, &config, out),
        ConfigCommand::Keep => keep(&config, out),
        ConfigCommand::Share { address } => share(file, &config, *address, out),
    }
}

/// This shell may lack the variables of the sources.
fn load(file: &Path) -> Result<Config, InitError> {
    Ok(ankusa_config::load_parts(
        Some(file),
        &Env::process(),
        &["admin", "backup", "node", "intake.node_id"],
    )?)
}

pub(super) fn reload(config: &Config) -> Result<Report, CallError> {
    Ok(call::<Report>(config, "POST", "/v1/config/reload", Some(&json!({})))?.body)
}

/// The text of the file with `backup.configuration` and the given settings, each at a JSON pointer.
fn edited(file: &Path, settings: Vec<(&str, Value)>) -> Result<String, InitError> {
    let yaml =
        std::fs::read_to_string(file).map_err(|error| InitError::Read(file.into(), error))?;
    let settings = [("/backup/configuration", json!(true))]
        .into_iter()
        .chain(settings);
    let edits = Vec::from_iter(settings.map(|(at, value)| Edit::new(at, Action::Set(value))));
    let edited = edits
        .iter()
        .try_fold(yaml, |yaml, edit| edit.apply_to_yaml(&yaml));
    edited.ok_or_else(|| InitError::ByHand(edits.iter().map(Edit::to_string).collect()))
}

fn wait_for<T>(result: impl Fn() -> Option<T>) -> Result<T, InitError> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        match result() {
            Some(result) => return Ok(result),
            None => std::thread::sleep(Duration::from_millis(200)),
        }
    }
    Err(InitError::NotStored)
}

fn wait_until_stored(config: &Config, out: &mut dyn Write) -> Result<(), InitError> {
    let place = Place::open(&System::REAL, config)?;
    let record = wait_for(|| {
        let record = Record::read(&place, place.node()).ok()??;
        let own = config.snapshot().bundle.as_ref()?;
        let stored = record.snapshot.bundle.as_ref()?;
        (stored.yaml == own.yaml && stored.files == own.files).then_some(record)
    })?;
    stored::warn_of_unstored_files(config);
    Ok(writeln!(
        out,
        "A replacement gets {record}.\n\n{KEY_NOTICE}"
    )?)
}

fn push(file: &Path, config: &Config, out: &mut dyn Write) -> Result<(), InitError> {
    let _lock = changes::lock(file)?;
    let mut changes = Changes::default();
    if !config.stores_configuration() {
        changes.write(file, &edited(file, Vec::new())?, Access::of(file)?)?;
    }
    let pushed = load(file)?;
    reload(config).map_err(InitError::Node)?;
    write!(out, "{}", changes.commit())?;
    wait_until_stored(&pushed, out)
}

fn share(
    file: &Path,
    config: &Config,
    address: IpAddr,
    out: &mut dyn Write,
) -> Result<(), InitError> {
    let access = Access::for_service(Service::of(file).ok_or(InitError::NotInstalled)?);
    let _lock = changes::lock(file)?;
    let certificate = format!("{DIRECTORY}{FLEET_CERTIFICATE}");
    let sharing = &config.sharing;
    if sharing
        .admin_tls
        .as_ref()
        .map_or(sharing.is_shared, |tls| tls.cert != Path::new(&certificate))
    {
        return Err(InitError::OwnFleet);
    }
    let mut settings = vec![
        ("/fleet/shared", json!(true)),
        ("/admin/tls/cert", json!(certificate)),
        ("/admin/tls/key", json!(certificate)),
        ("/admin/tls/ca", json!(certificate)),
        ("/admin/tls/server_name", json!(SERVER_NAME)),
    ];
    if !sharing.has_dedupe_scope {
        settings.push(("/dedupe/scope", json!("node")));
    }
    let yaml = edited(file, settings)?;
    let mut variables = stored::read_variables()?;
    host::set_address(&mut variables, address)?;

    let mut changes = Changes::default();
    if !Path::new(&certificate).exists() {
        let signed = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])
            .map_err(|_| InitError::Random)?;
        changes.create(
            certificate.as_ref(),
            &(signed.cert.pem() + &signed.signing_key.serialize_pem()),
            access,
        )?;
    }
    changes.write(file, &yaml, access)?;
    stored::write_variables(&mut changes, &variables, access)?;
    let shared = ankusa_config::load(Some(file), &stored::environment(&variables))?.config;
    write!(out, "{}", changes.commit())?;
    system::start(&shared)?;
    wait_until_stored(&shared, out)?;
    writeln!(
        out,
        "\nLet the other hosts reach {}, and run `ankusa init --system --join STORE` on each.",
        shared.advertise_url()
    )?;
    Ok(())
}

fn keep(config: &Config, out: &mut dyn Write) -> Result<(), InitError> {
    let dir = &config.node.data_dir;
    let flag = FlagFile::KeepConfiguration;
    flag.set(dir)
        .map_err(|error| InitError::Write(dir.clone(), error))?;
    let stored = wait_for(|| (!flag.is_set(dir)).then_some(()));
    flag.take(dir);
    stored?;
    Ok(writeln!(
        out,
        "The configuration of the running node is now the newest, and its retentions apply."
    )?)
}
