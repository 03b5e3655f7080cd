//! The configured sources in the form that the pipeline uses, and the routing of a path to a source.
//!
//! Built per core at startup and on every reload, then shared read-only by that core's requests.
//!
//! A source is either in the configuration file, or *managed*, which means that it was created through the admin API.
//! The file's sources take precedence. A *sub-path* is the part of a request's path after the source's own.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::resolved::{self, Sources};
use ankusa_config::{Config, OnFleetDown, OnVerifyFailure, Routing, VerifyConfig, is_name};
use ankusa_routing::Filters;
use ankusa_routing::dedupe::KeyPlan;
use ankusa_runtime::gaps::UNNAMED;
use ankusa_runtime::names::SourceId;
use ankusa_wal::SinkNo;

use super::certificates::{Certificates, Fetch};
use super::endpoint::Endpoint;
use super::managed::{Binding, ManagedTable};
use crate::ingest::verify::Verifier;

/// A source, prepared for the request path.
pub struct Source {
    /// The source's position in the configuration, which indexes its metrics.
    pub index: usize,
    /// The tenant that owns the source.
    pub tenant: Box<[u8]>,
    /// The source's name.
    pub name: Box<[u8]>,
    /// Verifies the source's requests.
    pub verifier: Verifier,
    /// Whether the source answers Slack's endpoint checks, such as `url_verification`, instead of storing them.
    pub(crate) answers_challenge: bool,
    /// What happens to a request that fails verification.
    pub on_verify_failure: OnVerifyFailure,
    /// The location of the dedupe key, and its TTL in seconds.
    pub dedupe: Option<(KeyPlan, u32)>,
    /// A hash of the tenant and the name, under which the node remembers the URLs of its hooks.
    pub(super) name_hash: u32,
    /// What happens to its hooks while fleet dedupe is unavailable.
    pub(crate) on_fleet_down: OnFleetDown,
    /// Its sinks, by their numbers in the core's *home shard*, the one that takes the core's new hooks.
    pub sinks: Box<[SinkNo]>,
    /// Whether a sink has `forward: [credentials]`.
    pub(super) stores_credentials: bool,
    /// Set if a sink signs its deliveries as the provider does. Such a delivery can reuse a signature that was
    /// verified.
    pub(super) signature_key: Option<ankusa_config::Secret>,
    /// Set only in the copy that receives one test hook.
    pub(super) test: Option<super::test_hook::Test>,
    /// Whether a sink is `ordered` or has `debounce`.
    pub(super) keeps_order: bool,
    /// Whether its hooks are archived.
    pub archive: bool,
    /// Set if a sink may skip hooks.
    pub filters: Option<Filters>,
    /// What all cores have seen of its traffic, from which `status` reports settings that do not fit.
    pub counts: std::sync::Arc<ankusa_config::counts::SourceCounts>,
    pub(super) endpoint: Endpoint,
    pub(super) limits: super::limits::SourceLimits,
    pub(super) event_types: RefCell<ankusa_runtime::metrics::KnownTypes>,
    pub(super) marks: OnceCell<super::marks::Marks>,
    /// This core's counts of its requests since they were last collected for `status`. `None` if there were no
    /// requests.
    pub(super) traffic: RefCell<Option<super::traffic::Delta>>,
}

