//! Applies `forward`, `path_from`, `query_from`, `headers_from` and `sign_as` to one attempt.
//!
//! The result depends only on the stored hook, the settings and the time, so a retry, a replay and a
//! recovered hook are treated alike. Does no I/O.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::routing::RoutingConfig;
use ankusa_config::sink_request::{EXPRESSION_KEYS, RequestRules};
use ankusa_config::{REDACTED, Secret, SinkKind, SinkMethod, VerifyConfig, resolved};
use ankusa_routing::dedupe::HashedKeys;
use ankusa_routing::{Request, RoutingError};
use ankusa_runtime::hasher::Hasher;
use ankusa_syntax::expression::{Value, to_json};
use ankusa_syntax::template::{Field, listed_headers};
use ankusa_syntax::{
    BATCH_CONTEXT, BATCH_ID, BATCH_SINGLE, CLOUD_EVENT, CLOUD_EVENT_BATCH, CREDENTIAL, JsonPath,
    WILDCARD, may_be_set, same_name, target,
};
use ankusa_wal::hook::Verification;
use ankusa_wal::{Envelope, Host};
use minijinja::value::ValueKind;

use super::ForwardRule;
use super::origin::Origin;
use crate::signing::{self, Draft, SignError, Signer};

/// The limit on the result of each expression. Common servers accept no longer line.
const RESULT_BYTES_MAX: usize = 8 << 10;

/// Why a hook has no request. It becomes a dead letter.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    #[error(transparent)]
    Transform(#[from] RoutingError),
    #[error("{0}: {1}")]
    Expression(&'static str, RoutingError),
    #[error(
        "path_from: a segment is missing or empty, has a control character, or is not a string or a number"
    )]
    Segment,
    #[error("the path has a segment . or .., which could lead out of the sink's URL")]
    DotSegment,
    #[error("query_from: the result is not a map of strings, numbers or lists of them")]
    Query,
    #[error("headers_from: the value of {0} has a control character, or is a list or a map")]
    Header(String),
    #[error("{0}: the result exceeds 8 KiB")]
    TooLong(&'static str),
    #[error("sign_as: {0}")]
    Sign(#[from] SignError),
}

#[derive(Debug, thiserror::Error)]
#[error("the query is not forwarded")]
struct DroppedQuery;

pub(super) struct Rewriter {
    rules: Arc<RequestRules>,
    routing: Option<Arc<RoutingConfig>>,
    forward: ForwardRule,
    verify: VerifyConfig,
    schemes: Option<signing::Schemes>,
    signed_fields: Vec<Field>,
    keys: Option<Vec<Secret>>,
    /// The headers that the source's scheme reads, if the sink signs in it.
    scheme_headers: Vec<String>,
    /// The header that lists further signed headers.
    header_list: Option<String>,
    /// The names in `headers`.
    fixed_headers: Vec<String>,
    /// Empty unless the sink is adopted or signs a URL.
    proxy_headers: Vec<(&'static str, Option<String>)>,
    is_redacted: bool,
    counts: Arc<ankusa_config::counts::SourceCounts>,
    /// Of the sink in its source.
    index: usize,
    signed_url: String,
    method: &'static str,
    /// From `headers`.
    content_type: Option<String>,
    has_transform: bool,
}

/// The changes to the request of one attempt.
pub(super) struct Rewritten<'a> {
    rewriter: &'a Rewriter,
    pub(super) method: &'a str,
    /// Both are encoded, and are added to the URL with [`target::join`].
    pub(super) path: String,
    pub(super) query: String,
    /// By lower-case name.
    pub(super) headers: BTreeMap<String, String>,
    content_type: String,
    body: Cow<'a, [u8]>,
}

impl Rewritten<'_> {
    pub(super) fn apply<'a>(&'a self, hook: &mut Envelope<'a>) {
        (hook.content_type, hook.body) = (self.content_type.as_bytes(), &self.body[..]);
    }

    /// Whether the provider's header of this name is dropped. That includes a header whose expression has no value.
    pub(super) fn hides(&self, name: &[u8]) -> bool {
        let rewriter = self.rewriter;
        let is = |own: &str| same_name(own.as_bytes(), name);
        rewriter.rules.header_names.iter().any(|own| is(own))
            || rewriter.scheme_headers.iter().any(|own| is(own))
            || self.headers.keys().any(|own| is(own))
            || rewriter.proxy_headers.iter().any(|(own, _)| is(own))
    }

    pub(super) fn signs_as_provider(&self) -> bool {
        self.rewriter.keys.is_some()
    }
}

