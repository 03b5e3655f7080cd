//! `intake.*` and `backup.*`: the replicated intake log and the backups of the store.

use std::path::PathBuf;

use ankusa_brokers::Compression;

use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::rules::ENVELOPE_BYTES;
use crate::values::Reader;
use crate::{Secret, providers, text};

/// The type of intake log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntakeType {
    /// Kafka.
    Kafka,
    /// JetStream.
    Jetstream,
    /// Objects in `backup.store`.
    Bucket,
    /// No broker: `memory`, which is files on this host for tests and trials, or `bucket`.
    Memory,
}

/// SASL credentials of a Kafka client.
#[derive(Clone, Debug, PartialEq)]
pub struct SaslConfig {
    /// The mechanism.
    pub mechanism: SaslMechanism,
    /// The user name, or the principal with OAUTHBEARER.
    pub username: String,
    /// The password, or a static OAUTHBEARER token.
    pub password: Option<Secret>,
    /// A file with an OAUTHBEARER token that another program renews.
    pub token_file: Option<PathBuf>,
    /// SASL extensions sent with an OAUTHBEARER token.
    pub extensions: Vec<(String, Secret)>,
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// PLAIN.
    Plain,
    /// SCRAM-SHA-256.
    ScramSha256,
    /// SCRAM-SHA-512.
    ScramSha512,
    /// OAUTHBEARER.
    Oauthbearer,
}

/// Files of a TLS client.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsClientConfig {
    /// PEM file of trusted CA certificates. `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// PEM file of the client's certificate.
    pub cert: Option<PathBuf>,
    /// PEM file of the client's key.
    pub key: Option<PathBuf>,
}

/// `intake.kafka.*`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KafkaConfig {
    /// The bootstrap brokers, each as `host:port`.
    pub brokers: Vec<String>,
    /// The TLS settings, if TLS is enabled.
    pub ssl: Option<TlsClientConfig>,
    /// The SASL settings, if SASL is enabled.
    pub sasl: Option<SaslConfig>,
}

/// `intake.jetstream.*`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JetstreamConfig {
    /// Comma-separated server URLs, each `nats://host:port` or `tls://host:port`.
    pub url: String,
    /// The stream.
    pub stream: String,
    /// The text of a credentials file.
    pub credentials: Option<Secret>,
    /// The user name for `password`.
    pub username: Option<String>,
    /// The password.
    pub password: Option<Secret>,
    /// An authentication token.
    pub token: Option<Secret>,
    /// TLS files, if any are configured.
    pub tls: Option<TlsClientConfig>,
}

/// `intake.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct IntakeConfig {
    /// The type of intake log.
    pub kind: IntakeType,
    /// The stable identity of this node in the log.
    pub node_id: String,
    /// The name shared by all nodes that use one topic or stream.
    pub fleet: String,
    /// The Kafka topic.
    pub topic: String,
    /// The Kafka connection settings.
    pub kafka: KafkaConfig,
    /// The JetStream connection settings.
    pub jetstream: JetstreamConfig,
    /// Whether the `memory` log is allowed when `http.ip` is not a loopback address.
    pub memory_allow_unsafe: bool,
    /// The directory of the `memory` log. By default it is next to the data directory.
    pub memory_dir: Option<PathBuf>,
    /// The timeout of one publish.
    pub publish_timeout_ms: u64,
    /// How long a dual commit may stay incomplete before the hook counts as stuck.
    pub reconcile_deadline_ms: u64,
    /// Consecutive failures that open the breaker.
    pub breaker_failures: u64,
    /// The interval between probes while the breaker is open.
    pub probe_ms: u64,
    /// The `Retry-After` value sent while the log is unavailable.
    pub retry_after_s: u64,
    /// The interval at which an idle node stores its log offset.
    pub offset_flush_ms: u64,
    /// Limit on hooks that are not yet both on disk and in the log.
    pub pending_max_records: u64,
    /// Limit on the total size of those hooks.
    pub pending_max_bytes: u64,
    /// The size limit of one record.
    pub max_record_bytes: u64,
    /// Whether the node replays the log at startup.
    pub recover_on_boot: bool,
    /// Whether the topic's settings are checked.
    pub verify_topic: bool,
    /// The operator states that the node ID has no past.
    pub is_new_node: bool,
    /// The codec of the Kafka producers.
    pub kafka_compression: ankusa_brokers::Compression,
}

