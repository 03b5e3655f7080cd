//! The pull port of a node in the fleet simulation, without its thread and its sockets.

use std::sync::Arc;

use ankusa_config::Config;
use ankusa_cores::Outside;
use ankusa_fleet::peers::Network;
use ankusa_runtime::system::System;
use ankusa_wal::TaskClass;
use bytes::Bytes;
use futures_channel::oneshot;
use http::Request;

use super::Port;
use super::transport::{Exchange, Transport};

pub(super) struct Link {
    system: System,
    network: Box<dyn Network>,
}

fn spawn(system: &System, task: impl Future<Output = ()> + 'static) {
    let host = system.simulator().expect("a simulated system").host();
    host.spawn(TaskClass::Dispatch, Box::pin(task));
}

impl Link {
    pub(super) fn post(
        &self,
        url: &str,
        mut request: Request<Bytes>,
    ) -> oneshot::Receiver<Exchange> {
        let host = url.split('/').nth(2).and_then(|host| host.parse().ok());
        request
            .headers_mut()
            .insert("host", host.expect("a valid URL"));
        let (call, (done, result)) = (self.network.call(request), oneshot::channel());
        let exchange = async {
            let response = call.await.map_err(|error| error.to_string())?;
            Exchange::Ok((
                response.status().as_u16(),
                serde_json::from_slice(response.body())?,
            ))
        };
        spawn(&self.system, async { drop(done.send(exchange.await)) });
        result
    }
}

impl Port {
    /// Creates the port on a simulated network, and starts its background task. Returns `None` if `pull.port` is
    /// not set.
    pub fn simulated(
        config: &Arc<Config>,
        outside: &Outside,
        system: &System,
        network: Box<dyn Network>,
    ) -> Option<Arc<Port>> {
        outside.sinks.queues.clock.simulate(system);
        config.pull_port()?;
        let link = Link {
            system: system.clone(),
            network,
        };
        let port = Port::new(config, outside, None, Transport::Simulated(link));
        let maintained = Arc::clone(&port);
        spawn(system, async move { maintained.maintain().await });
        Some(port)
    }
}