impl Rewriter {
    pub(super) fn new(sink: &resolved::Sink<'_>, forward: &ForwardRule) -> Option<Box<Rewriter>> {
        let (rules, verify) = (sink.config.request.clone()?, sink.source.verify.clone());
        let http = match &sink.config.kind {
            SinkKind::Http(http) => Some(http),
            _ => None,
        };
        let url = http.map(|http| &http.url);
        let query = url.map_or("", |url| target::split(&url.path_and_query).1);
        let signed_url = rules.signed_url.as_ref().or(url);
        let mut headers = http.into_iter().flat_map(|http| &http.headers);
        // A header that `forward_headers` lists is passed on unchanged.
        let describes_url = (sink.config.handler.is_adopted
            || (rules.provider_keys.is_some() && verify.signs_url()))
            && sink.source.forward_headers.is_none();
        Some(Box::new(Rewriter {
            schemes: signing::Schemes::of(&verify),
            signed_fields: signing::fields(&verify),
            header_list: signing::header_list(&verify),
            fixed_headers: Vec::from_iter(
                headers.clone().map(|(name, _)| name.to_ascii_lowercase()),
            ),
            proxy_headers: signed_url
                .filter(|_| describes_url)
                .map_or_else(Vec::new, super::proxy_headers::for_url),
            is_redacted: false,
            counts: Arc::clone(&sink.source.counts),
            index: sink.index,
            routing: sink.routing.map(|(routing, _)| Arc::clone(routing)),
            forward: forward.clone(),
            keys: rules.provider_keys.clone(),
            scheme_headers: rules
                .provider_keys
                .as_ref()
                .map_or_else(Vec::new, |_| signing::header_names(&verify)),
            signed_url: signed_url.map_or_else(String::new, |url| {
                url.origin() + &target::join(&url.path_and_query, "", query)
            }),
            method: match http.map(|http| http.method) {
                Some(SinkMethod::Put) => "PUT",
                Some(SinkMethod::Patch) => "PATCH",
                _ => "POST",
            },
            content_type: headers
                .find(|(name, _)| name.eq_ignore_ascii_case("content-type"))
                .map(|(_, value)| value.expose_str().into()),
            has_transform: sink
                .routing
                .is_some_and(|(routing, index)| routing.sinks[index].transform.is_some()),
            rules,
            verify,
        }))
    }

    /// Replaces the secrets, so that a preview reveals neither a token nor a valid signature.
    pub(super) fn redacted(mut self: Box<Self>) -> Box<Self> {
        self.keys = self.keys.take().map(|_| vec![Secret::from(REDACTED)]);
        self.is_redacted = true;
        self
    }