/// An object store.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectStoreConfig {
    /// A local directory.
    Local {
        /// The path of the directory.
        root: PathBuf,
        /// The ID that the directory must have.
        id: Option<String>,
    },
    /// A bucket.
    S3 {
        /// The name of an S3 bucket. With the types `gcs` and `azure` it is the `url`, and the other
        /// fields are empty.
        bucket: String,
        /// The region.
        region: String,
        /// The URL of an S3-compatible service. `None` uses Amazon S3.
        endpoint: Option<String>,
        /// The access key id, if it is set in the configuration.
        access_key_id: Option<Secret>,
        /// The secret access key, if it is set in the configuration.
        secret_access_key: Option<Secret>,
        /// The beginning of all keys, without slashes at its ends.
        prefix: String,
        /// How objects are uploaded.
        writes: ankusa_bucket::S3WriteOptions,
    },
    /// Google Cloud Storage.
    Gcs {
        /// `gs://BUCKET/PREFIX`.
        url: String,
    },
    /// Azure Blob Storage.
    Azure {
        /// `az://CONTAINER@ACCOUNT/PREFIX`.
        url: String,
    },
}

/// `backup.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct BackupConfig {
    /// Whether backups are taken.
    pub enabled: bool,
    /// The interval between backups.
    pub interval_ms: u64,
    /// The age at which the newest backup counts as stale.
    pub max_age_ms: Option<u64>,
    /// Whether a stale backup makes the node unready.
    pub require_fresh: bool,
    /// The number of backups that each store keeps.
    pub keep: u64,
    /// The primary backup store.
    pub store: Option<ObjectStoreConfig>,
    /// An optional second backup store.
    pub secondary: Option<ObjectStoreConfig>,
    /// The key that signs backup manifests.
    pub signing_key: Option<Secret>,
    /// The entries of `signing_key` after the first.
    pub old_signing_keys: Vec<Secret>,
    /// How long a restore waits for a store before it does without it.
    pub fallback_after: std::time::Duration,
    /// The limit on the upload rate, or 0.
    pub bytes_per_s: u64,
    /// `wait_for_owner`.
    pub waits_for_owner: bool,
}

pub(super) const OBJECTS: &[&str] = &["local", "s3", "gcs", "azure"];

const RECORD_BYTES: u64 = 10_000_000;
/// A bucket has room for this body, which is GitHub's, so that a source that is added later rarely needs a restart.
const BUCKET_BODY_BYTES_MIN: u64 = 25 << 20;
const PUBLISH_TIMEOUT_MS: u64 = 2_000;
/// A hook can wait for two writes, and a bucket stalls for longer than a broker does.
const BUCKET_TIMEOUT_MS: u64 = 8_000;

