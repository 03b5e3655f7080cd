//! Builds a test hook. `ankusa send` posts it to the ingest port of this host, and the admin route
//! `test-hooks` hands it to the pipeline. Blocking.

pub mod transport;

use std::io;
use std::net::SocketAddr;

use ankusa_config::endpoint::METHODS;
use ankusa_config::resolved::Source;
use ankusa_config::routing::{RoutingConfig, TypePart, is_event_type};
use ankusa_config::{Config, DedupeKeyFrom, SourceConfig, VerifyConfig, providers};
use ankusa_delivery::signing::{self, Draft, FORM_TYPE, SignError, Signer};
use ankusa_routing::dedupe::{DedupeKey, KeyPlan};
use ankusa_syntax::template::Field;
use ankusa_syntax::{JsonPath, Lookup, TEST_AGENT, TEST_FIELD, target};
use serde_json::{Value, json};

use self::transport::local_address;

const DEFAULT_TYPE: &str = "ankusa.test";

/// What the user has chosen for a test hook.
pub struct Options {
    /// The body, in place of a small test event.
    pub data: Option<Vec<u8>>,
    /// The event id.
    pub key: Option<String>,
    /// The event type. Without it, a source with `event_type` gets `ankusa.test`, unless the request has a type.
    pub event_type: Option<String>,
    /// Further headers, as [`header`] parses them.
    pub headers: Vec<(String, String)>,
}

/// The response of the ingest port to a test hook.
#[derive(Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "TestHook")]
#[serde(default)]
pub struct Sent {
    /// True if the status is 2xx and the hook was not put in quarantine.
    pub accepted: bool,
    /// The tenant that owns the source.
    pub tenant: String,
    /// The HTTP status of the response.
    pub status: u16,
    /// The hook id. Null if the response has none.
    pub id: Option<String>,
    /// The dedupe key of the test hook. Null if it has none.
    pub dedupe_key: Option<String>,
    /// The body of the response.
    pub response: String,
    /// Whether the hook lacks the provider's signature, because the caller is not an admin.
    pub unsigned: bool,
}

/// A complete request to a source.
pub struct Prepared {
    /// The address of the ingest port.
    pub to: SocketAddr,
    /// The head, followed by the body.
    pub request: Vec<u8>,
    /// The length of the body at the end of `request`.
    pub body_bytes: usize,
    /// The dedupe key that the node will extract. For a batch, it is the key of the first element.
    pub dedupe_key: Option<DedupeKey>,
}

impl Sent {
    /// Interprets the status and the body of the response to a test hook.
    pub fn new(
        source: &SourceConfig,
        key: Option<DedupeKey>,
        status: u16,
        response: String,
    ) -> Sent {
        let parsed: Value = serde_json::from_str(&response).unwrap_or_default();
        Sent {
            accepted: (200..300).contains(&status) && parsed["status"] != "quarantined",
            tenant: source.tenant.clone(),
            status,
            id: parsed["id"].as_str().map(String::from),
            dedupe_key: key.map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()),
            response,
            unsigned: false,
        }
    }
}

/// Why a test hook cannot be built or sent. The messages name the options of `ankusa send`.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The request cannot be composed or signed as the source requires.
    #[error(transparent)]
    Sign(#[from] SignError),
    /// An event type was given, but the source reads none.
    #[error("--type needs a source with an event_type setting")]
    NoEventType,
    /// The event type is empty, is too long, or has a control character.
    #[error("--type must have 1 to 200 bytes and no control character")]
    InvalidType,
    /// An event type was given together with a batch whose elements carry their own.
    #[error("--type cannot change a batch; write the types into the elements of --data")]
    TypeInBatch,
    /// A key was given, but the source does not deduplicate.
    #[error("--key needs a source with a dedupe setting")]
    NoDedupe,
    /// A key and a body were given, but the source's key is the hash of the body.
    #[error("this source's dedupe key is the hash of the body; use either --key or --data")]
    KeyIsBody,
    /// A key was given together with a batch, whose elements carry their own.
    #[error("--key cannot change a batch; write the keys into the elements of --data")]
    KeyInBatch,
    /// The header with this name has an invalid value.
    #[error("the value of the header {0} contains a control character")]
    Header(String),
    /// The exchange with the ingest port at this address failed.
    #[error("cannot send to the node at {0}: {1}")]
    Transport(SocketAddr, io::Error),
}

