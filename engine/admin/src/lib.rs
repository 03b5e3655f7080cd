//! The admin API of a node: its routes, their authorization, the web console, and the checks behind `GET /v1/status`.
//!
//! [`Admin`] serves the admin port. It reaches the rest of the node through its `Core` and the handles in [`Services`].
//! The response types are in `ankusa_api`. The crate also has the [`pull`] port, from which consumers fetch hooks.
//!
//! A request passes through these modules in order. `access` identifies the caller. `compat` translates the request if
//! `compat: reference` is set. `routes` finds its row in the route table. `fleet` passes it to other nodes if its scope
//! includes them. The route's own module then answers it, and `audit` records each change.
//!
//! An error is always `{"error": code, …}`, and an unknown key is refused. A stored change is durable before it is
//! reported as done. No response contains a secret, and a hook's body is returned only with `body=true`.
//!
//! The admin port runs on core 0, which the modules call the *admin core*. A shard is read or changed only on its own
//! core; see `gather`. The pull port has a thread of its own.

#![warn(unreachable_pub, clippy::print_stderr)]

mod access;
mod archive;
mod audit;
mod backfill;
mod backups;
mod cancel;
mod compat;
mod console;
mod details;
mod dlq;
mod dlq_causes;
mod duplicates;
mod erase;
mod fleet;
mod gaps;
mod gather;
mod guard;
mod history;
mod hooks;
mod input;
mod invalid;
mod managed;
#[cfg(test)]
mod openapi;
mod preview;
pub mod pull;
mod purge;
mod quarantine;
mod rate_limits;
mod reload;
mod replay_order;
mod replay_target;
mod replays;
mod reply;
mod report;
mod routes;
mod services;
mod settle;
mod source_backlogs;
mod source_plan;
mod sources;
mod status;
mod tenants;
mod test_hook;
#[cfg(test)]
mod tests;
mod timeline;
mod traffic;
mod views;
mod waiting;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use ankusa_api as api;
use ankusa_cores::Core;
use ankusa_health::traffic::TrafficMonitor;
use ankusa_net::Listener;
use ankusa_net::tls::CurrentIdentity;
use ankusa_net::types::{Request, Response, StatusCode};
use ankusa_net::web::{WebLimits, WebService};
use ankusa_operations::backfill::Backfills;
use ankusa_runtime::local_users::LocalUsers;
use ankusa_runtime::names::SourceId;
use ankusa_wal::{Host, TaskClass};
use bytes::Bytes;
use http_body_util::Full;

use access::{Principal, sign_in};
use audit::{Caller, Trail};
use input::Query;
use reply::{Refused, Reply};
use routes::{Action, Route};

pub use services::Services;

/// The OpenAPI description of the admin API. A test in `openapi` generates the file.
const OPENAPI: &str = include_str!("openapi.json");
/// The size limit of a request body. Admin requests are small.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// Limit on concurrent connections.
const CONNECTIONS_MAX: usize = 64;

/// The admin port of a node.
pub struct Admin {
    core: Rc<Core>,
    services: Services,
    started_at_ms: u64,
    traffic: Rc<TrafficMonitor>,
    samples: traffic::Samples,
    backfills: Rc<Backfills>,
    watch: status::Watch,
    trail: Trail,
    issuer: access::Issuer,
    local_users: LocalUsers,
    tickets: RefCell<sign_in::Tickets>,
    is_changing: Cell<bool>,
    /// Held while a managed source, one that was created through this API, is changed.
    sources_lock: std::sync::Arc<futures_util::lock::Mutex<()>>,
}

/// Held while an admin action runs, so that only one runs at a time.
struct ActionGuard<'a>(&'a Cell<bool>);

impl Drop for ActionGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl Admin {
    /// Starts the services of the admin port, without a listener.
    pub fn new(core: &Rc<Core>, services: &Services) -> Rc<Admin> {
        let node_id = core.config().store_prefix();
        let traffic = TrafficMonitor::start(core, &services.health, node_id);
        Rc::new(Admin {
            core: Rc::clone(core),
            services: services.clone(),
            started_at_ms: core.host().wall_ms(),
            samples: traffic::Samples::start(core, Rc::clone(&traffic)),
            traffic,
            backfills: Backfills::start(core, &services.health, &services.membership),
            watch: status::Watch::default(),
            trail: Trail::default(),
            issuer: access::Issuer::default(),
            local_users: LocalUsers::of_process(),
            tickets: RefCell::default(),
            is_changing: Cell::new(false),
            sources_lock: Default::default(),
        })
    }