pub(crate) const KEYS: &[Key] = &[
    Key::map("intake", "The intake log of `wal.type: dual`."),
    Key::word("intake.type", &["bucket", "kafka", "jetstream", "memory"], "The type of intake log; `bucket` keeps it in `backup.store`. Required with `wal.type: dual`."),
    Key::text("intake.node_id", &text::LOG_NAME, "The id of this node in the intake log. A replacement host keeps it. Required with `wal.type: dual`."),
    Key::text("intake.fleet", &text::LOG_NAME, "The name shared by all nodes that use one topic or stream.").or("default"),
    Key::text("intake.topic", &text::TOPIC, "The Kafka topic. The node never creates it.").or_computed("ankusa.intake.<fleet>"),
    Key::texts("intake.kafka.brokers", &text::BROKER, "The bootstrap brokers."),
    Key::word("intake.kafka.compression", Compression::WORDS, "How the node [compresses](../operate/kafka.md#compression) its records. Every reader of the topic needs the codec.").or("none"),
    Key::map_or("intake.kafka.ssl", "enabled", "TLS settings. `true` uses the system's CA certificates."),
    Key::boolean("intake.kafka.ssl.enabled", "Whether to use TLS.").or("true"),
    Key::text("intake.kafka.ssl.ca", &text::PATH, "PEM file of trusted CA certificates. Default: the system's."),
    Key::text("intake.kafka.ssl.cert", &text::PATH, "PEM file of the client certificate and its chain. Reloaded when it changes."),
    Key::text("intake.kafka.ssl.key", &text::PATH, "PEM file of the client's key."),
    Key::map("intake.kafka.sasl", "SASL settings. Omit to connect without SASL."),
    Key::word("intake.kafka.sasl.mechanism", &["plain", "scram_sha_256", "scram_sha_512", "oauthbearer"], "The SASL mechanism.").required(),
    Key::text("intake.kafka.sasl.username", &text::ANY, "The user name. With oauthbearer, the principal (default `ankusa`)."),
    Key::secret("intake.kafka.sasl.password", "The password. With oauthbearer, a static token."),
    Key::text("intake.kafka.sasl.token_file", &text::PATH, "For `oauthbearer`: a file with the token, reread whenever the client needs a new one."),
    Key::pairs("intake.kafka.sasl.extensions", &text::SASL_EXTENSION, "With oauthbearer: SASL extensions to send, such as `logicalCluster` and `identityPoolId` for Confluent Cloud."),
    Key::text("intake.jetstream.url", &text::NATS_URLS, "The NATS servers. List several, so that the node can start while one is down."),
    Key::text("intake.jetstream.stream", &text::STREAM, "The stream. It must cover the subjects `ankusa.intake.<fleet>.>`. The node never creates it."),
    Key::secret("intake.jetstream.credentials", "The contents of a `.creds` file, or an NKey user seed."),
    Key::text("intake.jetstream.username", &text::ANY, "The user name, for authentication by password."),
    Key::secret("intake.jetstream.password", "The password of that user."),
    Key::secret("intake.jetstream.token", "The token, for authentication by token."),
    Key::map("intake.jetstream.tls", "TLS files, read again for every new connection. If set, TLS is required."),
    Key::text("intake.jetstream.tls.ca", &text::PATH, "PEM file of trusted CA certificates. Default: the system's."),
    Key::text("intake.jetstream.tls.cert", &text::PATH, "PEM file of the client certificate and its chain."),
    Key::text("intake.jetstream.tls.key", &text::PATH, "PEM file of the client's key."),
    Key::boolean("intake.memory.allow_unsafe", "Allows the `memory` test log when `http.ip` is not a loopback address. That log does \
         not survive the loss of this host.").or("false"),
    Key::text("intake.memory.dir", &text::PATH, "Directory of the `memory` test log.").or_computed("<node.data_dir>.intake"),
    Key::int("intake.publish_timeout_ms", 100, 60_000, Unit::Millis, "Timeout of one publish. Must be below `http.limits.request_deadline_ms`. The default of a bucket is lowered to stay below that and `intake.reconcile_deadline_ms`.").or_computed("2000, or 8000 for a bucket"),
    Key::int("intake.reconcile_deadline_ms", 1_000, 600_000, Unit::Millis, "Time after which an incomplete commit counts as stuck and releases its fleet dedupe claim. With `dedupe.scope: fleet`, must be below `fleet.pending_ttl_ms`.").or("20000"),
    Key::int("intake.breaker_failures", 1, 100, Unit::Of("failures"), "Consecutive failures that open the breaker.").or("3"),
    Key::int("intake.probe_ms", 100, 60_000, Unit::Millis, "Interval between probes while the breaker is open.").or("1000"),
    Key::int("intake.retry_after_s", 1, 300, Unit::Seconds, "The `Retry-After` value of a 503 `intake_unavailable`.").or("2"),
    Key::int("intake.offset_flush_ms", 100, 60_000, Unit::Millis, "Interval at which an idle node stores its position in the intake log.").or("1000"),
    Key::int("intake.pending.max_records", 1, 10_000_000, Unit::Of("hooks"), "Limit on hooks that are not yet both on disk and in the intake log.").or("50000"),
    Key::int("intake.pending.max_bytes", 1 << 20, 1 << 40, Unit::Bytes, "Limit on the total size of those hooks. With `on_intake_down: keep`, both defaults [grow with the memory](../operate/dual-mode.md#providers-that-do-not-retry).").or("256 MiB"),
    Key::int("intake.max_record_bytes", 65_537, 128 << 20, Unit::Bytes, "Size limit of one record. Must be at least `http.max_body_bytes` + 65536, and at most what the brokers accept.").or_computed("10000000; in a bucket, room for the largest body limit, and at least for 25 MiB"),
    Key::boolean("intake.recover_on_boot", "Whether the node replays the intake log at startup.").or("true"),
    Key::boolean("intake.new_node", "Declares that `intake.node_id` was never used, so that the first start does not search the log. Remove it after that start.").or("false"),
    Key::boolean("intake.verify_topic", "Whether the topic's settings are checked.").or("true"),
    Key::boolean("backup.enabled", "Whether the node takes backups and restores an empty data directory from them; required under `wal.type: dual`.").or("false"),
    Key::int("backup.interval_ms", 1_000, 86_400_000, Unit::Millis, "The interval between backups.").or("60000"),
    Key::int("backup.max_age_ms", 1_000, 2_592_000_000, Unit::Millis, "The age at which the newest backup is stale. Must be above `backup.interval_ms`; required under `wal.type: dual` and with `backup.require_fresh`."),
    Key::boolean("backup.require_fresh", "Whether a stale backup makes the node unready.").or("false"),
    Key::int("backup.keep", 1, 1_000, Unit::Of("backups"), "How many backups each store keeps.").or("3"),
    Key::int("backup.fallback_after_ms", 0, 86_400_000, Unit::Millis, "How long a node with an empty data directory waits for an unavailable backup store before it restores from the other store.").or("10000"),
    Key::int("backup.bytes_per_s", 64 << 10, 1 << 40, Unit::Bytes, "The copy rate limit per second for each store. The final backup at shutdown is not limited.").or("64 MiB").live(),
    Key::boolean("backup.configuration", "Whether the node [stores this file and its secrets](../operate/host-loss.md#the-stored-configuration) in `backup.store`. The signing key then unlocks them.").or("false").live(),
    Key::boolean("backup.wait_for_owner", "Whether a starting node [waits](../operate/host-loss.md#two-nodes-with-one-id) while another host accepts hooks with its ID.").or("true").live(),
    Key::map("backup.store", "The primary backup store; required with `backup.enabled`."),
    Key::word("backup.store.type", OBJECTS, "`local` for a directory, or the service of a bucket.").required(),
    Key::text("backup.store.root", &text::PATH, "The directory. Put it on storage that survives the loss of this host.").required().types(&["local"]),
    Key::text("backup.store.id", &text::LOG_NAME, super::backup::ID_DOC).types(&["local"]),
    Key::text("backup.store.url", &super::backup::STORE_URL, super::backup::URL_DOC).required().types(&["gcs", "azure"]),
    Key::map("backup.store.s3", "The bucket and its credentials.").required().types(&["s3"]),
    Key::text("backup.store.s3.bucket", &text::TOPIC, "The name of an existing bucket.").required(),
    Key::text("backup.store.s3.prefix", &super::backup::KEY_PREFIX, "The key prefix for the backups of all nodes. Unset: the top of the bucket."),
    Key::text("backup.store.s3.region", &text::TOPIC, "The region of the bucket.").required(),
    Key::text("backup.store.s3.endpoint", &text::ENDPOINT, "The URL of an S3-compatible service, without the bucket. Unset: Amazon S3."),
    Key::boolean("backup.store.s3.checksum", "Whether uploads carry a SHA-256 checksum, which a bucket with Object Lock requires.").or_computed("true for Amazon S3"),
    Key::text("backup.store.s3.kms_key_id", &super::backup::KMS_KEY_ID, "The KMS key that encrypts uploads (SSE-KMS). Unset: the default encryption of the bucket."),
    Key::secret("backup.store.s3.access_key_id", "The access key id. Unset: credentials come from the AWS environment variables or the IAM role.").live(),
    Key::secret("backup.store.s3.secret_access_key", "The secret access key; required with `access_key_id`.").live(),
    Key::map("backup.secondary", "A second backup store, written independently of the primary."),
    Key::word("backup.secondary.type", OBJECTS, "`local` for a directory, or the service of a bucket.").required(),
    Key::text("backup.secondary.root", &text::PATH, "The directory. Put it on storage that survives the loss of this host.").required().types(&["local"]),
    Key::text("backup.secondary.id", &text::LOG_NAME, super::backup::ID_DOC).types(&["local"]),
    Key::text("backup.secondary.url", &super::backup::STORE_URL, super::backup::URL_DOC).required().types(&["gcs", "azure"]),
    Key::map("backup.secondary.s3", "The bucket and its credentials.").required().types(&["s3"]),
    Key::text("backup.secondary.s3.bucket", &text::TOPIC, "The name of an existing bucket.").required(),
    Key::text("backup.secondary.s3.prefix", &super::backup::KEY_PREFIX, "The key prefix for the backups of all nodes. Unset: the top of the bucket."),
    Key::text("backup.secondary.s3.region", &text::TOPIC, "The region of the bucket.").required(),
    Key::text("backup.secondary.s3.endpoint", &text::ENDPOINT, "The URL of an S3-compatible service, without the bucket. Unset: Amazon S3."),
    Key::boolean("backup.secondary.s3.checksum", "Whether uploads carry a SHA-256 checksum, which a bucket with Object Lock requires.").or_computed("true for Amazon S3"),
    Key::text("backup.secondary.s3.kms_key_id", &super::backup::KMS_KEY_ID, "The KMS key that encrypts uploads (SSE-KMS). Unset: the default encryption of the bucket."),
    Key::secret("backup.secondary.s3.access_key_id", "The access key id. Unset: credentials come from the AWS environment variables or the IAM role.").live(),
    Key::secret("backup.secondary.s3.secret_access_key", "The secret access key; required with `access_key_id`.").live(),
    Key::secrets("backup.signing_key", "The key that signs backup manifests; required with `backup.enabled`. In a list, the first key signs and all keys verify. Keep a copy off this host: a restore needs it."),
];

