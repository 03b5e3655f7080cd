//! The whole configuration in one environment variable, for hosts that cannot mount a file.
//!
//! Messages, `--config` and a reload name a configuration by its path, so the variable is a file with a reserved name.

use std::io;
use std::path::Path;

use super::{Env, FILE_VARIABLE, Place, Warning};

pub(crate) const VARIABLE: &str = "ANKUSA_CONFIG_YAML";
/// Stands for the variable in place of a path, also in messages.
pub(super) const NAME: &str = "$ANKUSA_CONFIG_YAML";

pub fn is_named_by(file: &Path) -> bool {
    file == Path::new(NAME)
}

pub(super) fn is_set(env: &Env) -> bool {
    has_value(env, VARIABLE)
}

fn has_value(env: &Env, name: &str) -> bool {
    !matches!(env.get(name), None | Some(Ok("")))
}

pub(super) fn read(env: &Env) -> io::Result<Vec<u8>> {
    let text = env.get(VARIABLE).ok_or(io::ErrorKind::NotFound)?;
    let text = text.map_err(|_| io::Error::other("it is not UTF-8"))?;
    // `Env` removes the last line break, which is part of a final block scalar.
    Ok(format!("{text}\n").into_bytes())
}

/// Whether a path that cannot be read is probably the text of a configuration.
pub(super) fn looks_like_yaml(file: &Path) -> bool {
    let text = file.to_string_lossy();
    text.trim_start().starts_with('{') || text.contains('\n') || text.contains(": ")
}

/// A note if the variable competes with another configuration. `file` is the one in use.
pub(super) fn ignored_variable(file: Option<&Path>, env: &Env) -> Option<Warning> {
    let (ignored, text) = match is_named_by(file?) {
        true => (
            FILE_VARIABLE,
            format!("is ignored, because {VARIABLE} is set"),
        ),
        false => (
            VARIABLE,
            "is ignored, because the command names a file".into(),
        ),
    };
    has_value(env, ignored).then(|| Warning {
        path: String::new(),
        place: Place::Env(ignored.into()),
        text,
    })
}
