//! Tells a stray request from one that may be a provider's. Only requests that are not accepted are examined.
//!
//! A mark is something that the source expects in every hook: a signature or credential, the dedupe key or the
//! event type. Its value is not checked. A stray request has none.

use ankusa_net::server::{Head, Request};

use super::fields::{Fields, has_parameter};
use super::sources::Source;
use super::traffic::is_signed;
use crate::config::VerifyConfig;
use crate::config::dedupe_key::BODY_SHA256_KEY;
use crate::config::routing::TypePart;
use crate::config::scheme::Proof;
use crate::dedupe::KeyPlan;
use crate::syntax::JsonPath;
use crate::syntax::template::Field;

/// A larger body is not parsed only to find the fields of an event.
const EVENT_BYTES_MAX: usize = 32 << 10;

/// The marks of one source.
pub(super) struct Marks {
    /// Each of these is enough.
    any: Vec<Field>,
    /// The key and the type in the body. Names such as `id` are common, so these count only together.
    of_event: Vec<Field>,
    /// Whether a hook can have a head without a mark.
    needs_body: bool,
}

impl Marks {
    fn of(source: &Source) -> Marks {
        let verify = &source.endpoint.verify;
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
        KeyPlan::Headers(names) => {
            let names = names.iter().filter(|name| ***name != *BODY_SHA256_KEY);
            names.map(|name| header(name)).collect()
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

    /// Whether the head of a request shows if it is stray.
    pub(crate) fn marks_heads(&self) -> bool {
        !self.marks().needs_body
    }

    /// The signature of any provider counts, because the source may name the wrong one.
    pub(super) fn has_mark_in(&self, head: &Head<'_>) -> bool {
        is_signed(head)
            || self.marks().any.iter().any(|field| match field {
                Field::Header(name) => head.header(name).is_some(),
                Field::Query(name) => has_parameter(head.target(), name),
                Field::Form(_) | Field::Json(_) => false,
            })
    }

    /// For a request whose body is not read.
    pub(super) fn is_stray_head(&self, head: &Head<'_>) -> bool {
        self.marks_heads() && !self.trusts(head.peer().ip()) && !self.has_mark_in(head)
    }

    /// For a request that is refused for its method or its HTTP syntax. Browsers and scanners try every URL, so a method
    /// without a body needs a mark even if the source expects none in the head.
    pub(super) fn is_stray_invalid(&self, head: &Head<'_>) -> bool {
        match head.method() {
            b"POST" | b"PUT" | b"PATCH" => self.is_stray_head(head),
            _ => !self.has_mark_in(head),
        }
    }

    pub(super) fn is_stray(&self, request: &Request) -> bool {
        let marks = self.marks();
        let fields = Fields::new(request);
        if self.trusts(request.peer.ip()) || self.has_mark_in(&fields.head) {
            return false;
        }
        if request.body.len() > EVENT_BYTES_MAX {
            return !marks.needs_body;
        }
        let is_event = match marks.of_event.is_empty() {
            // Any body can be a hook of a source that expects no mark.
            true => marks.needs_body && marks.any.is_empty() && !request.body.is_empty(),
            false => marks.of_event.iter().all(|field| fields.body_has(field)),
        };
        !is_event && !marks.any.iter().any(|field| fields.body_has(field))
    }
}
