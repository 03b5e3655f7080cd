//! The simulated connections between the nodes, and from the operator.

use std::io;
use std::rc::Rc;

use ankusa_admin::Admin;
use ankusa_fleet::peers::Network;
use ankusa_net::client::CallError;
use ankusa_net::web::WebService;
use ankusa_wal::host::LocalFuture;
use bytes::Bytes;
use http_body_util::BodyExt;
use serde_json::Value;

use super::process::{Handle, Process};
use super::world;
use crate::node::running::Running;

impl Network for Handle {
    fn call(
        &self,
        request: http::Request<Bytes>,
    ) -> LocalFuture<Result<http::Response<Bytes>, CallError>> {
        let (world, from) = (world(), self.process().host);
        Box::pin(async move {
            let to = world.hosts.iter().enumerate();
            let mut to =
                to.filter(|(at, _)| request.headers()["host"] == super::hosts::address(*at));
            let (_, to) = to.next().unwrap();
            let travel = async || {
                world.sim.sleep_us(100 + world.below(1_000)).await;
                match to.peers.is_cut() || world.hosts[from].peers.is_cut() {
                    true => world.sleep_ms(2_000).await,
                    false => return Some(()),
                }
                None
            };
            let exchange = async {
                travel().await?;
                let response = to.process()?.respond(request).await?;
                travel().await.map(|()| response)
            };
            (exchange.await).ok_or(CallError::Connect(io::ErrorKind::ConnectionRefused.into()))
        })
    }
}

impl Process {
    /// The response of the admin or pull port, or `None` if it is closed.
    async fn respond(&self, request: http::Request<Bytes>) -> Option<http::Response<Bytes>> {
        if request.headers().contains_key("x-amz-target") {
            return self.respond_to_pull(request).await;
        }
        let is_admin_core = |core: &&Rc<Running>| core.index() == 0 && core.is_open();
        let core = self.cores.borrow().iter().find(is_admin_core).cloned()?;
        let admin = Rc::clone(
            self.admin
                .borrow_mut()
                .get_or_insert_with(|| Admin::new(&core, &core.services)),
        );
        self.call(async move {
            let (head, body) = admin.call(request).await.into_parts();
            let Ok(body) = body.collect().await;
            http::Response::from_parts(head, body.to_bytes())
        })
        .await
    }

    /// Sends a request as the command line does. Returns the body of a successful response.
    pub(super) async fn command(&self, method: &str, path: &str, body: Value) -> Option<Value> {
        self.command_as(None, method, path, body).await
    }

    pub(super) async fn command_as(
        &self,
        tenant: Option<&str>,
        method: &str,
        path: &str,
        body: Value,
    ) -> Option<Value> {
        let token = super::setup::token(tenant);
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json")
            .header("x-ankusa-scope", "fleet")
            .body(body.into());
        let response = self.respond(request.unwrap()).await?;
        let (status, body): (_, Value) = (
            response.status(),
            serde_json::from_slice(response.body()).ok()?,
        );
        // During a rollout, a node may not have an indexed field yet.
        let lacks_field = body["reason"]
            .as_str()
            .is_some_and(|text| text.starts_with("no selected source has the field order "));
        assert!(
            lacks_field || (status != 400 && status != 422),
            "{method} {path}: {body}"
        );
        if !status.is_success() {
            world().note("refused", format_args!("{method} {path}: {body}"));
        }
        status.is_success().then_some(body)
    }
}
