//! The timers of the Redis thread: tokio's, or those of a simulation.

use std::time::Duration;

use ankusa_runtime::system::System;
use futures_lite::FutureExt;
use futures_util::future::Either;

use super::FleetError;

/// Completes `duration` after this call.
pub(super) fn sleep(system: &System, duration: Duration) -> impl Future<Output = ()> + use<> {
    match system.simulator() {
        Some(simulator) => Either::Left(simulator.host().sleep(duration)),
        None => Either::Right(tokio::time::sleep(duration)),
    }
}

/// Runs a request under a timeout.
pub(super) async fn within<T, E: Into<FleetError>>(
    system: &System,
    timeout: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, FleetError> {
    let expiry = async {
        sleep(system, timeout).await;
        Err(FleetError::Timeout(timeout))
    };
    async { request.await.map_err(Into::into) }.or(expiry).await
}
