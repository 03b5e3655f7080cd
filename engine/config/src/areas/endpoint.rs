//! The HTTP behavior of a source: its URL, body limit, success response and handshakes.
//!
//! Runs at boot, on reload and offline.

use std::sync::Arc;

use ankusa_syntax::may_be_set;
use ankusa_syntax::response_template::{self, ResponsePart};
use ankusa_syntax::template::{self, Field, Part};
use ipnet::IpNet;

use super::VerifyConfig;
use super::scheme::{REQUEST_FIELD, field, forbid};
use crate::key::{Key, Unit};
use crate::resolved::Source;
use crate::text::{self, Rule, rule};
use crate::values::Reader;
use crate::{Config, Secret};

/// The largest payload that GitHub sends.
const GITHUB_BODY_BYTES: u64 = 25_000_000;

/// The response to a committed hook or a duplicate.
#[derive(Clone, Debug, PartialEq)]
pub struct SuccessResponse {
    pub status: u16,
    pub content_type: Option<String>,
    /// `None`: the standard JSON body.
    pub body: Option<Vec<ResponsePart>>,
    /// Whether a 401 has no body.
    pub empty_401: bool,
}

/// A kind of request that is answered and not stored.
#[derive(Clone, Debug, PartialEq)]
pub struct Handshake {
    pub method: String,
    pub when: Vec<Condition>,
    /// Whether the request must pass the source's verification first.
    pub verified: bool,
    /// A field that must equal one of these secrets.
    pub token: Option<(Field, Vec<Secret>)>,
    /// A field with a URL to request before responding.
    pub confirm_from: Option<Field>,
    pub status: u16,
    pub content_type: String,
    pub headers: Vec<(String, Vec<Part>)>,
    pub body: Vec<Part>,
}

/// `FIELD`, `FIELD=VALUE`, or either after `!`.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    pub negated: bool,
    pub field: Field,
    pub value: Option<String>,
}

/// The methods that a hook can have.
pub const METHODS: [&str; 5] = ["POST", "PUT", "PATCH", "DELETE", "GET"];

static METHOD: Rule = rule("POST, PUT, PATCH, DELETE or GET", "", |text| {
    METHODS
        .contains(&&*text.to_ascii_uppercase())
        .then_some(())
        .ok_or("")
});
pub(super) static PUBLIC_URL: Rule = rule("an http or https URL without a query", "", |url| {
    text::parse_url(url)?;
    (!url.contains('?'))
        .then_some(())
        .ok_or("the query is taken from each request")
});
static CONTENT_TYPE: Rule = rule("a media type such as text/xml", "", |text| {
    let valid =
        text.contains('/') && text.len() <= 256 && http::HeaderValue::try_from(text).is_ok();
    valid.then_some(()).ok_or("")
});
static BODY: Rule = rule("a string of at most 4096 bytes", "", |text| {
    (text.len() <= 4096).then_some(()).ok_or("")
});
static CONDITION: Rule = rule(
    "a condition such as json:type=ping, query:challenge or !json:event",
    "",
    |text| Condition::parse(text).map(drop).ok_or(""),
);
pub(super) static RESPONSE_HEADER: Rule = rule("a response header", "", |name| {
    http::HeaderName::try_from(name).map_err(|_| "the name is not valid")?;
    let reserved = ["content-type", "date"]
        .iter()
        .any(|own| own.eq_ignore_ascii_case(name));
    (may_be_set(name.as_bytes()) && !reserved)
        .then_some(())
        .ok_or("the server sets it")
});

