//! Applies `events` and `when` to a hook.

use std::ops::{Deref, Range};

use ankusa_config::routing::{RoutingConfig, SinkRouting};
use ankusa_syntax::DECISION_MARK;
use ankusa_syntax::expression::Variable;
use ankusa_syntax::wildcard::matches;
use ankusa_wal::format::filter_mark::FilterMark;
use ankusa_wal::{Envelope, Host};

use super::{EventType, Reading, Request, RoutingError, Unreadable};

/// The positions of the sinks that do not receive a hook: one bit per sink. A source has at most 64.
#[derive(Clone, Copy, Debug, Default)]
pub struct Skipped(u64);

impl Skipped {
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn contains(self, sink: usize) -> bool {
        self.0 >> sink & 1 == 1
    }

    /// Keeps the entries of the sinks that receive the hook. `sinks` has one entry per sink.
    pub fn keep<T>(self, sinks: &[T]) -> impl Iterator<Item = &T> {
        let kept = (sinks.iter().enumerate()).filter(move |(i, _)| !self.contains(*i));
        kept.map(|(_, sink)| sink)
    }
}

/// What the filters of a source say about one hook. Sinks are identified by their position.
#[derive(Debug, Default)]
pub struct Decision {
    skipped: Skipped,
    /// The sinks whose filter could not be evaluated. The hook is queued for them.
    errors: Vec<(usize, RoutingError)>,
    /// Read only if a filter needs it.
    event: Option<Result<EventType, Unreadable>>,
}

impl Decision {
    pub fn skips(&self, sink: usize) -> bool {
        self.skipped.contains(sink)
    }

    pub fn skipped(&self) -> Skipped {
        self.skipped
    }

    pub fn error(&self, sink: usize) -> Option<&RoutingError> {
        let mut errors = self.errors.iter();
        errors.find(|(of, _)| *of == sink).map(|(_, error)| error)
    }

    pub fn event(&self) -> Option<&str> {
        Some(self.event.as_ref()?.as_ref().ok()?.as_str())
    }

    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// The mark with which the hook must be stored. With [`FilterMark::Unwanted`], it is queued for all sinks.
    pub fn mark(&self, config: &RoutingConfig, has_archive: bool) -> Option<FilterMark> {
        let is_unwanted =
            !self.skipped.is_empty() && self.skipped.keep(&config.sinks).next().is_none();
        match is_unwanted && !config.may_drop(has_archive) {
            true => Some(FilterMark::Unwanted),
            false => self.has_errors().then_some(FilterMark::Undecided),
        }
    }

    /// For a request that `sink` must answer. If it has no event type, it passes the `events` of that sink, and no
    /// other's. Requests such as Slack's commands have no type, so no list could name them. If its body is unreadable,
    /// it may have a type, so the filters of the other sinks still fail.
    pub fn pass_to_decider(&mut self, config: &RoutingConfig, sink: usize) {
        let lacks_type = |(of, error): &mut (usize, RoutingError)| {
            matches!(error, RoutingError::EventType(Unreadable::Missing(why)) if *of == sink || !why.may_hide_value())
                && !when_reads_event(&config.sinks[*of])
        };
        for (of, _) in self.errors.extract_if(.., lacks_type) {
            self.skipped.0 |= u64::from(of != sink) << of;
        }
    }

    /// Applies [`Decision::pass_to_decider`] if a stored hook names the sink that answers it.
    pub fn pass_to_stored_decider(&mut self, config: &RoutingConfig, hook: &Envelope<'_>) {
        let is_named = |sink: &SinkRouting| {
            hook.headers().next() == Some((DECISION_MARK, sink.name.as_bytes()))
        };
        if self.has_errors()
            && let Some(sink) = config.sinks.iter().position(is_named)
        {
            self.pass_to_decider(config, sink);
        }
    }

    /// The names of the sinks that do not receive the hook.
    pub(super) fn skipped_names(&self, config: &RoutingConfig) -> Vec<Box<[u8]>> {
        let sinks = config.sinks.iter().enumerate();
        let skipped = sinks.filter(|(index, _)| self.skips(*index));
        Vec::from_iter(skipped.map(|(_, sink)| sink.name.as_bytes().into()))
    }

    /// Whether the sink's `events` allows the hook.
    pub fn is_listed(&self, sink: &SinkRouting) -> bool {
        let is_listed = |event| sink.events.iter().any(|pattern| matches(pattern, event));
        sink.events.is_empty() || self.event().is_none_or(is_listed)
    }
}

