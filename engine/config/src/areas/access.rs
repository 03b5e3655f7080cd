//! `admin.credentials` and `admin.oidc`: who may use the admin API, in which role and for which tenants.

use std::collections::BTreeSet;

use ankusa_syntax::jwks;
use jsonwebtoken::Algorithm;
use serde::{Deserialize, Serialize};

use super::jwt::{CLAIM, JwtConfig, JwtKeys, KEY_SET};
use super::scheme::forbid;
use crate::key::Key;
use crate::values::Reader;
use crate::{Secret, text};

/// The limit on the tenants of one caller. They must fit in a header of a request to another node.
pub const TENANTS_MAX: usize = 64;
const CREDENTIALS_MAX: usize = 1000;
const TOKEN_BYTES_MIN: usize = 16;
/// How far the clock of the issuer may be from the node's.
const TOLERANCE_S: u64 = 60;
/// The actors that are not named credentials.
const RESERVED_NAMES: [&str; 4] = ["token", "read_token", "loopback", "system"];
const ROLES: &[&str] = &["viewer", "operator", "admin"];

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::secret("admin.credentials.*.token", "The bearer token of a [named credential](access.md), of at least 16 characters. Requires `admin.token`. There can be 1,000 credentials.").required().live(),
    Key::word("admin.credentials.*.role", ROLES, "Its [role](access.md#roles).").required().live(),
    Key::texts("admin.credentials.*.tenants", &text::NAME, "Limits it to 1 to 64 [tenants](access.md#tenants). If absent, it covers the node and all tenants.").live(),
    Key::map("admin.oidc", "Accepts the bearer tokens of an [OIDC issuer](access.md#oidc). Requires `admin.token`.").live(),
    Key::text("admin.oidc.issuer", &text::ANY, "The required value of the claim `iss`.").required().live(),
    Key::text("admin.oidc.audience", &text::ANY, "The required value of the claim `aud`.").required().live(),
    Key::text("admin.oidc.jwks_url", &text::SINK_URL, "The URL of the issuer's key set. Set this or `jwks`.").live(),
    Key::text("admin.oidc.jwks", &KEY_SET, "The key set itself, usually as `${file:PATH}`.").live(),
    Key::text("admin.oidc.name_claim", &CLAIM, "The claim that names the caller in the audit log.").or("sub").live(),
    Key::text("admin.oidc.groups_claim", &CLAIM, "The claim that has the caller's groups, as a string or a list. It can be a path, such as `realm_access.roles`.").or("groups").live(),
    Key::pairs("admin.oidc.claims", &CLAIM, "Further claims and the values that they must have, such as `hd: example.com`. `email_verified: optional` is for an issuer that verifies addresses [without saying so](access.md#oidc).").live(),
    Key::list("admin.oidc.grants", 1, 1000, "The access of each group. A caller in none of these groups is refused.").required().live(),
    Key::text("admin.oidc.grants.#.group", &text::ANY, "A value of `groups_claim`.").required().live(),
    Key::word("admin.oidc.grants.#.role", ROLES, "The group's [role](access.md#roles).").required().live(),
    Key::texts("admin.oidc.grants.#.tenants", &text::NAME, "Limits the group to 1 to 64 tenants.").live(),
];

/// Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Viewer,
    Operator,
    Admin,
}

impl Role {
    pub fn word(self) -> &'static str {
        ROLES[self as usize]
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    pub role: Role,
    /// `None` covers the node and all tenants.
    pub tenants: Option<BTreeSet<String>>,
}

#[derive(Debug, PartialEq)]
pub struct Credential {
    pub name: String,
    pub token: Secret,
    pub grant: Grant,
}

#[derive(Debug, PartialEq)]
pub struct Oidc {
    /// For the signature and the times only, so that a refusal can name any other claim.
    pub jwt: JwtConfig,
    /// The claims and their values, including `iss` and `aud`.
    pub required: Vec<(String, Secret)>,
    pub name_claim: String,
    pub groups_claim: String,
    /// With their groups, in the order of the file.
    pub grants: Vec<(String, Grant)>,
}

#[derive(Debug, Default, PartialEq)]
pub struct AccessConfig {
    pub credentials: Vec<Credential>,
    pub oidc: Option<Oidc>,
}

