//! Compares each search that reports no gap with the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use ankusa_wal::HookId;
use serde_json::{Value, json};

use super::World;
use super::ledger::Shape;
use super::provider::events_in;

/// A number is the index of a source.
#[derive(Clone, Copy, Debug)]
enum Filter {
    Source(usize),
    Type,
    Where(usize),
    Group(usize),
    Field(usize),
    /// With the number of an event.
    Key(usize, usize),
}

/// The result of a search to its end.
#[derive(Default)]
struct Found {
    listed: Vec<HookId>,
    undecided: BTreeSet<HookId>,
    /// The nodes that have answered for every page.
    nodes: Vec<Value>,
}

fn id_of(row: &Value) -> HookId {
    HookId::parse(row["id"].as_str().unwrap()).unwrap()
}

impl World {
    /// The events of each hook in the archive, read without the code under test.
    fn archived_events(&self) -> BTreeMap<HookId, Vec<usize>> {
        let (objects, mut hooks) = (self.archived.borrow(), BTreeMap::new());
        for (_, bytes) in objects
            .iter()
            .filter(|(key, _)| key.starts_with("date=") && !key.contains("/."))
        {
            for line in String::from_utf8(zstd::decode_all(&bytes[..]).unwrap())
                .unwrap()
                .lines()
            {
                let hook: Value = serde_json::from_str(line).unwrap();
                hooks.insert(
                    id_of(&hook),
                    events_in(hook["body"].as_str().unwrap().as_bytes()),
                );
            }
        }
        hooks
    }

    fn search_query(&self, filter: Filter) -> String {
        let of = |at: usize| {
            format!(
                "tenant={}&source={}",
                self.setup.sources[at].tenant, self.setup.sources[at].name
            )
        };
        let settings = |at: usize| self.setup.sources[at].settings(&self.setup, Default::default());
        match filter {
            Filter::Source(at) => of(at),
            Filter::Field(at) => format!("{}&field=order%3D1", of(at)),
            Filter::Key(at, event) => format!("{}&key={event}", of(at)),
            Filter::Type => "event_type=sent".into(),
            Filter::Where(at) => match settings(at)["split"]["keep_envelope"] == true {
                true => format!("{}&where=body.events%5B0%5D.order%3D%3D1", of(at)),
                false => format!("{}&where=body.order%3D%3D1", of(at)),
            },
            Filter::Group(at) => match settings(at)["group_by"].to_string().contains('#') {
                true => format!("{}&group=s%231", of(at)),
                false => format!("{}&group=1", of(at)),
            },
        }
    }

    fn is_selected(&self, filter: Filter, number: usize) -> bool {
        let ledger = self.ledger.borrow();
        let (event, request) = (&ledger.events[number], ledger.request_of(number));
        match filter {
            Filter::Source(at) => request.source == at,
            _ if request.shape == Shape::NotJson => false,
            Filter::Type => event.kind == Some("sent"),
            Filter::Key(_, wanted) => number == wanted && event.has_id,
            Filter::Where(at) | Filter::Group(at) | Filter::Field(at) => {
                request.source == at && event.group == Some(1)
            }
        }
    }

    /// Keeps a table of the index, deletes it, cuts it or changes a bit.
    fn damage(&self, table: &[u8]) -> Option<Vec<u8>> {
        let (mut bytes, kind) = (table.to_vec(), self.below(5));
        match kind {
            0 => {
                self.count("deleted table");
                return None;
            }
            1 => bytes.truncate(table.len() / 2),
            2 if !table.is_empty() => bytes[table.len() / 2] ^= 1,
            _ => return Some(bytes),
        }
        self.count("damaged table");
        Some(bytes)
    }

    fn damage_tables(&self) {
        self.archived.borrow_mut().retain(|key, bytes| {
            !key.ends_with(".table") || self.damage(bytes).map(|new| *bytes = new.into()).is_some()
        });
        let entries = |dir: PathBuf| {
            fs::read_dir(dir)
                .into_iter()
                .flatten()
                .map(|entry| entry.unwrap().path())
        };
        let on_disk = entries(self.dir.path().into())
            .flat_map(|host| entries(host.join("history/.index-v1")));
        for path in BTreeSet::from_iter(on_disk) {
            match self.damage(&fs::read(&path).unwrap()) {
                Some(bytes) => fs::write(path, bytes).unwrap(),
                None => fs::remove_file(path).unwrap(),
            }
        }
    }

