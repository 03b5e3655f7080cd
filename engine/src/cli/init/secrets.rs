//! Collects the secret files of a configuration, so that every prompt precedes the first write.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use base64::prelude::*;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use super::InitError;
use super::changes::{Access, Changes, read};
use super::file::quoted;

pub(super) struct Secrets {
    /// Whether an existing file is used as it is. Otherwise it is an error.
    reuses: bool,
    files: Vec<(PathBuf, Zeroizing<String>)>,
}

impl Secrets {
    pub(super) fn new(reuses: bool) -> Secrets {
        Secrets {
            reuses,
            files: Vec::new(),
        }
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

    /// Adds a random secret, and returns its [`reference()`].
    pub(super) fn generate(&mut self, path: &Path, prefix: &str) -> Result<String, InitError> {
        self.add(path, None, || {
            let mut key = Zeroizing::new([0; 32]);
            aws_lc_rs::rand::fill(&mut *key).map_err(|_| InitError::Random)?;
            Ok(format!("{prefix}{}", BASE64_STANDARD.encode(*key)))
        })?;
        reference(path)
    }

    pub(super) fn write(&self, changes: &mut Changes, access: Access) -> Result<(), InitError> {
        self.files
            .iter()
            .try_for_each(|(path, text)| changes.create(path, text, access))
    }
}

/// The YAML value that stands for the content of a file.
pub(super) fn reference(path: &Path) -> Result<String, InitError> {
    match std::path::absolute(path)?.to_str() {
        Some(absolute) if !absolute.contains('}') => Ok(quoted(&format!("${{file:{absolute}}}"))),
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
