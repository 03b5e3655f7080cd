//! Tests whether an HTTP sink is back, without sending a request.

use std::time::Duration;

use ankusa_net::client::{Route, try_connect};
use futures_lite::FutureExt;

use super::HttpSink;
use crate::sinks::PROBE_TIMEOUT_MS;

impl HttpSink {
    async fn timeout<T>(&self, after_ms: u64) -> Option<T> {
        self.context
            .host
            .sleep(Duration::from_millis(after_ms))
            .await;
        None
    }

    /// Whether a permitted address accepts a connection. Sends no request.
    pub(in super::super) async fn can_connect(&self) -> bool {
        if let Some(endpoints) = self.context.registry.endpoints.get() {
            return endpoints.can_connect();
        }
        let Ok(allowed) = self.router.addresses(&self.url).await else {
            return false;
        };
        for (ip, connect_ms) in self.addresses.dial(&allowed, PROBE_TIMEOUT_MS).each() {
            let connection = async {
                let route = Route {
                    tls: self.direct.tls.clone(),
                    proxy: self.router.proxy(&self.url.host, ip).await.ok()?,
                };
                try_connect(&self.context.client, &self.destination(ip), &route)
                    .await
                    .ok()
            };
            if connection.or(self.timeout(connect_ms)).await.is_some() {
                return true;
            }
        }
        false
    }
}
