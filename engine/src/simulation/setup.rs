//! Draws the configuration of a seed, and writes it as a file. Pure.

use serde_json::{Value, json};

use super::features::Choices;
use super::hosts::address;
use super::{HEARTBEAT_MS, RESCUE_AFTER_MS};

/// The secret with which the provider signs.
pub(super) const SECRET: &str = "sixteen-byte-key";
pub(super) const SINK_SECRET: &str = "whsec_c2ltdWxhdGVkLXNpbmstc2VjcmV0LW9mLTMyLWJ5dGU=";
pub(super) const DISCARD_AFTER_MS: u64 = 4_000;
pub(super) const PUBLISH_TIMEOUT_MS: u64 = 500;
pub(super) const REDIS_TIMEOUT_MS: u64 = 200;
pub(super) const CLAIM_TTL_MS: u64 = 1_200;
/// Below the limit of the configuration, because every start fills segments with zeros.
pub(super) const SEGMENT_BYTES: u64 = 128 << 10;
pub(super) const GROUP_BYTES: u64 = 64 << 10;
/// A due time up to an hour ahead is kept, because it may come from `Retry-After`. The offsets avoid that
/// range, in which a delivery is late but not lost.
pub(super) const SKEWS_MS: [i64; 6] = [0, 0, -2_000, 2_000, -7_200_000, 7_200_000];

/// What differs between the configuration files of one seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct File {
    pub(super) cores: usize,
    /// It has another sink, other filters and other debounce times.
    pub(super) is_revised: bool,
    pub(super) has_wrong_secret: bool,
    /// It has no quota, rate limit, pause or transform.
    pub(super) is_repaired: bool,
    pub(super) mode: Mode,
}

/// How a file departs from the drawn fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Mode {
    #[default]
    Drawn,
    /// Without `fleet.shared`.
    Alone,
    /// Alone, with `backup.wait_for_owner`.
    Waiting,
    Disk,
    /// Alone, in `disk` mode and without backups.
    Draining,
}

/// What all files of a seed have in common.
#[derive(Default)]
pub(super) struct Setup {
    pub(super) choices: Choices,
    /// Two or three.
    pub(super) nodes: usize,
    pub(super) is_dual: bool,
    pub(super) has_archive: bool,
    pub(super) has_history: bool,
    pub(super) has_fleet_dedupe: bool,
    /// The possible errors of a wall clock.
    pub(super) skews_ms: &'static [i64],
    pub(super) sources: Vec<Source>,
}