pub(crate) const KEYS: &[Key] = &[
    Key::word_from("sources.*.provider", || &crate::providers::NAMES, "A [provider preset](../guides/providers.md). It sets `verify`, `dedupe`, `event_type`, `response` and `handshakes`, and the [defaults](../guides/providers.md#defaults-of-a-preset) of other keys; the source's own keys override it.").live(),
    Key::secrets("sources.*.secret", "With `provider`: the signing secret, or up to 8 during a rotation.").live(),
    Key::text("sources.*.username", &text::ANY, "With a `provider` that uses Basic authentication: the user name. `secret` is the password.").live(),
    Key::texts("sources.*.public_key", &text::ANY, "With `provider: discord`, `discord_interactions`, `sendgrid` or `telnyx`: the provider's public key.").live(),
    Key::secrets("sources.*.verify_token", "With `provider: meta` or `whatsapp`: the verify token of the subscription.").live(),
    Key::text("sources.*.webhook_id", &text::ANY, "With `provider: paypal`: the ID of the webhook.").live(),
    Key::texts("sources.*.topic_arn", &text::ANY, "With `provider: sns`: the topics that may send to this source.").live(),
    Key::text("sources.*.jwks", &text::ANY, "With `provider: plaid`: the provider's key or key set, as JSON.").live(),
    Key::texts("sources.*.audience", &text::ANY, "With `provider: google_pubsub` or `microsoft_bot`: the audience of the subscription, which is its URL unless you set another, or the app ID of the bot.").live(),
    Key::text("sources.*.service_account", &text::ANY, "With `provider: google_pubsub`: the email address of the subscription's service account.").live(),
    Key::texts("sources.*.allow_from", &super::http::NETWORK, "Up to 1024 [addresses or CIDR blocks](../guides/verification.md#sender-addresses) that may send to this source. A request from elsewhere fails verification. If absent: all.").live(),
    Key::text("sources.*.public_url", &PUBLIC_URL, "The URL of the source as registered with the provider, for signatures that cover it. If absent: `https://`, the `Host` header and the request path.").live(),
    Key::int("sources.*.max_body_bytes", 1, 64 << 20, Unit::Bytes, "The largest request body of this source. It may be above or below `http.max_body_bytes`.").or_computed("the preset's, or http.max_body_bytes").live(),
    Key::int("sources.*.expect_every_ms", 1000, 31 * 86_400_000, Unit::Millis, "The longest normal time between two hooks, such as `1h`. After a longer silence, `status` reports a problem.").live(),
    Key::boolean("sources.*.sub_paths", "Accepts paths below the source's path.").or_computed("the preset's, or false").live(),
    Key::texts("sources.*.methods", &METHOD, "The methods of the requests that are stored as hooks.").or_computed("the preset's, or POST").live(),
    Key::map("sources.*.response", "The response to a stored hook or a duplicate. It is sent only after the commit.").live(),
    Key::int("sources.*.response.status", 200, 204, Unit::Of(""), "The HTTP status.").or("201").live(),
    Key::text("sources.*.response.content_type", &CONTENT_TYPE, "The `Content-Type`. If absent: `text/plain` for a configured body.").live(),
    Key::text("sources.*.response.body", &BODY, "The body, which may be empty, and can contain [request fields and the time](ingest-api.md#success-response). If absent: JSON with the hook ID.").live(),
    Key::boolean("sources.*.response.empty_401", "Omits the body from the response to a request that fails verification.").or_computed("false").live(),
    Key::list("sources.*.handshakes", 0, 8, "Requests that are [answered and not stored](ingest-api.md#handshakes).").live(),
    Key::word("sources.*.handshakes.#.method", &["POST", "GET", "OPTIONS"], "The method of the request.").or("POST").live(),
    Key::texts("sources.*.handshakes.#.when", &CONDITION, "Conditions that must all be true. Required for `POST`.").live(),
    Key::boolean("sources.*.handshakes.#.verified", "Whether the request must pass `verify` first.").or_computed("true for POST").live(),
    Key::secrets("sources.*.handshakes.#.token", "A token that the request must contain, or up to 8.").live(),
    Key::text("sources.*.handshakes.#.compare_with", &REQUEST_FIELD, "The field that must equal `token`.").live(),
    Key::text("sources.*.handshakes.#.confirm_from", &REQUEST_FIELD, "A signed field with a URL to `GET` before responding. The URL must start with an entry of `verify.certificate_urls`.").live(),
    Key::int("sources.*.handshakes.#.status", 200, 204, Unit::Of(""), "The status of the response.").or("200").live(),
    Key::text("sources.*.handshakes.#.content_type", &CONTENT_TYPE, "The `Content-Type` of the response.").or("text/plain; charset=utf-8").live(),
    Key::pairs("sources.*.handshakes.#.headers", &RESPONSE_HEADER, "Up to 16 response headers. The values are templates like `body`.").live(),
    Key::text("sources.*.handshakes.#.body", &BODY, "The response body: text, request fields such as `{query:challenge}`, and `{hmac:FIELD}`.").or("").live(),
];

