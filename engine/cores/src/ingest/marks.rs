//! Tells a stray request from one that may be a provider's. Only requests that are not accepted are examined.
//!
//! A mark is something that the source expects in every hook: a signature or credential, the dedupe key or the
//! event type. Its value is not checked. A stray request has none.
//!
//! The distinction keeps scanners from raising alarms: a refused request with a mark may be a missed event, and a
//! stray one is not. A request's *head* is its request line and its headers. Runs on the request's core.

use ankusa_config::VerifyConfig;
use ankusa_config::routing::TypePart;
use ankusa_config::scheme::Proof;
use ankusa_net::server::{Head, Request};
use ankusa_routing::dedupe::KeyPlan;
use ankusa_syntax::template::Field;
use ankusa_syntax::{JsonPath, is_signature_name};

use super::fields::{Fields, parameter};
use super::sources::{Route, Source, SourceTable};
use super::verify::index::CredentialIndex;

/// A larger body is not parsed only to find the fields of an event.
const EVENT_BYTES_MAX: usize = 32 << 10;

/// Who has sent a request, as far as the node can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Verified,
    /// The request has a mark but is not verified. It is from the provider, or from someone who imitates it.
    Marked,
    Stray,
}

impl Origin {
    fn marked_if(is_marked: bool) -> Origin {
        if is_marked {
            Origin::Marked
        } else {
            Origin::Stray
        }
    }
}

/// The marks of one source.
pub(super) struct Marks {
    /// The fields of which a single one marks a request.
    any: Vec<Field>,
    /// The body fields that have the dedupe key and the event type. Names such as `id` are common, so these fields
    /// mark a request only if it has all of them.
    of_event: Vec<Field>,
    /// Whether a genuine hook can lack every mark in its head, so that only the body shows whether it is stray.
    needs_body: bool,
}

impl Marks {
    fn of(source: &Source) -> Marks {
        let verify = &source.endpoint.config.verify;
        let credential = source.verifier.credential_header().map(String::from);
        let headers = verify.signature_headers().into_iter().chain(credential);
        let mut any = Vec::from_iter(headers.map(Field::Header));
        if let VerifyConfig::Custom(custom) = verify {
            any.extend(custom.for_each.clone().map(Field::Json));
            any.extend(
                custom
                    .schemes()
                    .iter()
                    .flat_map(|own| own.signature_from.clone()),
            );
            if let Proof::Token(field) = &custom.proof {
                any.push(field.clone());
            }
        }
        let mut of_event = source
            .dedupe
            .as_ref()
            .map_or(Vec::new(), |(plan, _)| key_fields(plan));
        let type_parts = source.routing().into_iter().flat_map(|own| &own.event_type);
        of_event.extend(type_parts.filter_map(|part| match part {
            TypePart::Header(name) => Some(Field::Header(name.to_ascii_lowercase())),
            TypePart::Json(path, _) => JsonPath::parse(&path.join(".")).ok().map(Field::Json),
            TypePart::Form(name) => Some(Field::Form(name.clone())),
        }));
        any.extend(of_event.extract_if(.., |field| !field.is_in_body()));
        Marks {
            needs_body: !source.signs_in_headers() && any.iter().all(Field::is_in_body),
            any,
            of_event,
        }
    }
}

fn key_fields(plan: &KeyPlan) -> Vec<Field> {
    let header = |name: &str| Field::Header(name.into());
    match plan {
        KeyPlan::Header(name) => vec![header(name)],
        KeyPlan::GitHub | KeyPlan::Adyen | KeyPlan::BodySha256 | KeyPlan::BodySha256Except(_) => {
            Vec::new()
        }
        KeyPlan::StandardWebhooks => vec![header("webhook-id"), header("svix-id")],
        KeyPlan::Shopify => vec![header("x-shopify-topic")],
        KeyPlan::Json(path) => vec![Field::Json(path.clone())],
        KeyPlan::Form(name) => vec![Field::Form(name.to_string())],
        KeyPlan::Parts(parts) => parts.iter().flat_map(key_fields).collect(),
    }
}

impl Source {
    fn marks(&self) -> &Marks {
        self.marks.get_or_init(|| Marks::of(self))
    }

