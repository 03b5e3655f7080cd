//! `init --dual`: the settings that keep the intake log, the backups and the archive off the host.

use std::collections::BTreeMap;
use std::path::Path;

use ankusa_backup::is_on_system_disk;
use ankusa_config::{Config, ConfigError, Env};
use ankusa_runtime::directory_store::{choose_id, mark, mark_name};
use ankusa_runtime::names::shell_word;
use clap::Args;

use super::InitError;
use super::file::{Lines, quoted};
use super::kafka_login::Login;
use super::secrets::{prompt, require, variable};

#[derive(Clone, Debug)]
pub(super) enum Store {
    Directory { root: String, id: String },
    Bucket { name: String, prefix: String },
    Google { url: String },
    Azure { url: String },
}

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Dual mode")]
pub(super) struct DualArgs {
    /// Survive the loss of this host, with s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER@ACCOUNT/PREFIX or a directory that is not on it
    #[arg(long, value_name = "STORE", value_parser = store, group = "store")]
    dual: Option<Store>,
    /// The region of an S3 bucket [default: $AWS_REGION when the node starts]
    #[arg(long, requires = "store")]
    region: Option<String>,
    /// The URL of an S3-compatible service [default: $AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long, value_name = "URL", requires = "store")]
    endpoint: Option<String>,
    /// The ID of this node, which its replacement keeps [default: the host name]
    #[arg(long, value_name = "ID", requires = "store")]
    pub(super) node_id: Option<String>,
    /// Keep the intake log in Kafka, for lower latency
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        requires = "dual",
        conflicts_with = "nats"
    )]
    #[arg(num_args = 0..=1, default_missing_value = "127.0.0.1:9092")]
    pub(super) kafka: Option<String>,
    /// The topic of the intake log [default: ankusa.intake.default]
    #[arg(long, value_name = "NAME", requires = "kafka")]
    topic: Option<String>,
    /// The largest record that the brokers allow, such as 1000000. Bodies must be 65536 bytes smaller [default: room for the largest body]
    #[arg(long, value_name = "BYTES", requires = "kafka", value_parser = clap::value_parser!(u64).range(131_072..=134_217_728))]
    pub(super) max_record_bytes: Option<u64>,
    /// Keep the intake log in NATS JetStream
    #[arg(long, value_name = "URL,...", requires = "dual")]
    #[arg(num_args = 0..=1, default_missing_value = "nats://127.0.0.1:4222")]
    nats: Option<String>,
}

pub(super) fn store(text: &str) -> Result<Store, &'static str> {
    let url = text.trim_end_matches('/').to_owned();
    let s3 = match text.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "s3", "", "", rest] => Some(rest.trim_end_matches('*')),
        ["arn", _, ..] => {
            return Err("this is not the ARN of an S3 bucket; use s3://BUCKET/PREFIX");
        }
        ["gs", _, ..] => return Ok(Store::Google { url }),
        ["az", _, ..] => return Ok(Store::Azure { url }),
        _ => text.strip_prefix("s3://"),
    };
    if let Some(rest) = s3 {
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        return Ok(Store::Bucket {
            name: name.into(),
            prefix: prefix.trim_matches('/').into(),
        });
    }
    let text = text.strip_prefix("file://").unwrap_or(text);
    if text.contains(":/") {
        return Err(
            "expected a directory, or a URL with s3://, gs:// or az://; give the URL of an S3-compatible service with --endpoint",
        );
    }
    let path = std::path::absolute(text).map_err(|_| "expected a directory")?;
    if std::path::absolute("data").is_ok_and(|data| path.starts_with(data)) {
        return Err("./data is the node's data directory, which is lost with the host");
    }
    let path = path.to_str().ok_or("the path is not UTF-8")?;
    Ok(Store::Directory {
        root: path.trim_end_matches('/').into(),
        id: choose_id(Path::new(path)),
    })
}