fn default_publish_timeout_ms(intake: &Reader<'_>) -> u64 {
    if intake.text("type") != "bucket" {
        return PUBLISH_TIMEOUT_MS;
    }
    let request_ms = intake.root().int("http.limits.request_deadline_ms");
    let deadline_ms = request_ms.min(intake.int("reconcile_deadline_ms"));
    (deadline_ms * 2 / 3)
        .clamp(PUBLISH_TIMEOUT_MS, BUCKET_TIMEOUT_MS)
        .min(request_ms - 1)
}

/// A broker has a size limit of its own, which the node does not know here. A bucket has none.
fn default_record_bytes(intake: &Reader<'_>) -> u64 {
    if intake.text("type") != "bucket" {
        return RECORD_BYTES;
    }
    let (root, mut body_bytes) = (intake.root(), BUCKET_BODY_BYTES_MIN);
    let sources = root.at("sources");
    for source in sources.names().iter().map(|name| sources.named(name)) {
        let of_preset = || Some(providers::body_mib(&source.text("provider"))? << 20);
        let limit = source.int_opt("max_body_bytes").or_else(of_preset);
        body_bytes = body_bytes.max(limit.unwrap_or(0));
    }
    (body_bytes.max(root.int("http.max_body_bytes")) + ENVELOPE_BYTES)
        .min(intake.int("pending.max_bytes"))
        .max(RECORD_BYTES)
}

