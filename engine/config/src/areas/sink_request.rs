//! The keys of an HTTP or pull sink that make its request depend on the hook or on the source's scheme.

use ankusa_syntax::expression::{Expression, Variable};
use ankusa_syntax::field_scan::FieldSet;
use ankusa_syntax::template::Part;
use ankusa_syntax::{is_signature_name, same_name};

use super::routing::EXPRESSION;
use super::scheme::{Proof, SchemeKeys, decode_secrets, forbid};
use super::{SinkUrl, VerifyConfig};
use crate::key::Key;
use crate::sink_types::types_with;
use crate::text::{self, Rule, rule};
use crate::values::Reader;
use crate::{Secret, providers};

const TYPES: &[&str] = &["http", "pull"];
const PARTS: [&str; 5] = ["method", "sub_path", "query", "credentials", "headers"];
pub const EXPRESSION_KEYS: [&str; 3] = ["path_from", "query_from", "headers_from"];

static PART: Rule = rule(
    "method, sub_path, query, credentials or headers",
    "",
    |text| PARTS.contains(&text).then_some(()).ok_or(""),
);

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::word("sources.*.sinks.#.sign_as", &["standard_webhooks", "provider"], "`provider` signs verified hooks in the source's scheme, with the source's secret unless the sink has its own.").or_computed("standard_webhooks").types(TYPES).live(),
    Key::text("sources.*.sinks.#.signed_url", &text::SINK_URL, "The URL that the handler verifies, if the provider signs one.").or_computed("url").types(TYPES).live(),
    Key::texts("sources.*.sinks.#.forward", &PART, "The parts of the provider's request to pass on. [`credentials`](../guides/consumers.md#credentials) also makes the node store them. An unsigned sink with `transform` gets the sender's headers only with `headers`, or if the source has `forward_headers`. A sink with `message: body` takes [`headers`, `sub_path` and `query`](deliveries.md#forwarding-the-request).").types(types_with!("forward")).live(),
    Key::text("sources.*.sinks.#.path_from", &EXPRESSION, "A path to append to the URL, such as `[\"users\", body.id]`.").types(TYPES).live(),
    Key::text("sources.*.sinks.#.query_from", &EXPRESSION, "Query parameters to add, such as `{\"id\": body.id}`.").types(TYPES).live(),
    Key::text("sources.*.sinks.#.headers_from", &EXPRESSION, "Headers to add, such as `{\"X-User\": body.id}`.").types(TYPES).live(),
];

#[derive(Debug, PartialEq)]
pub struct RequestRules {
    pub forwards_method: bool,
    pub forwards_sub_path: bool,
    pub forwards_query: bool,
    pub forwards_credentials: bool,
    pub forwards_headers: bool,
    /// In the order of [`EXPRESSION_KEYS`].
    pub expressions: [Option<Expression>; 3],
    /// The fields of the body that they read.
    pub fields: FieldSet,
    /// The names in `headers_from`, as written.
    pub header_names: Vec<String>,
    /// The decoded secrets of `sign_as: provider`.
    pub provider_keys: Option<Vec<Secret>>,
    /// The hash of the secret, if the sink's signature of an unchanged body is the one that the source verifies.
    pub signature_key: Option<Secret>,
    /// The sink has its own `secret`, with values that the source has too.
    pub(crate) repeats_source_secret: bool,
    pub signed_url: Option<SinkUrl>,
}

pub(crate) fn signs_as_provider(sink: &Reader<'_>) -> bool {
    sink.text("sign_as") == "provider"
}

/// The secrets of a sink as written. With `sign_as: provider`, the default is those of its source.
pub(crate) fn written_secrets(sink: &Reader<'_>) -> Vec<Secret> {
    let source = sink
        .path
        .strip_prefix("sources.")
        .and_then(|rest| rest.rsplit_once(".sinks["));
    let Some((name, _)) = source.filter(|_| signs_as_provider(sink) && !sink.has("secret")) else {
        return sink.secrets("secret");
    };
    let verify = Reader::new(sink.values)
        .at("sources")
        .named(name)
        .at("verify");
    let mut secrets = [verify.secrets("secret"), verify.secrets("password")].concat();
    // A public key must not open a queue.
    secrets.retain(|secret| !secret.expose().starts_with(b"whpk_"));
    secrets
}