pub(super) struct Source {
    pub(super) choices: Choices,
    pub(super) tenant: &'static str,
    pub(super) name: &'static str,
    pub(super) is_managed: bool,
    /// `None` if requests are not verified.
    pub(super) on_verify_failure: Option<&'static str>,
    pub(super) split: Option<&'static str>,
    pub(super) has_groups: bool,
    pub(super) max_attempts: usize,
    pub(super) sinks: Vec<Sink>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Filter {
    Events,
    When,
}

pub(super) struct Sink {
    pub(super) choices: Choices,
    pub(super) name: &'static str,
    /// Only revised files have it.
    pub(super) is_added: bool,
    pub(super) is_pull: bool,
    pub(super) filter: Option<Filter>,
    pub(super) debounces: bool,
    pub(super) is_ordered: bool,
    pub(super) blocks: bool,
}

/// Adds the members of `more` to an object if `is_wanted`.
fn add(object: &mut Value, is_wanted: bool, more: Value) {
    if let (true, Value::Object(more)) = (is_wanted, more) {
        object.as_object_mut().unwrap().extend(more);
    }
}

/// One line for each top-level key.
pub(super) fn to_yaml(file: &Value) -> String {
    let members = file.as_object().unwrap().iter();
    Vec::from_iter(members.map(|(key, value)| format!("{key}: {value}\n"))).concat()
}

/// The token of the admin of a tenant, or of the whole node.
pub(super) fn token(tenant: Option<&str>) -> String {
    format!("a-token-of-some-length-{}", tenant.unwrap_or("node"))
}

/// The settings that every simulated node has.
pub(super) fn node_settings(at: usize, is_dual: bool, is_shared: bool) -> Value {
    let (id, mode) = (super::NODES[at], if is_dual { "dual" } else { "disk" });
    let admin_of = |name| json!({ "token": token(Some(name)), "role": "admin", "tenants": [name] });
    let mut file = json!({
        "node": { "name": id, "data_dir": "/unused", "cores": 1, "shutdown_ms": 1000 },
        "http": { "ip": "127.0.0.1", "max_body_bytes": "56 KiB" },
        "wal": { "type": mode, "segment_bytes": "1 MiB", "group_max_bytes": GROUP_BYTES },
        "backup": {
            "enabled": true, "wait_for_owner": false, "interval_ms": "20s", "max_age_ms": "30d", "bytes_per_s": "512 MiB",
            "signing_key": "a-key-of-some-length", "store": { "type": "local", "root": "/unused" },
        },
        "fleet": {
            "shared": is_shared, "advertise_url": format!("http://{}", address(at)),
            "heartbeat_ms": HEARTBEAT_MS, "rescue_after_ms": RESCUE_AFTER_MS,
        },
        "history": { "max_bytes": 0, "max_disk_bytes": 0 },
        "source_store": { "type": "persistent" },
        "egress": { "allow_http": true, "allow_private": true, "managed_allow": ["127.0.0.1/32"] },
        "admin": {
            "token": token(None),
            "credentials": { "default": admin_of("default"), "globex": admin_of("globex"), "acme": admin_of("acme") },
        },
        "dispatch": {
            "breaker_open_ms": 500, "breaker_max_open_ms": 500,
            "retry": { "max_ms": 500, "max_attempts": 4095 },
        },
    });
    add(
        &mut file,
        is_dual,
        json!({ "intake": { "type": "memory", "node_id": id, "publish_timeout_ms": PUBLISH_TIMEOUT_MS, "reconcile_deadline_ms": 1000 } }),
    );
    file
}

/// No connection is made to the URL. Its path names the consumer.
pub(super) fn http_sink(name: &str, more: Value) -> Value {
    let url = format!("http://127.0.0.1/{name}");
    let mut sink = json!({ "name": name, "type": "http", "url": url, "allow_unsigned": true, "pacing": false });
    add(&mut sink, true, more);
    sink
}

impl Setup {
    /// Whether some hooks are about as large as a group. The space of a small volume is planned for small ones.
    pub(super) fn has_large_hooks(&self) -> bool {
        self.choices.has("large_hooks") && !self.choices.has("small_volume")
    }

    pub(super) fn draw(seed: u64) -> Setup {
        let choices = Choices(seed);
        let names = [
            ("default", "app", true),
            ("globex", "pay", choices.has("second_source")),
            ("acme", "shop", choices.has("managed")),
        ];
        let sources = names.into_iter().filter(|(.., exists)| *exists);
        let mut setup = Setup {
            choices,
            nodes: 2 + usize::from(choices.has("third_node")),
            is_dual: choices.has("dual"),
            has_archive: choices.has("archive"),
            has_history: choices.has("history"),
            has_fleet_dedupe: choices.has("fleet_dedupe"),
            skews_ms: &[0],
            sources: sources
                .map(|(tenant, name, _)| Source::draw(choices, tenant, name))
                .collect(),
        };
        if choices.has("skew") {
            // Pull requires clocks within 5 minutes of each other, and fleet dedupe within 15. Aging would
            // bring a due time into the range that the offsets avoid.
            let needs_clocks =
                setup.has_pull() || setup.has_fleet_dedupe || choices.has("old_hooks");
            setup.skews_ms = if needs_clocks {
                &SKEWS_MS[..4]
            } else {
                &SKEWS_MS
            };
        }
        setup
    }

    pub(super) fn sinks(&self) -> impl Iterator<Item = (&Source, &Sink)> {
        (self.sources.iter()).flat_map(|source| source.sinks.iter().map(move |sink| (source, sink)))
    }

    fn has_pull(&self) -> bool {
        self.sinks().any(|(_, sink)| sink.is_pull)
    }