    /// `stored` is the hook before `transform`, and `hook` after it. Yields to `host`, if there is one.
    pub(super) async fn rewrite<'a>(
        &'a self,
        [stored, hook]: [Envelope<'a>; 2],
        event: Option<&str>,
        hashed: Option<&HashedKeys>,
        hasher: Option<&Rc<Hasher>>,
        host: Option<&dyn Host>,
    ) -> Result<Rewritten<'a>, RewriteError> {
        let (rules, origin) = (&*self.rules, Origin::of(&stored, &self.forward.prefix));
        let is_visible = |name: &[u8]| name == BATCH_CONTEXT || self.forward.forwards(name);
        let request = Request::stored(&stored).showing(&is_visible).on(host);
        let values = request
            .evaluate_rules(rules, self.routing.as_deref(), event, || {
                signing::pause(host)
            })
            .await;
        let [path, query, headers] =
            values.map_err(|(key, error)| RewriteError::Expression(key, error))?;
        let mut path = path.map_or(Ok(String::new()), |path| self.path(&path))?;
        let (query, names) = query.map_or(Ok(Default::default()), |query| query_of(&query))?;
        let headers = headers.map_or(Ok(BTreeMap::new()), |headers| self.headers(&headers))?;
        let sizes = [
            path.len(),
            query.len(),
            headers.values().map(String::len).sum(),
        ];
        if let Some(at) = sizes.iter().position(|bytes| *bytes > RESULT_BYTES_MAX) {
            return Err(RewriteError::TooLong(EXPRESSION_KEYS[at]));
        }
        if let Some(sub_path) = origin.sub_path.filter(|_| rules.forwards_sub_path) {
            path = target::join(&path, &target::received(sub_path), "");
        }
        if !path.is_empty() && target::may_leave(&path) {
            return Err(RewriteError::DotSegment);
        }
        let received = Draft {
            query: target::received(origin.query.unwrap_or_default()),
            ..Draft::default()
        };
        let mut draft = Draft {
            headers,
            query,
            body: hook.body.into(),
        };
        if rules.forwards_query {
            let others = target::without(&received.query, &names).join("&");
            draft.query = target::merge(&draft.query, &others);
        }
        self.add_received_headers(&stored, &mut draft);
        let content_type = || {
            self.content_type
                .clone()
                .unwrap_or_else(|| lossy(hook.content_type))
        };
        draft
            .headers
            .entry("content-type".into())
            .or_insert_with(content_type);
        let method = match str::from_utf8(stored.method) {
            // Servers ignore the body of a GET.
            Ok("GET") if self.has_transform => self.method,
            Ok(method) if rules.forwards_method => method,
            _ => self.method,
        };
        // IMPORTANT: the handler takes this signature as proof that the provider has sent the hook.
        if let Some(keys) = self
            .keys
            .as_ref()
            .filter(|_| stored.verification == Verification::Verified)
        {
            self.restore(&stored, &received, &mut draft)?;
            let hashed = hashed.filter(|_| std::ptr::eq(stored.body, &*draft.body));
            let signer = Signer {
                schemes: self.schemes.as_ref(),
                keys,
                body_hmac: hashed.and_then(|hashed| self.verified_hmac(&stored, hashed)),
                method,
                url: &target::join(&self.signed_url, &path, ""),
                now_ms: host.map_or(stored.received_at_ms, |host| host.wall_ms()),
                filler: &stored.id.to_string(),
                host,
                hasher,
            };
            signer.sign(&self.verify, &mut draft).await?;
            draft.headers.retain(|name, _| may_be_set(name.as_bytes()));
            if let Some(host) = host.filter(|_| self.drops_query(&received, &draft)) {
                self.counts.sinks[self.index]
                    .dropped_queries
                    .add(host.wall_ms(), &DroppedQuery);
            }
        }
        Ok(Rewritten {
            rewriter: self,
            method,
            path,
            query: draft.query,
            content_type: draft.headers.remove("content-type").unwrap_or_default(),
            headers: draft.headers,
            body: draft.body,
        })
    }

    /// The signature of the stored body, if this shard has verified it with the sink's secret. The stored hook
    /// alone does not show that, because the secret may have changed.
    fn verified_hmac(&self, stored: &Envelope<'_>, hashed: &HashedKeys) -> Option<[u8; 32]> {
        let key = self.rules.signature_key.as_ref()?.expose();
        hashed.contains(stored.id, key).then_some(())?;
        let mut headers = stored.headers();
        let (_, value) =
            headers.find(|(name, _)| name.eq_ignore_ascii_case(b"x-hub-signature-256"))?;
        ankusa_syntax::decode_hex(value.strip_prefix(b"sha256=")?.try_into().ok()?)
    }

    /// Whether a parameter is left out although the sink does not choose its own with `query_from`.
    fn drops_query(&self, received: &Draft<'_>, draft: &Draft<'_>) -> bool {
        if received.query.is_empty() || self.rules.expressions[1].is_some() {
            return false;
        }
        let sent = target::merge(target::split(&self.signed_url).1, &draft.query);
        !target::without(&received.query, &sent).is_empty()
    }

    /// Adds the credentials and the corrected proxy headers, unless `headers_from` has set them.
    fn add_received_headers(&self, stored: &Envelope<'_>, draft: &mut Draft<'_>) {
        for (name, value) in &self.proxy_headers {
            if let Some(value) = value
                && stored
                    .headers()
                    .any(|(own, _)| same_name(own, name.as_bytes()))
            {
                draft
                    .headers
                    .entry((*name).into())
                    .or_insert_with(|| value.clone());
            }
        }
        if !self.rules.forwards_credentials {
            return;
        }
        for (_, line) in stored.headers().filter(|(name, _)| *name == CREDENTIAL) {
            if let Some((name, value)) = String::from_utf8_lossy(line).split_once(':') {
                let value = if self.is_redacted {
                    REDACTED
                } else {
                    value.trim()
                };
                draft
                    .headers
                    .entry(name.to_ascii_lowercase())
                    .or_insert_with(|| value.into());
            }
        }
    }

    /// Adds what the provider's library needs from the original request, even if the sink does not forward it.
    fn restore(
        &self,
        stored: &Envelope<'_>,
        received: &Draft<'_>,
        draft: &mut Draft<'_>,
    ) -> Result<(), SignError> {
        let header = |wanted: &[u8]| {
            stored
                .headers()
                .find(|(name, _)| name.eq_ignore_ascii_case(wanted))
                .map(|(_, value)| value)
        };
        let is_element = header(BATCH_ID).is_some();
        let list = self
            .header_list
            .as_ref()
            .and_then(|name| header(name.as_bytes()));
        let mut listed = listed_headers(&String::from_utf8_lossy(list.unwrap_or_default()));
        listed.retain(|name| {
            self.forward.forwards(name.as_bytes()) && !self.fixed_headers.contains(name)
        });
        for name in self.scheme_headers.iter().chain(&listed) {
            // Handlers deduplicate by the message ID, which all elements of a batch share.
            let is_shared = is_element && matches!(name.as_str(), "webhook-id" | "svix-id");
            if let Some(value) = header(name.as_bytes()).filter(|_| !is_shared) {
                draft
                    .headers
                    .entry(name.clone())
                    .or_insert_with(|| lossy(value.trim_ascii()));
            }
        }
        for field in &self.signed_fields {
            if let Field::Query(_) = field
                && let Some(value) = received.get(field)
            {
                draft.set_if_absent(field, &value)?;
            }
        }
        if is_element
            && !self.has_transform
            && header(BATCH_SINGLE).is_none()
            && let Some(batch) = self.batch_of(draft, header(BATCH_CONTEXT))
        {
            draft.body = batch.into();
            if draft.headers["content-type"] == CLOUD_EVENT {
                draft
                    .headers
                    .insert("content-type".into(), CLOUD_EVENT_BATCH.into());
            }
        }
        Ok(())
    }

    /// A batch with only this element, because the provider's library cannot parse a bare one.
    fn batch_of(&self, element: &Draft<'_>, context: Option<&[u8]>) -> Option<Vec<u8>> {
        let split = self
            .routing
            .as_ref()?
            .split
            .as_ref()
            .filter(|split| !split.keeps_envelope || context.is_some())?;
        let array = [&b"["[..], &element.body[..], &b"]"[..]].concat();
        split
            .paths
            .iter()
            .filter(|path| path.has_events)
            .find_map(|path| {
                let names = Vec::from_iter(
                    path.segments
                        .iter()
                        .map(|name| if name == WILDCARD { "0" } else { name.as_str() }),
                );
                if names.is_empty() {
                    return Some(array.clone());
                }
                let (path, mut batch) = (
                    JsonPath::new(&names).ok()?,
                    Draft {
                        body: context.unwrap_or(b"null").into(),
                        ..Draft::default()
                    },
                );
                if context.is_some() {
                    batch.span(&path)?;
                }
                batch.set_json(&path, &array).ok()?;
                Some(batch.body.into_owned())
            })
    }

    /// Each item of a list is one segment. A string is divided at its slashes.
    fn path(&self, value: &Value) -> Result<String, RewriteError> {
        let segments: Option<Vec<String>> = match value.kind() {
            ValueKind::Seq => value
                .try_iter()
                .into_iter()
                .flatten()
                .map(|item| scalar(&item))
                .collect(),
            _ => scalar(value).map(|text| {
                text.strip_prefix('/')
                    .unwrap_or(&text)
                    .splitn(RESULT_BYTES_MAX, '/')
                    .map(String::from)
                    .collect()
            }),
        };
        let segments = segments.ok_or(RewriteError::Segment)?;
        // An empty field must not turn the path of an item into that of its collection, so a final slash must be written.
        let written = self.rules.expressions[0]
            .as_ref()
            .map_or("", |own| own.text())
            .trim_end_matches([']', ' ', '\n']);
        let has_slash = ["/\"", "/'", "\"\"", "''"]
            .iter()
            .any(|end| written.ends_with(end));
        let encode = |(at, segment): (usize, &String)| {
            let is_missing = segment.is_empty() && !(has_slash && at + 1 == segments.len());
            match is_missing || segment.contains(char::is_control) {
                true => Err(RewriteError::Segment),
                false => Ok(format!("/{}", target::component(segment))),
            }
        };
        segments.iter().enumerate().map(encode).collect()
    }

    fn headers(&self, map: &Value) -> Result<BTreeMap<String, String>, RewriteError> {
        let mut headers = BTreeMap::new();
        for name in &self.rules.header_names {
            let value = map.get_attr(name).unwrap_or_default();
            if !is_absent(&value) {
                let text = scalar(&value).filter(|text| !text.contains(char::is_control));
                let text = text.ok_or_else(|| RewriteError::Header(name.clone()))?;
                headers.insert(name.to_ascii_lowercase(), text.trim().into());
            }
        }
        Ok(headers)
    }
}

