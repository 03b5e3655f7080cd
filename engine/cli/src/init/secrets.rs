//! Collects the secret files of a configuration, so that every prompt precedes the first write.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use ankusa_config::managed::secrets_of;
use ankusa_config::resolved::GOOGLE_KEY_FILE;
use ankusa_config::{Env, placeholder};
use ankusa_runtime::{eprint, eprintln};
use base64::prelude::*;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::Value;
use zeroize::Zeroizing;

use super::InitError;
use super::changes::{Access, Changes, read};
use super::file::quoted;

#[derive(Default)]
pub(crate) struct Secrets {
    /// Whether an existing file is used as it is. Otherwise it is an error.
    reuses: bool,
    files: Vec<(PathBuf, Zeroizing<String>)>,
    /// The content of the configuration to which a source is added.
    written: Value,
}

impl Secrets {
    pub(super) fn new(reuses: bool) -> Secrets {
        Secrets {
            reuses,
            ..Secrets::default()
        }
    }

    /// For a source that is added to a configuration with this content.
    pub(super) fn beside(written: &Value) -> Secrets {
        Secrets {
            written: written.clone(),
            ..Secrets::new(true)
        }
    }

    /// Adds a value that is shared with the provider, from the variable `name` or a prompt. Returns its file,
    /// which is named after `base` and `key`.
    pub(super) fn add_shared(
        &mut self,
        base: &Path,
        key: &str,
        name: &str,
    ) -> Result<PathBuf, InitError> {
        let mut given = variable(name);
        if let Some(value) = &given {
            eprintln!("Using the variable {name}.");
            if let Some(other) = source_with(&self.written, value) {
                eprintln!(
                    "note: {name} is the secret of the source {other}. Most providers give each endpoint its own."
                );
                given = prompt("this source's secret, or nothing to use the same")?.or(given);
            }
        }
        let mut path = base.with_extension(key);
        // The file is left from a source that was deleted or renamed by hand.
        let is_left_over = !self.written.is_null() && path.exists();
        if is_left_over && given.is_none() {
            given = prompt(&format!("{name}, or nothing to use {}", path.display()))?;
        }
        let value = match given {
            Some(value) if is_left_over => {
                path = self.add_numbered(base, key, &value);
                value
            }
            given => self.add(&path, given, || require(name))?,
        };
        note_mistake(name, &value);
        Ok(path)
    }

    /// Adds the file `BASE.NUMBER.EXTENSION`, with the first number that is free.
    pub(super) fn add_numbered(&mut self, base: &Path, extension: &str, value: &str) -> PathBuf {
        let mut paths =
            (1..u32::MAX).map(|number| base.with_extension(format!("{number}.{extension}")));
        let path = paths.find(|path| !path.exists()).unwrap_or_default();
        self.files
            .push((path.clone(), Zeroizing::new(format!("{value}\n"))));
        path
    }

