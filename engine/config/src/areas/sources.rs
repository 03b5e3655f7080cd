//! `sources.<name>`: one endpoint for a provider, with its verification, deduplication and sinks.

use std::sync::Arc;

use ankusa_wal::state::ATTEMPTS_MAX;
use ipnet::IpNet;

use super::backfill::BackfillConfig;
use super::dedupe_key::UrlRule;
use super::delivery::TlsCache;
use super::dispatch::{DispatchConfig, RetryConfig};
use super::endpoint::{Handshake, SuccessResponse};
use super::reply::ReplyRule;
use super::routing::RoutingConfig;
use super::sink_request::RequestRules;
use super::sinks::SinkConfig;
use super::verify::VerifyConfig;
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;
use crate::{providers, text};

/// The action for a request that fails verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnVerifyFailure {
    /// 401; nothing is stored.
    #[default]
    Reject,
    /// 202; the hook is kept in quarantine.
    Quarantine,
    /// Accepted and flagged, without a dedupe key.
    AcceptFlag,
}

/// Where a hook's dedupe key is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DedupeKeyFrom {
    /// `x-github-delivery` and `x-github-hook-id`.
    GitHub,
    /// `webhook-id`, else `svix-id`.
    StandardWebhooks,
    /// `x-shopify-topic`, `x-shopify-event-id` and `x-shopify-webhook-id`.
    Shopify,
    /// `id` of the JSON body.
    Stripe,
    /// The header of this name, lower case. A name that starts with a colon is reserved for a key
    /// that is computed from the body; pass it to `KeyPlan::build` unchanged.
    Header(String),
    /// This path into the JSON body, one entry per path component.
    Json(Vec<String>),
    /// This field of a URL-encoded form body.
    Form(String),
    /// Several values joined into one key. A part cannot itself have parts.
    Parts(Vec<DedupeKeyFrom>),
    /// The SHA-256 of the body.
    BodySha256 {
        /// The paths of the values that are left out.
        except: Vec<String>,
    },
    /// The fields that identify an event of Adyen.
    Adyen,
}

/// The action while the fleet's Redis is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFleetDown {
    /// Respond with 503.
    Refuse,
    /// Deduplicate with this node's keys only.
    Node,
}

/// `sources.<name>.dedupe`.
#[derive(Clone, Debug, PartialEq)]
pub struct SourceDedupeConfig {
    /// Where the key is found.
    pub key: DedupeKeyFrom,
    /// How long a key is remembered, in seconds.
    pub ttl_seconds: u32,
    /// The action while the fleet's Redis is unreachable.
    pub on_fleet_down: OnFleetDown,
}

/// `sources.<name>`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SourceConfig {
    /// The source's name, which appears in its URL path.
    pub name: String,
    /// The tenant that owns the source.
    pub tenant: String,
    /// How a request is verified.
    pub verify: VerifyConfig,
    /// The action for a request that fails verification.
    pub on_verify_failure: OnVerifyFailure,
    /// The dedupe settings. `None` disables deduplication.
    pub dedupe: Option<SourceDedupeConfig>,
    /// The lower-case names of the headers to forward. `None` forwards all except authorization, cookies,
    /// framing, hop-by-hop and `x-ankusa-*` headers.
    pub forward_headers: Option<Vec<String>>,
    /// The retry settings of the source's deliveries.
    pub retry: RetryConfig,
    /// The destinations of the source's hooks, with unique names. May be empty if the archive is enabled.
    pub sinks: Vec<SinkConfig>,
    /// As it is set. [`Config::body_bytes`](crate::Config::body_bytes) returns the limit in effect.
    pub max_body_bytes: Option<u64>,
    /// The largest body that the provider sends, unless `max_body_bytes` is set or the usual limit suffices.
    pub preset_body_bytes: Option<u64>,
    pub sub_paths: bool,
    /// `sub_paths` is the default of a preset, so it hides no managed source whose tenant has this source's name.
    pub yields_sub_paths: bool,
    /// The source sets `retry.max_attempts`.
    pub limits_attempts: bool,
    pub public_url: Option<String>,
    pub response: Option<SuccessResponse>,
    pub handshakes: Vec<Handshake>,
    /// The name of the preset, or else the value of `verify.type`.
    pub sender: String,
    /// Why the source can verify no request, if its settings would let anyone pass.
    pub closed: Option<String>,
    /// The keys whose expressions are invalid but let the node start, such as `sinks[0].when`.
    pub invalid_expressions: Box<[String]>,
    /// `dedupe.on_mismatch: ignore`.
    pub ignores_mismatch: bool,
    pub expect_every_ms: Option<u64>,
    /// In the order in which the sinks are asked for a reply.
    pub replies: Vec<Arc<ReplyRule>>,
    /// The names of two sinks that could both answer a decision. The first one does.
    pub rival_deciders: Option<Box<[String; 2]>>,
    pub urls: UrlRule,
    /// `retry.on_duplicate`.
    pub retries_on_duplicate: bool,
    /// `on_intake_down: keep`. [`Config::keeps_in_outage`](crate::Config::keeps_in_outage) returns the value in effect.
    pub keeps_in_outage: bool,
    /// That value is a default of the preset that does not hold in a fleet.
    pub keeps_only_alone: bool,
    /// That value is the default for a provider that retries, so it holds only for a hook with a dedupe key.
    pub keeps_only_keyed: bool,
    /// `event_type`, and the filters and transforms of the sinks.
    pub routing: Option<Arc<RoutingConfig>>,
    pub allow_from: Option<Arc<[IpNet]>>,
    /// `None`: only POST.
    pub methods: Option<Vec<&'static str>>,
    pub backfill: Option<Arc<BackfillConfig>>,
}

