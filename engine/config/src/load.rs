//! Loads and validates a configuration, from a file or the built-in try-out.
//!
//! This reads files and blocks. It runs at startup, on a reload and offline, never on a reactor core.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::areas::{
    AdminConfig, BackupConfig, DedupeConfig, DispatchConfig, EgressConfig, HttpConfig,
    IntakeConfig, LogConfig, NodeConfig, QueueConfig, SourceConfig, WalConfig, WalType,
};
use super::expand::Env;
use super::problem::{At, ConfigError, Fault, Place, Problem};
use super::values::Reader;
use super::walk::walk;
use super::{Config, Loaded, Origin, effective, inline, notes, rules, tree, warnings};

/// The configuration file used when neither a flag nor a variable names one, and there is no `./ankusa.yml`.
pub const DEFAULT_FILE: &str = "/etc/ankusa/ankusa.yml";
pub(super) const LOCAL_FILE: &str = "ankusa.yml";
/// The variable that names the file.
pub const FILE_VARIABLE: &str = "ANKUSA_CONFIG";

/// The configuration without a file, apart from `node.cores`, which depends on the host.
const TRYOUT: &str = "\
http: { ip: 127.0.0.1 }
sources:
  demo:
    verify: { type: none }
    sinks: [ { name: file, type: file, path: ./delivered.ndjson } ]
wal: { segment_bytes: 16777216 }
dispatch: { concurrency: auto }
";
const TRYOUT_CORES_MAX: usize = 2;

/// The configuration file to read: the flag, else the variable, else `./ankusa.yml` or the default file if
/// it exists. If `ANKUSA_CONFIG_YAML` is set and no flag is given, the result is a name for which [`load`]
/// reads that variable.
pub fn file_of(flag: Option<&Path>, env: &Env) -> Option<PathBuf> {
    if let Some(file) = flag {
        return Some(file.to_path_buf());
    }
    if inline::is_set(env) {
        return Some(inline::NAME.into());
    }
    if let Some(Ok(file)) = env.get(FILE_VARIABLE)
        && !file.is_empty()
    {
        return Some(file.into());
    }
    // Not `is_there`: under `sudo -u`, the working directory is often inaccessible.
    if std::fs::symlink_metadata(LOCAL_FILE).is_ok() {
        return Some(LOCAL_FILE.into());
    }
    is_there(Path::new(DEFAULT_FILE)).then(|| DEFAULT_FILE.into())
}

/// Whether the file exists or might exist. An inaccessible file counts, so that reading it fails with an
/// error instead of silently selecting the try-out.
pub(super) fn is_there(file: &Path) -> bool {
    !matches!(std::fs::metadata(file), Err(e) if e.kind() == std::io::ErrorKind::NotFound)
}

/// Loads `file`, or the try-out configuration if it is `None`.
///
/// # Errors
/// All problems of the configuration.
pub fn load(file: Option<&Path>, env: &Env) -> Result<Loaded, ConfigError> {
    load_checked(file, env, &|_| true)
}

