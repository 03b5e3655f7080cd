//! Verifies the bearer tokens of `admin.oidc`, and derives the caller's access from their claims.
//!
//! A token is a JWT that is signed with one of the issuer's keys, which are downloaded and cached. A *grant* in the
//! configuration gives a role and tenants to the members of a group, and the token's `groups_claim` lists the caller's
//! groups. Runs on the admin core.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ankusa_config::access::{Oidc, TENANTS_MAX};
use ankusa_config::jwt::JwtKeys;
use ankusa_config::{Config, Secret};
use ankusa_cores::Core;
use ankusa_cores::ingest::{KeySet, Reason, bearer_claims, has_value};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_wal::Host;
use serde_json::Value;

use super::{Principal, forbidden};
use crate::guard::unauthorized;
use crate::reply::Refused;

const NAME_BYTES_MAX: usize = 255;
/// The claims with an email address or a phone number, which a user may be able to edit. Each is paired with a *flag*,
/// a claim that says whether the issuer has verified it.
const ADDRESSES: [(&str, &str); 3] = [
    ("email", "email_verified"),
    ("email", "xms_edov"),
    ("phone_number", "phone_number_verified"),
];
/// If `admin.oidc.claims` gives this value for a flag, a token that lacks the flag is accepted.
const OPTIONAL: &[u8] = b"optional";
const UNAVAILABLE: &str =
    "the key of this token is not known, and admin.oidc.jwks_url cannot be read now";

/// The downloaded keys of the issuer.
#[derive(Default)]
pub(crate) struct Issuer {
    /// The cached keys, with the setting for which they were downloaded.
    keys: RefCell<Option<(JwtKeys, Rc<KeySet>)>>,
    has_failed: Cell<bool>,
}

impl Issuer {
    fn key_set(&self, setting: &JwtKeys) -> Rc<KeySet> {
        let mut keys = self.keys.borrow_mut();
        keys.take_if(|(own, _)| own != setting);
        Rc::clone(
            &keys
                .get_or_insert_with(|| (setting.clone(), Rc::default()))
                .1,
        )
    }

    pub(super) async fn verify(
        &self,
        core: &Core,
        config: &Config,
        oidc: &Oidc,
        token: &[u8],
    ) -> Result<Principal, Refused> {
        let (keys, fetch) = (
            self.key_set(&oidc.jwt.keys),
            core.provider_fetch(config, true),
        );
        let claims = bearer_claims(&oidc.jwt, token, &keys, &fetch, core.host() as &dyn Host).await;
        self.has_failed.set(keys.has_failed());
        let reason = match claims {
            Some(Ok(claims)) => return principal(oidc, &claims),
            None => {
                return Err(Refused::unavailable("issuer_unavailable").with("reason", UNAVAILABLE));
            }
            Some(Err(Reason::MalformedSignature)) => return Err(unauthorized()),
            Some(Err(Reason::TimestampTooOld)) => "the token has expired",
            Some(Err(Reason::TimestampInFuture)) => "the token is not valid yet",
            Some(Err(Reason::BadScheme)) => "the token needs an RSA, ECDSA or Ed25519 signature",
            Some(Err(_)) if lacks_expiry(token) => "the token has no claim exp",
            Some(Err(_)) => "the token's signature matches no key of admin.oidc",
        };
        Err(unauthorized().with("reason", reason))
    }

    pub(crate) fn problem(&self, config: &Config) -> Option<Problem> {
        config.admin.access.oidc.as_ref()?;
        self.has_failed.get().then(|| {
            Problem::warning(Code::IssuerUnavailable, Subject::Node,
                "The last download of admin.oidc.jwks_url failed. Tokens whose key is not cached are refused.",
                "Search the node's log for \"cannot download\". The next OIDC request repeats the download.",
            )
        })
    }
}

/// Returns the claim `name`. If the token has no claim with exactly that name, its dots are read as a path into nested
/// objects.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    (claims.get(name)).unwrap_or_else(|| name.split('.').fold(claims, |value, part| &value[part]))
}

/// Whether the token has no `exp` claim. The signature is not checked, so use the result only for the text of a
/// refusal.
fn lacks_expiry(token: &[u8]) -> bool {
    jsonwebtoken::dangerous::insecure_decode::<Value>(token)
        .is_ok_and(|token| token.claims.get("exp").is_none())
}

