//! A configured sink as the target of the dispatcher. Logs attempts with the hook id.
//!
//! Runs on a shard core, in the delivery's task.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::delivery::SinkPacing;
use ankusa_config::routing::RoutingConfig;
use ankusa_routing::{RoutingError, yield_if_due};
use ankusa_syntax::{TEST_AGENT, TEST_FIELD, TEST_MARK};
use ankusa_wal::{Envelope, Host, Verification};

use super::auth::Auth;
use super::shaping::{self, Additions, Shaper};
use super::{Delivery, Sink};
use crate::ReplayId;
use crate::dispatch::{
    Attempt, AttemptCause, AttemptOutcome, AutoShare, Demand, Parsed, Report, RetryOptions,
    SinkHealth, Target,
};
use crate::reply::Decider;

/// Delay before retrying an envelope that could not be parsed.
const UNREADABLE_AGAIN_MS: u64 = 30_000;
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);
const KEY_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A sink with its identity.
pub struct NamedSink {
    pub(super) tenant: String,
    pub(super) source: String,
    /// The source name that the consumer sees, if it differs.
    pub(super) source_alias: Option<String>,
    pub(super) name: String,
    pub(super) decider: Decider,
    pub(super) sink: Sink,
    /// The settings of the source and the sink's position in them, if the sink has `events` or `when`.
    pub(super) filter: Option<(Arc<RoutingConfig>, usize)>,
    pub(super) shaper: Option<Shaper>,
    pub(super) rewriter: Option<Box<super::rewrite::Rewriter>>,
    pub(super) auth: Option<Rc<Auth>>,
    pub(super) host: Rc<dyn Host>,
    pub(super) health: Arc<SinkHealth>,
    pub(super) fingerprint: u64,
    pub(super) pacing: SinkPacing,
    /// Set for an HTTP sink with `concurrency: auto`.
    pub(crate) auto_share: Option<Arc<AutoShare>>,
    pub(crate) retry_options: RetryOptions,
}

impl NamedSink {
    /// Set for a pull sink.
    pub fn demand(&self) -> Option<Arc<Demand>> {
        match &self.sink {
            Sink::Broker(broker) => broker.demand(),
            _ => None,
        }
    }

    /// Whether what it has delivered outlives this host.
    pub(crate) fn is_off_host(&self) -> bool {
        matches!(self.sink, Sink::Http(_) | Sink::Broker(_))
    }

    /// Whether the hook is a decision for this sink.
    pub fn decides(&self, hook: &Envelope<'_>) -> bool {
        self.decider.decides(hook)
    }

    pub(crate) fn is_unsigned_test(&self, hook: &Envelope<'_>) -> bool {
        self.retry_options.handler.expects_provider()
            && hook.verification != Verification::Verified
            && hook.headers().any(|(name, _)| name == TEST_MARK)
    }

    /// A body from `--data` does not count, because it may be a real event.
    pub fn is_generated_test(&self, hook: &Envelope<'_>) -> bool {
        self.retry_options.handler.is_adopted
            && hook.headers().any(|(name, value)| {
                name.eq_ignore_ascii_case(b"user-agent") && value == TEST_AGENT.as_bytes()
            })
            && memchr::memmem::find(hook.body, TEST_FIELD.as_bytes()).is_some()
    }

    /// Whether a connection without a hook succeeds. `None` if that is not known yet.
    pub async fn can_connect(&self) -> Option<bool> {
        match &self.sink {
            Sink::Http(http) => Some(http.can_connect().await),
            Sink::Broker(broker) => broker.can_connect().await,
            _ => None,
        }
    }

    /// Fails if the sink's filter forbids sending the hook.
    pub(crate) async fn check_filter(&self, hook: &Envelope<'_>) -> Result<(), RoutingError> {
        let Some((config, index)) = &self.filter else {
            return Ok(());
        };
        ankusa_routing::check_filter(config, *index, hook, self.decides(hook), &*self.host).await
    }

    /// Reports a hook from which the sink's settings cannot make a request.
    fn unsendable(
        &self,
        hook: ankusa_wal::HookId,
        error: &dyn std::fmt::Display,
        report: &mut Report,
    ) -> AttemptOutcome {
        let (tenant, source, sink) = (&self.tenant, &self.source, &self.name);
        tracing::warn!(tenant, source, sink, %hook, %error, "transform failed");
        report.error = Some(error.to_string());
        AttemptOutcome::Permanent {
            cause: AttemptCause::Transform,
        }
    }

