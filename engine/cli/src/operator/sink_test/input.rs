//! The hooks that `sink test` tries: a request from the command line, or hooks of the node.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use ankusa_api::Names;
use ankusa_config::{Routing, SourceConfig, VerifyConfig};
use ankusa_cores::ingest::{Element, is_kept};
use ankusa_routing::{SplitError, SplitLimits, never_yield};
use ankusa_syntax::{BATCH_ID, describes_body, same_name};
use ankusa_wal::format::envelope;
use ankusa_wal::{Headers, HookDraft, HookExtra, HookId, Seq, Verification};
use serde::Deserialize;

use super::super::requests::{Filter, Query};
use super::super::{Context, Failure, List, hook, hook_view};
use super::{Settings, TestArgs, TestError};
use crate::send;

/// The longest name, path or header that an envelope holds.
const FIELD_BYTES_MAX: usize = u16::MAX as usize;
/// The largest page of the admin API. The history has several events for each hook.
const PAGE: usize = 1000;

/// A request in the form in which the node stores it.
#[derive(Clone, Default)]
pub(super) struct Sample {
    /// `None` for a request from the command line.
    pub(super) id: Option<String>,
    pub(super) tenant: String,
    pub(super) source: String,
    received_at_ms: u64,
    method: Option<String>,
    target: String,
    headers: Vec<[String; 2]>,
    content_type: String,
    body: Vec<u8>,
    dedupe_key: Option<String>,
    verification: String,
    client: Option<SocketAddr>,
}

/// An element of a batch, or with a flaw its invalid lines.
pub(super) struct Part {
    pub(super) sample: Sample,
    pub(super) flaw: Option<SplitError>,
}

impl Sample {
    pub(super) fn given(
        Settings { config, source }: &Settings<'_>,
        args: &TestArgs,
        data: &str,
    ) -> Result<Sample, TestError> {
        send::warn_if_file_name(data);
        let prefix = config.http.prefix.trim_end_matches('/');
        let path = match (config.http.routing, source.tenant.as_str()) {
            (Routing::Path, "default") => format!("{prefix}/{}", source.name),
            (_, tenant) => format!("{prefix}/{tenant}/{}", source.name),
        };
        let mut sample = Sample {
            received_at_ms: jiff::Timestamp::now().as_millisecond().unsigned_abs(),
            target: args.path.clone().unwrap_or(path),
            content_type: "application/json".into(),
            body: send::read(data).map_err(|error| TestError::Read(data.into(), error))?,
            ..Sample::default()
        };
        // Only a verified hook gets the provider's signature.
        let mut rules = source
            .sinks()
            .filter_map(|sink| sink.config.request.as_ref());
        if rules.any(|rules| rules.provider_keys.is_some()) {
            sample.verification = "verified".into();
        }
        for (name, value) in args.header.iter().cloned() {
            let is_credential = matches!(&source.verify, VerifyConfig::Bearer { header, .. }
                if same_name(header.as_bytes(), name.as_bytes()));
            if name == "content-type" {
                sample.content_type = value;
            } else if is_kept(name.as_bytes()) && !is_credential {
                sample.headers.push([name, value]);
            }
        }
        Ok(sample)
    }

    pub(super) fn stored(context: &Context<'_>, id: String) -> Result<Sample, Failure> {
        let hook = hook::history(context, id, true)?.body;
        hook::check_archive(&hook)?;
        let body = hook_view::body(&hook).ok_or_else(|| TestError::NoRequest(hook.id.clone()))?;
        Ok(Sample {
            id: Some(hook.id),
            tenant: hook.tenant.unwrap_or_default(),
            source: hook.source.unwrap_or_default(),
            received_at_ms: hook.received_at.unwrap_or_default(),
            method: hook.method,
            target: hook.target.unwrap_or_default(),
            headers: hook.headers.unwrap_or_default(),
            content_type: hook.content_type.unwrap_or_default(),
            body,
            dedupe_key: hook.dedupe_key,
            verification: hook.verification.unwrap_or_default(),
            client: hook.client.and_then(|client| {
                let without_port = || Some(SocketAddr::new(client.parse().ok()?, 0));
                client.parse().ok().or_else(without_port)
            }),
        })
    }