    /// The configuration of a host.
    pub(super) fn file(&self, at: usize, file: File) -> Value {
        let (mut all, choices) = (node_settings(at, self.is_dual, true), self.choices);
        all["fleet"]["shared"] = matches!(file.mode, Mode::Drawn | Mode::Disk).into();
        all["backup"]["enabled"] = (file.mode != Mode::Draining).into();
        all["backup"]["wait_for_owner"] = (file.mode == Mode::Waiting).into();
        if matches!(file.mode, Mode::Disk | Mode::Draining) {
            all["wal"]["type"] = "disk".into();
        }
        let has_limit = |feature| choices.has(feature) && !file.is_repaired;
        add(
            &mut all,
            self.has_fleet_dedupe,
            json!({ "dedupe": { "scope": "fleet" } }),
        );
        let redis = json!({ "redis_url": "redis://127.0.0.1", "timeout_ms": REDIS_TIMEOUT_MS, "pending_ttl_ms": CLAIM_TTL_MS });
        add(&mut all["fleet"], self.has_fleet_dedupe, redis);
        add(
            &mut all["backup"],
            choices.has("frequent_backups"),
            json!({ "interval_ms": "3s" }),
        );
        let store = json!({ "type": "local", "root": "/unused-archive" });
        let archive = json!({ "store": store, "roll_ms": choices.pick("roll", &[100, 1000]), "roll_bytes": "64 KiB" });
        add(&mut all, self.has_archive, json!({ "archive": archive }));
        let disk_bytes = choices.pick("history size", &["256 KiB", "1 GiB"]);
        add(
            &mut all["history"],
            self.has_history,
            json!({ "max_bytes": "1 MiB", "max_disk_bytes": disk_bytes }),
        );
        let pull = json!({ "port": 4003, "advertise_url": format!("http://{}", address(at)) });
        add(&mut all, self.has_pull(), json!({ "pull": pull }));
        add(
            &mut all,
            choices.has("small_queue"),
            json!({ "queue": { "max_records": 3 } }),
        );
        add(
            &mut all["wal"],
            choices.has("small_groups"),
            json!({ "group_max_records": choices.pick("group records", &[1, 2, 5]) }),
        );
        add(
            &mut all["http"],
            self.has_large_hooks(),
            json!({ "max_body_bytes": "72 KiB" }),
        );
        add(
            &mut all,
            has_limit("small_quarantine"),
            json!({ "quarantine": { "max_hooks": 4 } }),
        );
        add(
            &mut all,
            choices.has("encrypted"),
            json!({ "secrets": { "kek": SINK_SECRET } }),
        );
        add(
            &mut all["dispatch"]["retry"],
            choices.has("outage_ms"),
            json!({ "outage_ms": 3000 }),
        );
        if has_limit("quota") {
            all["rate_limits"]["default"] = choices.pick(
                "quota",
                &[
                    json!({ "max_queue": 3 }),
                    json!({ "max_queue": 12 }),
                    json!({ "max_queue_bytes": 3000 }),
                ],
            );
        }
        if has_limit("rate_limit") {
            all["rate_limits"]["node"] = json!({ "rate": 2, "burst": 2 });
        }
        for source in self.sources.iter().filter(|source| !source.is_managed) {
            all["sources"][source.name] = source.settings(self, file);
        }
        all
    }
}

impl Source {
    fn draw(fleet: Choices, tenant: &'static str, name: &'static str) -> Source {
        let (choices, is_managed) = (fleet.of(name), tenant == "acme");
        let has_groups = choices.has("groups");
        let sink = |name| {
            let choices = choices.of(name);
            let is_ordered = choices.has("ordered");
            Sink {
                choices,
                name,
                is_added: name == "audit",
                is_pull: choices.has("pull") && name != "audit",
                filter: choices
                    .has("filter")
                    .then(|| choices.pick("filter", &[Filter::Events, Filter::When, Filter::When])),
                debounces: has_groups && choices.has("debounce"),
                is_ordered,
                blocks: is_ordered && choices.has("block"),
            }
        };
        let names = [
            Some("main"),
            choices.pick("sinks", &[None, Some("second")]),
            (fleet.has("rollout") && !is_managed).then_some("audit"),
        ];
        Source {
            choices,
            tenant,
            name,
            is_managed,
            on_verify_failure: match (choices.has("quarantine"), choices.has("flag")) {
                (true, _) => Some("quarantine"),
                (_, true) => Some("accept_flag"),
                _ => choices.pick("verify", &[None, None, Some("reject")]),
            },
            split: choices
                .has("split")
                .then(|| match choices.has("nested_split") {
                    true => "entry[*].events",
                    false => {
                        choices.pick("split", &[choices.pick("lines", &["$", "lines"]), "events"])
                    }
                }),
            has_groups,
            max_attempts: if choices.has("few_attempts") { 3 } else { 4095 },
            sinks: names.into_iter().flatten().map(sink).collect(),
        }
    }