    /// The values of the headers that have the dedupe key or the event type of a source with Basic credentials.
    pub(super) fn event_headers<'a>(&self, head: &Head<'a>) -> Vec<&'a [u8]> {
        let value = |field: &Field| match field {
            Field::Header(name) if !name.eq_ignore_ascii_case("authorization") => head.header(name),
            _ => None,
        };
        self.marks().any.iter().filter_map(value).collect()
    }

    pub(super) fn expects_no_mark(&self) -> bool {
        let marks = self.marks();
        marks.needs_body && marks.any.is_empty() && marks.of_event.is_empty()
    }

    /// Whether the head of a request shows if it is stray.
    pub fn marks_heads(&self) -> bool {
        !self.marks().needs_body
    }

    /// Whether the head has a mark of this source. The signature header of any provider counts, because the source
    /// may be configured for the wrong one.
    fn has_mark_in(&self, head: &Head<'_>) -> bool {
        is_signed(head)
            || self.marks().any.iter().any(|field| match field {
                Field::Header(name) => head.header(name).is_some(),
                Field::Query(name) => parameter(head.target(), name).is_some(),
                Field::Form(_) | Field::Json(_) => false,
            })
    }

    /// Classifies a request whose body is not read. It is marked if its head has a mark. A request whose method can
    /// carry a hook is also marked if only its body could show the marks, or if the source accepts this client
    /// without verification.
    pub(super) fn origin_of_head(&self, head: &Head<'_>) -> Origin {
        let may_be_hook = has_body(head) || self.endpoint.accepts(head.method());
        let needs_no_mark = !self.marks_heads() || self.trusts(head.peer().ip());
        Origin::marked_if(may_be_hook && needs_no_mark || self.has_mark_in(head))
    }

    /// Classifies a complete request that has not passed verification.
    pub(super) fn origin_of(&self, request: &Request) -> Origin {
        let marks = self.marks();
        let fields = Fields::new(request);
        if self.trusts(request.peer.ip()) || self.has_mark_in(&fields.head) {
            return Origin::Marked;
        }
        if request.body.len() > EVENT_BYTES_MAX {
            return Origin::marked_if(marks.needs_body);
        }
        let is_event = match marks.of_event.is_empty() {
            // Any body can be a hook of a source that expects no mark.
            true => marks.needs_body && marks.any.is_empty() && !request.body.is_empty(),
            false => marks.of_event.iter().all(|field| fields.body_has(field)),
        };
        Origin::marked_if(is_event || marks.any.iter().any(|field| fields.body_has(field)))
    }
}

impl SourceTable {
    /// Classifies a request whose path no source has. Returns `None` if it does not even look like a hook.
    pub(super) fn origin_of_misdirected(&self, head: &Head<'_>, route: &Route) -> Option<Origin> {
        let mut segments = head.path().rsplit(|byte| *byte == b'/');
        let last = segments.find(|segment| !segment.is_empty());
        let sources = || self.all.iter();
        let is_path_of_hook = matches!(route, Route::UnknownSource)
            || sources().any(|source| Some(&*source.name) == last);
        if is_path_of_hook && head.method() == b"POST" {
            return Some(Origin::marked_if(
                is_signed(head) || sources().any(|source| source.has_mark_in(head)),
            ));
        }
        let index = || {
            let mut index = CredentialIndex::default();
            sources().for_each(|source| index.add(&source.endpoint.config.verify));
            index
        };
        // An unknown credential is no mark here, because scanners try passwords at every path. A signature header
        // counts only with a method that has a body or a path that looks like a source's, because some crawlers sign
        // their GET requests.
        let is_marked = (matches!(route, Route::UnknownSource) || has_body(head))
            && is_signed(head)
            || self.credentials.get_or_init(index).has_credential_in(head);
        is_marked.then_some(Origin::Marked)
    }
}

fn has_body(head: &Head<'_>) -> bool {
    matches!(head.method(), b"POST" | b"PUT" | b"PATCH")
}

/// Whether the request is a HEAD, an OPTIONS or a GET without a query. Those carry no event, and usually come from
/// an uptime monitor or a browser.
pub(super) fn is_probe(head: &Head<'_>) -> bool {
    match head.method() {
        b"HEAD" | b"OPTIONS" => true,
        b"GET" => !head.target().contains(&b'?'),
        _ => false,
    }
}

/// Whether a request has a header in which providers send a signature. The value is not checked.
pub(super) fn is_signed(head: &Head<'_>) -> bool {
    head.headers()
        .any(|(name, _)| is_signature_name(name) || name.eq_ignore_ascii_case(b"x-gitlab-token"))
}
