//! Reads a stored configuration with only the store's URL and the signing key, and writes its files.

use std::collections::BTreeMap;
use std::path::Path;

use ankusa_config::snapshot::{Bundle, DIRECTORY, Input, SIGNING_KEY};
use ankusa_config::{Config, Env};
use ankusa_fleet::Place;
use ankusa_fleet::configuration::record::{self, FindError, Record};
use ankusa_runtime::eprintln;
use ankusa_runtime::system::System;

use super::InitError;
use super::changes::{self, Access, Changes};
use super::dual::DualArgs;
use super::secrets::{require, variable};
use crate::env_file;
use crate::service::ENV_FILE;

pub(super) const FILE_NAME: &str = "ankusa.yml";

pub(super) type Variables = BTreeMap<String, String>;

/// An open backup store.
pub(super) struct Remote {
    place: Place,
    pub(super) nodes: Vec<String>,
    pub(super) retired: Vec<String>,
    /// The variables that give access to it.
    pub(super) credentials: Variables,
    pub(super) signing_key: String,
}

impl Remote {
    /// Prompts for what the environment lacks.
    pub(super) fn open(args: &DualArgs) -> Result<Remote, InitError> {
        let mut credentials = args.credentials()?;
        // The clients read some of these from the environment of the process.
        if credentials.keys().any(|name| variable(name).is_none()) {
            return Err(env_file::exec(&Vec::from_iter(std::env::args_os()), credentials).into());
        }
        let signing_key = obtain(SIGNING_KEY)?;
        let mut variables = with_session(credentials.clone());
        variables.insert(SIGNING_KEY.into(), signing_key.clone());
        // The stored configuration has the region.
        credentials.remove("AWS_REGION");
        let open = |part| -> Result<_, InitError> {
            let store = args.store(part).unwrap_or_default();
            let yaml = format!("backup: {{ signing_key: \"${{{SIGNING_KEY}}}\", store: {store} }}");
            let loaded = ankusa_config::load_bytes(
                yaml.as_bytes(),
                "the options".as_ref(),
                &environment(&variables),
            )?;
            let place = Place::open(&System::REAL, &loaded.config)?;
            Ok((record::nodes(&place)?, place))
        };
        // The URL is that of `--dual`, or that of a `backup.store` which `init` did not write.
        let (nodes, place) = open("backups").or_else(|error| open("").map_err(|_| error))?;
        Ok(Remote {
            retired: ankusa_fleet::inspect::retired(&place)
                .map_err(|error| FindError::Object(error.into()))?,
            place,
            nodes,
            credentials,
            signing_key,
        })
    }

    /// The node to replace. A retired one must be named, unless the store has no other.
    pub(super) fn choose(&self, named: Option<&String>) -> Result<String, FindError> {
        let mut active = self.nodes.clone();
        active.retain(|node| !self.retired.contains(node));
        let offered = if active.is_empty() {
            &self.nodes
        } else {
            &active
        };
        match (named, &offered[..]) {
            (Some(node), _) if self.nodes.contains(node) => Ok(node.clone()),
            (None, [only]) => Ok(only.clone()),
            (_, nodes) => Err(FindError::Choose(nodes.join(", "))),
        }
    }

    /// See [`record::is_unused`].
    pub(super) fn is_unused(&self, node: &str) -> Result<bool, FindError> {
        record::is_unused(&self.place, node)
    }

    /// See [`Record::find`].
    pub(super) fn find(&self, node: Option<&str>) -> Result<Record, InitError> {
        Record::find(&self.place, node).map_err(|error| match error {
            FindError::Object(error) if error.is_unknown_key() => InitError::WrongKey,
            error => error.into(),
        })
    }
}

/// Adds the token of temporary credentials, which serves a command but not the service.
pub(super) fn with_session(mut credentials: Variables) -> Variables {
    let name = "AWS_SESSION_TOKEN";
    credentials.extend(variable(name).map(|token| (name.into(), token)));
    credentials
}

fn obtain(name: &str) -> Result<String, InitError> {
    variable(name).map_or_else(|| require(name), Ok)
}

pub(super) fn environment(variables: &Variables) -> Env {
    Env::of(&Vec::from_iter(
        variables
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str())),
    ))
}

/// Makes the paths in a text of a bundle refer to `dir`.
pub(super) fn relocated(text: &str, dir: &Path) -> String {
    match Path::new(text) == Path::new(DIRECTORY) && dir != Path::new(DIRECTORY) {
        true => dir.to_string_lossy().into(),
        false => text.replace(DIRECTORY, &dir.join("").to_string_lossy()),
    }
}

pub(super) fn warn_of_unstored_files(config: &Config) {
    for (key, path) in config
        .snapshot()
        .bundle
        .iter()
        .flat_map(|bundle| &bundle.unstored.0)
    {
        eprintln!(
            "warning: {key}: {path} is not stored, so a replacement needs its own copy before it starts"
        );
    }
}