    pub(super) fn sink(&self, name: &str) -> Option<&Sink> {
        self.sinks.iter().find(|sink| sink.name == name)
    }

    /// Whether requests wait for the reply of the first sink.
    fn replies(&self) -> bool {
        self.choices.has("reply") && self.split.is_none() && !self.sinks[0].is_pull
    }

    pub(super) fn admin_path(&self) -> String {
        format!("/v1/tenants/{}/sources/{}", self.tenant, self.name)
    }

    /// Its entry in a file, or the body that creates it.
    pub(super) fn settings(&self, setup: &Setup, file: File) -> Value {
        let choices = self.choices;
        let sinks = self
            .sinks
            .iter()
            .filter(|sink| file.is_revised || !sink.is_added);
        let keeps_envelope = self.split == Some("events") && choices.has("envelope");
        let element = if keeps_envelope { "events[0]." } else { "" };
        let [id, kind, shop, order] =
            ["id", "type", "shop", "order"].map(|name| [element, name].concat());
        let mut source = json!({
            "verify": { "type": "none" },
            "event_type": choices.pick("type", &[json!({ "json": kind }), json!({ "parts": [{ "json": kind }] })]),
            "retry": {
                "base_ms": choices.pick("delay", &[100, 500]), "max_ms": 1000,
                "max_attempts": self.max_attempts, "jitter": choices.pick("jitter", &[true, false]),
            },
            "sinks": Value::from_iter(sinks.map(|sink| sink.settings(file, &kind))),
        });
        add(&mut source, self.is_managed, json!({ "name": self.name }));
        add(
            &mut source,
            !self.is_managed,
            json!({ "tenant": self.tenant }),
        );
        add(
            &mut source,
            !setup.has_archive,
            json!({ "on_no_match": "discard" }),
        );
        add(
            &mut source,
            self.split.is_some(),
            match self.split {
                Some("lines") => json!({ "split": { "lines": true } }),
                path => json!({ "split": { "json": path } }),
            },
        );
        if keeps_envelope {
            source["split"]["keep_envelope"] = true.into();
        }
        let group = choices.pick(
            "group",
            &[
                format!("body.{order}"),
                format!("body.{shop} ~ '#' ~ body.{order}"),
            ],
        );
        add(&mut source, self.has_groups, json!({ "group_by": group }));
        // A rollout adds the field, so that some hooks are archived without it.
        let has_field = choices.has("index") && (file.is_revised || !setup.choices.has("rollout"));
        add(
            &mut source,
            has_field,
            json!({ "index": { "order": format!("body.{order}") } }),
        );
        if let Some(action) = self.on_verify_failure {
            let secret = if file.has_wrong_secret {
                "an-outdated-secret"
            } else {
                SECRET
            };
            source["verify"] = json!({ "type": "github", "secret": secret });
            source["on_verify_failure"] = action.into();
            for (settings, sink) in source["sinks"]
                .as_array_mut()
                .unwrap()
                .iter_mut()
                .zip(&self.sinks)
            {
                add(
                    settings,
                    !sink.is_pull && sink.choices.has("sign_as"),
                    json!({ "sign_as": "provider", "secret": SECRET }),
                );
            }
        }
        add(
            &mut source["sinks"][0],
            self.replies(),
            json!({ "reply_timeout_ms": choices.pick("reply", &[10, 100]), "reply_headers": ["location"] }),
        );
        source["retry"]["on_duplicate"] = choices.has("on_duplicate").into();
        add(
            &mut source,
            choices.has("keep"),
            json!({ "on_intake_down": "keep" }),
        );
        if choices.has("dedupe") {
            let keys = [
                json!({ "json": id }),
                json!({ "json": id, "ttl_seconds": 600 }),
                json!({ "body": "sha256", "except": ["shop"] }),
                json!({ "parts": [{ "header": "x-request" }, { "json": id }, { "body": "sha256" }] }),
                json!({ "header": "x-request" }),
            ];
            source["dedupe"] = choices.pick(
                "key",
                &keys[..keys.len() - usize::from(self.split.is_some())],
            );
            let per_url = choices.pick("per_url", &[Some(true), Some(false), None]);
            add(
                &mut source["dedupe"],
                per_url.is_some(),
                json!({ "per_url": per_url }),
            );
            add(
                &mut source["dedupe"],
                !choices.has("reused_keys"),
                json!({ "on_mismatch": "ignore" }),
            );
            let policy = json!({ "on_fleet_down": choices.pick("outage", &["refuse", "node"]) });
            add(&mut source["dedupe"], setup.has_fleet_dedupe, policy);
        }
        source
    }
}

impl Sink {
    /// The event type that its filter selects.
    pub(super) fn wanted_type(&self, is_revised: bool) -> &'static str {
        match is_revised {
            true => self
                .choices
                .pick("revised filter", &["paid", "paid", "sent"]),
            false => "paid",
        }
    }