pub(crate) fn read_methods(source: &Reader<'_>) -> Option<Vec<&'static str>> {
    let (listed, handshakes) = (source.texts("methods")?, source.at("handshakes"));
    forbid(
        source,
        "methods",
        listed.is_empty(),
        "needs at least one method",
    );
    let methods = Vec::from_iter(
        METHODS
            .into_iter()
            .filter(|method| listed.iter().any(|own| own.eq_ignore_ascii_case(method))),
    );
    for handshake in (0..handshakes.len()).map(|i| handshakes.item(i)) {
        let method = handshake.text("method");
        let takes_all = methods.iter().any(|own| *own == method)
            && handshake.texts("when").unwrap_or_default().is_empty();
        let why = format!(
            "is required, because methods has {method}: otherwise every such hook would be answered and not stored"
        );
        forbid(&handshake, "when", takes_all, &why);
    }
    Some(methods)
}

fn read_status(r: &Reader<'_>) -> u16 {
    let status = r.small("status");
    forbid(
        r,
        "body",
        status == 204 && !r.text("body").is_empty(),
        "must be empty with status 204",
    );
    status
}

/// Whether a response to a verified request may contain the HMAC of this field.
fn may_sign(verify: &VerifyConfig, field: &Field) -> bool {
    verify.covers(field) && !verify.secrets().is_empty()
}

impl Handshake {
    /// Rules that depend on `verify` are skipped if that section has an error of its own.
    pub(super) fn read(r: &Reader<'_>, verify: &VerifyConfig, verify_is_faulty: bool) -> Handshake {
        let method = r.text("method");
        let verified = r.boolean_or("verified", method == "POST");
        let when = r.texts("when").unwrap_or_default();
        let why = "is required for POST: otherwise every hook would be answered and not stored";
        forbid(r, "when", method == "POST" && when.is_empty(), why);
        for (key, other) in [("token", "compare_with"), ("compare_with", "token")] {
            forbid(
                r,
                key,
                r.has(other) && !r.has(key),
                &format!("is required with {other}"),
            );
        }
        let is_signed = |field: &Field| verified && verify.covers(field);
        let confirm_from = field(r, "confirm_from");
        let has_urls =
            matches!(verify, VerifyConfig::Custom(custom) if !custom.certificate_urls().is_empty());
        let unsafe_url = confirm_from
            .as_ref()
            .is_some_and(|field| !(has_urls && is_signed(field)));
        forbid(
            r,
            "confirm_from",
            unsafe_url && !verify_is_faulty,
            "needs verified: true, a signed field and verify.certificate_urls",
        );
        let template = |key: &str, text: &str| {
            let parsed = template::parse(text).inspect_err(|why| forbid(r, key, true, why));
            let parts = parsed.unwrap_or_default();
            for part in &parts {
                let why = match part {
                    Part::Literal(_) | Part::Field(_) => continue,
                    Part::Hmac(_) if verify_is_faulty => continue,
                    Part::Hmac(field) if verified && may_sign(verify, field) => continue,
                    Part::Hmac(_) => {
                        "{hmac:...} needs verified: true and a field that an HMAC signature covers; otherwise anyone could obtain signatures"
                    }
                    _ => "may contain only request fields and {hmac:FIELD}",
                };
                forbid(r, key, true, why);
            }
            parts
        };
        let headers = r.pairs("headers").into_iter();
        forbid(r, "headers", headers.len() > 16, "has more than 16 entries");
        Handshake {
            method,
            when: when
                .iter()
                .filter_map(|text| Condition::parse(text))
                .collect(),
            verified,
            token: field(r, "compare_with").map(|field| (field, r.secrets("token"))),
            confirm_from,
            status: read_status(r),
            content_type: r.text("content_type"),
            headers: headers
                .map(|(name, value)| (name, template("headers", value.expose_str())))
                .collect(),
            body: template("body", &r.text("body")),
        }
    }
}

impl Condition {
    fn parse(text: &str) -> Option<Condition> {
        let rest = text.strip_prefix('!');
        let mut sides = rest.unwrap_or(text).splitn(2, '=');
        Some(Condition {
            negated: rest.is_some(),
            field: Field::parse(sides.next()?)?,
            value: sides.next().map(str::to_owned),
        })
    }
}

impl Config {
    /// The highest body limit that a key sets, and that key. The limit of a preset can be higher, but always fits.
    pub fn largest_body(&self) -> (u64, String) {
        let limits = self.sources.iter();
        match limits
            .filter_map(|source| Some((source.max_body_bytes?, &source.name)))
            .max()
        {
            Some((bytes, name)) if bytes > self.http.max_body_bytes => {
                (bytes, format!("sources.{name}.max_body_bytes"))
            }
            _ => (self.http.max_body_bytes, "http.max_body_bytes".into()),
        }
    }
}

/// How to allow GitHub's largest body. A managed source cannot set a higher limit than the configuration file has.
fn step_to_github_limit(config: &Config, source: &Source) -> &'static str {
    let is_capped = source.is_managed() && config.largest_body().0 < 25 << 20;
    match (is_capped, source.as_written().max_body_bytes) {
        (false, _) => "set it to 25MiB",
        (true, None) => "set http.max_body_bytes to 25MiB in the node's configuration file",
        (true, Some(_)) => {
            "remove this key, and set http.max_body_bytes to 25MiB in the node's configuration file"
        }
    }
}