pub(crate) const KEYS: &[Key] = &[
    Key::text("sources.*.tenant", &text::NAME, "The tenant that owns the source.").or("default").live(),
    Key::map("sources.*.verify", "How requests are [verified](../guides/verification.md). Optional with `provider`.").required().live(),
    Key::word("sources.*.on_verify_failure", &["reject", "quarantine", "accept_flag"], "The action when verification fails: `reject` responds with 401, `quarantine` responds with 202 and keeps the hook for a later release, `accept_flag` stores the hook and marks it as flagged.").or("reject").live(),
    Key::word("sources.*.on_intake_down", &["refuse", "keep"], "In `dual` mode, while the intake log is unavailable: `refuse` stores nothing and responds with 503. `keep` [stores and delivers](../operate/dual-mode.md#providers-that-do-not-retry) a verified hook, and responds with 507.").or_computed("the preset's, or refuse").live(),
    Key::map_or("sources.*.dedupe", "preset", "Where the dedupe key is found: one of `preset`, `header`, `json`, `form`, `body` and `parts`. If absent, every request is a new hook.").live(),
    Key::word("sources.*.dedupe.preset", PRESETS, "The provider's documented event id.").live(),
    Key::text("sources.*.dedupe.header", &text::HEADER, "The header that holds the key.").live(),
    Key::text("sources.*.dedupe.json", &text::JSON_PATH, "The path of the key in the JSON body: `data.id`, `$.data.id`, `/data/id` or `events[0].id`.").live(),
    Key::text("sources.*.dedupe.form", &text::ANY, "The field of a URL-encoded form body that holds the key.").live(),
    Key::word("sources.*.dedupe.body", &["sha256"], "The key is the SHA-256 of the body. Do not use it with a signature that covers only some fields.").live(),
    Key::list("sources.*.dedupe.parts", 1, 8, "Values that together form the key. A request that lacks one of them has no key.").live(),
    Key::text("sources.*.dedupe.parts.#.header", &text::HEADER, "The header that holds this part.").live(),
    Key::text("sources.*.dedupe.parts.#.json", &text::JSON_PATH, "The path of this part in the JSON body.").live(),
    Key::text("sources.*.dedupe.parts.#.form", &text::ANY, "The form field that holds this part.").live(),
    Key::word("sources.*.dedupe.parts.#.body", &["sha256"], "This part is the SHA-256 of the body.").live(),
    Key::texts("sources.*.dedupe.except", &super::dedupe_key::EXCEPTED, "Up to 8 members of a JSON body whose values `body: sha256` leaves out, because they [mark a retry](../guides/dedupe.md#fields-that-mark-a-retry). `*` is any item or member.").live(),
    Key::word("sources.*.dedupe.on_mismatch", &["warn", "ignore"], "A request with a known key and a [different body](../guides/dedupe.md#mismatches) is kept as a dead letter and reported (`warn`), or discarded (`ignore`). With `except`, the default is `ignore`.").or_computed("warn; ignore for the key of Stripe").live(),
    Key::boolean("sources.*.dedupe.per_url", "Whether the sub-path and the query are [part of the key](../guides/dedupe.md#several-urls). If it is absent, a copy for another sub-path is delivered, and one with another query is kept as a mismatch. A preset defaults to `true` unless its signature covers the key but not the URL.").live(),
    Key::int("sources.*.dedupe.ttl_seconds", 1, 31_536_000, Unit::Seconds, "How long a key is kept, unless `dedupe.max_keys` evicts it earlier.").or("259200").live(),
    Key::word("sources.*.dedupe.on_fleet_down", &["refuse", "node"], "Under `dedupe.scope: fleet`, while Redis is down: answer 503, or fall back to this node's keys.").or_computed("refuse; node if the provider never retries").live(),
    Key::texts("sources.*.forward_headers", &text::HEADER, "The request headers that are forwarded to sinks. If absent: all except authorization, cookies, framing, hop-by-hop, `cdn-loop`, `cf-connecting-ip` and `x-ankusa-*`.").live(),
    Key::int("sources.*.retry.base_ms", 1, 3_600_000, Unit::Millis, "The delay after the first failed delivery. It doubles with each failure.").or_computed("dispatch.retry.base_ms").live(),
    Key::int("sources.*.retry.max_ms", 1, 86_400_000, Unit::Millis, "The maximum delay between attempts.").or_computed("dispatch.retry.max_ms").live(),
    Key::int("sources.*.retry.max_attempts", 1, ATTEMPTS_MAX as u64, Unit::Of("attempts"), "Attempts before the hook becomes a dead letter. An adopted handler has a [longer default schedule](../guides/retries.md#retry-schedule).").or_computed("dispatch.retry.max_attempts").live(),
    Key::boolean("sources.*.retry.jitter", "Randomizes each delay to between 50% and 100% of its value.").or_computed("dispatch.retry.jitter").live(),
    Key::boolean("sources.*.retry.on_duplicate", "Retries the dead letters of a hook when the provider sends it again.").or_computed("false; true with an adopted handler").live(),
    Key::list("sources.*.sinks", 0, 64, "The destinations of the source's hooks. May be empty if the archive is enabled.").required().live(),
];

