//! Which sinks of a source answer its provider's decisions. The configuration and the commands that edit it both ask here.
//! Pure.

use crate::areas::reply::{KEY, NO_DECISIONS};

/// The settings of a sink that bear on decisions, as the operator has written them.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// It answers decisions by default, if no sink before it does.
    can_decide: bool,
    /// It sets `reply_timeout_ms`.
    has_timeout: bool,
    /// It sets `decisions`, to another value than `none`.
    pub has_decisions: bool,
    /// Its `events` and `when`.
    filter: [Option<String>; 2],
}

impl Candidate {
    /// `written` returns the value of a key of the sink, or any text for a list or a map. Equal values have equal texts.
    pub fn of(written: impl Fn(&str) -> Option<String>) -> Candidate {
        let is = |key, value| written(key).as_deref() == Some(value);
        let opts_out = is("decisions", NO_DECISIONS);
        Candidate {
            can_decide: is("type", "http")
                && is("sign_as", "provider")
                && !opts_out
                && !is("max_response_bytes", "0")
                // A decision cannot wait for the end of a burst.
                && written("debounce").is_none(),
            has_timeout: written(KEY).is_some(),
            has_decisions: written("decisions").is_some() && !opts_out,
            filter: ["events", "when"].map(&written),
        }
    }

    pub fn has_filter(&self) -> bool {
        self.filter.iter().any(Option::is_some)
    }
}

/// The sink that is set up for replies or decisions, if any.
pub fn chosen(sinks: &[Candidate]) -> Option<usize> {
    (sinks.iter().position(|sink| sink.has_timeout))
        .or_else(|| sinks.iter().position(|sink| sink.has_decisions))
}

/// The sinks that answer decisions, in the order in which they are asked. The [`chosen`] one comes first. The next sink
/// gets only the decisions that the filters of the earlier ones leave out, and a sink that sets `decisions` leaves none.
pub fn deciding(sinks: &[Candidate]) -> Vec<usize> {
    let chosen = chosen(sinks);
    if chosen.is_some_and(|at| !sinks[at].can_decide) {
        return Vec::new();
    }
    let is_default = |sink: &Candidate| sink.can_decide && !sink.has_timeout && !sink.has_decisions;
    let by_default = (0..sinks.len()).filter(|at| is_default(&sinks[*at]));
    let mut deciding = Vec::new();
    for at in chosen.into_iter().chain(by_default) {
        deciding.push(at);
        if !sinks[at].has_filter() || sinks[at].has_decisions {
            break;
        }
    }
    deciding
}

/// A sink that answers decisions, and one that receives the same requests and could answer them as well. `None` if the
/// operator has chosen with `decisions`, or has divided the requests with different filters.
pub fn rivals(sinks: &[Candidate]) -> Option<[usize; 2]> {
    let is_undecided = sinks.iter().all(|sink| !sink.has_decisions);
    deciding(sinks)
        .into_iter()
        .filter(|_| is_undecided)
        .find_map(|first| {
            let is_rival = |at: &usize| {
                *at != first && sinks[*at].can_decide && sinks[*at].filter == sinks[first].filter
            };
            Some([first, (0..sinks.len()).find(is_rival)?])
        })
}
