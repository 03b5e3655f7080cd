//! The admin API under `compat: reference`. Runs on the admin core.
//!
//! With this setting, some routes take the requests and give the responses of the *reference*, the Elixir Ankusa, so
//! that its client libraries work. The *native* API is the default one.
//!
//! Each translated route makes native requests with the caller's credentials and reshapes their responses.
//! Authorization, validation and auditing therefore stay in the native routes.

mod bodies;
mod hooks;
mod replays;
mod views;

use std::sync::Arc;

use ankusa_config::access::Role;
use ankusa_config::{Compat, Config, is_name};
use ankusa_net::types::{HeaderValue, Request, StatusCode};
use bytes::Bytes;
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::access::{Principal, rules};
use super::input::{self, Query, invalid};
use super::reply::{Refused, Reply};
use super::{Admin, routes};

/// The largest page of a native list.
const PAGE_MAX: usize = 1000;

/// A request in the reference's form.
struct Call<'a> {
    admin: &'a Admin,
    request: &'a Request<Bytes>,
    config: Arc<Config>,
}

/// Answers a request in the configured form, or natively if it has `x-ankusa-api: native`.
pub(super) async fn respond(admin: &Admin, mut request: Request<Bytes>) -> Result<Reply, Refused> {
    let identified = admin.identify(&mut request).await;
    let request = &request;
    let config = admin.core.config();
    let wants_native = request
        .headers()
        .get("x-ankusa-api")
        .is_some_and(|api| api == "native");
    if config.compat == Compat::Native || wants_native {
        identified?;
        return admin.respond(request).await;
    }
    let call = Call {
        admin,
        request,
        config,
    };
    Box::pin(call.route(identified))
        .await
        .map_err(|refused| translate_error(request.uri().path(), refused))
}

impl Call<'_> {
    /// Applies the access rules of the native route with the same path. Some translated routes answer without a
    /// native request, and would otherwise not be checked.
    fn authorize(&self, method: &str) -> Result<(), Refused> {
        match routes::find(method, self.path()) {
            Ok((route, names)) => rules::check(self.request, route, &names).map(drop),
            Err(_) if method == "GET" => Ok(()),
            Err(_) => rules::require(Principal::of(self.request)?, Role::Admin),
        }
    }

    async fn route(&self, identified: Result<(), Refused>) -> Result<Reply, Refused> {
        let method = match self.request.method().as_str() {
            "HEAD" => "GET",
            method => method,
        };
        let path: Vec<&str> = self.request.uri().path().split('/').skip(1).collect();
        match (
            identified.and_then(|()| self.authorize(method)),
            method,
            &path[..],
        ) {
            (Err(refused), "GET", [probe @ ("health" | "ready")])
                if refused.status == StatusCode::UNAUTHORIZED =>
            {
                self.open_probe(probe).await
            }
            (Err(refused), ..) => Err(refused),
            (_, "GET", ["health"]) => self.health().await,
            (_, "GET", ["metrics"]) => self.metrics().await,
            (_, "GET", ["v1", "config"]) => self.show_config(),
            (_, "GET", ["v1", "audit"]) => self.audit().await,
            (_, "GET", ["v1", "dlq"]) => self.list_dead_letters().await,
            (_, "DELETE", ["v1", "dlq"]) => self.delete_dead_letters().await,
            (_, "GET" | "DELETE", ["v1", "quarantine"]) => self.quarantine(method).await,
            (_, "GET", ["v1", "replays"]) => self.list_replays().await,
            (_, "POST", ["v1", "replays"]) => self.create_replay().await,
            (_, "GET" | "PATCH", ["v1", "replays", _]) => self.replay(method).await,
            (_, _, ["v1", "tenants", tenant, ..]) if !is_name(tenant) => {
                Err(Refused::bad("invalid_tenant"))
            }
            (_, "GET", ["v1", "tenants", tenant, "sources"]) => self.list_sources(tenant).await,
            (_, "POST", ["v1", "tenants", _, "sources"])
            | (_, "GET" | "PUT", ["v1", "tenants", _, "sources", _]) => self.source(method).await,
            _ => self.unchanged().await,
        }
    }

    fn show_config(&self) -> Result<Reply, Refused> {
        let mut view = self.config.to_nested_json();
        if !Principal::of(self.request)?.reads_content() {
            ankusa_config::redact_expressions("", &mut view);
        }
        Ok(super::reply::ok(&view))
    }

    async fn unchanged(&self) -> Result<Reply, Refused> {
        Box::pin(self.admin.respond(self.request)).await
    }

    /// Makes a native request. `arguments` is the query of a `GET` or `DELETE`, and else the body.
    async fn native<T: DeserializeOwned + Default>(
        &self,
        method: &str,
        path: &str,
        arguments: &Value,
    ) -> Result<T, Refused> {
        let (target, body) = match method {
            "GET" | "DELETE" => (format!("{path}?{}", to_query(arguments)), Bytes::new()),
            _ => (path.to_owned(), arguments.to_string().into()),
        };
        let request = Request::builder().method(method).uri(target).body(body);
        let mut request = request.map_err(|_| Refused::bad("invalid_filter"))?;
        *request.extensions_mut() = self.request.extensions().clone();
        *request.headers_mut() = self.request.headers().clone();
        request
            .headers_mut()
            .insert("content-type", HeaderValue::from_static("application/json"));
        Ok(json_of(Box::pin(self.admin.respond(&request)).await?).await)
    }

    /// The items of the next page of the native list at this path. Advances the cursor in `query`;
    /// it is null after the last page.
    async fn next_page(&self, query: &mut Value) -> Result<Vec<Value>, Refused> {
        let mut page: Value = self.native("GET", self.path(), query).await?;
        query["cursor"] = page["next"].take();
        Ok(page["items"]
            .as_array_mut()
            .map(std::mem::take)
            .unwrap_or_default())
    }

    fn path(&self) -> &str {
        self.request.uri().path()
    }

    fn query(&self, known: &[&str]) -> Result<Query<'_>, Refused> {
        Query::parse(self.request.uri().query().unwrap_or_default(), known)
    }

    /// The members of the body that are not null.
    fn body(&self, known: &[&str]) -> Result<Map<String, Value>, Refused> {
        self.query(&[])?;
        let content_type = self
            .request
            .headers()
            .get("content-type")
            .map(HeaderValue::as_bytes);
        let mut body = input::object(content_type, self.request.body(), known)?;
        body.retain(|_, value| !value.is_null());
        Ok(body)
    }

    /// Sets `tenant` and `source` of a native filter from a `source_id`, which is `tenant.name` or
    /// the name of a source in the file.
    fn select_source(&self, source_id: Option<&str>, filter: &mut Value) -> Result<(), Refused> {
        let Some(id) = source_id else { return Ok(()) };
        let in_file = self.config.sources.iter().find(|source| source.name == id);
        let own_tenant = in_file.map_or("default", |source| source.tenant.as_str());
        let (tenant, name) = id.split_once('.').unwrap_or((own_tenant, id));
        if !is_name(tenant)
            || !is_name(name)
            || filter["tenant"]
                .as_str()
                .is_some_and(|given| given != tenant)
        {
            return Err(invalid("source_id"));
        }
        filter["tenant"] = json!(tenant);
        filter["source"] = json!(name);
        Ok(())
    }

    /// The `source_id` for a native tenant and source.
    fn source_id(&self, tenant: Option<&str>, source: Option<&str>) -> Option<String> {
        let (tenant, name) = (tenant.unwrap_or("default"), source?);
        let source = self.config.source(tenant, name);
        let is_plain = source.map_or(tenant == "default", |source| !source.is_managed());
        Some(if is_plain {
            name.into()
        } else {
            format!("{tenant}.{name}")
        })
    }
}

