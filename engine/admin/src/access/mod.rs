//! Who makes an admin request, and what they may do.
//!
//! [`Admin::identify`] adds a [`Principal`] to the request. [`rules`] compares it with the route's row in
//! the route table, on the node that received the request and again on each node that answers it.
//!
//! A caller has a *role*: viewer, operator or admin. A *limited* caller may see only some tenants, and nothing about
//! the node as a whole. Runs on the admin core.

mod oidc;
pub(super) mod rules;
pub(super) mod sign_in;

use std::collections::BTreeSet;

use ankusa_net::types::{Request, StatusCode};
use ankusa_net::web::LocalUser;
use ankusa_runtime::local_users::Standing;
use ankusa_wal::Host;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) use self::oidc::Issuer;
use ankusa_config::access::{Grant, Role};

use super::reply::Refused;
use super::{Admin, guard};

/// The header with which a caller who has several tenants limits a request to one of them.
const TENANT_HEADER: &str = "x-ankusa-tenant";

/// An authenticated caller. Requests to other nodes carry it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Principal {
    /// The name in the audit log.
    pub(super) actor: String,
    pub(super) role: Role,
    /// The tenants that the caller may see. `None` means all tenants, and the node as a whole.
    pub(super) tenants: Option<BTreeSet<String>>,
}

impl Principal {
    pub(super) fn new(actor: String, Grant { role, tenants }: Grant) -> Principal {
        Principal {
            actor,
            role,
            tenants,
        }
    }

    pub(super) fn unlimited(actor: &str, role: Role) -> Principal {
        Principal::new(
            actor.into(),
            Grant {
                role,
                tenants: None,
            },
        )
    }

    /// The caller of a request that has been authenticated.
    pub(super) fn of<B>(request: &Request<B>) -> Result<&Principal, Refused> {
        request.extensions().get().ok_or_else(guard::unauthorized)
    }

    pub(super) fn is_limited(&self) -> bool {
        self.tenants.is_some()
    }

    /// Whether the caller may read hooks, and the responses of sinks, which can quote them.
    pub(super) fn reads_content(&self) -> bool {
        self.role >= Role::Operator
    }

    pub(super) fn sees(&self, tenant: &str) -> bool {
        self.tenants.as_ref().is_none_or(|own| own.contains(tenant))
    }

    /// Like `sees`, for an item whose tenant may be unknown. Such an item is hidden from a limited caller.
    pub(super) fn sees_owner(&self, tenant: Option<&str>) -> bool {
        tenant.map_or(!self.is_limited(), |tenant| self.sees(tenant))
    }
}

pub(super) fn forbidden(reason: impl Into<String>) -> Refused {
    Refused::new(StatusCode::FORBIDDEN, "forbidden").with("reason", reason)
}

impl Admin {
    /// Authenticates a request that is not from another node, and adds its [`Principal`].
    pub(super) async fn identify(&self, request: &mut Request<Bytes>) -> Result<(), Refused> {
        let config = self.core.config();
        let now_ms = self.core.host().steady_ms();
        self.tickets.borrow_mut().resolve(request, now_ms);
        if let Some(&LocalUser(user)) = request.extensions().get() {
            let standing = self.local_users.standing(user);
            request.extensions_mut().insert(standing);
            if standing == Standing::Owner {
                request.extensions_mut().insert(guard::Owner);
            }
        }
        let known = guard::check(request, guard::Tokens::of(&config));
        let (oidc, token) = (
            &config.admin.access.oidc,
            guard::bearer_token(request.headers()),
        );
        let mut principal = match (known, oidc, token) {
            (Err(refused), Some(oidc), Some(token))
                if refused.status == StatusCode::UNAUTHORIZED =>
            {
                self.issuer.verify(&self.core, &config, oidc, token).await?
            }
            (known, ..) => known?,
        };
        if let (Some(own), Some(chosen)) =
            (&mut principal.tenants, request.headers().get(TENANT_HEADER))
        {
            own.retain(|tenant| tenant == chosen);
            if own.is_empty() {
                return Err(rules::foreign_tenant());
            }
        }
        request.extensions_mut().insert(principal);
        Ok(())
    }
}
