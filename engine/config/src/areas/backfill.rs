//! `sources.<name>.backfill`: the GitHub webhook whose failed deliveries are requested again.
//!
//! Runs at boot, on reload and offline.

use ankusa_syntax::decode_base64;
use aws_lc_rs::signature::RsaKeyPair;

use super::SinkUrl;
use super::scheme::forbid;
use crate::Secret;
use crate::key::{Key, Unit};
use crate::text::{self, Rule, rule};
use crate::values::Reader;

fn is_github_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    (1..=100).contains(&name.len()) && name.bytes().all(is_allowed) && !matches!(name, "." | "..")
}

static NAME: Rule = rule("a name at GitHub", "", |name| {
    is_github_name(name).then_some(()).ok_or("")
});
static REPOSITORY: Rule = rule("OWNER/REPOSITORY", "", |text| match text.split_once('/') {
    Some((owner, name)) if is_github_name(owner) && is_github_name(name) => Ok(()),
    _ => Err(""),
});

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::map("sources.*.backfill", "Asks GitHub to [send failed deliveries again](../guides/providers.md#redelivery-from-github). Set one of `repository`, `organization` and `app_id`. Not available for managed sources.").live(),
    Key::text("sources.*.backfill.repository", &REPOSITORY, "The repository that has the webhook.").live(),
    Key::text("sources.*.backfill.organization", &NAME, "The organization that has the webhook.").live(),
    Key::int("sources.*.backfill.hook_id", 1, i64::MAX as u64, Unit::Of(""), "With `repository` or `organization`: the ID of the webhook.").live(),
    Key::secret("sources.*.backfill.token", "With `repository` or `organization`: a token that may write its webhooks.").live(),
    Key::text("sources.*.backfill.app_id", &NAME, "The ID or client ID of the GitHub App that has the webhook.").live(),
    Key::secret("sources.*.backfill.private_key", "With `app_id`: the app's private key in PEM.").live(),
    Key::text("sources.*.backfill.api_url", &text::SINK_URL, "The base URL of the API. The egress rules and proxy apply.").or("https://api.github.com").live(),
    Key::int("sources.*.backfill.interval_ms", 1000, 86_400_000, Unit::Millis, "The time between two runs.").or("300000").live(),
    Key::int("sources.*.backfill.window_ms", 3_600_000, 7 * 86_400_000, Unit::Millis, "How far a run looks back at most. At least twice `interval_ms`.").or("259200000").live(),
    Key::int("sources.*.backfill.max_attempts", 1, 16, Unit::Of("attempts"), "Redeliveries of one event before the node gives up on it.").or("8").live(),
    Key::int("sources.*.backfill.rate", 1, 1000, Unit::Of("requests"), "The most requests per second to the API. Redeliveries are a second apart unless you set it for a server other than api.github.com.").or("2").live(),
];

#[derive(Clone, Debug, PartialEq)]
pub struct BackfillConfig {
    /// The list of the webhook's deliveries.
    pub url: SinkUrl,
    pub credential: Credential,
    pub interval_ms: u64,
    pub window_ms: u64,
    pub max_attempts: u32,
    pub rate: u32,
    /// Whether redeliveries are at least a second apart, as GitHub asks.
    pub spaces_posts: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Credential {
    Token(Secret),
    App { id: String, private_key: Secret },
}

/// Parses an RSA key in PEM, as PKCS #1 or PKCS #8.
pub fn private_key(pem: &Secret) -> Option<RsaKeyPair> {
    let body = pem.expose_str().split("-----").nth(2)?;
    let body = zeroize::Zeroizing::new(body.split_whitespace().collect::<String>());
    let der = zeroize::Zeroizing::new(decode_base64(body.as_bytes())?);
    RsaKeyPair::from_der(&der)
        .or_else(|_| RsaKeyPair::from_pkcs8(&der))
        .ok()
}

impl BackfillConfig {
    pub fn read(source: &Reader<'_>) -> Option<BackfillConfig> {
        let r = source.at("backfill");
        if !r.present() || r.values.faulty(&r.path) {
            return None;
        }
        let why =
            "needs dedupe, because GitHub also counts a hook as failed if the response was late";
        forbid(source, "backfill", !source.at("dedupe").present(), why);
        let hook_id = r.int("hook_id");
        let (owner, path) = match ["repository", "organization", "app_id"]
            .map(|key| r.text_opt(key))
        {
            [Some(name), None, None] => ("repository", format!("repos/{name}/hooks/{hook_id}")),
            [None, Some(name), None] => ("organization", format!("orgs/{name}/hooks/{hook_id}")),
            [None, None, Some(_)] => ("app_id", "app/hook".into()),
            _ => {
                let why = "needs exactly one of repository, organization and app_id";
                forbid(source, "backfill", true, why);
                return None;
            }
        };
        let is_app = owner == "app_id";
        for (key, is_needed) in [
            ("hook_id", !is_app),
            ("token", !is_app),
            ("private_key", is_app),
        ] {
            let rule = if is_needed {
                "is required"
            } else {
                "cannot be combined"
            };
            forbid(
                &r,
                key,
                r.has(key) != is_needed,
                &format!("{rule} with {owner}"),
            );
        }
        let (interval_ms, window_ms) = (r.int("interval_ms"), r.int("window_ms"));
        forbid(
            &r,
            "window_ms",
            window_ms < 2 * interval_ms,
            "must be at least twice interval_ms",
        );
        let base = r.text("api_url");
        forbid(&r, "api_url", base.contains('?'), "must not have a query");
        let credential = if is_app {
            let key = r.secret("private_key")?;
            forbid(
                &r,
                "private_key",
                private_key(&key).is_none(),
                "is not an RSA private key in PEM",
            );
            Credential::App {
                id: r.text("app_id"),
                private_key: key,
            }
        } else {
            let token = r.secret("token")?;
            let is_valid = token.expose().iter().all(u8::is_ascii_graphic);
            forbid(
                &r,
                "token",
                !is_valid,
                "must be printable ASCII without spaces",
            );
            Credential::Token(token)
        };
        Some(BackfillConfig {
            url: text::parse_url(&format!("{}/{path}/deliveries", base.trim_end_matches('/')))
                .ok()?,
            credential,
            interval_ms,
            window_ms,
            max_attempts: r.small("max_attempts"),
            rate: r.small("rate"),
            spaces_posts: !r.has("rate") || r.text("api_url").contains("//api.github.com"),
        })
    }
}