    /// Makes one attempt, and describes it in `report`, which must be empty.
    pub async fn attempt(
        &self,
        stored: &Parsed<'_>,
        replay: Option<ReplayId>,
        report: &mut Report,
    ) -> AttemptOutcome {
        let (tenant, source, sink) = (&self.tenant, &self.source, &self.name);
        let replay_id = replay.map(|replay| replay.to_string());
        let mut delivery = match &stored.hook {
            Ok(hook) => Delivery {
                hook: *hook,
                replay_id: replay_id.as_deref(),
            },
            Err(error) => {
                tracing::error!(%error, tenant, source, sink, "cannot parse a stored hook");
                return AttemptOutcome::NotMade {
                    cause: AttemptCause::Unreadable,
                    again_ms: UNREADABLE_AGAIN_MS,
                };
            }
        };
        if self.filter.is_some()
            && let Err(error) = self.check_filter(&delivery.hook).await
        {
            let hook = delivery.hook.id;
            ankusa_limits::log_limited!(warn, REJECTION_LOG_INTERVAL, tenant, source, sink, %hook, %error, "a filter holds a hook back");
            report.error = Some(error.to_string());
            return AttemptOutcome::Permanent {
                cause: AttemptCause::Filter,
            };
        }
        if let Some(alias) = &self.source_alias {
            delivery.hook.source = alias.as_bytes();
        }
        let shaped;
        let rewritten;
        let mut added = Additions::default();
        if let Some(shaper) = &self.shaper {
            shaped = shaper
                .shape(&delivery.hook, Some(&*self.host), || {
                    yield_if_due(&*self.host)
                })
                .await;
            if self.retry_options.handler.expects_provider()
                && delivery.hook.verification != Verification::Flagged
            {
                report.event_type.clone_from(&shaped.event);
            }
            let hook = delivery.hook.id;
            if let Some(Err(error)) = &shaped.key {
                ankusa_limits::log_limited!(
                    warn, KEY_LOG_INTERVAL, tenant, source, sink, %hook, %error,
                    "key_from failed; the message gets the default key"
                );
            }
            added = match shaping::apply(&shaped, &mut delivery.hook) {
                Ok(added) => added,
                Err(error) => return self.unsendable(hook, error, report),
            };
        }
        if let (Some(rewriter), Ok(original)) = (&self.rewriter, &stored.hook) {
            // Boxed, so that its state does not enlarge the future of every other attempt.
            rewritten = match Box::pin(rewriter.rewrite(
                [*original, delivery.hook],
                added.event_type,
                stored.hashed,
                stored.hasher,
                Some(&*self.host),
            ))
            .await
            {
                Ok(request) => Box::new(request),
                Err(error) => return self.unsendable(original.id, &error, report),
            };
            rewritten.apply(&mut delivery.hook);
            added.request = Some(&*rewritten);
        }
        let is_unchanged = stored
            .hook
            .as_ref()
            .is_ok_and(|hook| std::ptr::eq(hook.body, delivery.hook.body));
        let known = stored.hashed.filter(|_| is_unchanged);
        let sha256 =
            known.and_then(|known| known.body_sha256(delivery.hook.id, delivery.hook.dedupe_key?));
        added.sha256 = sha256.as_ref();
        added.hasher = stored.hasher;
        added.attempt = stored.attempt;
        let outcome = match &self.auth {
            None => self.sink.attempt(&delivery, added, report).await,
            // Boxed, so that its state does not enlarge the future of every other attempt.
            Some(auth) => {
                auth.note_resets(self.health.resets());
                Box::pin(auth.attempt(&self.sink, &delivery, added, report)).await
            }
        };
        if let Sink::Broker(_) = self.sink {
            // Operators get the error text. The response of a cloud service can quote a credential.
            report.response.status = 0;
        }
        report.error = report.error.take().map(ankusa_runtime::tls_errors::explain);
        let (hook, error) = (delivery.hook.id, report.error.as_deref());
        match outcome.cause() {
            None => tracing::debug!(tenant, source, sink, %hook, "hook delivered"),
            Some(cause) if matches!(outcome, AttemptOutcome::Permanent { .. }) => {
                ankusa_limits::log_limited!(warn, REJECTION_LOG_INTERVAL, tenant, source, sink, %hook, %cause, error, "sink rejected the hook");
            }
            Some(cause) if outcome.is_made() => {
                tracing::debug!(tenant, source, sink, %hook, %cause, error, "hook not delivered");
            }
            Some(cause) => {
                tracing::debug!(tenant, source, sink, %hook, %cause, "delivery postponed");
            }
        }
        outcome
    }
}

impl Target for NamedSink {
    fn deliver<'a>(&'a self, envelope: &'a [u8], replay: Option<ReplayId>) -> Attempt<'a> {
        Box::pin(async move {
            self.attempt(&Parsed::new(envelope), replay, &mut Report::default())
                .await
        })
    }

    fn health(&self) -> Option<Arc<SinkHealth>> {
        Some(Arc::clone(&self.health))
    }

    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn adapts_pace(&self) -> bool {
        self.pacing.is_adaptive
    }

    fn has_auto_concurrency(&self) -> bool {
        self.pacing.is_auto
    }

    fn rate_limit(&self) -> Option<(f64, u32)> {
        self.pacing.rate
    }

    fn as_named_sink(&self) -> Option<&NamedSink> {
        Some(self)
    }
}
