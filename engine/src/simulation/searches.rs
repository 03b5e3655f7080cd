//! Compares show, find, list, resend and erase with the ledger, unless they report a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use ankusa_wal::HookId;
use serde_json::{Value, json};

use super::World;
use super::ledger::Shape;
use super::provider::events_in;
use super::stored::Stage;

/// A number is the index of a source.
#[derive(Clone, Copy, Debug)]
enum Filter {
    All,
    Source(usize),
    Type,
    Where(usize),
    Group(usize),
    Field(usize),
    /// With the number of an event.
    Key(usize, usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Show,
    Find,
    List,
    Resend,
    Erase,
}

#[derive(Clone, Copy, Debug)]
struct Check {
    operation: Operation,
    filter: Filter,
    /// The caller is the admin of this tenant, or else of the whole node.
    tenant: Option<&'static str>,
}

impl Check {
    /// The name under which a correct result is counted.
    fn hit(self) -> &'static str {
        let (admin, tenant) = match self.operation {
            Operation::Show => ("show hit", "tenant show hit"),
            Operation::Find => ("find hit", "tenant find hit"),
            Operation::List => ("list hit", "tenant list hit"),
            Operation::Resend => ("resend hit", "tenant resend hit"),
            Operation::Erase => ("erase hit", "tenant erase hit"),
        };
        self.tenant.map_or(admin, |_| tenant)
    }
}

/// The result of a search to its end.
#[derive(Default)]
struct Found {
    listed: Vec<HookId>,
    undecided: BTreeSet<HookId>,
    /// The nodes that have answered for every page.
    nodes: Vec<Value>,
    /// The hooks that a dry run of the resend has counted.
    counted: Option<u64>,
}

impl Found {
    /// `None` if a node has not answered.
    fn add_scope(&mut self, response: &Value) -> Option<()> {
        let answered = response["scope"]["answered"].as_array()?;
        self.nodes.retain(|node| answered.contains(node));
        (response["scope"]["unanswered"] == json!([])).then_some(())
    }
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
            Filter::All => "since=0".into(),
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
            Filter::All => true,
            Filter::Source(at) => request.source == at,
            _ if request.shape == Shape::NotJson && !self.is_later_line(number) => false,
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

    /// Runs an operation to its end. `None` if it has failed or reported a gap. `kept` are the hooks that exist.
    async fn run_check(&self, check: Check, kept: BTreeSet<HookId>) -> Option<Found> {
        let process = self.pick(&self.serving())?;
        let get = async |path: String| {
            process
                .command_as(check.tenant, "GET", &path, Value::Null)
                .await
        };
        let post = async |path: &str, query: &str, more: Value| {
            let mut body: Value = form_urlencoded::parse(query.as_bytes()).collect();
            body.as_object_mut()?.extend(more.as_object()?.clone());
            process.command_as(check.tenant, "POST", path, body).await
        };
        let query = self.search_query(check.filter);
        let limit = self.pick(&[3, 100])?;
        let mut found = Found {
            nodes: self.hosts.iter().map(|host| json!(host.id)).collect(),
            ..Found::default()
        };
        match check.operation {
            Operation::Show => {
                for id in kept.into_iter().rev() {
                    let hook = get(format!("/v1/hooks/{id}/history")).await?;
                    found.add_scope(&hook)?;
                    hook["archive_error"].as_null()?;
                    if hook["found_in"] != json!([]) && hook["state"] != "erased" {
                        found.listed.push(id);
                    }
                }
            }
            Operation::Find => {
                let page = get(format!("/v1/search?{query}")).await?;
                found
                    .add_scope(&page)
                    .filter(|()| page["complete"] == true)?;
                let ids = BTreeSet::from_iter(page["items"].as_array()?.iter().map(id_of));
                // It ends at the first place that has the key.
                if !ids.is_empty() {
                    found.undecided = kept;
                }
                found.listed.extend(ids.into_iter().rev());
            }
            Operation::List => {
                let page =
                    async |query: String| get(format!("/v1/events?{query}&limit={limit}")).await;
                self.follow(&query, page, &mut found).await?;
            }
            Operation::Resend => {
                let page =
                    async |query: String| get(format!("/v1/events?{query}&purpose=resend")).await;
                self.follow(&query, page, &mut found).await?;
                let job = json!({ "kind": "events", "dry_run": true });
                let count = post("/v1/replays", &query, job).await?;
                found.add_scope(&count)?;
                // A job leaves out the hooks that are ahead of its node's clock.
                if count["complete"] == true && !self.setup.choices.has("skew") {
                    let parts = ["matched", "skipped", "mismatches"].map(|key| count[key].as_u64());
                    found.counted = Some(parts.into_iter().sum::<Option<u64>>()?);
                }
            }
            Operation::Erase => {
                let step = async |query: String| {
                    let mut done = post("/v1/erasures", &query, json!({})).await?;
                    self.record_erasure(
                        &done,
                        done["search"]["items"].as_array()?.iter().map(id_of),
                    );
                    Some(done["search"].take())
                };
                self.follow(&query, step, &mut found).await?;
            }
        }
        Some(found)
    }