/// Builds a signed test hook, posts it to the ingest port of this host, and waits for the response.
pub fn send(config: &Config, source: &Source, args: &Options) -> Result<Sent, SendError> {
    let hook = prepare(config, source, args, true)?;
    let (status, response) = transport::send(config, hook.to, &hook.request)
        .map_err(|error| SendError::Transport(hook.to, error))?;
    Ok(Sent::new(source, hook.dedupe_key, status, response))
}

/// Builds the request of a test hook. Unless `is_signed`, nothing in it is derived from the source's secret.
pub fn prepare(
    config: &Config,
    source: &Source,
    args: &Options,
    is_signed: bool,
) -> Result<Prepared, SendError> {
    let to = local_address(config.http.ip, config.http.port);
    let path = source.path(&config.http);
    let now = jiff::Timestamp::now();
    let event_id = args
        .key
        .clone()
        .unwrap_or_else(|| format!("test_{:x}", now.as_nanosecond()));
    let split = source.routing().and_then(|routing| routing.split.as_ref());
    if split.is_some() && args.key.is_some() && args.data.is_some() {
        return Err(SendError::KeyInBatch);
    }
    let types = source
        .routing()
        .map_or_else(Vec::new, |routing| type_fields(routing));
    match &args.event_type {
        Some(_) if types.is_empty() => return Err(SendError::NoEventType),
        Some(event) if !is_event_type(event) => return Err(SendError::InvalidType),
        Some(_)
            if split.is_some() && args.data.is_some() && types.iter().any(Field::is_in_body) =>
        {
            return Err(SendError::TypeInBatch);
        }
        _ => {}
    }
    let (of_element, of_envelope): (&[Field], &[Field]) =
        match split.is_some_and(|split| split.keeps_envelope) {
            true => (&[], &types[..]),
            false => (&types[..], &[]),
        };
    // The sample of a provider's preset is a whole body, so it cannot serve as an element of a batch.
    let sample = providers::about(&source.as_written().sender, "body").filter(|_| split.is_none());
    let mut draft = compose(
        source,
        args,
        &event_id,
        &default_event(sample, &event_id, now),
        of_element,
    )?;
    let array = split.and_then(|split| split.paths.iter().find(|path| path.has_events));
    if let Some(array) = array.filter(|_| args.data.is_none()) {
        let batch = json!([serde_json::from_slice::<Value>(&draft.body).unwrap_or_default()]);
        let wrap = |inner: Value, name: &String| match name.as_str() {
            ankusa_syntax::WILDCARD | "0" => json!([inner]),
            _ => json!({ name: inner }),
        };
        draft.body = array
            .segments
            .iter()
            .rfold(batch, wrap)
            .to_string()
            .into_bytes()
            .into();
    }
    set_type(&mut draft, of_envelope, args)?;
    let host = draft
        .headers
        .entry("host".into())
        .or_insert_with(|| to.to_string());
    let public_url = source.public_url.clone();
    let url = public_url.unwrap_or_else(|| format!("https://{host}{path}"));
    let methods = source.as_written().methods.as_deref();
    let method = METHODS
        .into_iter()
        .find(|method| methods.is_none_or(|all| all.contains(method)))
        .unwrap_or("POST");
    if method == "GET" && draft.is_form() {
        draft.query = target::received(&std::mem::take(&mut draft.body));
    }
    if let VerifyConfig::Custom(custom) = &source.verify
        && let Some(array) = custom
            .for_each
            .as_ref()
            .filter(|array| draft.span(array).is_none())
    {
        draft.set_json(array, b"[{}]")?;
    }
    let secrets = source.verify.shared_secrets();
    if secrets.is_empty() && source.verify != VerifyConfig::None {
        return Err(SignError::NoSecret.into());
    }
    let of_scheme = signing::header_names(&source.verify);
    for (name, sample) in providers::sample_headers(&source.as_written().sender) {
        if is_signed || !of_scheme.iter().any(|own| own == name) {
            let value = fill(sample, &event_id, now);
            draft.headers.entry(name.into()).or_insert(value);
        }
    }
    let schemes = signing::Schemes::of(&source.verify);
    let signer = Signer {
        schemes: schemes.as_ref(),
        body_hmac: None,
        keys: secrets.get(..1).unwrap_or_default(),
        method,
        url: &url,
        now_ms: now.as_millisecond() as u64,
        filler: &event_id,
        host: None,
        hasher: None,
    };
    if is_signed {
        futures_lite::future::block_on(signer.sign(&source.verify, &mut draft))?;
    }
    if let Some((name, _)) = draft
        .headers
        .iter()
        .find(|(_, value)| http::HeaderValue::from_bytes(value.as_bytes()).is_err())
    {
        return Err(SendError::Header(name.clone()));
    }
    let target = target::join(&path, "", &draft.query);
    let request = transport::encode(method, &target, &draft.headers, &draft.body);
    let body_bytes = draft.body.len();
    if let Some(split) = split {
        let body = std::mem::take(&mut draft.body).into_owned().into();
        let elements = futures_lite::future::block_on(ankusa_routing::split(
            split,
            &body,
            ankusa_routing::SplitLimits::REQUEST.for_large_batch(false),
            ankusa_routing::never_yield,
        ));
        draft.body = elements
            .map(|all| all[0].body.to_vec())
            .unwrap_or_default()
            .into();
    }
    Ok(Prepared {
        to,
        request,
        body_bytes,
        dedupe_key: dedupe_key(source, &draft),
    })
}