impl RequestRules {
    /// Returns `None` if the sink `r` has none of the keys, or is of another type.
    pub fn read(
        r: &Reader<'_>,
        source: &Reader<'_>,
        verify: &VerifyConfig,
    ) -> Option<RequestRules> {
        if !TYPES.contains(&r.text("type").as_str()) {
            return None;
        }
        let signs = signs_as_provider(r);
        let is_handler = signs || r.boolean("adopted");
        forbid(
            r,
            "signed_url",
            r.has("signed_url") && !is_handler,
            "needs sign_as: provider",
        );
        if !is_handler && !r.has("forward") && !EXPRESSION_KEYS.iter().any(|key| r.has(key)) {
            return None;
        }
        let parts = r.texts("forward").unwrap_or_default();
        let [
            forwards_method,
            forwards_sub_path,
            forwards_query,
            forwards_credentials,
            forwards_headers,
        ] = PARTS.map(|part| parts.iter().any(|listed| listed == part));
        forbid(
            r,
            "forward",
            forwards_credentials && r.at("auth").present(),
            "credentials cannot be combined with auth, which sets the Authorization header",
        );
        forbid(
            r,
            "forward",
            forwards_headers && !(r.has("transform") && r.boolean("allow_unsigned")),
            "headers is for sinks with message: body, or with transform and allow_unsigned; this sink always gets the source's forward_headers",
        );
        let expressions = EXPRESSION_KEYS.map(|key| read_expression(r, key, source));
        let provider_keys = signs.then(|| {
            let mut keys = read_keys(r, &source.at("verify"), verify);
            if providers::has_single_signature(&source.text("provider")) {
                keys.truncate(1);
            }
            keys
        });
        let signature_key = match (verify, provider_keys.as_deref()) {
            (VerifyConfig::GitHub { secrets }, Some(keys @ [key])) if secrets[..] == *keys => {
                let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, key.expose());
                Some(Secret::new(hash.as_ref().to_vec()))
            }
            _ => None,
        };
        let is_of_source =
            |keys: &Vec<Secret>| keys.iter().all(|key| verify.shared_secrets().contains(key));
        Some(RequestRules {
            forwards_method,
            forwards_sub_path,
            forwards_query,
            forwards_credentials,
            forwards_headers,
            fields: FieldSet::new(
                expressions
                    .iter()
                    .flatten()
                    .flat_map(Expression::body_paths),
            ),
            header_names: expressions[2]
                .as_ref()
                .map_or_else(Vec::new, |map| read_header_names(r, map)),
            expressions,
            repeats_source_secret: r.has("secret")
                && provider_keys.as_ref().is_some_and(is_of_source),
            provider_keys,
            signature_key,
            signed_url: r
                .text_opt("signed_url")
                .and_then(|url| text::parse_url(&url).ok()),
        })
    }
}

fn read_expression(r: &Reader<'_>, key: &str, source: &Reader<'_>) -> Option<Expression> {
    let text = r.text_opt(key)?;
    // A path with a missing part would name another resource.
    let compiled = if key == "path_from" {
        r.expression(key, &text, Expression::compile_key)
    } else {
        r.expression(key, &text, Expression::compile)
    };
    let expression = compiled
        .inspect_err(|error| forbid(r, key, true, &error.to_string()))
        .ok()?;
    let lacks_type = expression.reads(Variable::Event) && !source.at("event_type").present();
    forbid(
        r,
        key,
        lacks_type,
        "needs an event type; add event_type to the source",
    );
    let encodes = key == "path_from" && text.replace(' ', "").contains("|urlencode");
    forbid(
        r,
        key,
        encodes,
        "is percent-encoded by the node; remove urlencode. To encode slashes too, write a list: [\"users\", body.id]",
    );
    Some(expression)
}