    pub(super) fn discards(&self) -> bool {
        self.is_pull && self.choices.has("discard")
    }

    fn settings(&self, file: File, type_path: &str) -> Value {
        let (choices, wanted) = (self.choices, self.wanted_type(file.is_revised));
        let mut sink = match self.is_pull {
            true => {
                json!({ "name": self.name, "type": "pull", "secret": SINK_SECRET, "visibility_timeout_ms": 1000 })
            }
            false => http_sink(
                self.name,
                json!({ "timeout_ms": 400, "max_retry_after_ms": 700 }),
            ),
        };
        match self.filter {
            Some(Filter::Events) => sink["events"] = json!([wanted]),
            Some(Filter::When) => sink["when"] = format!("body.{type_path} == '{wanted}'").into(),
            None => {}
        }
        add(
            &mut sink,
            self.discards(),
            json!({ "discard_after_ms": DISCARD_AFTER_MS }),
        );
        let quiet_ms = choices.pick("quiet", &[30, 400]) + 10 * u64::from(file.is_revised);
        add(
            &mut sink,
            self.debounces,
            json!({ "debounce": { "quiet_ms": quiet_ms, "max_ms": 2 * quiet_ms } }),
        );
        add(&mut sink, self.is_ordered, json!({ "ordered": true }));
        add(&mut sink, self.blocks, json!({ "on_dead_letter": "block" }));
        let shop = type_path.replace("type", "shop");
        let transforms = [
            json!({ "transform": "{'wrapped': body}" }),
            json!({
                "path_from": format!("[body.{shop}]"), "query_from": format!("{{'shop': body.{shop}}}"),
                "headers_from": format!("{{'X-Shop': body.{shop}}}"), "forward": ["method", "sub_path", "query"],
            }),
        ];
        add(
            &mut sink,
            choices.has("transform") && !file.is_repaired,
            choices.pick("shape", &transforms),
        );
        add(
            &mut sink,
            self.is_added && choices.has("pause") && !file.is_repaired,
            json!({ "paused": true }),
        );
        let paces = [
            json!({ "pacing": true }),
            json!({ "rate": 40, "burst": 2 }),
            json!({ "concurrency": 1 }),
            json!({ "concurrency": "auto" }),
        ];
        add(
            &mut sink,
            !self.is_pull && choices.has("pacing"),
            choices.pick("pace", &paces),
        );
        let statuses = json!({
            "retry_statuses": [404], "permanent_statuses": [409],
            "success_when": "raw != 'no'", "max_response_bytes": 64,
        });
        add(
            &mut sink,
            !self.is_pull && choices.has("statuses"),
            statuses,
        );
        // Each setting is drawn by itself, so none may follow from `sign_as` or `adopted`.
        if !self.is_pull {
            sink["adopted"] = choices.has("adopted").into();
            add(
                &mut sink,
                !choices.has("statuses"),
                json!({ "retry_statuses": [] }),
            );
        }
        sink
    }
}
