//! `auth` of a sink that sends HTTP requests: where its token or its signing key comes from. JetStream
//! sinks have other keys in the same map.

use std::path::PathBuf;

use super::SinkUrl;
use crate::key::Key;
use crate::problem::Fault;
use crate::values::Reader;
use crate::{Secret, text};

const OAUTH2: &[&str] = &["oauth2"];
const AWS: &[&str] = &["aws_sigv4"];

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::word("sources.*.sinks.#.auth.type", &["oauth2", "token_file", "aws_sigv4", "google", "metadata", "token", "none"], "Where the [bearer token](../guides/sinks.md#bearer-tokens) or the [AWS signature](../guides/sinks.md#aws-signatures) comes from. `metadata`, `token` and `none` are for [Pub/Sub](../guides/queues.md#google-pubsub).").live(),
    Key::text("sources.*.sinks.#.auth.token_url", &text::SINK_URL, "The token endpoint. The egress rules and proxy apply.").required().types(OAUTH2).live(),
    Key::text("sources.*.sinks.#.auth.client_id", &text::ANY, "The client ID.").required().types(OAUTH2).live(),
    Key::secret("sources.*.sinks.#.auth.client_secret", "The client secret.").required().types(OAUTH2).live(),
    Key::word("sources.*.sinks.#.auth.client_auth", &["basic", "body"], "Whether the ID and secret are sent in the `Authorization` header or as form fields.").or_computed("basic").types(OAUTH2).live(),
    Key::texts("sources.*.sinks.#.auth.scope", &text::ANY, "The scopes to request.").types(OAUTH2).live(),
    Key::text("sources.*.sinks.#.auth.audience", &text::ANY, "The form field `audience`, which some servers require. With `google`, the audience of the ID token; by default the scheme and host of `url`.").types(&["oauth2", "google"]).live(),
    Key::text("sources.*.sinks.#.auth.resource", &text::ANY, "The form field `resource` (RFC 8707).").types(OAUTH2).live(),
    Key::boolean("sources.*.sinks.#.auth.use_sink_tls", "Whether the sink's `tls` settings also apply to `token_url`.").or_computed("true if it has the host of url").types(OAUTH2).live(),
    Key::text("sources.*.sinks.#.auth.path", &text::PATH, "The file with the token. It is read again every 2 seconds while the sink is in use, and after a 401 or 403.").required().types(&["token_file"]).live(),
    Key::text("sources.*.sinks.#.auth.service", &text::TOPIC, "The AWS service to sign for, such as `execute-api` or `lambda`.").required().types(AWS).live(),
    Key::text("sources.*.sinks.#.auth.region", &text::TOPIC, "The AWS region.").or_computed("from the host of url").types(AWS).live(),
    Key::secret("sources.*.sinks.#.auth.access_key_id", "The access key. If absent, the node's AWS credentials are used.").types(AWS).live(),
    Key::secret("sources.*.sinks.#.auth.secret_access_key", "The secret of `access_key_id`.").types(AWS).live(),
    Key::secret("sources.*.sinks.#.auth.session_token", "The session token of a temporary access key.").types(AWS).live(),
];