/// Replaces the placeholders in a preset's sample.
fn fill(sample: &str, event_id: &str, now: jiff::Timestamp) -> String {
    sample
        .replace("{time}", &format!("{now:.0}"))
        .replace("{time_s}", &now.as_second().to_string())
        .replace("{time_ms}", &now.as_millisecond().to_string())
        .replace("{id}", event_id)
}

fn default_event(sample: Option<&str>, event_id: &str, now: jiff::Timestamp) -> Value {
    let quoted = Value::from(event_id).to_string();
    let text = fill(sample.unwrap_or("{}"), &quoted[1..quoted.len() - 1], now);
    let mut event: Value = serde_json::from_str(&text).unwrap_or_default();
    assert!(event.is_object(), "a preset's body is a JSON object");
    event[TEST_FIELD] = event_id.into();
    event
}

/// Builds the unsigned request. A body from the user is changed only for `--key` and `--type`.
fn compose(
    source: &SourceConfig,
    args: &Options,
    event_id: &str,
    event: &Value,
    types: &[Field],
) -> Result<Draft<'static>, SendError> {
    let key_fields = source
        .dedupe
        .as_ref()
        .map(|dedupe| key_fields(&dedupe.key))
        .unwrap_or_default();
    let expects_form = signing::expects_form(&source.verify)
        || key_fields
            .iter()
            .chain(types)
            .any(|field| matches!(field, Field::Form(_)));
    let mut draft = Draft {
        body: std::borrow::Cow::Owned(match &args.data {
            Some(data) => data.clone(),
            None if expects_form => form_urlencoded::Serializer::new(String::new())
                .append_pair(TEST_FIELD, event_id)
                .finish()
                .into(),
            None => event.to_string().into(),
        }),
        ..Draft::default()
    };
    let content_type = if expects_form && draft.json().is_err() {
        FORM_TYPE
    } else {
        "application/json"
    };
    draft
        .headers
        .insert("content-type".into(), content_type.into());
    draft.headers.insert("user-agent".into(), TEST_AGENT.into());
    draft.headers.extend(args.headers.iter().cloned());
    set_type(&mut draft, types, args)?;
    if args.key.is_some() {
        match key_fields
            .iter()
            .find(|field| args.event_type.is_none() || !types.contains(field))
        {
            Some(field) => draft.set(field, event_id)?,
            None if source.dedupe.is_none() => return Err(SendError::NoDedupe),
            None if args.data.is_some() => return Err(SendError::KeyIsBody),
            // The source's dedupe key is the hash of the body. The test event contains the value of `--key`, so no
            // field has to be set.
            None => {}
        }
    }
    for field in key_fields
        .iter()
        .filter(|field| args.data.is_none() || !field.is_in_body())
    {
        draft.set_if_absent(field, event_id)?;
    }
    Ok(draft)
}

