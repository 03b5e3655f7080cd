//! `config pull`: replaces this host's files with the newest stored configuration, and keeps a copy of them.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ankusa_config::Config;
use ankusa_fleet::Place;
use ankusa_fleet::configuration::record::{FLEET_CERTIFICATE, Record, is_shared};
use ankusa_runtime::eprintln;
use ankusa_runtime::system::System;

use super::changes::{self, Access, Changes};
use super::config_command::reload;
use super::stored::{self, FILE_NAME, Unpacked, Variables};
use super::{InitError, confirm, discarded, host, system};
use crate::admin_client::CallError;
use crate::output::escape;
use crate::reload_command::{self, is_data_dir_locked};
use crate::service::{ENV_FILE, Service, systemctl};

/// The present content of the files that a pull replaces or deletes, by name.
type Replaced = BTreeMap<String, String>;

pub(super) fn run(file: &Path, config: &Config, out: &mut dyn Write) -> Result<(), InitError> {
    let file = &std::path::absolute(file)?;
    let dir = file
        .parent()
        .filter(|_| file.ends_with(FILE_NAME))
        .ok_or(InitError::NotInstalled)?;
    let service = Service::of(file);
    let access = service.map_or(Access::of(file)?.without_others(), Access::for_service);
    let _lock = changes::lock(file)?;
    let place = Place::open(&System::REAL, config)?;
    let record = Record::find(
        &place,
        (!is_shared(config.snapshot())).then(|| place.node()),
    )?;
    let own = config.snapshot().bundle.clone().unwrap_or_default();
    let variables = match service {
        Some(_) => stored::read_variables()?,
        None => process_variables(),
    };
    let mut of_host = variables.clone();
    of_host.retain(|name, _| service.is_none() || !own.variables.contains_key(name));
    let previous = changes::read(file)?.unwrap_or_default();
    let mut unpacked = Unpacked::new(&record, dir, of_host, None)?;
    unpacked.keep_references(&previous, dir);

    // Other files, such as certificates, may belong to other programs too.
    let unused = Vec::from_iter(
        own.files
            .keys()
            .filter(|name| name.ends_with("secret") && !unpacked.files.contains_key(*name)),
    );
    let mut replaced = Replaced::new();
    for name in unpacked.files.keys().chain(unused.iter().copied()) {
        let old = changes::read(&dir.join(name))?;
        let is_replaced = |old: &String| {
            unpacked
                .files
                .get(name)
                .is_none_or(|new| new.trim_end() != old.trim_end())
        };
        replaced.extend(old.filter(is_replaced).map(|old| (name.clone(), old)));
    }
    let last_stored = Record::read(&place, place.node())
        .ok()
        .flatten()
        .and_then(|own| own.snapshot.bundle);
    let last_stored = last_stored.map(|bundle| stored::relocated(&bundle.yaml, dir));
    let mut losses = discarded::lines(
        &previous,
        &unpacked.files[FILE_NAME],
        last_stored.as_deref(),
    );
    for name in replaced.keys().filter(|name| *name != FILE_NAME) {
        let verb = if unused.contains(&name) {
            "removes"
        } else {
            "changes"
        };
        losses.push(format!("{verb} the file {name}"));
    }
    for name in differing(&variables, &unpacked.variables) {
        losses.push(format!("changes the variable {name}"));
        if service.is_some() {
            replaced
                .extend(changes::read(ENV_FILE.as_ref())?.map(|old| ("ankusa.env".into(), old)));
        }
    }
    if !losses.is_empty() {
        eprintln!("warning: the pull of {record},");
        losses
            .iter()
            .for_each(|line| eprintln!("  {}", escape(line)));
        confirm("Replace these settings?")?;
    }
    if changes::read(file)?.as_ref() != Some(&previous) {
        return Err(InitError::Edited(file.into()));
    }

    let mut changes = Changes::default();
    if !replaced.is_empty() {
        eprintln!(
            "note: {} has a copy of the replaced files",
            save(dir, &replaced)?.display()
        );
    }
    unpacked.write(dir, &mut changes, access)?;
    if replaced.contains_key(FILE_NAME) {
        changes.write(
            &file.with_extension("yml.previous"),
            &previous,
            Access::PRIVATE,
        )?;
    }
    unpacked.assign(dir, place.node())?;
    let has_new_variables = match (service, &differing(&unpacked.variables, &variables)[..]) {
        (Some(_), _) => stored::write_variables(&mut changes, &unpacked.variables, access)?,
        (None, []) => false,
        (None, names) => return Err(InitError::Variables(names.join(", "))),
    };
    let pulled = ankusa_config::load(Some(file), &stored::environment(&unpacked.variables))?.config;
    let is_running = match service {
        Some(_) => systemctl("is-active")?,
        None => is_data_dir_locked(config),
    };
    // The old token reaches the node, but the old certificate is gone if the fleet has replaced it.
    let has_new_certificate = own.files.get(FLEET_CERTIFICATE).map(|text| text.trim_end())
        != unpacked
            .files
            .get(FLEET_CERTIFICATE)
            .map(|text| text.trim_end());
    let can_reload = is_running && !has_new_variables && !has_new_certificate;
    let report = match can_reload.then(|| reload(config)).transpose() {
        // A node that cannot finish its start, as with an outdated password, needs a restart.
        Err(CallError::Refused { code, .. }) if code.as_deref() == Some("starting") => None,
        result => result.map_err(InitError::Node)?,
    };
    write!(out, "{}", changes.commit())?;
    for name in unused
        .into_iter()
        .filter(|name| replaced.contains_key(*name))
    {
        if let Err(error) = fs::remove_file(dir.join(name)) {
            eprintln!("warning: cannot remove {name}: {error}");
        }
    }
    if let Some(report) = &report {
        reload_command::print(report, &mut crate::pipe::Pipe::new(std::io::stderr()))?;
    }
    host::warn_of_local_sinks(&record.snapshot);
    if is_running && report.is_none_or(|report| !report.restart_needed.is_empty()) {
        match service {
            Some(_) => {
                writeln!(out, "Restarting the service.")?;
                system::start(&pulled)?;
            }
            None => writeln!(out, "Restart the node.")?,
        }
    }
    Ok(writeln!(out, "This host has {record}.")?)
}

fn process_variables() -> Variables {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// The variables of `own` that `other` lacks or changes.
fn differing<'a>(own: &'a Variables, other: &Variables) -> Vec<&'a str> {
    let differing = own
        .iter()
        .filter(|(name, value)| other.get(*name) != Some(value));
    differing.map(|(name, _)| name.as_str()).collect()
}

/// Writes the files to a new private directory, and returns that.
fn save(dir: &Path, replaced: &Replaced) -> Result<PathBuf, InitError> {
    let copy = dir.join(
        jiff::Timestamp::now()
            .strftime("before-pull/%Y-%m-%dT%H%M%S%.3fZ")
            .to_string(),
    );
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&copy)
        .map_err(|error| InitError::Write(copy.clone(), error))?;
    let mut changes = Changes::default();
    for (name, text) in replaced {
        changes.create(&copy.join(name), text, Access::PRIVATE)?;
    }
    changes.commit();
    Ok(copy)
}