const PRESETS: &[&str] = &[
    "github",
    "standard_webhooks",
    "svix",
    "shopify",
    "stripe",
    "adyen",
];

impl crate::Config {
    /// Whether a source has `on_intake_down: keep` on this node. The defaults of a managed source are chosen without
    /// the node's settings.
    pub fn keeps_in_outage(&self, source: &SourceConfig) -> bool {
        source.keeps_in_outage && !(source.keeps_only_alone && self.sharing.has_peers)
    }
}

impl SourceConfig {
    pub fn read(
        r: &Reader<'_>,
        name: &str,
        dispatch: &DispatchConfig,
        tls: &mut TlsCache,
    ) -> SourceConfig {
        let source = SourceConfig::read_deliveries(r, name, dispatch, tls);
        let verify = &source.verify;
        let verify_is_faulty = r.values.faulty(&r.at("verify").path);
        let list = r.at("handshakes");
        let facts = providers::facts(&r.text("provider"));
        SourceConfig {
            max_body_bytes: r.int_opt("max_body_bytes"),
            preset_body_bytes: (providers::body_mib(&r.text("provider")))
                .filter(|_| !r.has("max_body_bytes"))
                .map(|mib| mib << 20),
            sub_paths: r.boolean_or("sub_paths", false),
            yields_sub_paths: r.is_implied("sub_paths"),
            limits_attempts: r.is_chosen("retry.max_attempts"),
            public_url: r.text_opt("public_url"),
            response: SuccessResponse::read(&r.at("response"), verify, verify_is_faulty),
            handshakes: (0..list.len())
                .map(|i| Handshake::read(&list.item(i), verify, verify_is_faulty))
                .collect(),
            sender: (r.text_opt("provider")).unwrap_or_else(|| r.at("verify").text("type")),
            ignores_mismatch: super::dedupe_key::ignores_mismatch(r),
            closed: crate::unsafe_settings::why_closed(&r.at("verify")),
            expect_every_ms: r.int_opt("expect_every_ms"),
            replies: ReplyRule::read_all(r),
            rival_deciders: r.values.rival_deciders.get(&r.path).cloned().map(Box::new),
            urls: UrlRule::read(r),
            retries_on_duplicate: r.at("retry").boolean("on_duplicate"),
            keeps_in_outage: r.text_or("on_intake_down", || "refuse".into()) == "keep",
            keeps_only_alone: r.is_implied("on_intake_down") && !facts.is_kept_in_fleet(),
            keeps_only_keyed: r.is_implied("on_intake_down") && facts.retries_briefly(),
            routing: RoutingConfig::read(r),
            allow_from: super::endpoint::read_allow_from(r),
            methods: super::endpoint::read_methods(r),
            backfill: BackfillConfig::read(r).map(Arc::new),
            // IMPORTANT: this comes last, when every expression has been read.
            invalid_expressions: r.invalid_expressions(),
            ..source
        }
    }

