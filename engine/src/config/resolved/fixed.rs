//! The added settings that need a restart. A reload keeps this struct whole.

use std::sync::Arc;
use std::time::Duration;

use ankusa_intake::internal::Compression;
use ipnet::IpNet;

use super::stores::{STORE_KEYS, StoreOptions};
use crate::config::sink_types::pull::PullPort;
use crate::config::values::Reader;
use crate::config::{Secret, acme, http, secrets, traces};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Fixed {
    pub(crate) io_backend: String,
    pub(crate) trusted_proxies: Vec<IpNet>,
    pub(crate) client_ip_header: Option<String>,
    pub(crate) proxy_protocol: bool,
    pub(crate) acme: Option<acme::Acme>,
    pub(in crate::config) pull: Option<PullPort>,
    pub(crate) publish_timeout_ms: u64,
    pub(crate) history_max_bytes: u64,
    pub(in crate::config) history_max_disk_bytes: u64,
    pub(crate) history_retention_days: u64,
    pub(super) has_bucket_log: bool,
    pub(in crate::config) node_id: Option<String>,
    pub(crate) is_new_node: bool,
    pub(crate) kafka_compression: Compression,
    pub(super) stores: [StoreOptions; 3],
    pub(crate) backup_fallback_after: Duration,
    /// The entries of `backup.signing_key` after the first.
    pub(crate) old_signing_keys: Vec<Secret>,
    pub(crate) secrets: secrets::SecretsConfig,
    /// From the `OTEL_*` variables.
    pub(crate) traces: Option<Arc<traces::TracesConfig>>,
}

impl Fixed {
    pub(in crate::config) fn read(root: &Reader<'_>) -> Fixed {
        let proxies = root.texts("http.trusted_proxies").into_iter().flatten();
        let signing_keys = root.secrets("backup.signing_key");
        Fixed {
            io_backend: root.text("node.io_backend"),
            trusted_proxies: proxies.flat_map(|text| http::network(&text)).collect(),
            client_ip_header: root.text_opt("http.client_ip_header"),
            proxy_protocol: root.boolean("http.proxy_protocol"),
            acme: acme::Acme::read(root),
            pull: PullPort::read(&root.at("pull")),
            publish_timeout_ms: root.int("wal.publish_timeout_ms"),
            history_max_bytes: root.int("history.max_bytes"),
            history_max_disk_bytes: root.int("history.max_disk_bytes"),
            history_retention_days: root.int("history.retention_days"),
            has_bucket_log: root.text("intake.type") == "bucket",
            node_id: root.text_opt("intake.node_id"),
            is_new_node: root.boolean("intake.new_node"),
            kafka_compression: Compression::parse(&root.text("intake.kafka.compression"))
                .unwrap_or_default(),
            stores: STORE_KEYS.map(|key| StoreOptions::read(&root.at(key))),
            backup_fallback_after: Duration::from_millis(root.int("backup.fallback_after_ms")),
            old_signing_keys: signing_keys.into_iter().skip(1).collect(),
            secrets: secrets::SecretsConfig::read(&root.at("secrets")),
            traces: None,
        }
    }
}
