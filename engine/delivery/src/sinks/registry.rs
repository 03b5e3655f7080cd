//! Identifies a sink across cores and reloads.
//!
//! Runs when sinks are built, never during a delivery.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, Weak};

use ankusa_config::resolved::Sink;
use ankusa_config::sink_types::Transport;
use ankusa_config::{Config, Secret, SinkKind};
use ankusa_limits::budget;
use ankusa_ring::lock;

use super::auth::TokenCache;
use super::broker_clients::Clients;
use crate::dispatch::{AutoShare, OriginLimit, SinkHealth};

/// Tenant, source and sink name.
pub(super) type SinkKey = [Box<[u8]>; 3];

/// By sink and fingerprint, so that changed credentials do not use the old token.
type TokenCaches = BTreeMap<(SinkKey, u64), Weak<Mutex<TokenCache>>>;

/// What the sinks of all cores of a node share. An entry exists as long as any core uses its sink.
#[derive(Default)]
pub struct Registry {
    health: Mutex<BTreeMap<SinkKey, Weak<SinkHealth>>>,
    tokens: Mutex<TokenCaches>,
    origins: Mutex<HashMap<String, Arc<OriginLimit>>>,
    /// By sink and origin.
    auto_shares: Mutex<HashMap<(SinkKey, String), Arc<AutoShare>>>,
    pub(super) brokers: Clients,
    pub(super) endpoints: std::sync::OnceLock<Box<dyn super::simulated::Endpoints>>,
    pub queues: Arc<super::pull::Queues>,
}

impl Registry {
    /// The threads of broker clients run on `cpus`.
    pub fn on(cpus: &[usize]) -> Registry {
        Registry {
            brokers: Clients::on(cpus),
            ..Registry::default()
        }
    }

    pub(super) fn health(&self, key: &SinkKey) -> Arc<SinkHealth> {
        shared(
            lock(&self.health).entry(key.clone()).or_default(),
            Default::default,
        )
    }

    pub(super) fn auto_share(&self, key: &SinkKey, origin: String) -> Arc<AutoShare> {
        let mut shares = lock(&self.auto_shares);
        let mut origins = lock(&self.origins);
        budget::prune(&mut shares, |_| true);
        budget::prune(&mut origins, |_| true);
        let limit = Arc::clone(origins.entry(origin.clone()).or_default());
        Arc::clone(
            shares
                .entry((key.clone(), origin))
                .or_insert_with(|| AutoShare::of(limit).into()),
        )
    }

    pub(super) fn tokens(&self, key: SinkKey, fingerprint: u64) -> Arc<Mutex<TokenCache>> {
        let mut all = lock(&self.tokens);
        // Each revision of a managed sink has another fingerprint, and there may be no reload to prune them.
        let revisions = (key.clone(), 0)..=(key.clone(), u64::MAX);
        all.extract_if(revisions, |_, cache| cache.strong_count() == 0)
            .for_each(drop);
        shared(all.entry((key, fingerprint)).or_default(), Default::default)
    }

    /// Removes the entries of sinks that no longer exist.
    pub(super) fn prune(&self) {
        lock(&self.health).retain(|_, health| health.strong_count() > 0);
        lock(&self.tokens).retain(|_, cache| cache.strong_count() > 0);
    }
}

/// The value of `entry`, or a new one if that is no longer in use.
pub(super) fn shared<T>(entry: &mut Weak<T>, new: impl FnOnce() -> T) -> Arc<T> {
    entry.upgrade().unwrap_or_else(|| {
        let value = Arc::new(new());
        *entry = Arc::downgrade(&value);
        value
    })
}

/// Hashes the settings that an operator would change to repair a failing sink.
pub(super) fn fingerprint(sink: &Sink<'_>, transform: Option<&str>, config: &Config) -> u64 {
    let kind = &sink.config.kind;
    let options = &sink.config.exchange;
    let mut hasher = DefaultHasher::new();
    (format!("{kind:?}"), transform).hash(&mut hasher);
    if let SinkKind::Http(http) = kind {
        let proxy = config.outbound.proxy.as_ref();
        format!("{:?} {proxy:?}", sink.source.egress).hash(&mut hasher);
        // `Debug` hides the URL path and all secrets.
        let secrets: Vec<&[u8]> = (http.secrets.iter())
            .chain(http.headers.iter().map(|(_, value)| value))
            .chain(proxy.and_then(|proxy| proxy.credentials.as_ref()))
            .map(Secret::expose)
            .collect();
        let success = options.success.as_ref().map(|rule| rule.expression.text());
        (success, options.retry_after_ms_max).hash(&mut hasher);
        let tls = options.tls.as_ref().map(|tls| tls.contents_hash);
        (&http.url, secrets, tls, format!("{:?}", sink.config.auth)).hash(&mut hasher);
    }
    if let Some(rules) = &sink.config.request {
        let keys = Vec::from_iter(rules.provider_keys.iter().flatten().map(Secret::expose));
        (format!("{rules:?}"), &rules.signed_url, keys).hash(&mut hasher);
    }
    if let Some(auth) = &sink.config.auth {
        let secrets = Vec::from_iter(auth.secrets().into_iter().map(Secret::expose));
        (auth.token_url(), secrets).hash(&mut hasher);
        if let Some(keys) = &config.runtime.aws_keys
            && auth.uses_node_identity()
        {
            keys.each_ref().map(Secret::expose).hash(&mut hasher);
        }
    }
    if let SinkKind::Broker(broker) = kind {
        broker.client_key.hash(&mut hasher);
        if let Transport::Http(_) = broker.kind.transport() {
            format!("{:?} {:?}", sink.source.egress, config.outbound.proxy).hash(&mut hasher);
        }
    }
    hasher.finish()
}
