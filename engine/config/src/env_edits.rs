//! Follows the edits of the file from which a node got its environment. Blocking.
//!
//! A reload takes only secrets from the edited file. Other values stay as they were at the start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use ankusa_ring::lock;

use super::env_file::{self, ReadError};
use super::{Env, Secret};

/// Names the file. `--env-file` and the systemd unit set it.
pub const VARIABLE: &str = "ANKUSA_ENV_FILE";

/// The starts of the variables that are read from the process and not by a load, as libraries do.
const PROCESS_PREFIXES: [&str; 13] = [
    "ANKUSA_IO_",
    "AWS_",
    "AZURE_STORAGE_",
    "AZURE_AUTHORITY_",
    "AZURE_FEDERATED_",
    "IDENTITY_",
    "GOOGLE_BASE_",
    "GCE_",
    "SSL_CERT_",
    "ALL_PROXY",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct EnvFile {
    pub path: PathBuf,
    at_start: BTreeMap<String, Secret>,
    current: BTreeMap<String, Secret>,
    /// The time of the version that `current` stands for.
    modified: Option<SystemTime>,
}

/// The names of the variables that were read from an [`Env`].
pub(super) type Reads = Arc<Mutex<BTreeSet<String>>>;

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

impl EnvFile {
    /// Call it when the process starts.
    pub fn of(process: &Env) -> Option<EnvFile> {
        let path = PathBuf::from(process.vars.get(VARIABLE)?);
        let mut file = EnvFile {
            modified: modified(&path),
            path,
            ..EnvFile::default()
        };
        // systemd may have read a file that the node cannot read. That matters only after an edit.
        let _ = file.refresh();
        file.at_start = file.current.clone();
        Some(file)
    }

    /// Fails if the file has an edit that cannot be read. A deleted file keeps its values.
    pub fn refresh(&mut self) -> Result<(), ReadError> {
        if !self.path.is_file() {
            return Ok(());
        }
        let modified = modified(&self.path);
        match env_file::read(&self.path) {
            Ok(variables) => {
                let hide = |(name, value): (String, String)| (name, Secret::new(value.into()));
                self.current = variables.into_iter().map(hide).collect();
                self.modified = modified;
                Ok(())
            }
            Err(_) if modified == self.modified => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The environment of a reload. A variable that something else overrode at the start stays overridden.
    pub fn apply(&self, mut process: Env) -> Env {
        let mut edited = process.clone();
        for name in self.at_start.keys().chain(self.current.keys()) {
            let given = process.vars.get(name).map(|value| value.as_encoded_bytes());
            if self
                .at_start
                .get(name)
                .is_some_and(|old| given != Some(old.expose()))
            {
                continue;
            }
            match self.current.get(name) {
                Some(value) => edited.vars.insert(name.clone(), value.expose_str().into()),
                None => edited.vars.remove(name),
            };
        }
        edited.reads = Some(Reads::default());
        process.reads = Some(Reads::default());
        process.edited = Some(edited.into());
        process
    }
}

impl Env {
    pub(crate) fn for_secrets(&self) -> &Env {
        self.edited.as_deref().unwrap_or(self)
    }

    fn has_read(&self, name: &str) -> bool {
        self.reads.iter().any(|reads| lock(reads).contains(name))
    }

    /// After a load, the edited variables whose old values are still in use.
    pub fn needing_restart(&self) -> BTreeSet<String> {
        let edited = self.for_secrets();
        let is_of_process = |name: &str| {
            let upper = name.to_ascii_uppercase();
            !edited.has_read(name) && PROCESS_PREFIXES.iter().any(|own| upper.starts_with(own))
        };
        self.names()
            .chain(edited.names())
            .filter(|name| self.vars.get(*name) != edited.vars.get(*name))
            .filter(|name| self.has_read(name) || is_of_process(name))
            .map(String::from)
            .collect()
    }
}