fn check_required(oidc: &Oidc, claims: &Value) -> Result<(), Refused> {
    let is_optional = |name: &str, wanted: &Secret| {
        wanted.expose() == OPTIONAL && ADDRESSES.iter().any(|(_, flag)| *flag == name)
    };
    let required = oidc.required.iter();
    let mut required = required.filter(|(name, wanted)| !is_optional(name, wanted));
    let Some((name, _)) =
        required.find(|(name, wanted)| !has_value(claim(claims, name), wanted.expose()))
    else {
        return Ok(());
    };
    let (key, hint) = match name.as_str() {
        "iss" => ("issuer", ""),
        "aud" => (
            "audience",
            "; send the ID token, or add the audience at the issuer",
        ),
        _ => ("claims", ""),
    };
    let reason = match claim(claims, name) {
        Value::Null => {
            format!("the token has no claim {name}, which admin.oidc.{key} requires{hint}")
        }
        value => {
            format!("the token's {name} is {value}, which does not match admin.oidc.{key}{hint}")
        }
    };
    Err(unauthorized().with("reason", reason))
}

fn is_true(value: &Value) -> bool {
    has_value(value, b"true") || has_value(value, b"1")
}

/// If `groups_claim` is one of `ADDRESSES`, requires that the token's flag marks the address as verified. Otherwise a
/// user could enter an admin's address and get that role. If `admin.oidc.claims` has an entry for the flag, that entry
/// applies instead.
fn check_address(oidc: &Oidc, claims: &Value) -> Result<(), Refused> {
    let own = ADDRESSES
        .iter()
        .filter(|(address, _)| *address == oidc.groups_claim);
    let flags = Vec::from_iter(own.map(|(_, flag)| *flag));
    let is_settled =
        |flag: &&str| is_true(&claims[*flag]) || oidc.required.iter().any(|(name, _)| name == flag);
    match flags.first() {
        Some(flag) if !flags.iter().any(is_settled) => Err(forbidden(format!(
            "the address in the claim {} is not verified ({flag}); see admin.oidc.claims",
            oidc.groups_claim
        ))),
        _ => Ok(()),
    }
}

/// If `group` is an address that the token marks as unverified, returns the name of the claim that does so. Some
/// issuers send no such claim, and the result is then `None`.
fn unverified_by(claims: &Value, group: &Value) -> Option<&'static str> {
    let group = group.as_str()?;
    let found = ADDRESSES.into_iter().find(|&(address, flag)| {
        claims[address]
            .as_str()
            .is_some_and(|own| own.eq_ignore_ascii_case(group))
            && claims.get(flag).is_some_and(|value| !is_true(value))
    });
    found.map(|(_, flag)| flag)
}

fn without_grant(name: &str, claims: &Value, groups: &[Value]) -> Refused {
    let is_omitted = !claims["_claim_names"][name].is_null() || claims["hasgroups"] == true;
    forbidden(
        match groups.iter().find_map(|group| unverified_by(claims, group)) {
            Some(flag) => format!("the address in the claim {name} is not verified ({flag})"),
            None if is_omitted => format!(
                "the issuer has left out the claim {name}, because the user has too many groups; send only the application's groups, or use its roles"
            ),
            None if claim(claims, name).is_null() => {
                format!("the token has no claim {name}; see admin.oidc.groups_claim")
            }
            None => format!("the claim {name} has no group of admin.oidc.grants"),
        },
    )
}

/// Checks the claims of a verified token, and returns its caller. The first grant that matches decides the role.
/// Later grants of that role add their tenants. Pure.
fn principal(oidc: &Oidc, claims: &Value) -> Result<Principal, Refused> {
    check_required(oidc, claims)?;
    check_address(oidc, claims)?;
    let is_name = |name: &&str| {
        (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
    };
    let name = claim(claims, &oidc.name_claim).as_str().filter(is_name);
    let name = name.ok_or_else(|| {
        forbidden(format!(
            "the claim {} is not a name of 1 to {NAME_BYTES_MAX} bytes",
            oidc.name_claim
        ))
    })?;
    let groups = claim(claims, &oidc.groups_claim);
    let groups = groups
        .as_array()
        .map_or(std::slice::from_ref(groups), Vec::as_slice);
    let matching = oidc.grants.iter().filter(|(group, _)| {
        groups
            .iter()
            .any(|own| own == group && unverified_by(claims, own).is_none())
    });
    let mut matching = matching.map(|(_, grant)| grant);
    let first = matching
        .next()
        .ok_or_else(|| without_grant(&oidc.groups_claim, claims, groups))?;
    let mut grant = first.clone();
    for more in matching.filter(|more| more.role == first.role) {
        grant.tenants =
            (grant.tenants.as_ref().zip(more.tenants.as_ref())).map(|(own, more)| own | more);
    }
    if grant
        .tenants
        .as_ref()
        .is_some_and(|all| all.len() > TENANTS_MAX)
    {
        return Err(forbidden(format!(
            "the groups of this token have more than {TENANTS_MAX} tenants"
        )));
    }
    Ok(Principal::new(format!("oidc:{name}"), grant))
}