impl DualArgs {
    /// The options that reach an existing store.
    pub(super) fn of_store(
        store: &Store,
        region: &Option<String>,
        endpoint: &Option<String>,
    ) -> DualArgs {
        let mut store = store.clone();
        if let Store::Directory { id, .. } = &mut store {
            id.clear();
        }
        DualArgs {
            dual: Some(store),
            region: region.clone(),
            endpoint: endpoint.clone(),
            ..DualArgs::default()
        }
    }

    pub(super) fn with_store(&self, store: &Store) -> DualArgs {
        DualArgs {
            node_id: self.node_id.clone(),
            ..DualArgs::of_store(store, &self.region, &self.endpoint)
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.dual.is_some()
    }

    pub(super) fn is_directory(&self) -> bool {
        matches!(self.dual, Some(Store::Directory { .. }))
    }

    /// Whether this command can read the store without a prompt or a host's role.
    pub(super) fn is_accessible(&self) -> bool {
        match &self.dual {
            Some(Store::Directory { root, .. }) => Path::new(root).join("backups").exists(),
            _ => self
                .key_variables()
                .is_some_and(|(_, key)| variable(key).is_some()),
        }
    }

    /// The prefix of the variables with the store's credentials, and the usual one of them.
    fn key_variables(&self) -> Option<(&'static str, &'static str)> {
        // AWS_SESSION_TOKEN is not copied, because it would expire.
        match self.dual.as_ref()? {
            Store::Bucket { .. } => Some(("AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY_ID")),
            Store::Google { .. } => Some(("GOOGLE_", "GOOGLE_APPLICATION_CREDENTIALS")),
            Store::Azure { .. } => Some(("AZURE_", "AZURE_STORAGE_KEY")),
            Store::Directory { .. } => None,
        }
    }

    pub(super) fn has_broker(&self) -> bool {
        self.kafka.is_some() || self.nats.is_some()
    }

    /// The variables with which the service reaches the store, from the environment or a prompt.
    pub(super) fn credentials(&self) -> Result<BTreeMap<String, String>, InitError> {
        let Some((prefix, key)) = self.key_variables() else {
            return Ok(BTreeMap::new());
        };
        let mut found: BTreeMap<String, String> = std::env::vars_os()
            .filter_map(|(name, _)| name.into_string().ok())
            .filter(|name| name.starts_with(prefix))
            .filter_map(|name| variable(&name).map(|value| (name, value)))
            .collect();
        if found.is_empty()
            && let Some(value) = prompt(&format!("{key}, or nothing to use this host's role"))?
        {
            found.insert(key.into(), value);
        }
        let secret = found
            .contains_key("AWS_ACCESS_KEY_ID")
            .then_some("AWS_SECRET_ACCESS_KEY");
        let region = variable("AWS_REGION").map(|_| "AWS_REGION");
        for name in [secret, region, self.variable()].into_iter().flatten() {
            found.insert(
                name.into(),
                variable(name).map_or_else(|| require(name), Ok)?,
            );
        }
        Ok(found)
    }

    pub(super) fn node_id(&self) -> String {
        let host_name = || Config::tryout().node.name.to_lowercase();
        self.node_id.clone().unwrap_or_else(host_name)
    }

    /// Whether a sink would write to the topic of the intake log.
    pub(super) fn is_intake_topic(&self, sink: &super::topic::Topic) -> bool {
        self.topic.as_ref() == Some(&sink.name)
    }

    fn topic(&self) -> &str {
        self.topic.as_deref().unwrap_or("ankusa.intake.default")
    }

    fn endpoint(&self) -> Option<String> {
        self.endpoint.clone().or(variable("AWS_ENDPOINT_URL"))
    }

    /// The environment variable that the file needs for its store.
    pub(super) fn variable(&self) -> Option<&'static str> {
        if matches!(&self.dual, Some(Store::Azure { url }) if !url.contains('@')) {
            return Some("AZURE_STORAGE_ACCOUNT");
        }
        let is_bucket = matches!(self.dual, Some(Store::Bucket { .. }));
        (is_bucket && self.region.is_none() && self.endpoint().is_none()).then_some("AWS_REGION")
    }

