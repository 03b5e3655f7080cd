//! Formats the effective configuration, its warnings and its errors as text and JSON.
//!
//! It works on entries whose secrets are already redacted. The functions are pure.

use std::fmt::Write as _;

use ankusa_runtime::text::counted;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::problem::{ConfigError, Place};
use super::{Config, Loaded, Origin, Warning};

/// The effective configuration.
#[derive(Serialize, schemars::JsonSchema)]
#[schemars(rename = "Config")]
pub struct ConfigView {
    file: Option<String>,
    /// Indexed by key path. Secrets are `[REDACTED]`.
    #[schemars(with = "std::collections::BTreeMap<String, Setting>")]
    keys: Map<String, Value>,
}

#[derive(Serialize, schemars::JsonSchema)]
struct Setting {
    value: Value,
    /// A line of the file, a variable, or `default`.
    from: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<&'static str>,
}

impl Config {
    /// Where a value came from, in words.
    fn origin_text(&self, place: &Place) -> String {
        match (&self.origin, place) {
            (Origin::Tryout, Place::File(_)) => "try-out".to_string(),
            (_, Place::Env(name)) => format!("variable {name}"),
            (_, place) => place.to_string(),
        }
    }

    /// The effective configuration as YAML, with each value's origin in a comment. An unset key is commented
    /// out. So is a default that was chosen for this host, because the output may become the file of another.
    pub fn to_yaml(&self) -> String {
        let mut out = match &self.origin {
            Origin::Tryout => "# try-out: no configuration file\n".to_string(),
            Origin::File(file) => format!("# {}\n", file.display()),
        };
        let mut last: Vec<String> = Vec::new();
        for entry in &self.effective {
            let parts = parts(&entry.path);
            let same = parts
                .iter()
                .zip(&last)
                .take_while(|(a, b)| a == b)
                .count()
                .min(parts.len() - 1);
            for depth in same..parts.len() - 1 {
                if !parts[depth].starts_with('[') {
                    let _ = writeln!(out, "{}{}:", indent(&parts, depth), parts[depth]);
                }
            }
            let name = &parts[parts.len() - 1];
            let from = self.origin_text(&entry.place);
            let lead = indent(&parts, parts.len() - 1);
            // The first key of a list item gets the dash.
            let opens = same < parts.len() - 1 && parts[parts.len() - 2].starts_with('[');
            let dash = if opens {
                format!("{}- ", &lead[2..])
            } else {
                lead.clone()
            };
            let _ = match (&entry.value, entry.note) {
                (Value::Null, Some(note)) => writeln!(out, "{dash}# {name}: # {from}: {note}"),
                (Value::Null, None) => writeln!(out, "{dash}# {name}: # not set"),
                (value, Some(note)) if entry.place == Place::Default => {
                    writeln!(out, "{dash}# {name}: {value} # {from}: {note}")
                }
                (value, _) => writeln!(out, "{dash}{name}: {value} # {from}"),
            };
            last = parts;
        }
        out
    }

    /// The effective configuration as JSON: the value and origin of each key, by path.
    pub fn to_json(&self) -> Value {
        let keys = self.effective.iter().map(|e| {
            let setting = Setting {
                value: e.value.clone(),
                from: self.origin_text(&e.place),
                note: e.note,
            };
            (e.path.clone(), json!(setting))
        });
        let file = match &self.origin {
            Origin::Tryout => None,
            Origin::File(file) => Some(file.display().to_string()),
        };
        json!(ConfigView {
            file,
            keys: keys.collect()
        })
    }
}

/// `sources.a.sinks[0].url` in parts: `sources`, `a`, `sinks`, `[0]`, `url`.
fn parts(path: &str) -> Vec<String> {
    let mut parts = Vec::new();
    for part in path.split('.') {
        match part.split_once('[') {
            Some((name, i)) => parts.extend([name.to_string(), format!("[{i}")]),
            None => parts.push(part.to_string()),
        }
    }
    parts
}

fn indent(parts: &[String], depth: usize) -> String {
    "  ".repeat(depth.min(parts.len()))
}

impl Loaded {
    /// The summary that `check-config` prints for a valid configuration.
    pub fn summary(&self) -> Vec<String> {
        let c = &self.config;
        let sinks: usize = c.sources.iter().map(|s| s.sinks.len()).sum();
        let source = match c.http.routing {
            super::Routing::Path => "{source}",
            super::Routing::TenantPath => "{tenant}/{source}",
        };
        let from = match &c.origin {
            Origin::Tryout => "no file: using the built-in try-out configuration".to_string(),
            Origin::File(file) => file.display().to_string(),
        };
        let http = std::net::SocketAddr::new(c.http.ip, c.http.port);
        let admin = std::net::SocketAddr::new(c.admin.ip, c.admin.port);
        let scheme = |has_tls| if has_tls { "https" } else { "http" };
        let ingest = format!("{}://{http}", scheme(c.http.tls.is_some()));
        vec![
            format!("configuration: {from}"),
            format!(
                "node: {}, data in {}",
                c.node.name,
                c.node.data_dir.display()
            ),
            format!("ingest: POST {ingest}{}/{source}", c.http.prefix),
            format!(
                "admin: {}://{admin}{}",
                scheme(c.sharing.admin_tls.is_some()),
                if c.admin.token.is_some() {
                    ", with a token"
                } else {
                    ""
                }
            ),
            format!(
                "sources: {}, with {}",
                c.sources.len(),
                counted(sinks as u64, "sink")
            ),
        ]
    }

    /// The summary, the warnings and the notes as JSON.
    pub fn summary_json(&self) -> Value {
        let warnings: Vec<Value> = self.warnings.iter().map(warning_json).collect();
        let notes: Vec<Value> = self.notes.iter().map(warning_json).collect();
        json!({ "ok": true, "summary": self.summary(), "warnings": warnings, "notes": notes })
    }
}

fn warning_json(warning: &Warning) -> Value {
    placed(&warning.path, &warning.place, &warning.text)
}

fn placed(path: &str, place: &Place, text: &str) -> Value {
    let mut out = json!({ "key": path, "text": text });
    match place {
        Place::File(at) if at.line > 0 => {
            out["line"] = json!(at.line);
            out["column"] = json!(at.column);
        }
        Place::Env(name) => out["variable"] = json!(name),
        _ => {}
    }
    out
}

impl ConfigError {
    /// Every problem as JSON.
    pub fn to_json(&self) -> Value {
        let problems: Vec<Value> = self
            .problems
            .iter()
            .map(|p| placed(&p.path, &p.place, &p.fault.to_string()))
            .collect();
        let file = self.file.as_ref().map(|f| f.display().to_string());
        json!({ "ok": false, "file": file, "problems": problems })
    }
}
