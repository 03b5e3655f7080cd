//! Encodes a batch as blocks, with one line for each hook.
//!
//! This runs for every hook, so it writes the JSON directly. `trace` reads the same lines with serde.
//!
//! A *batch* is the *facts* that a shard has collected, such as a hook's arrival or an attempt. A *block* is a zstd
//! frame of lines about the hooks of one hour. Runs on the threads `history-encode`, and does no I/O.

use std::io;

use ankusa_delivery::history::{Batch, Event, EventKind, Fact, Fate, Item};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_wal::{HookId, SinkName, SinkNo};

use super::block::{Block, BlockBuilder, TEXT_BYTES, index_entry};
use crate::archive::layout::HOUR_MS;
use crate::index::Extractor;

/// The limit on the facts in one line, which bounds its size.
const LINE_ITEMS_MAX: usize = 128;

/// A batch with the names of its sinks, which only the shard knows.
pub(super) struct Named {
    pub(super) batch: Batch,
    pub(super) has_erasure: bool,
    names: foldhash::HashMap<SinkNo, Option<SinkName>>,
}

impl Named {
    pub(super) fn new(batch: Batch, name_of: impl Fn(SinkNo) -> Option<SinkName>) -> Named {
        let (mut names, mut has_erasure) = (foldhash::HashMap::default(), false);
        for item in &batch.items {
            match item.fact {
                Fact::Event { event, .. } => {
                    names
                        .entry(event.sink)
                        .or_insert_with(|| name_of(event.sink));
                }
                Fact::Erased { .. } => has_erasure = true,
                Fact::Arrival { .. } | Fact::Tags | Fact::Released { .. } => {}
            }
        }
        Named {
            batch,
            has_erasure,
            names,
        }
    }

    /// Calls `each` with every block.
    pub(super) fn encode(
        &self,
        builder: &mut BlockBuilder,
        mut each: impl FnMut(Block),
    ) -> io::Result<()> {
        let mut items: Vec<&Item> = self.batch.items.iter().collect();
        // The sort is stable, so the facts about a hook stay in order.
        items.sort_by_key(|item| u128::from_be_bytes(item.id.0));
        let mut hour = 0;
        let hooks = items.chunk_by(|a, b| a.id == b.id);
        for items in hooks.flat_map(|items| items.chunks(LINE_ITEMS_MAX)) {
            let id = items[0].id;
            let own_hour = received_ms(&id.0) / HOUR_MS;
            if own_hour != hour || builder.text.len() >= TEXT_BYTES {
                builder.finish(hour)?.into_iter().for_each(&mut each);
                hour = own_hour;
            }
            let key = self.line(id, items, &mut Json(&mut builder.text), &mut builder.terms);
            builder.hooks.push(index_entry(id, key));
        }
        builder.finish(hour)?.into_iter().for_each(each);
        Ok(())
    }

    pub(super) fn name(&self, event: &Event) -> Option<&SinkName> {
        let name = self.names.get(&event.sink)?.as_ref();
        name.filter(|_| !matches!(event.kind, EventKind::LeftQuarantine(_)))
    }

    /// Writes one line, and returns the dedupe key in it.
    fn line(
        &self,
        id: HookId,
        items: &[&Item],
        json: &mut Json<'_>,
        terms: &mut Extractor,
    ) -> &[u8] {
        let head = self.head(items);
        terms.add_hook(id, &head);
        let mut text = [0; 36];
        id.write_text(&mut text);
        json.raw(b"{\"id\":\"");
        json.raw(&text);
        json.raw(b"\"");
        // The key differs from line to line, so it comes right after the id. The members that follow mostly repeat
        // those of an earlier line, and zstd compresses them as one match.
        json.text(",\"key\":", head.key);
        json.text(",\"tenant\":", head.tenant);
        json.text(",\"source\":", head.source);
        json.text(",\"type\":", head.event_type);
        json.text(",\"group\":", head.group);
        json.text(",\"batch\":", head.batch);
        json.text(",\"decided_by\":", head.decided_by);
        json.text(",\"quarantined\":", head.quarantined.as_bytes());
        json.text(",\"refused\":", head.refused.as_bytes());
        json.text(",\"client\":", head.client);
        json.text(",\"path\":", head.path);
        json.number(",\"size\":", head.size);
        json.number(",\"sinks\":", head.sinks);
        json.number(",\"erased_at\":", head.erased_at);
        json.number(",\"released_at\":", head.released_at);
        json.text(",\"released_as\":", head.released_as.as_bytes());
        json.number(",\"commit_ms\":", head.commit_ms);
        let mut has_steps = false;
        for item in items {
            if let Fact::Event { event, .. } = &item.fact {
                json.raw(if has_steps {
                    &b","[..]
                } else {
                    b",\"events\":["
                });
                self.step(event, self.batch.texts(item)[3], json);
                let sink = self.name(event).map(|name| &name.name[..]);
                terms.add_event(event.kind.word(), sink.unwrap_or_default());
                has_steps = true;
            }
        }
        json.raw(if has_steps { &b"]}\n"[..] } else { b"}\n" });
        head.key
    }

