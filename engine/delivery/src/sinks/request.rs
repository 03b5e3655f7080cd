//! Builds the HTTP request that delivers a hook.
//!
//! Without `transform`, the body is sent unchanged, with the provider's content type and encoding. The `x-ankusa-*` headers
//! identify the hook. The provider's headers are forwarded according to the source's rule, and the sink's own
//! `headers` override them.
//!
//! If the sink signs requests, this node sets `webhook-id`, `webhook-timestamp` and `webhook-signature`. The
//! provider's headers of these names are dropped, as are their `svix-*` equivalents, which some libraries
//! read first.
//!
//! Does no I/O. Runs on a shard core, in the delivery's task.

use std::io::Write as _;

use ankusa_config::traces::span_id;
use ankusa_config::{Compat, Secret};
use ankusa_net::client::{FixedHeaders, Headers};
use ankusa_routing::dedupe::write_idempotency_key;
use ankusa_syntax::encodings::{self, ACCEPT_ENCODING};
use ankusa_syntax::{hops, may_be_set, same_name};
use ankusa_wal::hook::Verification;

use super::Delivery;
use super::forward::ForwardRule;
use super::origin::Origin;
use super::shaping::Additions;

/// The `User-Agent` to send if the provider sent none.
pub(super) const AGENT: &str = concat!("ankusa/", env!("CARGO_PKG_VERSION"));

const SIGNED: [&str; 3] = ["webhook-id", "webhook-timestamp", "webhook-signature"];
/// The older names of the signature headers.
const SIGNED_TWINS: [&str; 3] = ["svix-id", "svix-timestamp", "svix-signature"];

/// The configured headers that a sink adds to every request.
pub(crate) struct OwnHeaders {
    /// In lower case.
    names: Vec<String>,
    lines: FixedHeaders,
    /// Without the headers that this node sets when it signs.
    signed_lines: FixedHeaders,
}

impl OwnHeaders {
    /// Parses the configured headers. Returns `None` if one is invalid or reserved (see [`may_be_set`]).
    /// Of several with one name, the last is sent.
    pub(super) fn new(headers: &[(String, Secret)]) -> Option<OwnHeaders> {
        let names: Vec<_> = headers.iter().map(|h| h.0.to_ascii_lowercase()).collect();
        let mut is_valid = names.iter().all(|name| may_be_set(name.as_bytes()));
        let mut encode = |left_out: &[&str]| {
            FixedHeaders::new(|out| {
                for (at, (name, (_, value))) in names.iter().zip(headers).enumerate() {
                    if !names[at + 1..].contains(name) && !left_out.contains(&name.as_str()) {
                        is_valid &= out.forward(name.as_bytes(), value.expose());
                    }
                }
            })
        };
        let (lines, signed_lines) = (encode(&[]), encode(&SIGNED));
        is_valid.then_some(OwnHeaders {
            names,
            lines,
            signed_lines,
        })
    }

    /// The headers that an AWS signature must cover.
    pub(super) fn for_aws(&self) -> impl Iterator<Item = (&str, &str)> {
        let lines = self.lines.iter().filter(|(name, _)| is_for_aws(name));
        lines.filter_map(|(name, value)| str::from_utf8(name).ok().zip(str::from_utf8(value).ok()))
    }

    fn has(&self, name: &str) -> bool {
        self.names.iter().any(|own| own == name)
    }
}

fn is_for_aws(name: &[u8]) -> bool {
    name.get(..6)
        .is_some_and(|start| same_name(start, b"x-amz-"))
}

/// The inputs of a delivery's headers.
pub(super) struct RequestHead<'a> {
    pub(super) delivery: &'a Delivery<'a>,
    pub(super) added: Additions<'a>,
    pub(super) forward: &'a ForwardRule,
    pub(super) own: &'a OwnHeaders,
    /// The hook's id as text.
    pub(super) id: &'a [u8; 36],
    pub(super) sha256: &'a [u8; 32],
    /// Empty if the sink does not sign.
    pub(super) signature: &'a [u8],
    pub(super) timestamp_s: u64,
}