/// The encoded parameters, and a query with all names, including those without a value.
fn query_of(map: &Value) -> Result<(String, String), RewriteError> {
    let members = map
        .as_object()
        .filter(|_| map.kind() == ValueKind::Map)
        .and_then(|map| map.try_iter_pairs());
    let encode = |value: &Value| {
        scalar(value)
            .map(|text| target::component(&text))
            .ok_or(RewriteError::Query)
    };
    let (mut query, mut names) = (String::new(), Vec::new());
    for (name, value) in members.ok_or(RewriteError::Query)? {
        let name = encode(&name)?;
        let values = match value.kind() {
            ValueKind::Seq => value.try_iter().into_iter().flatten().collect(),
            _ => vec![value],
        };
        for value in values.iter().filter(|value| !is_absent(value)) {
            if query.len() > RESULT_BYTES_MAX {
                return Err(RewriteError::TooLong("query_from"));
            }
            query += &format!("{name}={}&", encode(value)?);
        }
        names.push(name);
    }
    query.pop();
    Ok((query, names.join("&")))
}

/// The strict conversion is much faster, so it is tried first.
fn lossy(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into(), String::from)
}

fn is_absent(value: &Value) -> bool {
    value.is_undefined() || value.is_none()
}

/// A string, a number or a Boolean as text.
fn scalar(value: &Value) -> Option<String> {
    match value.kind() {
        ValueKind::String => value.as_str().map(String::from),
        ValueKind::Seq | ValueKind::Map | ValueKind::Undefined | ValueKind::None => None,
        _ => to_json(value).ok(),
    }
}
