//! Replaces the configuration file of a node that may be running. A failure restores the old file.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use ankusa_api::{Nodes, Status};
use ankusa_config::edit::{Action, Edit, items};
use ankusa_config::managed::as_written;
use ankusa_config::{Config, Env, Fault, Origin, Problem};
use ankusa_operations::reload::requests::{Report, file_sha256};
use ankusa_problems::Code;
use ankusa_runtime::eprintln;
use ankusa_runtime::states::PeerState;
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::changes::{self, Access, Changes};
use super::secrets::Secrets;
use super::{InitError, file, pull_port, system};
use crate::admin_client::{CallError, call};
use crate::reload_command::{self, is_data_dir_locked};
use crate::service::Service;

/// Other commands that change the file wait until this is dropped.
pub(crate) struct LockedFile<'a> {
    pub(super) config: &'a Config,
    pub(crate) path: &'a Path,
    text: String,
    /// The content, without expanding `${…}`.
    pub(crate) written: Value,
    pub(super) is_running: bool,
    /// The command has `--yes`.
    pub(crate) is_confirmed: bool,
    /// The command lists several secrets on purpose.
    pub(crate) is_rotation: bool,
    /// The installed service must restart to open its first pull port.
    pub(super) opens_pull_port: bool,
    _lock: File,
}

/// The file of the node that a command calls, if it is on this host.
pub(crate) fn local_file(config: &Config) -> Option<&Path> {
    match (&config.origin, &config.client().url) {
        (Origin::File(file), None) if file.is_file() => Some(file),
        _ => None,
    }
}

