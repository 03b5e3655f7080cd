//! Extracts the terms of the hooks in one object.
//!
//! A *term* is a hash of a value that a search can ask for. A *posting* says that some hook within a period has a term,
//! and nearby occurrences share one. A request is *opaque* if its terms cannot be known, so that every search by
//! content must read it. This file does no I/O.

use std::borrow::Cow;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_config::routing::RoutingConfig;
use ankusa_jobs::scan::by_key::{parts, unescape};
use ankusa_routing::{BodyScan, Request, never_yield};
use ankusa_runtime::names::SourceId;
use ankusa_syntax::BATCH_ID;
use ankusa_wal::{Envelope, HookId};
use futures_lite::future::block_on;
use serde::Deserialize;

use super::postings::Posting;
use super::table::{Contents, IndexedSource};
use super::terms::{self, KINDS, Kind, Setting, Term, term};
use crate::archive::layout::DAY_MS;
use crate::history::Head;
use crate::history::times::time;
use crate::history::trace::id_of;

/// Two occurrences of a term share a posting if they are within this many lines and milliseconds.
const RUN_GAP_LINES: u32 = 256;
const RUN_GAP_MS: u32 = 1000;
/// The limit on the entries of `Extractor::runs`. It is small enough for that map to stay in the CPU's cache.
const RUNS_MAX: usize = 3500;

/// The members of a line of the history that have terms.
#[derive(Default, Deserialize)]
#[serde(default)]
struct HistoryLine<'a> {
    #[serde(borrow)]
    tenant: Cow<'a, str>,
    #[serde(borrow)]
    source: Cow<'a, str>,
    #[serde(borrow)]
    key: Cow<'a, str>,
    #[serde(borrow, rename = "type")]
    event_type: Cow<'a, str>,
    #[serde(borrow)]
    group: Cow<'a, str>,
    batch: &'a str,
    quarantined: &'a str,
    refused: &'a str,
    sinks: Option<u16>,
    #[serde(borrow)]
    events: Vec<Step<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Step<'a> {
    result: &'a str,
    #[serde(borrow)]
    sink: Cow<'a, str>,
}

/// What is cached for a source: its index in the table's header, the term that marks its requests without a dedupe key,
/// and its settings.
type SourceEntry = (usize, Term, Option<Arc<RoutingConfig>>);

#[derive(Default)]
pub(crate) struct Extractor {
    contents: Contents,
    /// For each term, the index of its last posting and the number of the last line that has it.
    runs: foldhash::HashMap<Term, (u32, u32)>,
    /// The last value of each kind, and its term. Most values repeat.
    recent: [(Vec<u8>, Term); KINDS],
    /// The number of the current line, and its millisecond of the day.
    line: u32,
    at_ms: u32,
    /// The sources that have been seen, by the terms of their tenant and name.
    sources: foldhash::HashMap<[Term; 2], SourceEntry>,
    /// The first and last time of each frame of requests.
    frames: Vec<[u32; 2]>,
}

fn widen(period: &mut [u32; 2], ms: u32) {
    *period = [period[0].min(ms), period[1].max(ms)];
}

/// The term of a value with invalid UTF-8 replaced, because a search compares values in that form.
fn term_of_text(kind: Kind, value: &[u8]) -> Term {
    match value.is_ascii() {
        true => term(kind, value),
        false => term(kind, String::from_utf8_lossy(value).as_bytes()),
    }
}

impl Extractor {
    fn start_line(&mut self, at_ms: u64) {
        (self.line, self.at_ms) = (self.line + 1, (at_ms % DAY_MS) as u32);
        if self.runs.len() >= RUNS_MAX {
            self.runs.clear();
        }
    }

    fn add_term(&mut self, term: Term) {
        let (postings, ms) = (&mut self.contents.postings, self.at_ms);
        let (index, line) = self.runs.entry(term).or_insert((u32::MAX, 0));
        let is_near = |last: &&mut Posting| {
            self.line - *line <= RUN_GAP_LINES
                && last.period[0] <= ms + RUN_GAP_MS
                && ms <= last.period[1] + RUN_GAP_MS
        };
        match postings.get_mut(*index as usize).filter(is_near) {
            Some(last) => widen(&mut last.period, ms),
            None => {
                *index = postings.len() as u32;
                postings.push(Posting {
                    term,
                    period: [ms; 2],
                });
            }
        }
        *line = self.line;
    }

    fn term(&mut self, kind: Kind, value: &[u8]) -> Term {
        let (last, own) = &mut self.recent[kind as usize];
        if last[..] != *value {
            value.clone_into(last);
            *own = term_of_text(kind, value);
        }
        *own
    }

    fn add(&mut self, kind: Kind, value: impl AsRef<[u8]>) {
        if !value.as_ref().is_empty() {
            let term = self.term(kind, value.as_ref());
            self.add_term(term);
        }
    }

    fn add_key(&mut self, key: &[u8]) {
        if key.is_empty() {
            return;
        }
        for part in parts(&unescape(key)).filter(|part| !part.is_empty()) {
            self.add_term(term_of_text(Kind::KeyPart, part));
        }
    }

    fn add_type(&mut self, event_type: &[u8]) {
        let dot = event_type.iter().position(|byte| *byte == b'.');
        self.add(Kind::Type, event_type);
        self.add(Kind::TypePrefix, &event_type[..dot.unwrap_or(0)]);
    }