impl IntakeConfig {
    pub fn read(r: &Reader<'_>) -> IntakeConfig {
        let fleet = r.text("fleet");
        let (kafka, jetstream) = (r.at("kafka"), r.at("jetstream"));
        IntakeConfig {
            kind: match r.text("type").as_str() {
                "kafka" => IntakeType::Kafka,
                "jetstream" => IntakeType::Jetstream,
                "bucket" => IntakeType::Bucket,
                _ => IntakeType::Memory,
            },
            node_id: r.text("node_id"),
            topic: r.text_or("topic", || format!("ankusa.intake.{fleet}")),
            fleet,
            kafka: KafkaConfig::read(&kafka),
            jetstream: JetstreamConfig {
                url: jetstream.text("url"),
                stream: jetstream.text("stream"),
                credentials: jetstream.secret("credentials"),
                username: jetstream.text_opt("username"),
                password: jetstream.secret("password"),
                token: jetstream.secret("token"),
                tls: TlsClientConfig::read(&jetstream.at("tls")),
            },
            memory_allow_unsafe: r.at("memory").boolean("allow_unsafe"),
            memory_dir: r.at("memory").text_opt("dir").map(PathBuf::from),
            publish_timeout_ms: r.int_or("publish_timeout_ms", || default_publish_timeout_ms(r)),
            reconcile_deadline_ms: r.int("reconcile_deadline_ms"),
            breaker_failures: r.int("breaker_failures"),
            probe_ms: r.int("probe_ms"),
            retry_after_s: r.int("retry_after_s"),
            offset_flush_ms: r.int("offset_flush_ms"),
            pending_max_records: r.at("pending").int("max_records"),
            pending_max_bytes: r.at("pending").int("max_bytes"),
            max_record_bytes: r.int_or("max_record_bytes", || default_record_bytes(r)),
            recover_on_boot: r.boolean("recover_on_boot"),
            verify_topic: r.boolean("verify_topic"),
            is_new_node: r.boolean("new_node"),
            kafka_compression: ankusa_brokers::Compression::parse(&r.text("kafka.compression"))
                .unwrap_or_default(),
        }
    }
}