    /// The value of a `store` key, below `part` of the store.
    pub(super) fn store(&self, part: &str) -> Option<String> {
        let below = |base: &str| quoted(&format!("{base}/{part}"));
        let optional = |key: &str, text: &str| match text {
            "" => String::new(),
            _ => format!(", {key}: {}", quoted(text)),
        };
        Some(match self.dual.as_ref()? {
            Store::Directory { root, id } => format!(
                "{{ type: local, root: {}{} }}",
                below(root),
                optional("id", id)
            ),
            Store::Google { url } => format!("{{ type: gcs, url: {} }}", below(url)),
            Store::Azure { url } => format!("{{ type: azure, url: {} }}", below(url)),
            Store::Bucket { name, prefix } => {
                let endpoint = self
                    .endpoint()
                    .map(|url| format!(", endpoint: {}", quoted(&url)));
                let region = if endpoint.is_some() {
                    "${AWS_REGION:-us-east-1}"
                } else {
                    "${AWS_REGION}"
                };
                format!(
                    "{{ type: s3, s3: {{ bucket: {}{}, region: {}{} }} }}",
                    quoted(name),
                    optional("prefix", format!("{prefix}/{part}").trim_matches('/')),
                    quoted(self.region.as_deref().unwrap_or(region)),
                    endpoint.unwrap_or_default()
                )
            }
        })
    }

    /// Adds `intake` and `backup`.
    pub(super) fn write(
        &self,
        lines: &mut Lines,
        signing_key: &str,
        record_bytes: Option<u64>,
        login: &Login,
    ) {
        let Some(store) = self.store("backups") else {
            return;
        };
        lines.fixed("intake: # confirms each hook before it is acknowledged");
        if let Some(brokers) = &self.kafka {
            lines.fixed("  type: kafka");
            if let Some(topic) = &self.topic {
                lines.add(&format!("  topic: {}", quoted(topic)), "");
            }
            let usual = [
                format!("brokers: {}", quoted(brokers)),
                "compression: lz4".into(),
            ];
            let settings = [&usual[..], &login.lines].concat();
            match login.lines.is_empty() {
                true => lines.add(&format!("  kafka: {{ {} }}", settings.join(", ")), ""),
                false => lines.add(&format!("  kafka:\n    {}", settings.join("\n    ")), ""),
            }
        } else if let Some(url) = &self.nats {
            lines.fixed("  type: jetstream");
            lines.add(
                &format!("  jetstream: {{ url: {}, stream: ankusa }}", quoted(url)),
                "",
            );
        } else {
            lines.fixed("  type: bucket # the log is in backup.store");
        }
        let id = self.node_id();
        lines.add(
            &format!("  node_id: {}", quoted(&id)),
            "unique per node; a replacement host keeps it",
        );
        if let Some(bytes) = record_bytes {
            lines.add(
                &format!("  max_record_bytes: {bytes}"),
                "holds the largest body",
            );
        }
        lines.fixed("backup: # an empty data directory is restored at startup");
        lines.fixed("  enabled: true");
        lines.fixed("  max_age_ms: 1h # an older backup is reported as stale");
        lines.add(&format!("  store: {store}"), "");
        lines.add(&format!("  signing_key: {signing_key}"), "");
    }

    /// Checks the arguments with the rules of the configuration.
    pub(super) fn check(&self, file: &Path) -> Result<(), ConfigError> {
        let mut lines = Lines(
            "wal: { type: dual }\nsources: { a: { verify: none, sinks: [{ type: log }] } }\n"
                .into(),
        );
        self.write(&mut lines, &"k".repeat(44), None, &Login::default());
        ankusa_config::load_bytes(
            lines.0.as_bytes(),
            file,
            &Env::of(&[("AWS_REGION", "us-east-1")]),
        )
        .map(drop)
    }