    /// Binds the admin port and serves it in the core's dispatch task class. `server` receives the handle that stops it.
    ///
    /// # Errors
    /// A message for the operator if the address cannot be bound.
    pub fn start(
        core: &Rc<Core>,
        services: &Services,
        tls: Option<CurrentIdentity>,
        server: Rc<RefCell<Option<ankusa_net::web::WebServer>>>,
    ) -> Result<SocketAddr, String> {
        let address = {
            let config = core.config();
            SocketAddr::new(config.admin.ip, config.admin.port)
        };
        let listener = Listener::bind(address).map_err(|e| format!("admin: {e}"))?;
        let bound = listener.local_addr();
        let admin = Admin::new(core, services);
        status::Watch::start(&admin);
        // The server's tasks inherit the scheduling class of the task that starts it, so it is started in a new task.
        core.host().start(TaskClass::Dispatch, async move {
            let limits = WebLimits {
                connections_max: CONNECTIONS_MAX,
                body_bytes_max: BODY_BYTES_MAX,
                ..WebLimits::default()
            };
            server.replace(Some(ankusa_net::web::WebServer::start(
                listener, admin, limits, tls,
            )));
        });
        Ok(bound)
    }

    /// Answers a request for this node alone.
    async fn respond_here(&self, request: &Request<Bytes>) -> Result<Reply, Refused> {
        let core = &self.core;
        let (route, names) = routes::find(request.method().as_str(), request.uri().path())?;
        let request = &*access::rules::confine(request, route, &names)?;
        let who = Principal::of(request)?;
        route.check_wal(core.config().has_wal())?;
        let query = Query::parse(request.uri().query().unwrap_or_default(), route.query)?;
        if let Action::SourceCreate | Action::SourceReplace | Action::SourceDelete = route.action {
            return self.change_source(request, route, &names, &query).await;
        }
        if route.action == Action::SourcePlan {
            return source_plan::plan(self, request, route, &names, &query).await;
        }
        if let (Action::DraftPreview, [id]) = (route.action, &names[..]) {
            return preview::with_draft(core, &self.services, request, route, id).await;
        }
        if route.action == Action::FleetDuplicates {
            return duplicates::retry(core, request, route).await;
        }
        if route.action == Action::Reload {
            return self.reload(request).await;
        }
        if !route.body().is_empty() {
            return self.run_action(request, route, &names).await;
        }
        if !request.body().is_empty() {
            return Err(Refused::bad("unexpected_body"));
        }
        if route.action == Action::RateLimitDelete {
            return self.run_action(request, route, &names).await;
        }
        let name = |at: usize| names.get(at).copied().unwrap_or_default();
        let is_admin = who.reads_content();
        Ok(match route.action {
            Action::Health => reply::ok(&views::health(core)),
            Action::Ready => views::ready(core, &self.services).await,
            Action::Metrics => views::metrics(core, &self.services, &self.watch).await,
            Action::Access => views::access(core, who),
            Action::SignInLink => self.sign_in(sign_in::Kind::Link, request)?,
            Action::SignIn => self.sign_in(sign_in::Kind::Session, request)?,
            Action::SignOut => sign_in::sign_out(request)?,
            Action::Timeline => timeline::show(self, &query).await?,
            Action::Config => views::config(core, who),
            Action::Backlog => reload::backlog(core, who).await?,
            Action::Status => status::show(self, who).await,
            Action::Wal => views::wal(core).await,
            Action::DeadLetters => dlq::list(core, &self.services, &query, is_admin).await?,
            Action::DeadLetterCauses => dlq_causes::list(core, &query).await?,
            Action::Waiting => waiting::list(core, &self.services, &query, is_admin).await?,
            Action::HookHistory => {
                history::show(core, &self.services, name(0), &query, who).await?
            }
            Action::History => history::list(core, &query, is_admin).await?,
            Action::Search => history::search(core, &self.services, &query, who).await?,
            Action::Events => history::list_events(core, &self.services, &query, who).await?,
            Action::HookPreview => preview::show(core, &self.services, name(0), who).await?,
            Action::Traffic => traffic::show(core, &self.traffic, &self.samples, who).await,
            Action::AllSources => sources::list_all(core, &query, is_admin).await?,
            Action::Providers => source_plan::providers(core),
            Action::Hook => hooks::show(core, name(0), &query, who).await?,
            Action::QuarantineList => quarantine::list(core, &query, who).await?,
            Action::QuarantineShow => quarantine::show(core, name(0), &query, who).await?,
            Action::QuarantinePurge => self.purge_quarantine(request, &query).await?,
            Action::ReplayList => replays::list(core, &query, who).await?,
            Action::ReplayShow => replays::show(core, name(0), who).await?,
            Action::Report => report::show(self, &query, who).await?,
            Action::TenantList => tenants::list(core, &query, who).await?,
            Action::SourceList => sources::list(core, name(0), &query, is_admin).await?,
            Action::SourceShow => {
                sources::show(core, SourceId::new(name(0), name(1)), &query, is_admin).await?
            }
            Action::SinkShow => sources::show_sink(core, &names, is_admin).await?,
            Action::BackfillShow => self.show_backfill(&names)?,
            Action::RateLimitList => rate_limits::list(core, &query).await?,
            Action::RateLimitShow => reply::ok(&rate_limits::entry(core, name(0))),
            Action::Audit => audit::list(core, &query, who).await?,
            Action::ArchiveSearch => archive::list(core, &self.services, &query).await?,
            Action::ArchiveHook => {
                archive::show(core, &self.services, name(0), &query, who).await?
            }
            Action::BackupShow => backups::show(core, &self.services, query.flag("kept")?).await,
            Action::FleetNodes => {
                fleet::nodes::list(core, &self.services, query.flag("backups")?).await
            }
            Action::FleetSync => fleet::nodes::sync(core, &self.services).await?,
            Action::Notifications => status::notifications::list(self),
            Action::OpenApi => reply::json_text(StatusCode::OK, OPENAPI.into()),
            Action::Purge
            | Action::Cancel
            | Action::Erase
            | Action::SourcePlan
            | Action::DraftPreview
            | Action::SourceTest
            | Action::Acknowledge
            | Action::Settle
            | Action::NotificationTest
            | Action::Reload
            | Action::ReplayStart
            | Action::ReplayChange
            | Action::SourceCreate
            | Action::SourceReplace
            | Action::SourceDelete
            | Action::SinkChange
            | Action::BackfillStart
            | Action::RateLimitSet
            | Action::RateLimitDelete
            | Action::FleetDuplicates
            | Action::FleetRescue
            | Action::FleetRetire
            | Action::FleetRejoin
            | Action::BackupStart => {
                return Err(Refused::not_found());
            }
        })
    }

