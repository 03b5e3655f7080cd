//! The HTTP behavior of one source, prepared for the request path: methods, body limit, public URL,
//! stored target and success response.
//!
//! Built per core at boot and on reload.
//!
//! The *target* is a request's path with its query, and a *sub-path* is the part of the path after the source's own.
//! A *handshake* is a request with which a provider validates the endpoint.

use std::borrow::Cow;
use std::net::IpAddr;
use std::rc::Rc;

use ankusa_config::resolved::Source;
use ankusa_config::scheme::Proof;
use ankusa_config::{Config, SourceConfig, VerifyConfig};
use ankusa_limits::Site;
use ankusa_net::server::{Body, Head, HeaderValue, Request, Response};
use ankusa_syntax::document;
use ankusa_syntax::response_template::ResponsePart;
use ankusa_syntax::template::Field;
use bytes::Bytes;

use super::certificates::Certificates;
use super::echo;
use super::fields::without_parameter;
use super::success::Template;
use super::verify::key_set::KeySet;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

pub(super) struct Endpoint {
    pub config: SourceConfig,
    pub certificates: Rc<Certificates>,
    pub key_set: KeySet,
    /// Set if the body of the success response has placeholders.
    pub template: Option<Template>,
    /// Limits how often this core logs a 413 for the source.
    pub too_large_log: Site,
    /// The source's path with the tenant, and without it.
    paths: [String; 2],
    /// The largest body that the verifier can parse. `u64::MAX` means that the verifier does not parse the body.
    pub parsed_bytes_max: u64,
}

impl Endpoint {
    pub(super) fn new(
        config: &Config,
        source: &Source,
        certificates: &Rc<Certificates>,
    ) -> Endpoint {
        let (prefix, name) = (config.http.prefix.trim_end_matches('/'), &source.name);
        let mut own = SourceConfig::clone(source);
        own.max_body_bytes = config.own_body_bytes(&own);
        own.keeps_in_outage = config.keeps_in_outage(&own);
        Endpoint {
            template: own.response.as_ref().and_then(Template::of),
            config: own,
            certificates: Rc::clone(certificates),
            key_set: KeySet::default(),
            too_large_log: Site::new(),
            paths: [
                format!("{prefix}/{}/{name}", source.tenant),
                format!("{prefix}/{name}"),
            ],
            parsed_bytes_max: match &source.verify {
                VerifyConfig::Custom(custom) if custom.parses_json() => document::BYTES_MAX as u64,
                VerifyConfig::Custom(custom) if custom.parses_body() => config.form_bytes_max(),
                _ => u64::MAX,
            },
        }
    }

    /// The body limit, given that of the node.
    pub(super) fn body_bytes_max(&self, node_limit: u64) -> u64 {
        self.config
            .max_body_bytes
            .unwrap_or(node_limit)
            .min(self.parsed_bytes_max)
    }

    /// Whether `allow_from` admits this client.
    pub(super) fn allows(&self, client: IpAddr) -> bool {
        let blocks = self.config.allow_from.as_ref();
        blocks.is_none_or(|blocks| {
            blocks
                .iter()
                .any(|block| block.contains(&client.to_canonical()))
        })
    }

    pub(super) fn has_empty_401(&self) -> bool {
        self.config
            .response
            .as_ref()
            .is_some_and(|own| own.empty_401)
    }

    pub(super) fn has_handshake(&self, method: &[u8]) -> bool {
        self.config
            .handshakes
            .iter()
            .any(|handshake| handshake.method.as_bytes() == method)
    }

    /// Whether a request with this method can be a hook.
    pub(super) fn accepts(&self, method: &[u8]) -> bool {
        match &self.config.methods {
            None => method == b"POST",
            Some(methods) => methods.iter().any(|own| own.as_bytes() == method),
        }
    }

    /// Adds the `Allow` header.
    pub(super) fn with_allow(&self, response: Response) -> Response {
        let Some(methods) = &self.config.methods else {
            return response.header("Allow", HeaderValue::Static(self.default_allow()));
        };
        let others = ["POST", "GET", "OPTIONS"]
            .into_iter()
            .filter(|own| self.has_handshake(own.as_bytes()) && !methods.contains(own));
        let all = Vec::from_iter(methods.iter().copied().chain(["HEAD"]).chain(others));
        match all.join(", ").parse() {
            Ok(value) => response.owned_header(http::header::ALLOW, value),
            Err(_) => response,
        }
    }