    /// Starts a line of the history.
    pub(crate) fn add_hook(&mut self, id: HookId, hook: &Head<'_>) {
        self.start_line(time(id));
        self.add_key(hook.key);
        self.add_type(hook.event_type);
        self.add(Kind::Tenant, hook.tenant);
        self.add(Kind::Source, hook.source);
        self.add(Kind::Group, hook.group);
        self.add(Kind::Batch, hook.batch);
        self.add(Kind::Reason, hook.quarantined);
        self.add(Kind::Reason, hook.refused);
        if !hook.refused.is_empty() {
            self.add(Kind::Outcome, "refused");
        }
        if hook.sinks == Some(0) {
            self.add(Kind::Outcome, "skipped");
        }
    }

    /// Adds an event to the current line.
    pub(crate) fn add_event(&mut self, result: &str, sink: &[u8]) {
        self.add(Kind::Outcome, result);
        self.add(Kind::Sink, sink);
    }

    /// Adds stored lines of the history. Returns `None` if one is invalid.
    pub(crate) fn add_history(&mut self, text: &[u8]) -> Option<()> {
        for text in str::from_utf8(text).ok()?.split_terminator('\n') {
            let line: HistoryLine<'_> = serde_json::from_str(text).ok()?;
            let head = Head {
                tenant: line.tenant.as_bytes(),
                source: line.source.as_bytes(),
                key: line.key.as_bytes(),
                event_type: line.event_type.as_bytes(),
                group: line.group.as_bytes(),
                batch: line.batch.as_bytes(),
                quarantined: line.quarantined,
                refused: line.refused,
                sinks: line.sinks,
                ..Head::default()
            };
            self.add_hook(id_of(text.as_bytes())?, &head);
            for step in &line.events {
                self.add_event(step.result, step.sink.as_bytes());
            }
        }
        Some(())
    }

    /// Returns the terms of the history so far, and starts again with the same buffers.
    pub(crate) fn take(&mut self) -> Contents {
        let contents = Contents::concat(&[&self.contents]);
        self.contents.postings.clear();
        self.runs.clear();
        contents
    }

    /// Adds an archived request, which is in the frame with this number.
    pub(crate) fn add_request(&mut self, hook: &Envelope<'_>, frame: usize, config: &Config) {
        self.add_scanned_request(hook, None, frame, config);
    }

    /// Like [`Extractor::add_request`], with the scan of the body that was made at its arrival.
    pub(crate) fn add_scanned_request(
        &mut self,
        hook: &Envelope<'_>,
        scan: Option<&BodyScan>,
        frame: usize,
        config: &Config,
    ) {
        self.start_line(time(hook.id));
        self.frames.resize(frame + 1, [self.at_ms; 2]);
        widen(&mut self.frames[frame], self.at_ms);
        let settings = self.add_source(hook, config);
        let batch = hook.headers().find(|(name, _)| *name == BATCH_ID);
        self.add(Kind::Batch, batch.unwrap_or_default().1);
        self.add_key(hook.dedupe_key.unwrap_or_default());
        let is_whole_batch =
            batch.is_none() && settings.as_ref().is_some_and(|own| own.split.is_some());
        if is_whole_batch {
            self.add_opaque();
        }
        let Some(settings) = settings else { return };
        let mut reading = ankusa_routing::Reading::new(&settings, Request::stored(hook));
        if let Some(scan) = scan {
            reading.reuse(scan);
        }
        if let Ok(event) = block_on(reading.event_type(never_yield)) {
            self.add_type(event.as_str().as_bytes());
        }
        for value in reading.field_values("*") {
            match value {
                Ok(value) => self.add(Kind::Field, value.as_str()),
                Err(_) => self.add_opaque(),
            }
        }
        if let Ok(group) = block_on(reading.group(never_yield)) {
            self.add(Kind::Group, group.as_str());
        }
    }

    fn add_opaque(&mut self) {
        self.contents.header.has_opaque = true;
        self.add_term(term(Kind::Opaque, ""));
    }

    /// Returns the settings of the hook's source. They stay the same within an object.
    fn add_source(&mut self, hook: &Envelope<'_>, config: &Config) -> Option<Arc<RoutingConfig>> {
        let names = [
            self.term(Kind::Tenant, hook.tenant),
            self.term(Kind::Source, hook.source),
        ];
        names.into_iter().for_each(|name| self.add_term(name));
        let all = &mut self.contents.header.sources;
        let (index, keyless, settings) = self.sources.entry(names).or_insert_with(|| {
            let settings = config.routing_of(hook.tenant, hook.source);
            let names = SourceId::lossy(hook.tenant, hook.source);
            all.push(IndexedSource {
                has_keyless: false,
                was_removed: !config.has_source(&names.tenant, &names.source),
                names,
                versions: settings
                    .as_deref()
                    .map(Setting::all_versions)
                    .unwrap_or_default(),
                period: [self.at_ms; 2],
            });
            let keyless = term(
                Kind::Keyless,
                [hook.tenant, &b"/"[..], hook.source].concat(),
            );
            (all.len() - 1, keyless, settings)
        });
        widen(&mut all[*index].period, self.at_ms);
        let (keyless, settings) = (*keyless, settings.clone());
        if hook.dedupe_key.is_none() {
            all[*index].has_keyless = true;
            self.add_term(keyless);
        }
        settings
    }

    /// The table of the object at `path`.
    pub(crate) fn finish(self, path: &str) -> Contents {
        let mut contents = self.contents;
        let frames = (terms::first_frame(path)..).zip(self.frames);
        contents
            .postings
            .extend(frames.map(|(term, period)| Posting { term, period }));
        contents.covering(path)
    }
}
