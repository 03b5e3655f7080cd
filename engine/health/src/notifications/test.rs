//! Raises and clears a test problem, through the filters, transforms and clients of the real ones.
//!
//! This is the operator's test of the lifecycle sinks, and not a unit test. It runs on the core that handles the admin
//! request.

use ankusa_cores::Core;
use ankusa_wal::Host;
use futures_util::future::join_all;
use serde_json::Value;

use super::{all_clear, subscribed, to_envelope};
use crate::lifecycle;

/// The limit on each of the two attempts, so that the command gets its response.
const TIMEOUT_MS_MAX: u64 = 10_000;

/// What became of the test events at one sink.
pub enum Outcome {
    /// The sink has confirmed each event that its filters select.
    Delivered,
    /// The sink's `events` or `when` match neither event.
    Skipped,
    /// The sink cannot be used or an attempt failed, for this reason.
    Failed(String),
}

/// Sends the test events to each subscribed sink, or to the one named `only`, and returns the outcomes by sink
/// name. Nothing is retried or stored.
pub async fn send(
    core: &Core,
    id: &str,
    data: &Value,
    only: Option<&str>,
) -> Vec<(String, Outcome)> {
    let (host, config) = (core.host(), &core.config());
    let test = async |sink: &str| {
        let Some((_, mut plan)) = lifecycle::plans(core, config, |name| name == sink).pop() else {
            return Outcome::Failed("the sink is paused or cannot be started".into());
        };
        plan.timeout_ms = plan.timeout_ms.min(TIMEOUT_MS_MAX);
        let mut outcome = Outcome::Skipped;
        let cleared = all_clear::data(data.clone(), "The test has ended.");
        for (is_raised, data) in [(true, data), (false, &cleared)] {
            let envelope = to_envelope(config, id, data, is_raised, host.wall_ms());
            if lifecycle::is_wanted(host, config, sink, &envelope).await {
                match lifecycle::attempt(host, sink, &plan, &envelope, 1).await {
                    Ok(()) => outcome = Outcome::Delivered,
                    Err(failure) => {
                        return Outcome::Failed(match failure.response {
                            Some(response) => format!("{}: {response}", failure.text),
                            None => failure.text,
                        });
                    }
                }
            }
        }
        outcome
    };
    let sinks =
        Vec::from_iter(subscribed(config).filter(|sink| only.is_none_or(|name| name == *sink)));
    let outcomes = join_all(sinks.iter().map(|sink| test(sink))).await;
    sinks
        .iter()
        .map(|sink| sink.to_string())
        .zip(outcomes)
        .collect()
}