    /// `None` if a page has failed or reported a gap.
    async fn search_to_end(&self, query: &str) -> Option<Found> {
        let (process, limit) = (self.pick(&self.serving())?, self.pick(&[3, 100])?);
        let (mut found, mut cursor) = (Found::default(), String::new());
        found
            .nodes
            .extend(self.hosts.iter().map(|host| json!(host.id)));
        loop {
            let page = process
                .command(
                    "GET",
                    &format!("/v1/events?{query}&limit={limit}{cursor}"),
                    Value::Null,
                )
                .await?;
            if page["damaged"] != 0 {
                self.violate(format!("a search for {query} reports damage"));
            }
            let undecided = page["undecided"].as_array()?;
            let gaps = [
                (
                    page["scope"]["unanswered"] != json!([]),
                    "search gap: unanswered",
                ),
                (page["departed"] != json!([]), "search gap: departed"),
                (
                    page["other_writers"] != json!([]),
                    "search gap: other writers",
                ),
                (!page["archive_error"].is_null(), "search gap: archive"),
                (
                    page["unevaluated"] != undecided.len(),
                    "search gap: undecided",
                ),
            ];
            if let Some((_, gap)) = gaps.into_iter().find(|(is_gap, _)| *is_gap) {
                self.note(gap, &page["scope"]);
                return None;
            }
            found
                .listed
                .extend(page["items"].as_array()?.iter().map(id_of));
            found.undecided.extend(undecided.iter().map(id_of));
            found
                .nodes
                .retain(|node| page["scope"]["answered"].as_array().unwrap().contains(node));
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Some(found),
            }
        }
    }

    /// Runs one search. It must list or name every matching hook that is archived, or is stored on a node that
    /// answers, and list no other.
    pub(super) async fn check_search(&self) {
        if !self.setup.has_history || !self.setup.choices.has("searches") || self.has_failed() {
            return;
        }
        let at = self.below(self.setup.sources.len() as u64) as usize;
        let mut filters = vec![Filter::Source(at), Filter::Type, Filter::Where(at)];
        filters.extend(
            self.setup.sources[at]
                .has_groups
                .then_some(Filter::Group(at)),
        );
        let source = &self.setup.sources[at];
        filters.extend(source.choices.has("index").then_some(Filter::Field(at)));
        if source.settings(&self.setup, Default::default())["dedupe"]["json"].is_string() {
            let events = 0..self.ledger.borrow().events.len();
            let events =
                Vec::from_iter(events.filter(|event| self.is_selected(Filter::Source(at), *event)));
            filters.extend(self.pick(&events).map(|event| Filter::Key(at, event)));
        }
        if self.setup.choices.has("damaged_index") && self.below(2) == 0 {
            self.damage_tables();
        }
        let filter = self.pick(&filters).unwrap();
        let (mut kept, mut stored, query) = (
            self.archived_events(),
            self.stored_events().await,
            self.search_query(filter),
        );
        // A hook whose commit is under way has not been acknowledged.
        stored.retain(|(_, row)| row.is_durable());
        let Some(found) = self.search_to_end(&query).await else {
            return self.count("search incomplete");
        };
        self.note(
            "search",
            format_args!("{query}: {} hooks", found.listed.len()),
        );
        let still_stored = self
            .serving()
            .into_iter()
            .flat_map(|process| process.stored());
        let still_stored = BTreeSet::from_iter(still_stored.map(|row| (row.host, row.id)));
        for (event, row) in stored {
            if still_stored.contains(&(row.host, row.id))
                && found.nodes.contains(&json!(self.hosts[row.host].id))
            {
                kept.entry(row.id).or_default().push(event);
            }
        }
        if !found.listed.is_sorted_by(|a, b| a > b) {
            self.violate(format!(
                "a search for {query} repeats a hook, or is out of order"
            ));
        }
        for (id, events) in kept {
            let (is_unwanted, is_erased) = {
                let ledger = self.ledger.borrow();
                (
                    events.iter().any(|event| ledger.events[*event].is_unwanted),
                    ledger.erased.contains_key(&id),
                )
            };
            let matching = events
                .iter()
                .find(|event| self.is_selected(filter, **event));
            match (matching, found.listed.contains(&id)) {
                (Some(event), false) if !is_unwanted && !found.undecided.contains(&id) => {
                    self.violate_for(
                        *event,
                        format!("is missing from a search for {query}, as {id}"),
                    );
                }
                (_, true) if matching.is_none() || is_erased => self.violate(format!(
                    "a search for {query} lists {id}, which is erased or does not match"
                )),
                (_, true) => self.count(match filter {
                    Filter::Field(_) => "search hit by field",
                    Filter::Key(..) => "search hit by key",
                    _ => "search hit",
                }),
                _ => {}
            }
        }
    }
}