/// A stored configuration with its withheld values, ready to be written to a directory.
pub(super) struct Unpacked {
    pub(super) files: BTreeMap<String, String>,
    pub(super) variables: Variables,
}

impl Unpacked {
    /// Prompts for each withheld value that neither `dir` nor `variables` has. `signing_key` replaces theirs.
    pub(super) fn new(
        record: &Record,
        dir: &Path,
        mut variables: Variables,
        signing_key: Option<&str>,
    ) -> Result<Unpacked, InitError> {
        let Bundle {
            yaml,
            mut files,
            variables: stored,
            withheld,
            unstored: _,
        } = record.snapshot.bundle.clone().unwrap_or_default();
        variables.extend(
            stored
                .into_iter()
                .map(|(name, value)| (name, relocated(&value, dir))),
        );
        for (input, label) in withheld {
            let (is_present, values, name) = match input {
                Input::File(name) => (dir.join(&name).exists(), &mut files, name),
                Input::Variable(name) => (variables.contains_key(&name), &mut variables, name),
            };
            match signing_key.filter(|_| label == SIGNING_KEY) {
                Some(key) => values.insert(name, key.into()),
                None if is_present => None,
                None => values.insert(name, obtain(&label)?),
            };
        }
        files.values_mut().for_each(|text| text.push('\n'));
        files.insert(FILE_NAME.into(), relocated(&yaml, dir));
        match files
            .keys()
            .find(|name| name.contains('/') || dir.join(name).is_symlink())
        {
            Some(name) => Err(InitError::Outside(dir.join(name))),
            None => Ok(Unpacked { files, variables }),
        }
    }

    /// Keeps each reference of `previous` to a file in another directory, which another program may update.
    pub(super) fn keep_references(&mut self, previous: &str, dir: &Path) {
        let mut yaml = self.files.remove(FILE_NAME).unwrap_or_default();
        let reference = |path: &Path| format!("${{file:{}}}", path.display());
        self.files.retain(|name, stored| {
            let original = dir.join(name.replace('%', "/"));
            let is_used = name.contains('%') && previous.contains(&reference(&original));
            let Some(Ok(own)) = is_used.then(|| std::fs::read_to_string(&original)) else {
                return true;
            };
            if own.trim_end() != stored.trim_end() {
                eprintln!(
                    "warning: {} differs from the stored copy. Update it, and run `ankusa reload`",
                    original.display()
                );
            }
            yaml = yaml.replace(&reference(&dir.join(name)), &reference(&original));
            false
        });
        self.files.insert(FILE_NAME.into(), yaml);
    }

    pub(super) fn write(
        &self,
        dir: &Path,
        changes: &mut Changes,
        access: Access,
    ) -> Result<(), InitError> {
        for (name, text) in &self.files {
            let path = dir.join(name);
            if changes::read(&path)?.as_ref() != Some(text) {
                changes.write(&path, text, access)?;
            }
        }
        Ok(())
    }

    /// Adds the variables that make the written file that of `node`. Returns the configuration without them.
    pub(super) fn assign(&mut self, dir: &Path, node: &str) -> Result<Config, InitError> {
        let config = ankusa_config::load_parts(
            Some(&dir.join(FILE_NAME)),
            &environment(&self.variables),
            &[],
        )?;
        if config.store_prefix() != node {
            self.variables
                .insert("ANKUSA_NODE_NAME".into(), node.into());
            if config.intake.is_some() {
                self.variables
                    .insert("ANKUSA_INTAKE_NODE_ID".into(), node.into());
            }
        }
        Ok(config)
    }
}

/// The variables of the service.
pub(super) fn read_variables() -> Result<Variables, InitError> {
    let text = changes::read(ENV_FILE.as_ref())?.unwrap_or_default();
    let parsed = ankusa_config::env_file::parse(text.as_bytes());
    parsed
        .map(Variables::from_iter)
        .map_err(|error| InitError::Read(ENV_FILE.into(), std::io::Error::other(error)))
}

/// Replaces the variables of the service, and keeps the comments. Returns whether any has changed.
pub(super) fn write_variables(
    changes: &mut Changes,
    variables: &Variables,
    access: Access,
) -> Result<bool, InitError> {
    if read_variables()? == *variables {
        return Ok(false);
    }
    let old = changes::read(ENV_FILE.as_ref())?.unwrap_or_default();
    let comments = old
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| format!("{line}\n"));
    let lines = comments.chain(
        variables
            .iter()
            .map(|(name, value)| assignment(name, value)),
    );
    changes.write(ENV_FILE.as_ref(), &String::from_iter(lines), access)?;
    Ok(true)
}

/// A line of the service's environment file.
pub(super) fn assignment(name: &str, value: &str) -> String {
    format!(
        "{name}=\"{}\"\n",
        value.replace('\\', r"\\").replace('"', "\\\"")
    )
}
