//! Checks the files and directories that a configuration refers to.
//!
//! The checks block. They run in `check-config` and just before a file is used, but never while a
//! configuration is loaded: a file may appear after the node starts, and access to a mount whose server is
//! down can hang forever.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use super::certificate::PemFiles;
use super::problem::Place;
use super::{Config, KafkaConfig, SinkKind, Warning};

pub const WRITABLE_PATHS: &str = "Under systemd, a directory outside /var/lib/ankusa must belong to the user ankusa, and be added to ReadWritePaths= with `systemctl edit ankusa`";

/// Warnings about files and directories that are missing, unreadable or not writable.
pub fn missing(c: &Config) -> Vec<Warning> {
    let mut out = Vec::new();
    let mut warn = |path: String, text: String| {
        let place = Place::Default;
        out.push(Warning { path, place, text });
    };
    if let Some(tls) = &c.sharing.admin_tls
        && let Err(error) = PemFiles::read(tls).and_then(|files| files.parse())
    {
        warn("admin.tls".into(), error.to_string());
    }
    if let Some(tls) = c.pull_port().and_then(|port| port.tls)
        && let Err(error) = PemFiles::read(&tls).and_then(|files| files.parse())
    {
        warn("pull.tls".into(), error.to_string());
    }
    if let Some(tls) = &c.http.tls
        && c.http.acme.is_none()
        && let Err(error) = PemFiles::read(tls).and_then(|files| files.parse())
    {
        warn("http.tls".into(), error.to_string());
    }
    for (key, file) in c.intake.iter().flat_map(|intake| of_kafka(&intake.kafka)) {
        if let Some(text) = unreadable(file) {
            warn(key.into(), text);
        }
    }
    if let Some(tls) = c.intake.as_ref().and_then(|i| i.jetstream.tls.as_ref()) {
        for (key, file) in [("ca", &tls.ca), ("cert", &tls.cert), ("key", &tls.key)] {
            if let Some(text) = file.as_deref().and_then(unreadable) {
                warn(format!("intake.jetstream.tls.{key}"), text);
            }
        }
    }
    if let Some(text) = unwritable(&c.node.data_dir) {
        warn("node.data_dir".into(), text);
    }
    for (key, is_used) in [
        ("backup.store", c.backup.enabled),
        ("backup.secondary", c.backup.enabled),
        ("archive.store", c.archive.enabled),
    ] {
        if let Some(store) = c.store_identity(key)
            && is_used
            && let Some(text) = unwritable(&store.root)
        {
            warn(format!("{key}.root"), text);
        }
    }
    for source in &c.sources {
        for (i, sink) in source.sinks.iter().enumerate() {
            let SinkKind::File { path } = &sink.kind else {
                continue;
            };
            let absent = absent_folder(path, &c.node.data_dir).map(|folder| {
                format!(
                    "the directory {folder} does not exist: deliveries fail until it is created"
                )
            });
            if let Some(text) = absent.or_else(|| unwritable(path)) {
                warn(format!("sources.{}.sinks[{i}].path", source.name), text);
            }
        }
    }
    out
}

/// An error message for the first unreadable TLS file of the Kafka client. The token file is not checked,
/// because it is reread regularly and may appear later.
pub fn missing_for_kafka(kafka: &KafkaConfig) -> Option<String> {
    let files = of_kafka(kafka).into_iter();
    let mut needed = files.filter(|(key, _)| key.starts_with("intake.kafka.ssl."));
    needed.find_map(|(key, file)| Some(format!("{key}: {}", unreadable(file)?)))
}

fn of_kafka(kafka: &KafkaConfig) -> Vec<(&'static str, &PathBuf)> {
    let (tls, sasl) = (kafka.ssl.as_ref(), kafka.sasl.as_ref());
    let files = [
        ("intake.kafka.ssl.ca", tls.and_then(|tls| tls.ca.as_ref())),
        (
            "intake.kafka.ssl.cert",
            tls.and_then(|tls| tls.cert.as_ref()),
        ),
        ("intake.kafka.ssl.key", tls.and_then(|tls| tls.key.as_ref())),
        (
            "intake.kafka.sasl.token_file",
            sasl.and_then(|sasl| sasl.token_file.as_ref()),
        ),
    ];
    let named = files.into_iter();
    named.filter_map(|(key, file)| Some((key, file?))).collect()
}

/// The cause of a failed read, with the remedy if permission was denied.
pub(super) fn explain(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => format!(
            "{error}. For the installed service, run the command with `sudo`, and keep the file in /etc/ankusa with `chgrp ankusa` and `chmod 640`"
        ),
        _ => error.to_string(),
    }
}

fn unreadable(file: &Path) -> Option<String> {
    let read = File::open(file).and_then(|mut file| file.read(&mut [0]));
    let error = read.err()?;
    Some(format!("{} cannot be read: {error}", file.display()))
}

/// The parent directory of `file`, if it is missing and will not be created along with the data directory.
fn absent_folder(file: &Path, data_dir: &Path) -> Option<String> {
    let folder = file
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())?;
    (!folder.is_dir() && !data_dir.starts_with(folder)).then(|| folder.display().to_string())
}

/// Why this user can neither write to `path` nor create it.
fn unwritable(path: &Path) -> Option<String> {
    let path = std::path::absolute(path).ok()?;
    let existing = path.ancestors().find(|path| path.exists())?;
    if existing != path && !existing.is_dir() {
        return Some(format!("{} is not a directory", existing.display()));
    }
    let error = rustix::fs::access(existing, rustix::fs::Access::WRITE_OK).err()?;
    Some(format!(
        "this user cannot write to {}: {error}",
        existing.display()
    ))
}