    /// The sinks that have [`RequestRules`], with their indexes.
    pub fn request_rules(&self) -> impl Iterator<Item = (usize, &RequestRules)> {
        let sinks = self.sinks.iter().enumerate();
        sinks.filter_map(|(index, sink)| Some((index, sink.request.as_deref()?)))
    }

    /// Reads only the keys that the source of the lifecycle events also has. That source receives no requests.
    pub(super) fn read_deliveries(
        r: &Reader<'_>,
        name: &str,
        dispatch: &DispatchConfig,
        tls: &mut TlsCache,
    ) -> SourceConfig {
        let verify = VerifyConfig::read(&r.at("verify"));
        let dedupe = r.at("dedupe");
        let dedupe = dedupe
            .present()
            .then(|| SourceDedupeConfig::read(&dedupe, &verify, r.at("split").present()))
            .flatten();
        let list = r.at("sinks");
        let sinks: Vec<SinkConfig> = (0..list.len())
            .map(|i| SinkConfig::read(&list.item(i), r, &verify, dispatch, tls))
            .collect();
        let named = |i: usize| {
            let item = list.item(i);
            let is_map = !item.names().is_empty();
            let item = item.path;
            is_map
                && !r.values.faulty(&format!("{item}.name"))
                && !r.values.faulty(&format!("{item}.type"))
        };
        for (i, sink) in sinks.iter().enumerate().filter(|(i, _)| named(*i)) {
            let first = (0..i).find(|&j| named(j) && sinks[j].name == sink.name);
            if let Some(first) = first {
                let why = format!(
                    "the name {} is already used by sinks[{first}]; sink names must be unique \
                     within a source",
                    sink.name
                );
                list.item(i).fault("name", Fault::Rule(why));
            }
            let inbox = |j: usize| {
                sinks[j]
                    .broker()
                    .and_then(|sink| sink.kind.inbox(&sink.destination))
            };
            if let Some(first) = (0..i).find(|&j| inbox(i).is_some() && inbox(j) == inbox(i)) {
                let why = format!(
                    "sinks[{first}] uses the same table, which keeps only one row per event"
                );
                list.item(i).fault("table", Fault::Rule(why));
            }
        }
        SourceConfig {
            name: name.to_string(),
            tenant: r.text("tenant"),
            verify,
            on_verify_failure: match r.text("on_verify_failure").as_str() {
                "quarantine" => OnVerifyFailure::Quarantine,
                "accept_flag" => OnVerifyFailure::AcceptFlag,
                _ => OnVerifyFailure::Reject,
            },
            dedupe,
            forward_headers: r
                .texts("forward_headers")
                .map(|names| names.iter().map(|n| n.to_ascii_lowercase()).collect()),
            retry: RetryConfig::read_over(&r.at("retry"), &dispatch.retry),
            sinks,
            ..SourceConfig::default()
        }
    }
}

impl SourceDedupeConfig {
    fn read(r: &Reader<'_>, verify: &VerifyConfig, has_split: bool) -> Option<SourceDedupeConfig> {
        let key = super::dedupe_key::read(r, has_split)?;
        let ttl_seconds: u32 = r.small("ttl_seconds");
        // A request whose timestamp is as far ahead as allowed stays valid for twice the tolerance.
        if let Some(tolerance) = verify
            .tolerance_seconds()
            .filter(|t| u64::from(ttl_seconds) < 2 * t)
        {
            let why = format!(
                "{ttl_seconds} s is less than twice verify.tolerance_seconds ({tolerance} s): a request could be sent again after its key is forgotten; allowed: {} s or more",
                2 * tolerance
            );
            r.fault("ttl_seconds", Fault::Rule(why));
        }
        let on_fleet_down = if r.text_or("on_fleet_down", || "refuse".into()) == "node" {
            OnFleetDown::Node
        } else {
            OnFleetDown::Refuse
        };
        Some(SourceDedupeConfig {
            key,
            ttl_seconds,
            on_fleet_down,
        })
    }
}