    /// `None` if the source has no `split`, or this is an element already.
    pub(super) fn elements(
        &self,
        Settings { source, config }: &Settings<'_>,
    ) -> Option<Result<Vec<Part>, SplitError>> {
        let is_element = self
            .headers
            .iter()
            .any(|[name, _]| name.as_bytes() == BATCH_ID);
        let rule = source.routing()?.split.as_ref().filter(|_| !is_element)?;
        let (mut head, signatures) = (self.clone(), source.verify.signature_headers());
        let batch = std::mem::take(&mut head.body).into();
        head.headers
            .retain(|[name, _]| !describes_body(name.as_bytes(), &signatures));
        let content_type = ankusa_cores::ingest::content_type(self.content_type.as_bytes(), rule);
        head.content_type = ankusa_api::lossy(content_type);
        head.dedupe_key = None;
        let sample = |element: Element| {
            let mut sample = Sample {
                body: element.body().to_vec(),
                ..head.clone()
            };
            element.visit(&mut |name, value| {
                sample.headers.push([name, value].map(ankusa_api::lossy))
            });
            let flaw = element.flaw().cloned();
            if flaw.is_some() {
                sample.content_type.clone_from(&self.content_type);
            }
            Part { sample, flaw }
        };
        let encoding = self
            .headers
            .iter()
            .find(|[name, _]| name.eq_ignore_ascii_case("content-encoding"));
        let body_bytes = config.body_bytes(source.as_written());
        let encoding = encoding.map(|[_, value]| value.as_bytes());
        let mut limits = SplitLimits::REQUEST.of_request(body_bytes, encoding);
        if config.has_wal() {
            let routing = source.routing.as_ref();
            limits = limits.for_large_batch(routing.is_some_and(|own| own.group_by.is_some()));
        }
        let pieces = futures_lite::future::block_on(ankusa_routing::split(
            rule,
            &batch,
            limits,
            never_yield,
        ));
        Some(pieces.map(|pieces| {
            Element::all(HookId::default(), pieces)
                .map(sample)
                .collect()
        }))
    }

    /// The envelope of this request as a hook of `source`.
    pub(super) fn encode(&self, source: &SourceConfig) -> Result<Vec<u8>, TestError> {
        let texts = self.headers.iter().flatten().chain(&self.dedupe_key);
        let mut texts = texts.chain([&self.target, &self.content_type]);
        if texts.any(|text| text.len() > FIELD_BYTES_MAX) || self.headers.len() > FIELD_BYTES_MAX {
            return Err(TestError::HeadTooLarge);
        }
        let draft = HookDraft {
            id: self
                .id
                .as_deref()
                .and_then(HookId::parse)
                .unwrap_or_default(),
            received_at_ms: self.received_at_ms,
            tenant: source.tenant.as_bytes(),
            source: source.name.as_bytes(),
            method: self.method.as_deref().unwrap_or("POST").as_bytes(),
            target: self.target.as_bytes(),
            headers: self,
            content_type: self.content_type.as_bytes(),
            body: &self.body,
            dedupe_key: self.dedupe_key.as_deref().map(str::as_bytes),
            dedupe_ttl_s: 0,
            verification: match self.verification.as_str() {
                "verified" => Verification::Verified,
                "flagged" => Verification::Flagged,
                _ => Verification::None,
            },
            client: self.client.unwrap_or((Ipv4Addr::LOCALHOST, 0).into()),
            extra: HookExtra::default(),
        };
        let mut bytes = vec![0; envelope::encoded_len(&draft)];
        envelope::encode(&draft, Seq(1), &mut bytes);
        Ok(bytes)
    }
}

impl Headers for Sample {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        for [name, value] in &self.headers {
            each(name.as_bytes(), value.as_bytes());
        }
    }
}

#[derive(Deserialize)]
struct Listed {
    id: String,
}

/// The newest hooks of the source among those in the node's history and those that are waiting.
pub(super) fn recent_ids(
    context: &Context<'_>,
    args: &TestArgs,
    count: usize,
) -> Result<Vec<String>, Failure> {
    let mut names = Names {
        tenant: args.tenant.clone(),
        source: args.source.clone(),
        sink: None,
    };
    context.resolve_tenant(&mut names)?;
    let query = Query {
        limit: Some(PAGE),
        ..Filter::from(names).into()
    };
    // Hook ids sort by time.
    let mut ids = BTreeSet::new();
    for path in ["/v1/history", "/v1/hooks"] {
        let page = context.call::<List<Listed>>("GET", path, &query)?.body;
        ids.extend(page.items.into_iter().map(|item| item.id));
    }
    Ok(ids.into_iter().rev().take(count).collect())
}