    fn default_allow(&self) -> &'static str {
        match (self.has_handshake(b"GET"), self.has_handshake(b"OPTIONS")) {
            (false, false) => "POST, HEAD",
            (true, false) => "POST, HEAD, GET",
            (false, true) => "POST, HEAD, OPTIONS",
            (true, true) => "POST, HEAD, GET, OPTIONS",
        }
    }

    /// The path and query to store: as received, but without the parameter that holds the token.
    pub(super) fn stored_target<'a>(&self, target: &'a [u8]) -> Cow<'a, [u8]> {
        if let VerifyConfig::Custom(custom) = &self.config.verify
            && let Proof::Token(Field::Query(name)) = &custom.proof
        {
            return without_parameter(target, name).into();
        }
        target.into()
    }

    /// For a request without a body, such as a GET, returns the bytes that replace the body in its dedupe key: the
    /// query, as a form, and then the method and the path. Returns `None` for a POST, and if there is a body or no
    /// query.
    pub(super) fn query_as_body(&self, request: &Request) -> Option<Vec<u8>> {
        if !request.body.is_empty() || request.head().method() == b"POST" {
            return None;
        }
        let (head, stored) = (request.head(), self.stored_target(request.head().target()));
        let (path, query) = super::fields::split(&stored, b'?');
        (!query.is_empty())
            .then(|| [query, b"&", head.method(), hex::encode(path).as_bytes()].concat())
    }

    /// Applies the source's `response` settings to the standard success response. `filled` is the response body with
    /// its placeholders replaced, if it has any.
    pub(super) fn success(&self, standard: Response, filled: Option<Bytes>) -> Response {
        let response = match filled {
            Some(body) => echo::without_sniffing(self.configured(standard, &body)),
            None => self.configured(standard, b""),
        };
        match self.accepts(b"GET") {
            // If a cache answered a repeated GET, the provider would get a 2xx for a hook that the node never saw.
            true => response.header("Cache-Control", HeaderValue::Static("no-store")),
            false => response,
        }
    }

    fn configured(&self, standard: Response, filled: &[u8]) -> Response {
        let Some(own) = &self.config.response else {
            return standard;
        };
        let (body, default_type) = match own.body.as_deref() {
            _ if own.status == 204 => (&b""[..], ""),
            Some([ResponsePart::Literal(body)]) => (body.as_bytes(), PLAIN_TEXT),
            Some(_) => (filled, PLAIN_TEXT),
            None => (standard.body(), "application/json"),
        };
        let response = Response::new(own.status, Body::Bytes(Bytes::copy_from_slice(body)))
            .content_type(default_type);
        match own.content_type.as_deref().map(http::HeaderValue::from_str) {
            Some(Ok(value)) => response.owned_header(http::header::CONTENT_TYPE, value),
            _ => response,
        }
    }

    /// The part of `path` after the source's own, or `None` for another path. A single slash counts as no sub-path.
    pub(super) fn sub_path<'a>(&self, path: &'a str) -> Option<&'a str> {
        let mut rests = self
            .paths
            .iter()
            .filter_map(|own| path.strip_prefix(own.as_str()));
        let rest = rests.find(|rest| rest.is_empty() || rest.starts_with('/'))?;
        Some(if rest == "/" { "" } else { rest })
    }

    /// The spellings of the request's URL that the provider may have signed, the likeliest first.
    /// Twilio signs it with or without the port; HubSpot first decodes some escapes of the query.
    pub(super) fn signed_urls(&self, head: &Head<'_>) -> Vec<String> {
        let path = String::from_utf8_lossy(head.path());
        let query = String::from_utf8_lossy(&head.target()[head.path().len()..]);
        let url = match (&self.config.public_url, self.sub_path(&path)) {
            (Some(url), None | Some("")) => url.clone(),
            (Some(url), Some(below)) => format!("{}{below}", url.trim_end_matches('/')),
            (None, _) => {
                let host = String::from_utf8_lossy(head.header("host").unwrap_or_default());
                format!("https://{host}{path}")
            }
        };
        let decode =
            |query: String, c: char| query.replace(&format!("%{:02X}", c as u8), &c.to_string());
        let decoded = ":/?@!$'()*,;".chars().fold(query.to_string(), decode);
        let mut urls = vec![format!("{url}{query}"), format!("{url}{decoded}")];
        urls.dedup();
        urls.extend(toggle_port(&url).map(|url| format!("{url}{query}")));
        urls
    }
}

/// Removes the port from a URL that has one; otherwise adds the default port.
fn toggle_port(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Some(match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => format!("{scheme}://{host}{path}"),
        _ if scheme == "http" => format!("{scheme}://{authority}:80{path}"),
        _ => format!("{scheme}://{authority}:443{path}"),
    })
}