    /// Reads all pages of a search.
    async fn follow(
        &self,
        query: &str,
        page: impl AsyncFn(String) -> Option<Value>,
        found: &mut Found,
    ) -> Option<()> {
        let mut cursor = String::new();
        loop {
            let page = page(format!("{query}{cursor}")).await?;
            if page["damaged"] != 0 {
                self.violate(format!("a search for {query} reports damage"));
            }
            let undecided = page["undecided"].as_array()?;
            let gaps = [
                (found.add_scope(&page).is_none(), "search gap: unanswered"),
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
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Some(()),
            }
        }
    }

    fn draw_check(&self) -> Option<Check> {
        let at = self.below(self.setup.sources.len() as u64) as usize;
        let mut filters = vec![
            Filter::All,
            Filter::Source(at),
            Filter::Type,
            Filter::Where(at),
        ];
        filters.extend(
            self.setup.sources[at]
                .has_groups
                .then_some(Filter::Group(at)),
        );
        let source = &self.setup.sources[at];
        filters.extend(source.choices.has("index").then_some(Filter::Field(at)));
        // Either of two events with one ID can be the one that keeps it as its key.
        let has_twins = source.choices.has("reused_keys") && source.split.is_none();
        if source.settings(&self.setup, Default::default())["dedupe"]["json"].is_string()
            && !has_twins
        {
            let events = 0..self.ledger.borrow().events.len();
            let events =
                Vec::from_iter(events.filter(|event| self.is_selected(Filter::Source(at), *event)));
            filters.extend(self.pick(&events).map(|event| Filter::Key(at, event)));
        }
        use Operation::{Erase, Find, List, Resend, Show};
        // Few sources have a key for `Find`.
        let operation = self.pick(&[Show, Find, Find, Find, List, Resend, Erase])?;
        filters.retain(|filter| match (operation, filter) {
            (List, _) | (Show, Filter::All) | (Find, Filter::Key(..)) => true,
            (Show | Find, _) | (Resend, Filter::Key(..)) => false,
            (Resend, _) => true,
            // These would leave the other invariants little to check.
            (Erase, Filter::All | Filter::Source(_) | Filter::Type) => false,
            (Erase, _) => self.setup.choices.has("erase"),
        });
        Some(Check {
            operation,
            filter: self.pick(&filters)?,
            tenant: self.pick(&[None, Some(source.tenant)])?,
        })
    }

    pub(super) async fn check_search(&self) {
        if !self.setup.has_history || !self.setup.choices.has("searches") || self.has_failed() {
            return;
        }
        if self.setup.choices.has("damaged_index") && self.below(2) == 0 {
            self.damage_tables();
        }
        for check in (0..4).filter_map(|_| self.draw_check()) {
            self.compare_search(check).await;
        }
    }

    /// An operation must select or name every matching hook of its caller that is archived, or is stored on a node
    /// that answers, and select no other.
    async fn compare_search(&self, check: Check) {
        let query = format!("{check:?}");
        let mut kept = self.archived_events();
        let mut stored = self.stored_events().await;
        // A hook whose commit is under way has not been acknowledged.
        stored.retain(|(_, row)| row.is_durable());
        if check.operation == Operation::Resend {
            stored.retain(|(_, row)| row.stage != Stage::Quarantined);
        }
        let is_match = |event: &usize| {
            let owner = self.source_of(*event).tenant;
            self.is_selected(check.filter, *event) && check.tenant.is_none_or(|name| name == owner)
        };
        let mut erased = self.ledger.borrow().erased.clone();
        erased.retain(|_, erasure| {
            let mut nodes = self.hosts.iter().filter_map(|host| host.process());
            nodes.all(|n| self.must_know(Some(&n), erasure))
        });
        let unwanted = Vec::from_iter(self.ledger.borrow().events.iter().map(|e| e.is_unwanted));
        let mark_erased = || {
            let count = self.ledger.borrow().events.len();
            for event in
                (0..count).filter(|event| check.operation == Operation::Erase && is_match(event))
            {
                self.ledger.borrow_mut().events[event].is_unwanted = true;
            }
        };
        mark_erased();
        let ids = kept
            .keys()
            .copied()
            .chain(stored.iter().map(|(_, row)| row.id));
        let found = self.run_check(check, ids.collect()).await;
        // An erasure also finds the matching hooks that arrive while it runs.
        mark_erased();
        let Some(found) = found else {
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
        let listed = found
            .listed
            .iter()
            .filter(|id| kept.contains_key(id))
            .count();
        if found.counted.is_some_and(|count| count < listed as u64) {
            self.violate(format!("{query} counts fewer than {listed} hooks"));
        }
        for (id, events) in kept {
            let is_unwanted = events.iter().any(|event| unwanted[*event]);
            let is_erased = erased.contains_key(&id);
            let matching = events.iter().find(|event| is_match(event));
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
                (_, true) => self.count(check.hit()),
                _ => {}
            }
        }
    }
}
