//! The console's single-use sign-in links, and the sessions that they open.
//!
//! Each is a random token that stands for the credential which requested the link. Every request checks that
//! credential again, so its revocation or expiry also ends the session. The tokens are kept in memory.
//!
//! Without `admin.token`, the credential is the local user. A link then lets in a browser whose connections belong to
//! another user, as they do through an SSH tunnel.

use ankusa_api as api;
use ankusa_net::types::{HeaderValue, Request, StatusCode};
use ankusa_runtime::random;
use ankusa_wal::Host;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;

use super::{Principal, forbidden};
use crate::reply::{self, Refused, Reply};
use crate::routes::SESSIONS;
use crate::{Admin, guard};

const TICKETS_MAX: usize = 1024;
/// The limit on the links and sessions of one caller. A further one ends that caller's oldest.
const TICKETS_PER_ACTOR_MAX: usize = 16;

/// The kind of a token. `Tickets::resolve` adds it to the extensions of a request that has used such a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Link,
    Session,
}

impl Kind {
    fn lifetime_ms(self) -> u64 {
        match self {
            Kind::Link => 5 * 60_000,
            Kind::Session => 12 * 3_600_000,
        }
    }
}

struct Ticket {
    token: String,
    kind: Kind,
    actor: String,
    /// The `Authorization` header of the request for the link. `None` if a local user without a token requested it,
    /// who is marked by [`guard::Owner`].
    authorization: Option<HeaderValue>,
    expires_ms: u64,
}

/// Links and sessions, oldest first.
#[derive(Default)]
pub(crate) struct Tickets(Vec<Ticket>);

impl Tickets {
    /// Returns a new token for the credential of `request`.
    fn issue(
        &mut self,
        kind: Kind,
        request: &Request<Bytes>,
        now_ms: u64,
    ) -> Result<String, Refused> {
        let actor = &Principal::of(request)?.actor;
        let is_owner =
            actor == guard::LOCAL_ACTOR && request.extensions().get::<guard::Owner>().is_some();
        let authorization = request
            .headers()
            .get("authorization")
            .filter(|_| !is_owner)
            .cloned();
        if authorization.is_none() && !is_owner {
            return Err(forbidden("ask that node directly"));
        }
        let own = Vec::from_iter((0..self.0.len()).filter(|at| self.0[*at].actor == *actor));
        if own.len() == TICKETS_PER_ACTOR_MAX {
            self.0.remove(own[0]);
        } else if self.0.len() == TICKETS_MAX {
            return Err(Refused::unavailable("too_many_sessions"));
        }
        let mut bytes = [0; 24];
        random::fill(&mut bytes);
        self.0.push(Ticket {
            token: hex::encode(bytes),
            kind,
            actor: actor.clone(),
            authorization,
            expires_ms: now_ms + kind.lifetime_ms(),
        });
        Ok(hex::encode(bytes))
    }

    /// If the request has the token of a link or session, replaces it with the credential that it stands for, and
    /// returns its kind. A link works once, to open a session. A sign-out ends its session here, so that it
    /// succeeds even if the credential is no longer valid.
    pub(super) fn resolve(&mut self, request: &mut Request<Bytes>, now_ms: u64) -> Option<Kind> {
        self.0.retain(|ticket| now_ms < ticket.expires_ms);
        let given = guard::bearer_token(request.headers())?;
        let is_given = |own: &Ticket| verify_slices_are_equal(own.token.as_bytes(), given).is_ok();
        let at = self.0.iter().position(is_given)?;
        let kind = self.0[at].kind;
        let is_for_sessions = request.uri().path() == SESSIONS;
        let authorization = match kind {
            Kind::Session if is_for_sessions && request.method() == "DELETE" => {
                self.0.remove(at).authorization
            }
            Kind::Session => self.0[at].authorization.clone(),
            Kind::Link if is_for_sessions => self.0.remove(at).authorization,
            Kind::Link => return None,
        };
        request.headers_mut().remove("authorization");
        match authorization {
            Some(value) => drop(request.headers_mut().insert("authorization", value)),
            None => drop(request.extensions_mut().insert(guard::Owner)),
        }
        request.extensions_mut().insert(kind);
        Some(kind)
    }
}

/// `DELETE /v1/access/sessions`. [`Tickets::resolve`] has already ended the session.
pub(crate) fn sign_out(request: &Request<Bytes>) -> Result<Reply, Refused> {
    if request.extensions().get() != Some(&Kind::Session) {
        let reason = "only a session can be ended; a credential stays valid while it is configured";
        return Err(Refused::bad("wrong_token_type").with("reason", reason));
    }
    Ok(reply::json_text(StatusCode::NO_CONTENT, String::new()))
}

impl Admin {
    /// Issues a token of this `kind`. A link needs a credential, and a session needs the token of a link, so a
    /// session cannot extend itself.
    pub(crate) fn sign_in(&self, kind: Kind, request: &Request<Bytes>) -> Result<Reply, Refused> {
        let given = request.extensions().get::<Kind>().copied();
        if given != (kind == Kind::Session).then_some(Kind::Link) {
            let reason = "a link needs a credential, and a session needs the token of a link";
            return Err(Refused::bad("wrong_token_type").with("reason", reason));
        }
        let config = self.core.config();
        let now_ms = self.core.host().steady_ms();
        let token = self.tickets.borrow_mut().issue(kind, request, now_ms)?;
        Ok(reply::ok(&api::SignIn {
            token,
            valid_ms: kind.lifetime_ms(),
            domain: config.acme_domain().cloned(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use ankusa_config::access::Role;

    use super::*;

    #[test]
    fn tokens_expire_and_an_actor_displaces_only_its_own() -> Result<(), Refused> {
        let request = |token: &str| {
            let request = Request::post(SESSIONS)
                .header("authorization", format!("Bearer {token}"))
                .extension(Principal::unlimited(token, Role::Viewer));
            request.body(Bytes::new()).unwrap_or_default()
        };
        let mut tickets = Tickets::default();
        let link = tickets.issue(Kind::Link, &request("a"), 0)?;
        let session = tickets.issue(Kind::Session, &request("a"), 0)?;
        for _ in 0..TICKETS_MAX {
            tickets.issue(Kind::Link, &request("b"), 0)?;
        }
        let mut works = |token: &str, ms| tickets.resolve(&mut request(token), ms).is_some();
        assert!(!works(&link, 300_000) && works(&session, 300_000));
        assert!(!works(&session, Kind::Session.lifetime_ms()));
        Ok(())
    }
}