/// The key that the node extracts from the request.
fn dedupe_key(source: &SourceConfig, draft: &Draft<'_>) -> Option<DedupeKey> {
    let plan = KeyPlan::build(&source.dedupe.as_ref()?.key).ok()?;
    plan.run(
        |name| Lookup::from(draft.headers.get(name).map(String::as_bytes)),
        &draft.body,
    )
}

/// Parses `NAME: VALUE`.
pub fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once(':').ok_or("expected NAME: VALUE")?;
    match http::HeaderName::try_from(name)
        .map_err(|_| "invalid header name")?
        .as_str()
    {
        "content-length" | "transfer-encoding" | "connection" | "expect" => {
            Err("this header cannot be set")
        }
        name => Ok((name.into(), value.trim().into())),
    }
}

/// The fields from which a source takes its dedupe key.
fn key_fields(from: &DedupeKeyFrom) -> Vec<Field> {
    let field = match from {
        DedupeKeyFrom::GitHub => Field::parse("header:x-github-delivery"),
        DedupeKeyFrom::StandardWebhooks => Field::parse("header:webhook-id"),
        DedupeKeyFrom::Shopify => Field::parse("header:x-shopify-event-id"),
        DedupeKeyFrom::Stripe => Field::parse("json:id"),
        DedupeKeyFrom::BodySha256 { .. } => None,
        DedupeKeyFrom::Adyen => {
            Field::parse("json:notificationItems.0.NotificationRequestItem.pspReference")
        }
        DedupeKeyFrom::Header(name) => Some(Field::Header(name.to_ascii_lowercase())),
        DedupeKeyFrom::Json(names) => JsonPath::new(names).ok().map(Field::Json),
        DedupeKeyFrom::Form(name) => Some(Field::Form(name.clone())),
        DedupeKeyFrom::Parts(parts) => return parts.iter().flat_map(key_fields).collect(),
    };
    field.into_iter().collect()
}

/// The fields from which a source takes its event type.
fn type_fields(routing: &RoutingConfig) -> Vec<Field> {
    let fields = routing.event_type.iter().filter_map(|part| match part {
        TypePart::Header(name) => Some(Field::Header(name.to_ascii_lowercase())),
        TypePart::Json(names, _) => JsonPath::new(names).ok().map(Field::Json),
        TypePart::Form(name) => Some(Field::Form(name.clone())),
    });
    fields.collect()
}

/// Writes the event type into `fields`. If there are several fields, the type is divided among them at its dots.
/// Without `--type`, a request that has no type gets `DEFAULT_TYPE`, because a hook without a type would pass every
/// `events` filter.
fn set_type(draft: &mut Draft<'_>, fields: &[Field], args: &Options) -> Result<(), SignError> {
    if args.event_type.is_none()
        && fields
            .first()
            .is_some_and(|first| draft.get(first).is_some())
    {
        return Ok(());
    }
    let parts = args
        .event_type
        .as_deref()
        .unwrap_or(DEFAULT_TYPE)
        .splitn(fields.len(), '.');
    for (field, part) in fields.iter().zip(parts) {
        if args.event_type.is_some() || args.data.is_none() || !field.is_in_body() {
            draft.set(field, part)?;
        }
    }
    Ok(())
}