/// The source of a sink's credentials.
#[derive(Clone, Debug, PartialEq)]
pub enum SinkAuth {
    OAuth2(Box<OAuth2Config>),
    TokenFile(PathBuf),
    Token(Secret),
    Aws(Box<AwsConfig>),
    Google(Box<GoogleConfig>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct AwsConfig {
    pub region: String,
    pub service: String,
    /// The access key, its secret and a possibly empty session token. `None` uses the node's.
    pub keys: Option<[Secret; 3]>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct GoogleConfig {
    /// The audience of an ID token. `None` requests an access token for Pub/Sub.
    pub audience: Option<String>,
    /// `None` uses the metadata server.
    pub account: Option<ServiceAccount>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ServiceAccount {
    pub email: String,
    pub private_key: Secret,
    pub token_url: SinkUrl,
}

/// The client credentials grant.
#[derive(Clone, Debug, PartialEq)]
pub struct OAuth2Config {
    pub token_url: SinkUrl,
    pub client_id: String,
    pub client_secret: Secret,
    /// `client_auth: body`.
    pub sends_secret_in_body: bool,
    /// The optional form fields that are set.
    pub fields: Vec<(&'static str, String)>,
    pub uses_sink_tls: bool,
}

impl SinkAuth {
    pub fn read(sink: &Reader<'_>) -> Option<SinkAuth> {
        let r = sink.at("auth");
        if !r.present() || r.values.faulty(&r.path) {
            return None;
        }
        if (sink.pairs("headers").iter()).any(|(name, _)| name == "authorization") {
            let why = "cannot be combined with an Authorization entry in headers";
            r.fault("", Fault::Rule(why.into()));
        }
        let url = sink.text("url");
        match read_type(&r, &["oauth2", "token_file", "aws_sigv4", "google"])?.as_str() {
            "oauth2" => Some(SinkAuth::OAuth2(Box::new(OAuth2Config::read(&r, sink)?))),
            "aws_sigv4" => Some(SinkAuth::Aws(Box::new(AwsConfig::read(
                &r,
                &url,
                r.text("service"),
            )))),
            "google" => {
                let origin = text::parse_url(&url).ok()?.origin();
                GoogleConfig::read(&r, Some(r.text_or("audience", || origin)))
            }
            _ => Some(SinkAuth::TokenFile(r.text("path").into())),
        }
    }

    pub fn token_url(&self) -> Option<&SinkUrl> {
        match self {
            SinkAuth::OAuth2(config) => Some(&config.token_url),
            SinkAuth::Google(config) => Some(&config.account.as_ref()?.token_url),
            SinkAuth::TokenFile(_) | SinkAuth::Token(_) | SinkAuth::Aws(_) => None,
        }
    }

    pub fn secrets(&self) -> Vec<&Secret> {
        match self {
            SinkAuth::OAuth2(config) => vec![&config.client_secret],
            SinkAuth::TokenFile(_) => Vec::new(),
            SinkAuth::Token(token) => vec![token],
            SinkAuth::Aws(config) => config.keys.iter().flatten().collect(),
            SinkAuth::Google(config) => config.account.iter().map(|a| &a.private_key).collect(),
        }
    }

    /// Whether the credentials come from the node's environment, files or metadata server.
    pub fn uses_node_identity(&self) -> bool {
        match self {
            SinkAuth::OAuth2(_) | SinkAuth::Token(_) => false,
            SinkAuth::TokenFile(_) => true,
            SinkAuth::Aws(config) => config.keys.is_none(),
            SinkAuth::Google(config) => config.account.is_none(),
        }
    }
}

fn is_own_key(name: &str) -> bool {
    KEYS.iter().any(|key| key.name() == name)
}

/// Reports the keys of this file in the `auth` of a JetStream sink.
pub(crate) fn refuse_keys(r: &Reader<'_>) {
    if !r.values.faulty(&r.path) {
        for name in r.names().iter().filter(|name| is_own_key(name)) {
            r.fault(name, Fault::Rule("is a key of HTTP sinks only".into()));
        }
    }
}

/// Reads `auth.type`, which must be among `allowed`, and reports the keys of JetStream.
pub(crate) fn read_type(r: &Reader<'_>, allowed: &[&str]) -> Option<String> {
    if r.values.faulty(&r.path) {
        return None;
    }
    let (kind, list) = (r.text("type"), allowed.join(", "));
    let is_known = |name: &str| is_own_key(name) || (name, &*kind) == ("credentials", "google");
    for name in r.names().iter().filter(|name| !is_known(name)) {
        r.fault(name, Fault::Rule("is a key of JetStream sinks only".into()));
    }
    let fault = match kind.as_str() {
        known if allowed.contains(&known) => return Some(kind),
        "" => Fault::Missing(format!(": one of {list}")),
        _ => Fault::Rule(format!("must be one of {list} for this sink type")),
    };
    r.fault("type", fault);
    None
}

impl AwsConfig {
    /// Reads the region and the keys for requests to `url`.
    pub fn read(r: &Reader<'_>, url: &str, service: String) -> AwsConfig {
        let region = r.text_or("region", || region_of(url).unwrap_or_default().into());
        if region.is_empty() && !url.is_empty() && !r.values.faulty(&r.at("region").path) {
            r.fault(
                "region",
                Fault::Missing(": the URL does not name a region".into()),
            );
        }
        let keys = match ["access_key_id", "secret_access_key", "session_token"]
            .map(|key| r.secret(key))
        {
            [Some(id), Some(secret), token] => {
                Some([id, secret, token.unwrap_or_else(|| "".into())])
            }
            [None, None, None] => None,
            _ => {
                let why = "access_key_id and secret_access_key must be set together";
                r.fault("access_key_id", Fault::Rule(why.into()));
                None
            }
        };
        AwsConfig {
            region,
            service,
            keys,
        }
    }
}

/// The region in a host name of AWS, such as `sqs.eu-west-1.amazonaws.com`.
fn region_of(url: &str) -> Option<&str> {
    let host = url.split(['/', ':']).nth(3)?;
    let domains = [".amazonaws.com", ".amazonaws.com.cn", ".on.aws", ".api.aws"];
    let labels = domains
        .iter()
        .find_map(|domain| host.strip_suffix(domain))?;
    labels
        .rsplit('.')
        .find(|label| label.find('-') == Some(2) && label.ends_with(char::is_numeric))
}

impl GoogleConfig {
    pub fn read(r: &Reader<'_>, audience: Option<String>) -> Option<SinkAuth> {
        let account = r
            .secret("credentials")
            .map(|json| ServiceAccount::parse(&json));
        if account == Some(None) {
            let why = "must be the contents of a service account's JSON key, such as \"${file:/path/key.json}\"";
            r.fault("credentials", Fault::Secret(why));
            return None;
        }
        Some(SinkAuth::Google(Box::new(GoogleConfig {
            audience,
            account: account.flatten(),
        })))
    }
}

impl ServiceAccount {
    fn parse(json: &Secret) -> Option<ServiceAccount> {
        let key: serde_json::Value = serde_json::from_slice(json.expose()).ok()?;
        let account = ServiceAccount {
            email: key["client_email"].as_str()?.into(),
            private_key: key["private_key"].as_str()?.into(),
            token_url: text::parse_url(key["token_uri"].as_str()?).ok()?,
        };
        super::backfill::private_key(&account.private_key).map(|_| account)
    }
}

impl OAuth2Config {
    fn read(r: &Reader<'_>, sink: &Reader<'_>) -> Option<OAuth2Config> {
        let token_url = text::parse_url(&r.text("token_url")).ok()?;
        if token_url.path_and_query.parse::<http::Uri>().is_err() {
            r.fault(
                "token_url",
                Fault::Rule("has an invalid path or query".into()),
            );
        }
        let has_same_host =
            text::parse_url(&sink.text("url")).is_ok_and(|url| url.host == token_url.host);
        let fields = [
            ("scope", r.texts("scope").map(|scopes| scopes.join(" "))),
            ("audience", r.text_opt("audience")),
            ("resource", r.text_opt("resource")),
        ];
        Some(OAuth2Config {
            token_url,
            client_id: r.text("client_id"),
            client_secret: r.secret("client_secret")?,
            sends_secret_in_body: r.text_or("client_auth", || "basic".into()) == "body",
            fields: (fields.into_iter())
                .filter_map(|(name, value)| Some((name, value?)))
                .collect(),
            uses_sink_tls: r.boolean_or("use_sink_tls", has_same_host),
        })
    }
}
