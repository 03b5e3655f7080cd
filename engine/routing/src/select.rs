//! Applies `events` and `when` to a hook.

use std::ops::Deref;

use ankusa_config::routing::{RoutingConfig, SinkRouting};
use ankusa_syntax::expression::Variable;
use ankusa_syntax::wildcard::matches;
use ankusa_wal::Envelope;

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
    /// The sinks that receive the hook because their filter could not be evaluated.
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

    /// Whether the sink's `events` allows the hook.
    pub fn is_listed(&self, sink: &SinkRouting) -> bool {
        let is_listed = |event| sink.events.iter().any(|pattern| matches(pattern, event));
        sink.events.is_empty() || self.event().is_none_or(is_listed)
    }
}

impl Reading<'_> {
    /// Decides which sinks receive the hook.
    pub async fn select<F: Future<Output = ()>>(&mut self, pause: impl Fn() -> F) -> Decision {
        let config = self.config;
        let request = self.request.for_filters(config);
        let mut decision = Decision::default();
        for (index, sink) in config.sinks.iter().enumerate() {
            let when_reads = |variable| sink.when.as_ref().is_some_and(|when| when.reads(variable));
            let mut error = None;
            if !sink.events.is_empty() || when_reads(Variable::Event) {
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
            let lacks_input = error.is_some() && when_reads(Variable::Event);
            if let Some(when) = sink.when.as_ref().filter(|_| is_wanted && !lacks_input) {
                if index > 0 {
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

/// The names of the sinks that do not receive a stored hook. For callers whose list of sinks may come
/// from another revision of the source. Without a `host`, it never waits.
pub async fn skipped_sinks(
    config: Option<impl Deref<Target = RoutingConfig>>,
    hook: &Envelope<'_>,
    host: Option<&dyn ankusa_wal::Host>,
) -> Vec<Box<[u8]>> {
    let Some(config) = config else {
        return Vec::new();
    };
    let pause = || async {
        if let Some(host) = host {
            super::yield_if_due(host).await;
        }
    };
    let decision = Reading::new(&config, Request::stored(hook).on(host))
        .select(pause)
        .await;
    let sinks = config.sinks.iter().enumerate();
    let skipped = sinks.filter(|(index, _)| decision.skips(*index));
    skipped
        .map(|(_, sink)| sink.name.as_bytes().into())
        .collect()
}
