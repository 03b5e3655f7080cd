//! The settings that give an existing handler the request that the provider would have sent it.

use ankusa_config::{Secret, parse_url, providers};
use base64::prelude::*;

use super::file::{Lines, quoted};
use super::{Destination, SourceArgs};

/// Stands for the URL of the handler, which `--to pull` does not name.
const LISTEN_URL: &str = "http://127.0.0.1:8080/hooks";

/// A URL as it was registered with a provider.
#[derive(Clone, Debug)]
pub(super) struct HandlerUrl {
    /// Without the user, the password and the fragment.
    pub(super) url: String,
    pub(super) authorization: Option<Secret>,
}

impl HandlerUrl {
    pub(super) fn parse(text: &str) -> Result<HandlerUrl, &'static str> {
        let (scheme, rest) = text.split_once("://").ok_or("it has no scheme")?;
        // Twilio takes its connection settings from the fragment.
        let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
        if fragment.contains('@') {
            return Err("a # in the password must be written as %23");
        }
        let authority = &rest[..rest.find(['/', '?']).unwrap_or(rest.len())];
        let user = authority.rsplit_once('@').map(|(user, _)| user);
        let url = format!(
            "{scheme}://{}",
            &rest[user.map_or(0, |user| user.len() + 1)..]
        );
        parse_url(&url)?;
        let authorization = user.map(|user| {
            let mut pair = Vec::from_iter(percent_encoding::percent_decode_str(user));
            if !user.contains(':') {
                pair.push(b':');
            }
            Secret::from(format!("Basic {}", BASE64_STANDARD.encode(pair)).as_str())
        });
        Ok(HandlerUrl { url, authorization })
    }

    /// The headers that a proxy at this URL sends to its handler.
    pub(super) fn proxy_headers(&self) -> Vec<(&'static str, String)> {
        let Ok(url) = parse_url(&self.url) else {
            return Vec::new();
        };
        let scheme = if url.https { "https" } else { "http" };
        vec![
            ("Host", url.authority()),
            ("X-Forwarded-Host", url.authority()),
            ("X-Forwarded-Proto", scheme.into()),
        ]
    }
}

/// The `signed_url` of a pull sink that needs one.
pub(super) fn listen_url(args: &SourceArgs) -> Option<&'static str> {
    let is_pull = matches!(args.to, Some(Destination::Pull));
    (is_pull && args.sign_as.is_some() && providers::signs_url(args.provider()))
        .then_some(LISTEN_URL)
}

/// Whether the provider sends a token that the node cannot create.
fn has_foreign_token(args: &SourceArgs) -> bool {
    args.is_signed()
        && providers::token_header(args.provider()).is_some()
        && !providers::parameters(args.provider()).contains(&"secret")
}

pub(super) fn write_sink(lines: &mut Lines, args: &SourceArgs) {
    if args.sign_as.is_some() && has_foreign_token(args) {
        lines.fixed(
            "        forward: [method, sub_path, query, credentials] # stores the provider's token",
        );
    } else if args.sign_as.is_some() {
        lines.fixed("        forward: [method, sub_path, query] # as the provider sent them");
    } else if has_foreign_token(args) {
        lines.add(
            "        # forward: [query, credentials]",
            "stores the provider's token and passes it on",
        );
    }
    let public = args.handler_public_url.as_ref();
    let signed_url = public
        .filter(|_| args.sign_as.is_some())
        .map(|public| public.url.as_str());
    if let Some(url) = signed_url.or(listen_url(args)) {
        lines.add(
            &format!("        signed_url: {}", quoted(url)),
            "the URL that your handler verifies",
        );
    }
    let is_set_by_signing = args.sign_as.is_some()
        && (args.sender.uses_authorization()
            || providers::token_header(args.provider()) == Some("authorization"));
    let Some(Destination::Http(handler)) = &args.to else {
        return;
    };
    let mut headers = public.map_or_else(Vec::new, HandlerUrl::proxy_headers);
    let authorization = [handler]
        .into_iter()
        .chain(public)
        .find_map(|url| url.authorization.as_ref());
    if let Some(value) = authorization.filter(|_| !is_set_by_signing) {
        headers.push(("Authorization", value.expose_str().into()));
    }
    if !headers.is_empty() {
        lines.fixed("        headers: # as your handler gets them today");
    }
    for (name, value) in headers {
        lines.add(&format!("          {name}: {}", quoted(&value)), "");
    }
}

/// What the user may have to change in the file.
pub(super) fn notes(args: &SourceArgs) -> &'static str {
    if listen_url(args).is_some() {
        "\nThis provider signs the URL. Set signed_url in the file, and --forward-to, to your handler's URL.\n"
    } else if args.forwards_signature() && args.sender.verify.is_none() {
        "\nThe node cannot sign as this provider, so it forwards the original signature. If your handler checks\nits age, it will reject late retries.\n"
    } else if has_foreign_token(args) {
        "\nIf your handler checks the provider's token, enable the line `forward` in the file. The token can\nexpire before a retry.\n"
    } else {
        ""
    }
}