    fn head(&self, items: &[&Item]) -> Head<'_> {
        let mut head = Head::default();
        for item in items {
            let [tenant, source, first, second] = self.batch.texts(item);
            match &item.fact {
                Fact::Arrival { fate, body_bytes } => {
                    (head.tenant, head.source, head.size) = (tenant, source, *body_bytes);
                    match *fate {
                        Fate::Accepted {
                            sinks, commit_us, ..
                        } => {
                            head.commit_ms = Some(commit_us / 1000);
                            (head.key, head.event_type) = (first, second);
                            head.sinks = head.sinks.max(Some(sinks));
                        }
                        Fate::Quarantined(reason) => head.quarantined = reason,
                        Fate::Refused(reason) => {
                            (head.refused, head.client, head.path) = (reason, first, second)
                        }
                    }
                }
                Fact::Event { event, .. } if matches!(event.kind, EventKind::LeftQuarantine(_)) => {
                    let mut names = second.splitn(2, |byte| *byte == b'/');
                    [head.tenant, head.source] =
                        [names.next(), names.next()].map(Option::unwrap_or_default);
                }
                Fact::Event { event, is_known } => {
                    if let Some(name) = self.name(event).filter(|_| head.source.is_empty()) {
                        (head.tenant, head.source) = (&name.tenant, &name.source);
                    }
                    if !is_known {
                        head.sinks = head.sinks.max(Some(event.sinks));
                    }
                    if !is_known && !matches!(event.kind, EventKind::Ended(_)) {
                        (head.key, head.size) = (first, Some(event.body_bytes.into()));
                    }
                }
                Fact::Tags => (head.group, head.batch, head.decided_by) = (tenant, source, first),
                Fact::Released { at_ms, form } => {
                    (head.tenant, head.source) = (tenant, source);
                    head.released_at = Some(*at_ms);
                    head.released_as = form.state().unwrap_or_default();
                }
                Fact::Erased { at_ms } => head.erased_at = Some(*at_ms),
            }
        }
        head
    }

    fn step(&self, event: &Event, text: &[u8], json: &mut Json<'_>) {
        json.raw(b"{\"result\":\"");
        json.raw(event.kind.word().as_bytes());
        json.raw(b"\"");
        json.text(
            ",\"sink\":",
            self.name(event).map_or(&[], |name| &name.name),
        );
        json.number(",\"attempt\":", Some(event.attempt));
        json.number(
            ",\"status\":",
            Some(event.status).filter(|status| *status > 0),
        );
        if let EventKind::Failed(cause) = event.kind {
            json.text(",\"failure\":", cause.to_string().as_bytes());
            json.text(
                if event.status > 0 {
                    ",\"response\":"
                } else {
                    ",\"error\":"
                },
                text,
            );
        }
        if let EventKind::Ended(_) = event.kind {
            json.text(",\"by\":", text);
        }
        json.number(",\"ms\":", event.known_duration_ms());
        json.number(",\"within_ms\":", event.within_ms.map(u32::from));
        let after_ms = event.at_ms as i64 - received_ms(&event.id.0) as i64;
        json.number(",\"after_ms\":", Some(after_ms));
        json.raw(b"}");
    }
}

/// The members of a line that describe the hook. Empty ones are left out.
#[derive(Default)]
pub(crate) struct Head<'a> {
    pub(crate) tenant: &'a [u8],
    pub(crate) source: &'a [u8],
    pub(crate) key: &'a [u8],
    pub(crate) event_type: &'a [u8],
    pub(crate) group: &'a [u8],
    pub(crate) batch: &'a [u8],
    pub(crate) decided_by: &'a [u8],
    pub(crate) quarantined: &'a str,
    pub(crate) refused: &'a str,
    pub(crate) client: &'a [u8],
    pub(crate) path: &'a [u8],
    pub(crate) size: Option<u64>,
    pub(crate) sinks: Option<u16>,
    pub(crate) commit_ms: Option<u32>,
    pub(crate) erased_at: Option<u64>,
    pub(crate) released_at: Option<u64>,
    pub(crate) released_as: &'a str,
}

/// Appends the members of a JSON object. A `name` includes its comma, quotes and colon. The methods are inlined so that
/// the length of each name is a constant when it is copied.
struct Json<'a>(&'a mut Vec<u8>);

impl Json<'_> {
    fn raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    #[inline(always)]
    fn number(&mut self, name: &str, value: Option<impl itoa::Integer>) {
        if let Some(value) = value {
            self.raw(name.as_bytes());
            self.raw(itoa::Buffer::new().format(value).as_bytes());
        }
    }

    #[inline(always)]
    fn text(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.raw(name.as_bytes());
            self.string(value);
        }
    }

    fn string(&mut self, value: &[u8]) {
        if ankusa_syntax::is_plain_json(value) {
            self.raw(b"\"");
            self.raw(value);
            self.raw(b"\"");
        } else {
            // Writing a string to a vector cannot fail.
            let _ = serde_json::to_writer(&mut *self.0, &String::from_utf8_lossy(value));
        }
    }
}