    /// Marks a directory with its identity. Returns the lines to print.
    pub(super) fn mark_directory(&self) -> String {
        let Some(Store::Directory { root, id }) = &self.dual else {
            return String::new();
        };
        let file = format!("{root}/{}", mark_name(id));
        match mark(Path::new(root), id, &["backups", "archive"]) {
            Ok(()) if is_on_system_disk(Path::new(root)) => format!(
                "Wrote {file}, but that is on this host. If a volume belongs\nthere, delete the file, mount the volume, and create the file on it.\n"
            ),
            Ok(()) => format!(
                "Wrote {file}. Without it, the node takes the store for unmounted, and waits.\n"
            ),
            Err(error) => format!(
                "Cannot mark {root}: {error}. The node waits until you mount it and run:\n  touch {}\n",
                shell_word(&file)
            ),
        }
    }

    /// What must exist before the node starts. `replacement` says how to set one up.
    pub(super) fn prerequisites(&self, replacement: &str) -> String {
        let mut text = match &self.dual {
            None => return String::new(),
            Some(Store::Directory { root, .. }) => {
                format!("\n{root} must be on storage that survives the loss of this host.\n")
            }
            Some(Store::Bucket { name, .. }) => format!(
                "\nThe bucket {name} must exist. The node uses AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,\n\
                 or the role of its host. `ankusa doctor` checks the access.\n"
            ),
            Some(Store::Google { .. }) => "\nThe bucket must exist. The node uses GOOGLE_APPLICATION_CREDENTIALS, or the service account\n\
                 of its host. `ankusa doctor` checks the access.\n".into(),
            Some(Store::Azure { .. }) => "\nThe container must exist. The node uses AZURE_STORAGE_KEY, AZURE_STORAGE_CONNECTION_STRING,\n\
                 or the identity of its host. `ankusa doctor` checks the access.\n".into(),
        };
        if !matches!(self.dual, Some(Store::Bucket { .. }))
            && (self.region.is_some() || self.endpoint.is_some())
        {
            text += "--region and --endpoint apply only to S3, and were ignored.\n";
        }
        let id = self.node_id();
        text += &format!(
            "\nThe ID of this node is {id}. A replacement must keep it, or it recovers none of this node's\n\
             hooks: {replacement}, and do not run init --dual again.\n"
        );
        text
    }

    /// How to create the topic or stream of the intake log.
    pub(super) fn create_command(&self, record_bytes: Option<u64>, has_login: bool) -> String {
        let bytes = record_bytes.unwrap_or(10_000_000);
        let mut text = String::new();
        if let Some(brokers) = &self.kafka {
            let topic = self.topic();
            let (remark, option) = match has_login {
                true => (
                    ", with an administrator's TLS settings and login in client.properties",
                    "--command-config client.properties \\\n    ",
                ),
                false => ("", ""),
            };
            text += &format!(
                "\nCreate the topic{remark}:\n  kafka-topics.sh {option}--bootstrap-server {} --create --topic {topic} \\\n    \
                 --partitions 16 --replication-factor 3 --config min.insync.replicas=2 \\\n    \
                 --config unclean.leader.election.enable=false --config cleanup.policy=delete \\\n    \
                 --config retention.ms=172800000 --config retention.bytes=-1 \\\n    \
                 --config max.message.bytes={bytes} --config message.timestamp.type=LogAppendTime\n",
                shell_word(brokers)
            );
        } else if let Some(url) = &self.nats {
            text += &format!(
                "\nGive three NATS servers `max_payload: {bytes}` and `sync_interval: always`, and create the stream:\n  \
                 nats --server {} stream add ankusa --subjects 'ankusa.intake.default.>' \\\n    \
                 --storage file --replicas 3 --retention limits --discard new --max-age 48h --defaults\n",
                shell_word(url)
            );
        }
        text
    }
}