impl<'a> LockedFile<'a> {
    pub(crate) fn open(config: &'a Config) -> Result<LockedFile<'a>, InitError> {
        let path = local_file(config).ok_or(InitError::NoFile)?;
        let lock = changes::lock(path)?;
        let text = changes::read(path)?.ok_or(InitError::NoFile)?;
        let Some(written) = as_written(&text) else {
            let loaded = ankusa_config::load_bytes(text.as_bytes(), path, &Env::process());
            return Err(loaded.err().map_or(InitError::NoFile, InitError::Invalid));
        };
        let is_running = match call::<Value>(config, "GET", "/v1/config", None) {
            Ok(_) => true,
            Err(CallError::Unreachable(..)) if !is_data_dir_locked(config) => false,
            Err(error) => return Err(InitError::Node(error)),
        };
        Ok(LockedFile {
            config,
            path,
            text,
            written,
            is_running,
            is_confirmed: false,
            is_rotation: false,
            opens_pull_port: false,
            _lock: lock,
        })
    }

    /// The edit of `egress.allow` that a sink with this URL needs.
    pub(crate) fn allow(&self, url: &str) -> Option<Edit> {
        let egress = &self.config.egress;
        let host: Value = file::private_host(url, true)?.parse().ok()?;
        let is_allowed = (egress.allow_private && egress.allow_http)
            || items(&self.written["egress"]["allow"]).contains(&host);
        (!is_allowed).then(|| Edit::new("/egress/allow", Action::Append(host)))
    }

    /// The text after `edits`.
    pub(crate) fn edited(&self, edits: &[Edit], secrets: &Secrets) -> Result<String, InitError> {
        let edited = edits
            .iter()
            .try_fold(self.text.clone(), |text, edit| edit.apply_to_yaml(&text));
        edited.ok_or_else(|| {
            let files = secrets
                .paths()
                .map(|path| format!("write the new secret to {}", path.display()));
            InitError::ByHand(files.chain(edits.iter().map(Edit::to_string)).collect())
        })
    }

    /// Reports only the problems that `new` adds, because this shell may lack the variables of other sources.
    pub(crate) fn check(&self, new: &str, secrets: &Secrets) -> Result<(), InitError> {
        let errors = |yaml: &str| {
            ankusa_config::load_bytes(yaml.as_bytes(), self.path, &Env::process()).err()
        };
        let known = errors(&self.text)
            .map(|error| error.problems)
            .unwrap_or_default();
        // The path of a value changes with its position in a list.
        let is_same = |old: &Problem, new: &Problem| {
            old.path == new.path
                || (matches!(old.fault, Fault::Expansion(_)) && old.fault == new.fault)
        };
        if let Some(mut error) = errors(&secrets.inlined(new)?) {
            error
                .problems
                .retain(|new| !known.iter().any(|old| is_same(old, new)));
            if !error.problems.is_empty() {
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Writes the files and reloads the node. `new` must have passed [`LockedFile::check`].
    pub(crate) fn install(
        &self,
        new: &str,
        secrets: &Secrets,
        mut out: &mut dyn Write,
    ) -> Result<(), InitError> {
        let is_behind = self.is_behind();
        if is_behind {
            let warning = "this host lacks a newer configuration, and `ankusa config pull` would discard this change. Pull first, and then repeat this command";
            eprintln!("warning: {}", self.config.in_commands(warning));
            if !self.is_confirmed {
                super::confirm("Change this host anyway?")?;
            }
        }
        // From here on, the command finishes, so that the file and the node agree.
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::default())?;
        }
        // An editor does not take the lock.
        if changes::read(self.path)?.as_ref() != Some(&self.text) {
            return Err(InitError::Edited(self.path.into()));
        }
        let access = Access::of(self.path)?;
        let secret_access =
            Service::of(self.path).map_or(access.without_others(), Access::for_service);
        let mut changes = Changes::default();
        secrets.write(&mut changes, secret_access)?;
        changes.write(self.path, new, access)?;
        let report = match self.is_running.then(|| self.reload()).transpose() {
            Ok(report) => report,
            Err(error) => {
                drop(changes);
                // The node may have applied the file although it did not answer.
                let _ = self.reload();
                return Err(error);
            }
        };
        write!(out, "{}", changes.commit())?;
        match report {
            Some(mut report)
                if self.opens_pull_port && pull_port::is_only_change(&report.restart_needed) =>
            {
                report.restart_needed.clear();
                reload_command::print(&report, &mut out)?;
                system::start(self.config)?;
                writeln!(out, "Restarted the service to open the pull port.")?;
            }
            Some(report) => reload_command::print(&report, &mut out)?,
            None => writeln!(
                out,
                "The node is not running. It reads the change when it starts."
            )?,
        }
        if !is_behind && self.has_peers() {
            match ankusa_fleet::configuration::record::is_shared(self.config.snapshot()) {
                true => writeln!(out, "Run `sudo ankusa config pull` on the other hosts.")?,
                false => writeln!(out, "Make the same change on the other nodes.")?,
            }
        }
        if self.config.backup.enabled && !self.config.stores_configuration() {
            writeln!(
                out,
                "Copy these files off this host, or run `ankusa config push`: a replacement needs them to deliver the source's hooks."
            )?;
        }
        Ok(())
    }

    fn is_behind(&self) -> bool {
        self.config.stores_configuration()
            && call::<Status>(self.config, "GET", "/v1/status", None).is_ok_and(|status| {
                status
                    .problems
                    .iter()
                    .any(|problem| problem.code == Code::ConfigurationOutdated.word())
            })
    }

    /// Retired nodes do not count.
    fn has_peers(&self) -> bool {
        self.config.sharing.is_shared
            && !call::<Nodes>(self.config, "GET", "/v1/fleet/nodes", None).is_ok_and(|nodes| {
                nodes
                    .items
                    .iter()
                    .all(|node| node.id == nodes.node || node.state == PeerState::Retired)
            })
    }

    fn reload(&self) -> Result<Report, InitError> {
        let report = call::<Report>(self.config, "POST", "/v1/config/reload", Some(&json!({})));
        let mut report = report.map_err(InitError::Node)?.body;
        // A node in a container knows this file by another path.
        let read = report
            .file
            .as_ref()
            .and_then(|file| Path::new(file).canonicalize().ok());
        if report.summary.is_empty() && read != self.path.canonicalize().ok() {
            return Err(InitError::NoFile);
        }
        // The mount of a single file keeps the content that was replaced.
        if report.file_sha256.is_some() && report.file_sha256 != file_sha256(self.path) {
            return Err(InitError::NotRead);
        }
        if self.is_rotation {
            report
                .warnings
                .retain(|line| !line.contains(ankusa_config::notes::SEVERAL_SECRETS));
        }
        Ok(report)
    }

    /// Deletes the secret files of a source to which `new` no longer refers. Files elsewhere or with other
    /// names may belong to other programs. Also names the variables that are no longer used.
    pub(crate) fn remove_unused_secrets(
        &self,
        source: &str,
        new: &str,
        out: &mut dyn Write,
    ) -> Result<(), InitError> {
        for (name, _) in self
            .text
            .split("${")
            .skip(1)
            .filter_map(|rest| rest.split_once('}'))
        {
            if !name.contains(':') && !new.contains(&format!("${{{name}")) {
                writeln!(
                    out,
                    "The variable {name} is no longer used; you can remove it."
                )?;
            }
        }
        let prefix = std::path::absolute(self.path.with_file_name(format!("{source}.")))?;
        let prefix = prefix.to_string_lossy();
        let references = self
            .text
            .split("${file:")
            .skip(1)
            .filter_map(|rest| rest.split_once('}'));
        for (path, _) in references {
            let is_own = path
                .strip_prefix(&*prefix)
                .is_some_and(|rest| !rest.contains('/'));
            if is_own && !new.contains(path) && Path::new(path).exists() {
                match std::fs::remove_file(path) {
                    Ok(()) => writeln!(out, "Removed {path}.")?,
                    Err(error) => eprintln!("warning: cannot remove {path}: {error}"),
                }
            }
        }
        Ok(())
    }
}