    /// Adds the file `BASE.EXTENSION`, or a numbered one if that exists.
    pub(super) fn add_unused(&mut self, base: &Path, extension: &str, value: &str) -> PathBuf {
        let path = base.with_extension(extension);
        if path.exists() {
            return self.add_numbered(base, extension, value);
        }
        self.files
            .push((path.clone(), Zeroizing::new(format!("{value}\n"))));
        path
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|(path, _)| path.as_path())
    }

    /// Replaces the references to the new files by their content, so that `yaml` loads before they exist.
    pub(super) fn inlined(&self, yaml: &str) -> Result<String, InitError> {
        self.files
            .iter()
            .try_fold(yaml.to_owned(), |yaml, (path, text)| {
                let literal = text.trim_end_matches(['\r', '\n']).replace("${", "$${");
                Ok(yaml.replace(&reference(path)?, &quoted(&literal)))
            })
    }

    /// Returns the content of the file: `given`, or else what it has now, or else the result of `obtain`.
    pub(super) fn add(
        &mut self,
        path: &Path,
        given: Option<String>,
        obtain: impl FnOnce() -> Result<String, InitError>,
    ) -> Result<String, InitError> {
        if self.reuses
            && let Some(stored) = read(path)?
        {
            if given.is_some_and(|given| given.trim_end() != stored.trim_end()) {
                return Err(InitError::OtherValue(path.into()));
            }
            eprintln!("Using the existing {}.", path.display());
            return Ok(stored.trim_end().into());
        }
        let value = given.map_or_else(obtain, Ok)?;
        self.files
            .push((path.into(), Zeroizing::new(format!("{value}\n"))));
        Ok(value)
    }

    /// Points the service's `variables` to a copy of Google's key file. The unit hides `/tmp` and `/home`.
    pub(super) fn copy_google_key(
        &mut self,
        variables: &mut BTreeMap<String, String>,
    ) -> Result<(), InitError> {
        const COPY: &str = "/etc/ankusa/ankusa.google-key";
        let Some(path) = variables.get_mut(GOOGLE_KEY_FILE) else {
            return Ok(());
        };
        let given = PathBuf::from(std::mem::replace(path, COPY.into()));
        let key = read(&given)?;
        let missing = || Err(InitError::Read(given, io::ErrorKind::NotFound.into()));
        self.add(COPY.as_ref(), key, missing).map(drop)
    }

    /// Adds a random secret, and returns its [`reference()`].
    pub(super) fn generate(&mut self, path: &Path, prefix: &str) -> Result<String, InitError> {
        self.add(path, None, || random(prefix))?;
        reference(path)
    }

    pub(super) fn write(&self, changes: &mut Changes, access: Access) -> Result<(), InitError> {
        self.files
            .iter()
            .try_for_each(|(path, text)| changes.create(path, text, access))
    }
}

pub(super) fn random(prefix: &str) -> Result<String, InitError> {
    let mut key = Zeroizing::new([0; 32]);
    aws_lc_rs::rand::fill(&mut *key).map_err(|_| InitError::Random)?;
    Ok(format!("{prefix}{}", BASE64_STANDARD.encode(*key)))
}

/// Whether a reference names a source's secret from [`Secrets::add_numbered`].
pub(super) fn is_numbered(reference: &str) -> bool {
    let parts = reference
        .strip_suffix(".secret}")
        .and_then(|rest| rest.rsplit_once('.'));
    parts.is_some_and(|(_, number)| number.parse::<u32>().is_ok())
}

/// A source of the configuration `written` that has this secret.
pub(super) fn source_with<'a>(written: &'a Value, secret: &str) -> Option<&'a str> {
    let env = Env::process();
    let mut sources = written["sources"].as_object()?.iter();
    let (name, _) =
        sources.find(|(_, source)| secrets_of(source, &env).iter().any(|own| own == secret))?;
    Some(name)
}

pub(super) fn note_mistake(name: &str, value: &str) {
    if let Some(mistake) = placeholder::pasting_mistake(value) {
        eprintln!(
            "note: {name} {mistake}. To correct it, run `ankusa source rotate-secret --replace --source NAME`."
        );
    }
}

/// The YAML value that stands for the content of a file.
pub(super) fn reference(path: &Path) -> Result<String, InitError> {
    Ok(quoted(&unquoted_reference(path)?))
}

pub(super) fn unquoted_reference(path: &Path) -> Result<String, InitError> {
    match std::path::absolute(path)?.to_str() {
        Some(absolute) if !absolute.contains('}') => Ok(format!("${{file:{absolute}}}")),
        _ => Err(InitError::Path(path.into())),
    }
}

pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Asks for the value of a variable that is not set.
pub(super) fn require(name: &str) -> Result<String, InitError> {
    prompt(name)?.ok_or_else(|| InitError::Missing(name.into()))
}

/// Reads a line without echo. `None` if it is empty or there is no terminal.
pub(super) fn prompt(label: &str) -> io::Result<Option<String>> {
    let input = io::stdin();
    if !input.is_terminal() {
        return Ok(None);
    }
    let usual = tcgetattr(&input)?;
    let mut hidden = usual.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&input, OptionalActions::Flush, &hidden)?;
    eprint!("Enter {label}: ");
    let mut line = String::new();
    let result = input.read_line(&mut line);
    // Discards further pasted lines, which the shell would run.
    tcsetattr(&input, OptionalActions::Flush, &usual)?;
    eprintln!();
    result?;
    Ok(Some(line.trim().to_owned()).filter(|line| !line.is_empty()))
}