async fn bytes_of(reply: Reply) -> Bytes {
    let Ok(body) = reply.into_body().collect().await;
    body.to_bytes()
}

async fn json_of<T: DeserializeOwned + Default>(reply: Reply) -> T {
    serde_json::from_slice(&bytes_of(reply).await).unwrap_or_default()
}

fn to_query(arguments: &Value) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (key, value) in arguments.as_object().into_iter().flatten() {
        match value {
            Value::Null => continue,
            Value::String(text) => query.append_pair(key, text),
            other => query.append_pair(key, &other.to_string()),
        };
    }
    query.finish()
}

/// Renames members of an object, each unless the new name exists.
fn rename(object: &mut Value, names: &[(&str, &str)]) {
    let Some(object) = object.as_object_mut() else {
        return;
    };
    for &(from, to) in names {
        if !object.contains_key(to)
            && let Some(value) = object.shift_remove(from)
        {
            object.insert(to.into(), value);
        }
    }
}

fn number(query: &Query<'_>, key: &str) -> Result<Option<u64>, Refused> {
    query
        .get(key)
        .map(|text| text.parse().map_err(|_| invalid(key)))
        .transpose()
}

/// Reads the query key `limit`. As in the reference, a value above `max` is lowered instead of refused.
fn limit(query: &Query<'_>, default: usize, max: usize) -> Result<usize, Refused> {
    match number(query, "limit")? {
        Some(0) => Err(invalid("limit")),
        limit => Ok(limit.map_or(default, |limit| limit.min(max as u64) as usize)),
    }
}

/// Reads the period from the query keys `since` and `until`. Both are inclusive and optional.
fn period(query: &Query<'_>) -> Result<std::ops::RangeInclusive<u64>, Refused> {
    Ok(number(query, "since")?.unwrap_or(0)..=number(query, "until")?.unwrap_or(u64::MAX))
}

fn translate_error(path: &str, refused: Refused) -> Refused {
    let member = |name: &str| {
        refused
            .members
            .iter()
            .find(|(own, _)| *own == name)
            .map(|(_, value)| value.clone())
    };
    let path: Vec<&str> = path.split('/').skip(2).collect();
    let code = match (refused.code, &path[..]) {
        ("unknown_key" | "repeated_key" | "invalid_value", _) => {
            let key = member("key").unwrap_or_default();
            let message = member("message")
                .unwrap_or_else(|| format!("{key}: {}", refused.code.replace('_', " ")));
            return match path[..] {
                ["tenants", _, "sources"] | ["tenants", _, "sources", _] => {
                    Refused::bad("invalid_source").with("message", message)
                }
                ["tenants", _, "rate-limit"] => {
                    Refused::bad("invalid_rate_limit").with("message", message)
                }
                _ => Refused::bad("invalid_filter").with("field", key),
            };
        }
        ("wal_disabled", ["dlq" | "replays", ..]) => return role_not_enabled("dispatch"),
        ("archive_disabled", ["replays"]) => return role_not_enabled("storage"),
        ("not_found", ["replays", _]) => "replay_not_found",
        ("replay_ended", _) => "replay_finished",
        ("unknown_source", _) => "source_not_found",
        (code, _) => code,
    };
    Refused { code, ..refused }
}

fn role_not_enabled(role: &str) -> Refused {
    Refused::new(StatusCode::CONFLICT, "role_not_enabled").with("role", role)
}
