//! The managed sources of one core. Each is built on its first request and then cached, so neither
//! a change nor a reload rebuilds the others.
//!
//! A *managed* source is created through the admin API, and is not in the configuration file. A change invalidates
//! its entry, and the next request builds it again. Only the owning core uses the cache.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::{Config, managed};
use ankusa_wal::SinkNo;

use super::certificates::Certificates;
use super::sources::Source;

/// What a managed source needs from its core.
pub trait Binding {
    /// The source's index in the core's observer. `key` is `tenant/name`.
    fn index(&self, key: &str) -> usize;
    /// The number of a sink in the core's *home shard*, the one that takes its new hooks.
    fn sink_no(&self, tenant: &[u8], source: &[u8], sink: &[u8]) -> Option<SinkNo>;
    /// Keeps the shard from reusing the numbers of the source's sinks for as long as a request may use the source.
    fn keep_sinks(&self, source: &Rc<Source>);
}

pub(super) struct ManagedTable {
    config: Arc<Config>,
    /// The largest body for which the node's buffers are sized.
    body_bytes_max: u64,
    binding: Box<dyn Binding>,
    /// The certificate cache for sources that verify as a built-in provider preset does. Its downloads can reach
    /// private addresses, so the other sources use `tenant_certificates`.
    preset_certificates: Rc<Certificates>,
    tenant_certificates: Rc<Certificates>,
    /// The sources that have been built, by `tenant/name`.
    built: RefCell<HashMap<Box<[u8]>, Rc<Source>, foldhash::fast::RandomState>>,
}

impl ManagedTable {
    pub(super) fn new(
        config: &Arc<Config>,
        binding: Box<dyn Binding>,
        preset_certificates: &Rc<Certificates>,
        tenant_certificates: &Rc<Certificates>,
    ) -> ManagedTable {
        ManagedTable {
            config: Arc::clone(config),
            body_bytes_max: config.largest_body().0,
            binding,
            preset_certificates: Rc::clone(preset_certificates),
            tenant_certificates: Rc::clone(tenant_certificates),
            built: RefCell::default(),
        }
    }

    /// The source with the key `tenant/name`.
    pub(super) fn get(&self, key: &[u8]) -> Option<Rc<Source>> {
        let cached = self.built.borrow().get(key).cloned();
        cached.or_else(|| self.build(str::from_utf8(key).ok()?))
    }

    /// Whether there may be managed sources that this node has not yet read from the fleet's shared settings, as after
    /// a restore.
    pub(super) fn may_be_incomplete(&self) -> bool {
        let managed = &self.config.managed;
        managed.pauses().is_held() && (managed.is_writable || managed.count() > 0)
    }

    pub(super) fn may_have_any(&self) -> bool {
        self.config.managed.count() > 0 || self.may_be_incomplete()
    }

    /// Whether `path`, the part of a request's path after `http.prefix`, belongs to a source whose stored settings
    /// cannot be decrypted.
    pub(super) fn is_locked(&self, path: &[u8]) -> bool {
        let mut names = path.split(|byte| matches!(byte, b'/' | b'.'));
        let names = names.next().zip(names.next());
        names.is_some_and(|(tenant, name)| self.config.managed.is_locked(tenant, name))
    }

    /// Drops the cached source, so that the next request uses the catalog's current revision.
    pub(super) fn invalidate(&self, tenant: &str, name: &str) {
        self.built
            .borrow_mut()
            .remove(managed::key(tenant, name).as_bytes());
    }

    /// Empties the cache, and returns the sources that it held.
    pub(super) fn take_built(&self) -> impl Iterator<Item = Rc<Source>> + use<> {
        self.built.take().into_values()
    }

    fn build(&self, key: &str) -> Option<Rc<Source>> {
        let (tenant, name) = key.split_once('/')?;
        let settings = self.config.source(tenant, name)?;
        let certificates = match settings.managed()?.has_preset_verification {
            true => &self.preset_certificates,
            false => &self.tenant_certificates,
        };
        let index = self.binding.index(key);
        let sink_no = |tenant: &[u8], source: &[u8], sink: &[u8]| {
            let number = self.binding.sink_no(tenant, source, sink);
            number.ok_or_else(|| "a sink is not recorded in the store".into())
        };
        let built = Source::build(&self.config, &settings, index, certificates, sink_no);
        let built = built.inspect_err(|error| {
            let interval = std::time::Duration::from_secs(10);
            ankusa_limits::log_limited!(
                error,
                interval,
                tenant,
                error,
                "cannot use a managed source"
            );
        });
        let mut source = built.ok()?;
        // The body limit in the configuration file may have been lowered since the source was created, so cap the
        // source's own `max_body_bytes`. A limit that comes from a preset needs no cap, because the node's buffers are
        // always large enough for it.
        if settings.as_written().max_body_bytes.is_some()
            && let Some(bytes) = &mut source.endpoint.config.max_body_bytes
        {
            *bytes = self.body_bytes_max.min(*bytes);
        }
        let source = Rc::new(source);
        self.binding.keep_sinks(&source);
        self.built
            .borrow_mut()
            .insert(key.as_bytes().into(), Rc::clone(&source));
        Some(source)
    }
}