    /// Runs an admin action. Only one runs at a time, so that no audit number or replay slot is assigned
    /// twice.
    async fn run_action(
        &self,
        request: &Request<Bytes>,
        route: &Route,
        names: &[&str],
    ) -> Result<Reply, Refused> {
        let (core, headers) = (&self.core, request.headers());
        if !core.is_serving() {
            // An action changes stored state, which is not loaded until the node serves.
            return Err(Refused::unavailable("starting"));
        }
        let content_type = headers.get("content-type").map(|v| v.as_bytes());
        let body = match route.body() {
            [] => serde_json::Map::new(),
            known => input::object(content_type, request.body(), known)?,
        };
        let caller = Caller::of(request, core.host().random())?;
        if self.is_changing.replace(true) {
            return Err(Refused::unavailable("busy"));
        }
        let _guard = ActionGuard(&self.is_changing);
        let name = names.first().copied().unwrap_or_default();
        match route.action {
            Action::Cancel => {
                cancel::cancel(core, &self.services, &self.trail, &caller, &body).await
            }
            Action::Purge => purge::purge(core, &self.services, &self.trail, &caller, &body).await,
            Action::Acknowledge => {
                status::acknowledge(core, &self.services, &self.trail, &caller, &body).await
            }
            Action::NotificationTest => {
                status::notifications::send_test(self, &caller, &body).await
            }
            Action::SourceTest => {
                test_hook::send(core, &self.services, &self.trail, &caller, names, &body).await
            }
            Action::Erase => erase::erase(core, &self.services, &self.trail, &caller, &body).await,
            Action::ReplayStart => {
                replays::start(core, &self.services, &self.trail, &caller, &body).await
            }
            Action::ReplayChange => {
                replays::change(core, &self.services, &self.trail, &caller, name, &body).await
            }
            Action::SinkChange => {
                sources::change_sink(core, &self.services, &self.trail, &caller, names, &body).await
            }
            Action::BackfillStart => self.start_backfill(&caller, names, &body).await,
            Action::RateLimitSet => {
                rate_limits::change(
                    core,
                    &self.services,
                    &self.trail,
                    &caller,
                    name,
                    Some(&body),
                )
                .await
            }
            Action::RateLimitDelete => {
                rate_limits::change(core, &self.services, &self.trail, &caller, name, None).await
            }
            Action::BackupStart => {
                backups::start(core, &self.services, &self.trail, &caller, &body).await
            }
            Action::FleetRescue | Action::FleetRetire | Action::FleetRejoin => {
                fleet::nodes::change(
                    core,
                    &self.services,
                    &self.trail,
                    &caller,
                    route.action,
                    &body,
                )
                .await
            }
            _ => Err(Refused::not_found()),
        }
    }
}

impl WebService for Admin {
    const NEEDS_LOCAL_USER: bool = true;

    async fn call(&self, request: Request<Bytes>) -> Response<Full<Bytes>> {
        if let Some(reply) = fleet::peer::respond(self, &request).await {
            return reply;
        }
        console::with_security_headers(match console::serve(&request) {
            Some(file) => file,
            None => compat::respond(self, request)
                .await
                .unwrap_or_else(Reply::from),
        })
    }

    fn refusal(&self, status: StatusCode) -> Bytes {
        let body = match status {
            StatusCode::PAYLOAD_TOO_LARGE => {
                let reason = format!("the body is larger than {BODY_BYTES_MAX} bytes");
                api::Error {
                    limit: Some(BODY_BYTES_MAX),
                    ..api::Error::new("payload_too_large", Some(reason))
                }
            }
            StatusCode::REQUEST_TIMEOUT => {
                let timeout_ms = WebLimits::default().phase_ms;
                let reason = format!("the body did not arrive within {timeout_ms} ms");
                api::Error::new("request_timeout", Some(reason))
            }
            _ => api::Error::new("body_read_failed", None),
        };
        reply::encode(&body).into()
    }
}