/// Loads the configuration for a command that needs only `parts`, a list of areas or keys. Problems elsewhere
/// are ignored, because an operator's shell lacks the service's variables, such as source secrets.
///
/// # Errors
/// All problems in `parts`, or a YAML syntax error.
pub fn load_parts(file: Option<&Path>, env: &Env, parts: &[&str]) -> Result<Config, ConfigError> {
    let under = |outer: &str, inner: &str| {
        let rest = inner.strip_prefix(outer);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let counts = |problem: &Problem| {
        let path = &problem.path;
        let touches = |part: &&str| under(part, path) || under(path, part);
        path.is_empty() || (parts.iter().any(touches) && !env.client.ignores(problem))
    };
    load_checked(file, env, &counts).map(|loaded| loaded.config)
}

/// Selects the problems that make a load fail.
type Counts<'a> = &'a dyn Fn(&Problem) -> bool;

pub(super) fn load_checked(
    file: Option<&Path>,
    env: &Env,
    counts: Counts<'_>,
) -> Result<Loaded, ConfigError> {
    match file {
        None => {
            let cores = super::cpus::usable_count().min(TRYOUT_CORES_MAX);
            let text = format!(
                "{TRYOUT}node: {{ cores: {cores} }}\n{}",
                tryout_archive(env)
            );
            build_where(text.as_bytes(), Origin::Tryout, env, counts)
        }
        Some(file) => {
            let bytes = match inline::is_named_by(file) {
                true => inline::read(env),
                false => read(file),
            };
            let bytes = bytes.map_err(|error| unreadable(file, &error))?;
            let origin = Origin::File(file.to_path_buf());
            build_where(&bytes, origin, env, counts)
        }
    }
}

fn unreadable(file: &Path, error: &std::io::Error) -> ConfigError {
    let (file, place, text) = match inline::looks_like_yaml(file) {
        // The text may contain secrets, so it is not shown.
        true => (
            None,
            Place::Env(FILE_VARIABLE.into()),
            format!(
                "this variable and --config take the path of a file, but the value looks like YAML; put the text in {}",
                inline::VARIABLE
            ),
        ),
        false => (
            Some(file.into()),
            Place::Default,
            format!("cannot be read: {}", super::files::explain(error)),
        ),
    };
    ConfigError {
        file,
        problems: vec![Problem {
            path: String::new(),
            place,
            fault: Fault::Syntax(text),
        }],
    }
}

/// The try-out's archive, in its data directory. It is left out if variables configure the archive or
/// disable the WAL.
fn tryout_archive(env: &Env) -> String {
    let variable = |name| {
        env.get(name)
            .and_then(Result::ok)
            .filter(|text| !text.is_empty())
    };
    let has_no_wal =
        variable("ANKUSA_WAL_TYPE").is_some_and(|kind| kind.eq_ignore_ascii_case("none"));
    if has_no_wal
        || env
            .names()
            .any(|name| name.starts_with("ANKUSA_ARCHIVE_STORE_"))
    {
        return String::new();
    }
    let root = format!(
        "{}/archive",
        variable("ANKUSA_NODE_DATA_DIR").unwrap_or("./data")
    );
    let root = serde_json::Value::from(root.replace("${", "$${"));
    format!(
        "archive: {{ store: {{ type: local, root: {root} }}, roll_ms: 1000, retention_days: 1, evict_delivered: true }}\n"
    )
}

/// Loads a configuration from `bytes`, which the caller has read from `file`.
///
/// # Errors
/// All problems of the configuration.
pub fn load_bytes(bytes: &[u8], file: &Path, env: &Env) -> Result<Loaded, ConfigError> {
    let origin = Origin::File(file.to_path_buf());
    build_where(bytes, origin, env, &|_| true)
}

/// Reads at most one byte beyond the size limit, so that a device or a huge file is rejected early.
fn read(file: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(file)?
        .take(tree::FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Builds a configuration, failing on any problem.
pub(super) fn build(bytes: &[u8], origin: Origin, env: &Env) -> Result<Loaded, ConfigError> {
    build_where(bytes, origin, env, &|_| true)
}

/// Runs all stages: parse the YAML, read the values, build the structs and check the rules.
pub(super) fn build_where(
    bytes: &[u8],
    origin: Origin,
    env: &Env,
    counts: Counts<'_>,
) -> Result<Loaded, ConfigError> {
    let file = match &origin {
        Origin::Tryout => None,
        Origin::File(file) => Some(file.clone()),
    };
    let (mut root, mut problems) = tree::parse(bytes);
    if problems.is_empty() && matches!(root.data, tree::NodeData::Null) {
        let fault = Fault::Syntax(
            "the file is empty; `ankusa print-config` lists the available keys".into(),
        );
        problems.push(Problem {
            path: String::new(),
            place: Place::File(At::default()),
            fault,
        });
    }
    // Nothing after a syntax error was parsed, so report only the problems found so far.
    if problems.iter().any(|p| matches!(p.fault, Fault::Syntax(_))) {
        return Err(ConfigError { file, problems });
    }
    let mut written = super::providers::written_keys(&mut root);
    let expansion = super::providers::expand_all(&mut root, env);
    problems.extend(expansion.problems);
    let ignored = super::compat::translate_keys(&mut root, env, &mut written);
    let mut values = walk(&root, env);
    super::providers::defaults::supply(&mut values, &expansion.own_keys);
    values.warnings.extend(ignored);
    values.problems.borrow_mut().extend(problems);
    let mut config = read_all(origin, &Reader::new(&values));
    rules::check(&config, &values);
    if config.backup.enabled && !values.problems.borrow().iter().any(counts) {
        config.runtime.snapshot =
            super::snapshot::Snapshot::take(bytes, &config, &values, env.for_secrets()).into();
    }
    let mut problems = values.problems.take();
    problems.retain(counts);
    if !problems.is_empty() {
        for problem in &mut problems {
            written.restore(&mut problem.path);
        }
        problems.sort_by(|a, b| a.place.cmp(&b.place));
        problems.dedup();
        return Err(ConfigError { file, problems });
    }
    config.effective = effective::entries(&values);
    config.show_preset_bodies();
    let sources = &config.catalog().in_file;
    let mut warnings = warnings::warnings(&config, sources, &values, env);
    let mut notes = notes::notes(&config, sources, &values, env);
    notes.extend(inline::ignored_variable(file.as_deref(), env));
    let mut unsafe_settings = super::unsafe_settings::find(&config, &values, env);
    let of_unsafe = unsafe_settings.iter_mut().map(|own| &mut own.warning);
    for warning in warnings.iter_mut().chain(&mut notes).chain(of_unsafe) {
        written.restore(&mut warning.path);
    }
    config.runtime.unsafe_settings = unsafe_settings;
    match crate::areas::traces::TracesConfig::read(env, &config) {
        Ok(traces) => config.traces = traces.map(Into::into),
        Err(warning) => warnings.push(warning),
    }
    env.client.apply(&mut config);
    config.reset_catalog();
    Ok(Loaded {
        config,
        warnings,
        notes,
    })
}

fn read_all(origin: Origin, r: &Reader<'_>) -> Config {
    let dispatch = DispatchConfig::read(&r.at("dispatch"));
    let wal = WalConfig::read(&r.at("wal"));
    let admin = AdminConfig::read(&r.at("admin"));
    let sources = r.at("sources");
    let mut tls = Default::default();
    let read_source =
        |name: &String| SourceConfig::read(&sources.named(name), name, &dispatch, &mut tls);
    let sources = Vec::from_iter(sources.names().iter().map(read_source));
    let counts = sources.iter().map(|source| {
        (
            source.name.clone(),
            super::counts::SourceCounts::new(source).into(),
        )
    });
    let runtime = super::runtime::Runtime {
        counts: counts.collect(),
        ..Default::default()
    };
    Config {
        origin,
        node: NodeConfig::read(&r.at("node")),
        log: LogConfig::read(&r.at("log")),
        http: HttpConfig::read(&r.at("http")),
        quarantine: super::QuarantineConfig::read(&r.at("quarantine")),
        queue: QueueConfig::read(&r.at("queue")),
        rate_limits: crate::areas::rate_limits::RateLimitsConfig::read(&r.at("rate_limits")).into(),
        dedupe: DedupeConfig::read(r),
        intake: (wal.kind == WalType::Dual).then(|| IntakeConfig::read(&r.at("intake"))),
        backup: BackupConfig::read(&r.at("backup")),
        archive: super::ArchiveConfig::read(&r.at("archive")),
        outbound: crate::areas::delivery::OutboundConfig::read(&r.at("egress"), &admin.access),
        history: super::HistoryConfig::read(&r.at("history")),
        pull: super::sink_types::pull::PullPort::read(&r.at("pull")),
        secrets: crate::areas::secrets::SecretsConfig::read(&r.at("secrets")),
        sharing: crate::areas::sharing::Sharing::read(r),
        traces: None,
        egress: EgressConfig::read(&r.at("egress")),
        sources,
        managed: super::ManagedSources::read(r),
        lifecycle: super::LifecycleConfig::read(&r.at("lifecycle"), &dispatch),
        compat: super::Compat::read(r),
        effective: Vec::new(),
        runtime,
        admin,
        wal,
        dispatch,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_permission_suggests_sudo() {
        use std::io::ErrorKind::{NotFound, PermissionDenied};
        for (kind, expected) in [(PermissionDenied, true), (NotFound, false)] {
            let text = unreadable(Path::new(DEFAULT_FILE), &kind.into()).to_string();
            assert_eq!(text.contains("`sudo`"), expected, "{text}");
        }
    }
}