impl Source {
    pub(super) fn build(
        config: &Config,
        source: &resolved::Source,
        index: usize,
        certificates: &Rc<Certificates>,
        mut sink_no: impl FnMut(&[u8], &[u8], &[u8]) -> Result<SinkNo, String>,
    ) -> Result<Source, String> {
        let (tenant, name) = (source.tenant.as_bytes(), source.name.as_bytes());
        let fault = |why: String| format!("sources.{}: {why}", source.name);
        // A source without sinks needs the archive. The configuration checks that, but a reload can add such a source
        // while a change of `archive.enabled` still waits for a restart.
        if source.sinks.is_empty() && !config.archive.enabled {
            return Err(fault("has no sinks, and the archive is not running".into()));
        }
        let verifier = Verifier::build(&source.verify).map_err(|e| fault(e.to_string()))?;
        let dedupe = match &source.dedupe {
            Some(dedupe) => {
                let plan = KeyPlan::build(&dedupe.key).map_err(|e| fault(e.to_string()))?;
                Some((plan, dedupe.ttl_seconds))
            }
            None => None,
        };
        let endpoint = Endpoint::new(config, source, certificates);
        let stores_credentials =
            (endpoint.config.request_rules()).any(|(_, rules)| rules.forwards_credentials);
        let signature_key =
            (endpoint.config.request_rules()).find_map(|(_, rules)| rules.signature_key.clone());
        Ok(Source {
            index,
            tenant: tenant.into(),
            name: name.into(),
            name_hash: super::urls::checksum(&[tenant, name].join(&b'/')),
            verifier,
            stores_credentials,
            signature_key,
            test: None,
            archive: config.archive.enabled,
            filters: Filters::of(source),
            counts: source.counts.clone(),
            limits: Default::default(),
            event_types: RefCell::default(),
            marks: OnceCell::new(),
            traffic: RefCell::new(None),
            endpoint,
            answers_challenge: matches!(source.verify, VerifyConfig::Slack { .. }),
            on_verify_failure: source.on_verify_failure,
            dedupe,
            on_fleet_down: source
                .dedupe
                .as_ref()
                .map_or(OnFleetDown::Refuse, |d| d.on_fleet_down),
            keeps_order: source.keeps_order(),
            sinks: source
                .sinks
                .iter()
                .map(|sink| sink_no(tenant, name, sink.name.as_bytes()).map_err(fault))
                .collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn routing(&self) -> Option<&ankusa_config::routing::RoutingConfig> {
        self.endpoint.config.routing.as_deref()
    }

    /// The rule that divides a request into several hooks, if the source has `split`.
    pub fn split(&self) -> Option<&ankusa_config::split::Split> {
        self.routing()?.split.as_ref()
    }

    /// Whether the header is a credential that a sink has asked for.
    pub(super) fn stores_credential(&self, name: &[u8]) -> bool {
        self.stores_credentials
            && ["authorization", "cookie", "x-api-key"]
                .into_iter()
                .chain(self.verifier.credential_header())
                .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    }

    /// Whether every hook of the provider has a header that `marks::is_signed` recognizes.
    pub(super) fn signs_in_headers(&self) -> bool {
        use VerifyConfig::{GitHub, Shopify, Slack, StandardWebhooks, Stripe};
        matches!(
            self.endpoint.config.verify,
            GitHub { .. } | Shopify { .. } | Slack { .. } | StandardWebhooks { .. } | Stripe { .. }
        )
    }

    /// Whether every request of `client` passes verification.
    pub(super) fn trusts(&self, client: std::net::IpAddr) -> bool {
        matches!(self.endpoint.config.verify, VerifyConfig::None) && self.endpoint.allows(client)
    }
}

/// The result of routing a path.
#[derive(Clone)]
pub enum Route {
    /// The path belongs to this source.
    Source(Rc<Source>),
    /// The path has the form of a source's path, but no such source exists.
    UnknownSource,
    /// `GET /health`.
    Health,
    /// `GET /ready`.
    Ready,
    /// Any other path.
    NotFound,
}

/// All sources of a core.
pub struct SourceTable {
    prefix: Box<[u8]>,
    by_path: HashMap<Box<[u8]>, Rc<Source>, foldhash::fast::RandomState>,
    certificates: Rc<Certificates>,
    /// The certificate cache of the managed sources that choose their own certificate URLs.
    tenant_certificates: Rc<Certificates>,
    managed: OnceCell<ManagedTable>,
    /// The tokens and passwords of the sources in `all`. A request to an unknown path that has one of them is a
    /// misdirected hook. The index is built for the first request to such a path.
    pub(super) credentials: OnceCell<super::verify::index::CredentialIndex>,
    /// The sources of the configuration file, in its order.
    pub all: Vec<Rc<Source>>,
}

impl SourceTable {
    /// Builds the table. `sink_no` gives a sink's number in the home shard.
    pub fn build(
        config: &Config,
        sink_no: impl FnMut(&[u8], &[u8], &[u8]) -> Result<SinkNo, String>,
    ) -> Result<SourceTable, String> {
        SourceTable::of(config, &Sources::resolve(config), sink_no)
    }

    /// Like [`SourceTable::build`], for sources that the caller has already resolved.
    pub fn of(
        config: &Config,
        sources: &Sources,
        mut sink_no: impl FnMut(&[u8], &[u8], &[u8]) -> Result<SinkNo, String>,
    ) -> Result<SourceTable, String> {
        let mut by_path = HashMap::default();
        let mut all = Vec::new();
        let certificates = Rc::default();
        for (index, source) in sources.in_file.iter().enumerate() {
            let name = &source.name;
            // A reload can add a filter while `archive.enabled` still waits for a restart.
            if let Some(key) = source.routing().and_then(|r| r.key_that_needs_archive())
                && !config.archive.enabled
            {
                return Err(format!(
                    "sources.{name}.{key}: needs the archive, which runs only after a restart"
                ));
            }
            // Likewise, a reload can add `ordered` while a change of `wal.type` still waits for a restart.
            if let Some((key, why)) = source.routing().and_then(|r| r.conflict_with(config)) {
                return Err(format!("sources.{name}.{key}: {why}"));
            }
            let built = Source::build(config, source, index, &certificates, &mut sink_no)?;
            let built = Rc::new(built);
            if config.http.routing == Routing::Path {
                by_path.insert(built.name.clone(), Rc::clone(&built));
            }
            let path = format!("{}/{name}", source.tenant);
            by_path.insert(path.as_bytes().into(), Rc::clone(&built));
            all.push(built);
        }
        let prefix = config.http.prefix.trim_end_matches('/');
        Ok(SourceTable {
            prefix: [prefix.as_bytes(), b"/"].concat().into(),
            by_path,
            certificates,
            tenant_certificates: Rc::default(),
            managed: OnceCell::new(),
            credentials: OnceCell::new(),
            all,
        })
    }

    /// Sets how the sources download certificates; only the first call has an effect. Without it,
    /// a request that needs one gets 503.
    pub fn set_fetch(&self, fetch: Fetch) {
        self.certificates.fetch.get_or_init(|| fetch);
    }

    /// As [`SourceTable::set_fetch`], for managed sources that choose their own certificate URLs.
    pub fn set_tenant_fetch(&self, fetch: Fetch) {
        self.tenant_certificates.fetch.get_or_init(|| fetch);
    }

    /// The source of the file whose path precedes a trailing slash or a sub-path, and that sub-path. `tenant/source`
    /// takes precedence over `source`.
    fn above<'p>(&self, path: &'p [u8]) -> Option<(&Rc<Source>, &'p [u8])> {
        let slashes = (0..path.len()).filter(|&at| path[at] == b'/').take(2);
        let sources =
            slashes.filter_map(|at| Some((self.by_path.get(&path[..at])?, &path[at + 1..])));
        sources.last()
    }

    /// The source that accepts a path with a trailing slash or a sub-path.
    fn parent(&self, path: &[u8]) -> Option<&Rc<Source>> {
        let (source, sub_path) = self.above(path)?;
        let yields = || {
            source.endpoint.config.yields_sub_paths
                && path.len() - sub_path.len() == source.name.len() + 1
                && self.route_managed(path).is_some()
        };
        (accepts_sub_path(source, sub_path) && !yields()).then_some(source)
    }

    /// For a path that no source accepts, the source that would accept it with `sub_paths`.
    pub(super) fn without_sub_paths(&self, path: &[u8]) -> Option<Rc<Source>> {
        let rest = path.strip_prefix(&*self.prefix)?;
        let managed = || {
            let key_bytes = memchr::memchr_iter(b'/', rest).nth(1)?;
            self.managed.get()?.get(&rest[..key_bytes])
        };
        let in_file = self.above(rest).map(|(source, _)| Rc::clone(source));
        in_file
            .or_else(managed)
            .filter(|source| !source.endpoint.config.sub_paths)
    }

    /// Adds the managed sources; only the first call has an effect.
    pub fn set_managed(&self, config: &Arc<Config>, binding: Box<dyn Binding>) {
        let (presets, tenants) = (&self.certificates, &self.tenant_certificates);
        self.managed
            .get_or_init(|| ManagedTable::new(config, binding, presets, tenants));
    }

    /// Frees the cached managed sources in steps. There can be tens of thousands.
    pub async fn free_managed(&self, host: &dyn ankusa_wal::Host) {
        for source in self
            .managed
            .get()
            .into_iter()
            .flat_map(ManagedTable::take_built)
        {
            drop(source);
            ankusa_routing::yield_if_due(host).await;
        }
    }

    /// Makes the next request use the current revision of a managed source.
    pub fn invalidate(&self, tenant: &str, name: &str) {
        if let Some(managed) = self.managed.get() {
            managed.invalidate(tenant, name);
        }
    }

    /// A source of the file, or else a managed source.
    pub fn find(&self, tenant: &[u8], name: &[u8]) -> Option<Rc<Source>> {
        let key = [tenant, b"/", name].concat();
        let in_file = self.by_path.get(key.as_slice()).cloned();
        in_file.or_else(|| self.managed.get()?.get(&key))
    }

    /// Routes `tenant/name`, `tenant/name/sub-path` and `tenant.name`.
    fn route_managed(&self, path: &[u8]) -> Option<Rc<Source>> {
        let mut segments = path.splitn(3, |byte| *byte == b'/');
        let first = segments.next()?;
        let Some(name) = segments.next().filter(|name| !name.is_empty()) else {
            let dot = first.iter().position(|byte| *byte == b'.')?;
            return self
                .find(&first[..dot], &first[dot + 1..])
                .filter(|_| segments.next().is_none());
        };
        let key = &path[..first.len() + 1 + name.len()];
        let sub_path = segments.next().unwrap_or_default();
        self.managed
            .get()?
            .get(key)
            .filter(|source| accepts_sub_path(source, sub_path))
    }

    /// The names that a managed source with this path would have.
    pub(super) fn managed_names(&self, path: &[u8]) -> Option<SourceId> {
        let mut segments = path
            .strip_prefix(&*self.prefix)?
            .split(|byte| *byte == b'/');
        let mut next = || str::from_utf8(segments.next()?).ok();
        let first = next()?;
        let (tenant, name) = first.split_once('.').or_else(|| Some((first, next()?)))?;
        (is_name(tenant) && is_name(name)).then(|| SourceId::owned(tenant, name))
    }

    /// Whether the node has managed sources, or may have some that it has not read yet.
    pub(super) fn may_have_managed(&self) -> bool {
        self.managed.get().is_some_and(ManagedTable::may_have_any)
    }

    /// Whether a path without a source may belong to a managed source that the node does not know yet, or cannot decrypt.
    pub fn may_be_unread(&self, path: &[u8]) -> bool {
        let found = self.managed.get().zip(path.strip_prefix(&*self.prefix));
        found.is_some_and(|(managed, rest)| managed.may_be_incomplete() || managed.is_locked(rest))
    }

    /// Guesses the names of the source that a request was meant for, when no source has its path.
    pub fn intended(&self, path: &[u8]) -> SourceId {
        let rest = path.strip_prefix(&*self.prefix).unwrap_or_default();
        let names = Vec::from_iter(
            str::from_utf8(rest)
                .unwrap_or_default()
                .split_terminator('/'),
        );
        let last = path
            .rsplit(|byte| *byte == b'/')
            .find(|part| !part.is_empty());
        let named = self.all.iter().find(|source| Some(&*source.name) == last);
        match (&names[..], named) {
            ([tenant, source, ..], _) if is_name(tenant) && is_name(source) => {
                SourceId::owned(tenant, source)
            }
            (_, Some(source)) => SourceId::lossy(&source.tenant, &source.name),
            ([source], _) if is_name(source) => SourceId::owned(UNNAMED.tenant, source),
            _ => SourceId::owned(UNNAMED.tenant, UNNAMED.source),
        }
    }

    /// Routes a path, given without its query.
    pub fn route(&self, path: &[u8]) -> Route {
        // Check these first: with an empty prefix, they would also be valid source names.
        match path {
            b"/health" => return Route::Health,
            b"/ready" => return Route::Ready,
            _ => {}
        }
        if let Some(rest) = path.strip_prefix(&*self.prefix) {
            let in_file = self.by_path.get(rest).or_else(|| self.parent(rest));
            return match in_file.cloned().or_else(|| self.route_managed(rest)) {
                Some(source) => Route::Source(source),
                None if is_source_shaped(rest) => Route::UnknownSource,
                None => Route::NotFound,
            };
        }
        Route::NotFound
    }
}

fn accepts_sub_path(source: &Source, sub_path: &[u8]) -> bool {
    sub_path.is_empty() || (source.endpoint.config.sub_paths && !has_dot_segment(sub_path))
}

/// Whether a consumer that appends the path to a URL could be led out of its directory.
fn has_dot_segment(path: &[u8]) -> bool {
    let decoded: Vec<u8> = percent_encoding::percent_decode(path).collect();
    decoded
        .split(|byte| matches!(byte, b'/' | b'\\'))
        .any(|segment| matches!(segment, b"." | b".."))
}

/// Whether the path consists of one or two valid names, as in `source` or `tenant/source`.
fn is_source_shaped(rest: &[u8]) -> bool {
    let rest = rest.strip_suffix(b"/").unwrap_or(rest);
    let mut names = rest.split(|b| *b == b'/');
    let ok = |name: &[u8]| {
        (1..=64).contains(&name.len())
            && name
                .iter()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'))
    };
    match (names.next(), names.next(), names.next()) {
        (Some(one), None, None) => ok(one),
        (Some(one), Some(two), None) => ok(one) && ok(two),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn health_and_readiness_are_found_whatever_the_prefix() {
        for prefix in ["", "/webhooks", "/health"] {
            let mut config = Config::tryout();
            config.http.prefix = prefix.into();
            let table = SourceTable::build(&config, |_, _, _| Ok(SinkNo(0))).unwrap();
            assert!(matches!(table.route(b"/health"), Route::Health), "{prefix}");
            assert!(matches!(table.route(b"/ready"), Route::Ready), "{prefix}");
            let source = format!("{prefix}/demo");
            assert!(matches!(table.route(source.as_bytes()), Route::Source(_)));
        }
    }
}