fn read_header_names(r: &Reader<'_>, map: &Expression) -> Vec<String> {
    let (key, names) = ("headers_from", map.constant_names());
    forbid(
        r,
        key,
        names.is_none(),
        "must be a map with constant names, such as {\"X-User\": body.id}",
    );
    let mut taken = fixed_headers(r);
    for name in names.iter().flatten() {
        if let Err(why) = (text::SINK_HEADER.check)(name) {
            forbid(r, key, true, &format!("{name:?}: {why}"));
        }
        let is_taken = taken
            .iter()
            .any(|other| same_name(other.as_bytes(), name.as_bytes()))
            || (r.text("auth.type") == "aws_sigv4"
                && name.to_ascii_lowercase().starts_with("x-amz-"));
        forbid(
            r,
            key,
            is_taken,
            &format!("{name:?} is repeated, or is set by headers or auth"),
        );
        taken.push(name.clone());
    }
    names.unwrap_or_default()
}

/// The names that `headers` and `auth` set.
fn fixed_headers(r: &Reader<'_>) -> Vec<String> {
    let names = r
        .pairs("headers")
        .into_iter()
        .map(|(name, _)| name.to_ascii_lowercase());
    names
        .chain(r.at("auth").present().then(|| "authorization".into()))
        .collect()
}

/// Checks that the source's scheme can be signed, and returns the decoded secrets of the sink, or else of the source.
fn read_keys(r: &Reader<'_>, section: &Reader<'_>, verify: &VerifyConfig) -> Vec<Secret> {
    let refuse = |is_wrong: bool, why: &str| {
        forbid(
            r,
            "sign_as",
            is_wrong && !r.values.faulty(&section.path),
            why,
        )
    };
    refuse(
        *verify == VerifyConfig::None,
        "provider needs a scheme, but the source verifies nothing; set its provider or verify",
    );
    refuse(
        verify.shared_secrets().is_empty(),
        "provider needs a shared secret, but this provider signs with a private key that only it has; remove sign_as. With adopted: true and allow_unsigned: true, the handler gets the provider's signature",
    );
    let mut own = verify.signature_headers();
    own.extend(verify.token_header().map(String::from));
    for name in fixed_headers(r) {
        let why =
            format!("provider cannot be combined with the header {name} from headers or auth");
        refuse(
            own.contains(&name) || is_signature_name(name.as_bytes()),
            &why,
        );
    }
    forbid(
        r,
        "signed_url",
        verify.signs_url() && !r.has("signed_url") && r.text("type") == "pull",
        "is required, because this provider signs the URL; set it to the URL that the handler verifies, such as that of --forward-to",
    );
    if !r.has("secret") {
        return verify.shared_secrets().to_vec();
    }
    match section.text("type").as_str() {
        "standard_webhooks" => decode_secrets(r, "whsec_base64"),
        _ => decode_secrets(
            r,
            &section
                .text_opt("secret_decode")
                .unwrap_or_else(|| "raw".into()),
        ),
    }
}

impl VerifyConfig {
    /// The decoded keys, tokens or passwords with which a request can be signed.
    pub fn shared_secrets(&self) -> &[Secret] {
        match self {
            VerifyConfig::Basic { passwords, .. } => passwords,
            other => other.secrets(),
        }
    }

    /// Whether an HMAC covers the URL or its path.
    pub fn signs_url(&self) -> bool {
        let VerifyConfig::Custom(custom) = self else {
            return false;
        };
        custom.schemes().iter().any(|scheme| {
            scheme.keys == SchemeKeys::Secrets && scheme.signed.iter().any(Part::reads_url)
        })
    }

    /// The header of a token or a password.
    pub fn token_header(&self) -> Option<&str> {
        match self {
            VerifyConfig::Bearer { header, .. } => Some(header),
            VerifyConfig::Basic { .. } => Some("authorization"),
            VerifyConfig::Custom(custom) => match &custom.proof {
                Proof::Jwt(jwt) if !jwt.is_body => Some(&jwt.header),
                _ => None,
            },
            _ => None,
        }
    }
}