impl AccessConfig {
    /// Whether a credential or a group is limited to tenants.
    pub(crate) fn has_tenants(&self) -> bool {
        let named = self.credentials.iter().map(|named| &named.grant);
        let groups = self.oidc.iter().flat_map(|oidc| &oidc.grants);
        let mut grants = named.chain(groups.map(|(_, grant)| grant));
        grants.any(|grant| grant.tenants.is_some())
    }

    pub fn read(admin: &Reader<'_>) -> AccessConfig {
        let (list, oidc) = (admin.at("credentials"), admin.at("oidc"));
        let is_open = !admin.has("token") && !admin.values.faulty("admin.token");
        for key in ["credentials", "oidc"] {
            let why = "requires admin.token; without it, the node checks no token";
            forbid(admin, key, is_open && admin.at(key).present(), why);
        }
        let is_long = list.names().len() > CREDENTIALS_MAX;
        forbid(admin, "credentials", is_long, "has more than 1000 entries");
        let mut tokens = [admin.secrets("token"), admin.secrets("read_token")].concat();
        let read = |name: &String| {
            let (r, is_reserved) = (list.named(name), RESERVED_NAMES.contains(&name.as_str()));
            forbid(
                &list,
                name,
                is_reserved,
                "this name is reserved in the audit log",
            );
            let token = r.secret("token")?;
            let is_valid =
                token.len() >= TOKEN_BYTES_MIN && token.expose().iter().all(u8::is_ascii_graphic);
            let why = "needs at least 16 printable ASCII characters, without spaces";
            forbid(&r, "token", !is_valid, why);
            forbid(
                &r,
                "token",
                tokens.contains(&token),
                "must differ from all other admin tokens. ANKUSA_ADMIN_TOKEN sets admin.token; give a command its token in ANKUSA_CLIENT_TOKEN",
            );
            tokens.push(token.clone());
            Some(Credential {
                name: name.clone(),
                token,
                grant: Grant::read(&r),
            })
        };
        AccessConfig {
            credentials: list
                .names()
                .iter()
                .take(CREDENTIALS_MAX)
                .filter_map(read)
                .collect(),
            oidc: oidc.present().then(|| Oidc::read(&oidc)),
        }
    }
}

impl Grant {
    fn read(r: &Reader<'_>) -> Grant {
        // IMPORTANT: a key without a value, as from an empty variable, must not grant all tenants.
        let is_written = r.names().iter().any(|name| name == "tenants");
        let tenants = r.texts("tenants").or(is_written.then(Vec::new));
        let is_wrong =
            (tenants.as_ref()).is_some_and(|all| !(1..=TENANTS_MAX).contains(&all.len()));
        forbid(
            r,
            "tenants",
            is_wrong,
            "needs 1 to 64 tenants; omit it to cover all",
        );
        Grant {
            role: match r.text("role").as_str() {
                "admin" => Role::Admin,
                "operator" => Role::Operator,
                _ => Role::Viewer,
            },
            tenants: tenants.map(BTreeSet::from_iter),
        }
    }
}

impl Oidc {
    fn read(r: &Reader<'_>) -> Oidc {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let keys = match super::routing::one_of(r, &["jwks_url", "jwks"]) {
            Some("jwks_url") => JwtKeys::Url(Secret::from(r.text("jwks_url").as_str())),
            _ => JwtKeys::Fixed(jwks::parse(r.text("jwks").as_bytes()).unwrap_or_default()),
        };
        let grants = (0..r.at("grants").len()).map(|i| r.at("grants").item(i));
        let standard = [("iss", "issuer"), ("aud", "audience")]
            .map(|(claim, key)| (claim.to_owned(), Secret::from(r.text(key).as_str())));
        Oidc {
            required: standard.into_iter().chain(r.pairs("claims")).collect(),
            jwt: JwtConfig {
                header: "authorization".into(),
                scheme: "Bearer".into(),
                algorithms: vec![
                    RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA,
                ],
                issuers: Vec::new(),
                audiences: Vec::new(),
                claims: Vec::new(),
                body_hash_claim: None,
                is_body: false,
                tolerance_s: TOLERANCE_S,
                keys,
            },
            name_claim: r.text("name_claim"),
            groups_claim: r.text("groups_claim"),
            grants: grants.map(|r| (r.text("group"), Grant::read(&r))).collect(),
        }
    }
}
