//! The settings of a source and of a sink for which the released `SourceConfig` and `SinkConfig` have no fields.

use std::sync::Arc;

use ipnet::IpNet;

use crate::config::backfill::BackfillConfig;
use crate::config::dedupe_key::UrlRule;
use crate::config::delivery::{SinkPacing, SinkTls, StatusRules, SuccessRule, TlsCache};
use crate::config::handler::HandlerRules;
use crate::config::previous_keys::{self, PreviousKey};
use crate::config::reply::ReplyRule;
use crate::config::routing::RoutingConfig;
use crate::config::sink_auth::SinkAuth;
use crate::config::sink_request::RequestRules;
use crate::config::values::Reader;
use crate::config::{SinkConfig, SinkKind, SourceConfig};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SourceOptions {
    /// The name of the preset, or else the value of `verify.type`.
    pub(crate) sender: String,
    /// Why the source can verify no request, if its settings would let anyone pass.
    pub(crate) closed: Option<String>,
    /// `dedupe.on_mismatch: ignore`.
    pub(crate) ignores_mismatch: bool,
    pub(crate) previous_key: Option<PreviousKey>,
    pub(crate) key_counts: Arc<super::key_counts::KeyCounts>,
    pub(crate) near_misses: Arc<super::near_misses::NearMisses>,
    pub(crate) expect_every_ms: Option<u64>,
    pub(crate) reply: Option<Arc<ReplyRule>>,
    pub(crate) urls: UrlRule,
    /// `retry.on_duplicate`.
    pub(crate) retries_on_duplicate: bool,
    /// `on_intake_down: keep`.
    pub(crate) keeps_in_outage: bool,
    /// `event_type`, and the filters and transforms of the sinks.
    pub(crate) routing: Option<Arc<RoutingConfig>>,
    pub(crate) allow_from: Option<Arc<[IpNet]>>,
    /// `None`: only POST.
    pub(crate) methods: Option<Vec<&'static str>>,
    pub(crate) backfill: Option<Arc<BackfillConfig>>,
    /// By the name of the sink.
    pub(in crate::config) sinks: Arc<[(String, SinkOptions)]>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SinkOptions {
    pub(crate) auth: Option<SinkAuth>,
    pub(crate) request: Option<Arc<RequestRules>>,
    pub(crate) tls: Option<SinkTls>,
    pub(crate) statuses: StatusRules,
    pub(crate) success: Option<Arc<SuccessRule>>,
    pub(crate) retry_after_ms_max: Option<u64>,
    pub(crate) pacing: SinkPacing,
    pub(crate) handler: HandlerRules,
}

impl SourceOptions {
    pub(in crate::config) fn read(
        r: &Reader<'_>,
        source: &SourceConfig,
        tls: &mut TlsCache,
    ) -> SourceOptions {
        SourceOptions {
            sender: (r.text_opt("provider")).unwrap_or_else(|| r.at("verify").text("type")),
            ignores_mismatch: crate::config::dedupe_key::ignores_mismatch(&r.at("dedupe")),
            previous_key: (r.text_opt("provider").zip(source.dedupe.as_ref()))
                .and_then(|(provider, dedupe)| previous_keys::of(&provider, &dedupe.key)),
            closed: crate::config::unsafe_settings::why_closed(&r.at("verify")),
            expect_every_ms: r.int_opt("expect_every_ms"),
            reply: ReplyRule::read(r).map(Arc::new),
            urls: UrlRule::read(r),
            retries_on_duplicate: r.at("retry").boolean("on_duplicate"),
            keeps_in_outage: r.text_or("on_intake_down", || "refuse".into()) == "keep",
            routing: RoutingConfig::read(r),
            allow_from: read_allow_from(r),
            methods: crate::config::endpoint::read_methods(r),
            backfill: BackfillConfig::read(r).map(Arc::new),
            ..SourceOptions::of_sinks(r, source, tls)
        }
    }

    /// The rule for every replacement of a source. Batches that were stored whole stay counted, because they
    /// need a replay after the path is corrected. The other counts describe only the old settings.
    pub(in crate::config) fn inherit_counts(&self, old: &SourceOptions) {
        if let [Some(new), Some(old)] = [self, old].map(|own| own.routing.as_ref()?.split.as_ref())
        {
            new.failures.inherit(&old.failures);
            new.rests.inherit(&old.rests);
        }
    }

    /// The sinks that have [`RequestRules`], by name.
    pub(crate) fn request_rules(&self) -> impl Iterator<Item = (&str, &RequestRules)> {
        let sinks = self.sinks.iter();
        sinks.filter_map(|(name, sink)| Some((name.as_str(), sink.request.as_deref()?)))
    }

    /// For a source that receives no requests.
    pub(in crate::config) fn of_sinks(
        r: &Reader<'_>,
        source: &SourceConfig,
        tls: &mut TlsCache,
    ) -> SourceOptions {
        let (list, sinks) = (r.at("sinks"), source.sinks.iter().enumerate());
        let sinks = sinks.map(|(i, sink)| {
            (
                sink.name.clone(),
                SinkOptions {
                    request: RequestRules::read(&list.item(i), r, &source.verify).map(Arc::new),
                    handler: HandlerRules::read(&list.item(i), r),
                    ..SinkOptions::read(&list.item(i), sink, tls)
                },
            )
        });
        SourceOptions {
            sinks: sinks.collect(),
            ..SourceOptions::default()
        }
    }
}

impl SinkOptions {
    fn read(r: &Reader<'_>, sink: &SinkConfig, tls: &mut TlsCache) -> SinkOptions {
        SinkOptions {
            auth: match sink.kind {
                SinkKind::Http(_) => SinkAuth::read(r),
                _ => sink.http_api().and_then(|api| api.auth().cloned()),
            },
            tls: sink
                .request_url()
                .and_then(|(_, url)| SinkTls::read(r, url, tls)),
            request: None,
            handler: HandlerRules::default(),
            statuses: StatusRules::read(r),
            success: SuccessRule::read(r).map(Arc::new),
            retry_after_ms_max: r.int_opt("max_retry_after_ms"),
            pacing: SinkPacing::read(r),
        }
    }
}

fn read_allow_from(source: &Reader<'_>) -> Option<Arc<[IpNet]>> {
    let texts = source.texts("allow_from")?;
    let is_wrong = !(1..=1024).contains(&texts.len());
    crate::config::scheme::forbid(source, "allow_from", is_wrong, "needs 1 to 1024 entries");
    let networks = texts
        .iter()
        .filter_map(|t| crate::config::http::network(t).ok());
    Some(networks.collect())
}