fn when_reads_event(sink: &SinkRouting) -> bool {
    (sink.when.as_ref()).is_some_and(|when| when.reads(Variable::Event))
}

impl Reading<'_> {
    /// Decides which sinks receive the hook.
    pub fn select<F: Future<Output = ()>>(
        &mut self,
        pause: impl Fn() -> F,
    ) -> impl Future<Output = Decision> {
        self.select_among(0..self.config.sinks.len(), pause)
    }

    async fn select_among<F: Future<Output = ()>>(
        &mut self,
        sinks: Range<usize>,
        pause: impl Fn() -> F,
    ) -> Decision {
        let config = self.config;
        let request = self.request.for_filters(config);
        let mut decision = Decision::default();
        for index in sinks.clone() {
            let sink = &config.sinks[index];
            let mut error = None;
            if !sink.events.is_empty() || when_reads_event(sink) {
                if decision.event.is_none() {
                    decision.event = Some(match request.is_whole_batch {
                        true => EventType::read(&config.event_type, &request, &pause).await,
                        false => self.event_type(&pause).await,
                    });
                }
                if let Some(Err(why)) = decision.event {
                    error = Some(RoutingError::EventType(why));
                }
            }
            let mut is_wanted = decision.is_listed(sink);
            let lacks_input = error.is_some() && when_reads_event(sink);
            if let Some(when) = sink.when.as_ref().filter(|_| is_wanted && !lacks_input) {
                if index > sinks.start {
                    pause().await;
                }
                let value = request.evaluate(when, &mut self.body, decision.event(), &pause);
                match value.await {
                    Ok(value) => is_wanted = value.is_true(),
                    Err(failure) => error = Some(failure),
                }
            }
            match is_wanted {
                true => decision.errors.extend(error.map(|error| (index, error))),
                false => decision.skipped.0 |= 1 << index,
            }
        }
        decision
    }

    /// Adds the event type for the history, which would otherwise scan the body again.
    pub async fn add_event<F: Future<Output = ()>>(
        &mut self,
        decision: &mut Decision,
        pause: impl Fn() -> F,
    ) {
        if decision.event.is_none() {
            decision.event = Some(self.event_type(pause).await);
        }
    }
}

/// Applies the filters of these sinks to a stored hook. Without a `host`, it never waits.
pub(super) async fn select_stored(
    config: &RoutingConfig,
    sinks: Range<usize>,
    hook: &Envelope<'_>,
    host: Option<&dyn Host>,
) -> Decision {
    let pause = || async {
        if let Some(host) = host {
            super::yield_if_due(host).await;
        }
    };
    let mut reading = Reading::new(config, Request::stored(hook).on(host));
    let mut decision = reading.select_among(sinks, pause).await;
    decision.pass_to_stored_decider(config, hook);
    decision
}

/// The names of the sinks that do not receive a stored hook. For callers whose list of sinks may come
/// from another revision of the source. Without a `host`, it never waits.
pub async fn skipped_sinks(
    config: Option<impl Deref<Target = RoutingConfig>>,
    hook: &Envelope<'_>,
    host: Option<&dyn Host>,
) -> Vec<Box<[u8]>> {
    let Some(config) = config else {
        return Vec::new();
    };
    let decision = select_stored(&config, 0..config.sinks.len(), hook, host).await;
    decision.skipped_names(&config)
}

/// Fails if a sink's filter forbids an attempt to deliver `hook`. `is_decider` says that the hook is a decision which
/// this sink answers.
///
/// IMPORTANT: hooks are queued in many ways, also by other releases, and only this check keeps all of them from
/// passing a filter that cannot be evaluated. A filter that is false does not stop a hook without a mark, because that
/// hook has matched when it was queued, and the filter has changed since.
pub async fn check_filter(
    config: &RoutingConfig,
    sink: usize,
    hook: &Envelope<'_>,
    is_decider: bool,
    host: &dyn Host,
) -> Result<(), RoutingError> {
    let mut decision = select_stored(config, sink..sink + 1, hook, Some(host)).await;
    if is_decider {
        decision.pass_to_decider(config, sink);
    }
    match decision.errors.pop() {
        Some((_, error)) => Err(error),
        None if decision.skips(sink) && hook.filter_mark().is_some() => Err(RoutingError::NoMatch),
        None => Ok(()),
    }
}
