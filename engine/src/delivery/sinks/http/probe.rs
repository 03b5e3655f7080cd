//! Tests whether an HTTP sink is back, without sending a hook.

use std::time::Duration;

use ankusa_net::client::Route;
use ankusa_net::internal::{Headers, Response, try_connect};
use futures_lite::FutureExt;
use hyper::Method;

use super::HttpSink;
use crate::delivery::dispatch::{Probe, ProbeResult};

const PROBE_TIMEOUT_MS: u64 = 2_000;

impl HttpSink {
    pub(in super::super) async fn probe(&self, probe: Probe) -> ProbeResult {
        #[cfg(test)]
        if let Some(endpoints) = self.context.files.registry.endpoints.get() {
            return endpoints.probe(probe);
        }
        let result = match probe {
            Probe::Connection => self.can_connect().await.then_some(ProbeResult::Connected),
            Probe::Request => self.send_options().or(self.timeout(PROBE_TIMEOUT_MS)).await,
        };
        result.unwrap_or(ProbeResult::Failed)
    }

    async fn timeout<T>(&self, after_ms: u64) -> Option<T> {
        self.context
            .host
            .sleep(Duration::from_millis(after_ms))
            .await;
        None
    }

    async fn send_options(&self) -> Option<ProbeResult> {
        let line = self.line_for(&Method::OPTIONS, &self.url.path_and_query.parse().ok()?);
        let headers = |out: &mut Headers<'_>| self.own.write_for_probe(out);
        let mut response = Response::default();
        self.exchange(Some(&line), &headers, b"", &mut response)
            .await
            .ok()?;
        Some(ProbeResult::Response {
            status: response.status,
            content_type: response.content_type,
        })
    }

    /// Whether a permitted address accepts a connection. Sends no request.
    async fn can_connect(&self) -> bool {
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