/// Warns about settings with which a provider's hooks would be refused or could be forged.
pub(crate) fn provider_warnings(
    config: &Config,
    source: &Source,
    warn: &mut impl FnMut(String, String),
) {
    let limit = config.body_bytes(source.as_written());
    let is_api_key = |secret: &Secret| {
        [b"sk_", b"rk_", b"pk_"]
            .iter()
            .any(|prefix| secret.expose().starts_with(*prefix))
    };
    let (key, text) = match &source.verify {
        VerifyConfig::GitHub { .. } if limit < GITHUB_BODY_BYTES => (
            "max_body_bytes",
            format!("the limit is {limit} bytes, but GitHub sends up to 25 MB and does not retry a refused hook; {}", step_to_github_limit(config, source)),
        ),
        VerifyConfig::Stripe { secrets, .. } if secrets.iter().any(is_api_key) => (
            "verify.secret",
            "looks like a Stripe API key; use the signing secret of the webhook endpoint, which starts with whsec_".into(),
        ),
        VerifyConfig::Custom(custom) if custom.ignores_body() => (
            "verify.signed",
            "the body is not signed, so a captured request can be replayed with any body; the consumer should trust only the signed fields".into(),
        ),
        _ => return,
    };
    warn(format!("sources.{}.{key}", source.name), text);
}

impl SuccessResponse {
    /// The rule that depends on `verify` is skipped if that section has an error of its own.
    pub(super) fn read(
        r: &Reader<'_>,
        verify: &VerifyConfig,
        verify_is_faulty: bool,
    ) -> Option<SuccessResponse> {
        let body = r.text_opt("body").map(|text| {
            let parts = response_template::parse(&text);
            let signs_anything = (parts.iter())
                .any(|part| matches!(part, ResponsePart::Hmac(field) if !may_sign(verify, field)));
            if !signs_anything || verify_is_faulty {
                return parts;
            }
            let why = "{hmac:...} needs a field that an HMAC signature covers; otherwise anyone could obtain signatures. \
                Until that is corrected, the body is sent as it is written";
            r.tolerate("body", why.into());
            vec![ResponsePart::Literal(text)]
        });
        r.present().then(|| SuccessResponse {
            status: read_status(r),
            content_type: r.text_opt("content_type"),
            body,
            empty_401: r.boolean("empty_401"),
        })
    }
}

pub(super) fn read_allow_from(source: &Reader<'_>) -> Option<Arc<[IpNet]>> {
    let texts = source.texts("allow_from")?;
    let is_wrong = !(1..=1024).contains(&texts.len());
    crate::areas::scheme::forbid(source, "allow_from", is_wrong, "needs 1 to 1024 entries");
    let networks = texts
        .iter()
        .filter_map(|t| crate::areas::http::network(t).ok());
    Some(networks.collect())
}