impl RequestHead<'_> {
    pub(super) fn write(&self, out: &mut Headers<'_>) {
        let (hook, own) = (&self.delivery.hook, self.own);
        let is_signed = !self.signature.is_empty();
        let mut has_agent = own.has("user-agent");
        for (name, value) in self.forward.select(hook.headers()) {
            let is = |other: &str| same_name(name, other.as_bytes());
            if self.forward.trace.is_some() && (is("traceparent") || is("tracestate")) {
                continue;
            }
            let shadowed =
                is_signed && (SIGNED.iter().any(|s| is(s)) || SIGNED_TWINS.iter().any(|s| is(s)));
            // The provider must not add parameters to a request that carries the sink's AWS signature.
            let overruled = own.names.iter().any(|own| is(own))
                || self.added.hides(name)
                || (self.added.aws.is_some() && is_for_aws(name));
            if is("content-type") || shadowed || overruled {
                continue;
            }
            if is(ACCEPT_ENCODING) {
                out.forward(name, &encodings::readable(value));
            } else if out.forward(name, value) {
                has_agent |= name.eq_ignore_ascii_case(b"user-agent");
            }
        }
        for (name, value) in self.added.headers().filter(|(name, _)| !own.has(name)) {
            has_agent |= out.forward(name.as_bytes(), value) && name == "user-agent";
        }
        if !own.has("content-type") {
            let content_type = match hook.content_type {
                b"" => b"application/octet-stream",
                given => given,
            };
            out.add("content-type", content_type);
        }
        if !has_agent {
            out.add("user-agent", AGENT.as_bytes());
        }
        out.extend(if is_signed {
            &own.signed_lines
        } else {
            &own.lines
        });
        if let Some(authorization) = self.added.authorization {
            out.add("authorization", authorization);
        }
        let mut origin = Origin::of(hook, &self.forward.prefix);
        origin.query.take_if(|_| self.forward.withholds_query);
        self.write_identity(out, &origin);
        write_origin(out, &origin);
        if hook.method != b"POST" {
            out.add("x-ankusa-method", hook.method);
        }
        if let Some((sampler, sink)) = &self.forward.trace
            && !own.has("traceparent")
            && !self.added.hides(b"traceparent")
        {
            let trace = u128::from_be_bytes(hook.id.0);
            let span = span_id(hook.id, sink.as_bytes(), self.added.attempt as u16);
            let flags = u8::from(sampler.includes(hook.id));
            out.add_with("traceparent", |value| {
                let _ = write!(value, "00-{trace:032x}-{span:016x}-{flags:02x}");
            });
        }
        if is_signed {
            out.add(SIGNED[0], self.id);
            out.add_number(SIGNED[1], self.timestamp_s);
            out.add(SIGNED[2], self.signature);
        }
    }

    /// Writes the headers that identify the hook, and its verification result.
    fn write_identity(&self, out: &mut Headers<'_>, origin: &Origin<'_>) {
        let hook = &self.delivery.hook;
        out.add("x-ankusa-id", self.id);
        out.add("x-ankusa-source", hook.source);
        if !hook.tenant.is_empty() {
            out.add("x-ankusa-tenant", hook.tenant);
        }
        out.add_with("x-ankusa-idempotency-key", |value| {
            write_idempotency_key(value, hook.tenant, hook.source, hook.dedupe_key, hook.id);
        });
        if let Some(key) = hook.dedupe_key {
            out.add("x-ankusa-dedupe-key", key);
        }
        if let Some(event_type) = self.added.event_type {
            out.add("x-ankusa-event-type", event_type.as_bytes());
        }
        if let Some(replay) = self.delivery.replay_id {
            out.add("x-ankusa-replay-id", replay.as_bytes());
        }
        if self.added.attempt > 0 {
            out.add_number("x-ankusa-attempt", self.added.attempt.into());
        }
        out.add_number(hops::HEADER, u64::from(hops::of(hook.headers())) + 1);
        out.add_number("x-ankusa-received-at", hook.received_at_ms);
        out.add(
            "x-ankusa-body-sha256",
            ankusa_wal::ids::hex_pairs(self.sha256).as_flattened(),
        );
        let verification = match hook.verification {
            _ if self.forward.compat == Compat::Reference => origin.verification,
            Verification::None => "none",
            Verification::Verified => "verified",
            Verification::Flagged => "flagged",
        };
        out.add("x-ankusa-verification", verification.as_bytes());
        if origin.is_flagged {
            out.add("x-ankusa-verification-flagged", b"true");
        }
    }
}

/// Writes the path, query and client address of the provider's request.
fn write_origin(out: &mut Headers<'_>, origin: &Origin<'_>) {
    out.add("x-ankusa-path", origin.path);
    if let Some(sub_path) = origin.sub_path {
        out.add("x-ankusa-sub-path", sub_path);
    }
    if let Some(query) = origin.query {
        out.add("x-ankusa-query", query);
    }
    out.add_with("x-ankusa-client-ip", |value| match origin.client_ip {
        std::net::IpAddr::V4(ip) => ankusa_syntax::write_ipv4(ip, value),
        ip => drop(write!(value, "{ip}")),
    });
}