impl TlsClientConfig {
    /// Reads `ca`, `cert` and `key`. Returns `None` if the section is absent.
    pub fn read(r: &Reader<'_>) -> Option<TlsClientConfig> {
        let path = |name: &str| r.text_opt(name).map(PathBuf::from);
        if r.has("cert") != r.has("key") {
            r.fault(
                if r.has("cert") { "key" } else { "cert" },
                Fault::Missing(": set both the certificate and its key".into()),
            );
        }
        r.present().then(|| TlsClientConfig {
            ca: path("ca"),
            cert: path("cert"),
            key: path("key"),
        })
    }
}

impl KafkaConfig {
    pub fn read(r: &Reader<'_>) -> KafkaConfig {
        let (ssl, sasl) = (r.at("ssl"), r.at("sasl"));
        KafkaConfig {
            brokers: r.texts("brokers").unwrap_or_default(),
            ssl: TlsClientConfig::read(&ssl).filter(|_| ssl.boolean("enabled")),
            sasl: sasl.present().then(|| SaslConfig {
                mechanism: match sasl.text("mechanism").as_str() {
                    "scram_sha_256" => SaslMechanism::ScramSha256,
                    "scram_sha_512" => SaslMechanism::ScramSha512,
                    "oauthbearer" => SaslMechanism::Oauthbearer,
                    _ => SaslMechanism::Plain,
                },
                username: sasl.text("username"),
                password: sasl.secret("password"),
                token_file: sasl.text_opt("token_file").map(PathBuf::from),
                extensions: sasl.pairs("extensions"),
            }),
        }
    }
}

impl BackupConfig {
    pub fn read(r: &Reader<'_>) -> BackupConfig {
        super::backup::check_stores(r);
        BackupConfig {
            enabled: r.boolean("enabled"),
            interval_ms: r.int("interval_ms"),
            max_age_ms: r.int_opt("max_age_ms"),
            require_fresh: r.boolean("require_fresh"),
            keep: r.int("keep"),
            store: ObjectStoreConfig::read(&r.at("store")),
            secondary: ObjectStoreConfig::read(&r.at("secondary")),
            signing_key: r.secret("signing_key"),
            old_signing_keys: r.secrets("signing_key").into_iter().skip(1).collect(),
            fallback_after: std::time::Duration::from_millis(r.int("fallback_after_ms")),
            bytes_per_s: r.int("bytes_per_s"),
            waits_for_owner: r.boolean("wait_for_owner"),
        }
    }
}

impl ObjectStoreConfig {
    pub(super) fn read(r: &Reader<'_>) -> Option<ObjectStoreConfig> {
        let s3 = r.at("s3");
        match (r.present(), r.text("type").as_str()) {
            (false, _) => None,
            (true, "s3") => Some(ObjectStoreConfig::S3 {
                bucket: s3.text("bucket"),
                region: s3.text("region"),
                endpoint: s3.text_opt("endpoint"),
                access_key_id: s3.secret("access_key_id"),
                secret_access_key: s3.secret("secret_access_key"),
                prefix: s3.text("prefix").trim_matches('/').into(),
                writes: ankusa_bucket::S3WriteOptions {
                    checksum: s3.has("checksum").then(|| s3.boolean("checksum")),
                    kms_key_id: s3.text_opt("kms_key_id"),
                },
            }),
            (true, kind @ ("gcs" | "azure")) => {
                let url = r.text("url");
                let scheme = if kind == "gcs" { "gs://" } else { "az://" };
                if r.has("url") && !url.starts_with(scheme) {
                    r.fault(
                        "url",
                        Fault::Rule(format!("must start with {scheme} for type {kind}")),
                    );
                }
                Some(match kind {
                    "gcs" => ObjectStoreConfig::Gcs { url },
                    _ => ObjectStoreConfig::Azure { url },
                })
            }
            (true, _) => Some(ObjectStoreConfig::Local {
                root: r.text("root").into(),
                id: r.text_opt("id"),
            }),
        }
    }
}
