//! Checks the rules that involve several keys.
//!
//! A rule is skipped if one of its keys already has an error. The checks are pure.

use std::net::IpAddr;

use super::areas::{DedupeScope, IntakeConfig, KafkaConfig, SaslMechanism, WalType};
use super::problem::{Fault, Place};
use super::values::Values;
use super::{Config, IntakeType};

/// The maximum size of a stored hook apart from its body and request head.
pub(super) const ENVELOPE_BYTES: u64 = 65_536;

impl Config {
    /// The largest body that fits in a segment, the commit queue and a delivery. It is at least the largest
    /// `max_body_bytes`.
    pub fn stored_body_bytes_max(&self) -> u64 {
        let queues = self.queue.max_bytes.min(self.dispatch.max_inflight_bytes);
        let hook_bytes = queues.min(self.wal.segment_bytes - 1);
        let body_bytes = hook_bytes.saturating_sub(self.http.limits.head_bytes + ENVELOPE_BYTES);
        body_bytes.max(self.largest_body().0)
    }

    /// The same for a record of the intake log.
    pub fn logged_body_bytes_max(&self) -> u64 {
        let intake = self.intake.as_ref();
        intake.map_or(u64::MAX, |intake| intake.max_record_bytes - ENVELOPE_BYTES)
    }
}

struct Rules<'a> {
    values: &'a Values,
}

impl Rules<'_> {
    /// Reports an error for `keys[0]` unless `good`. Its location is that of the first key that is set.
    fn check(&self, keys: &[&str], good: bool, why: impl FnOnce() -> String) {
        if !good && !keys.iter().any(|key| self.values.faulty(key)) {
            self.values
                .fault(keys[0].to_string(), self.place(keys), Fault::Rule(why()));
        }
    }

    /// Reports `key` as missing unless it is `there`, at the location of the key `asking` that requires it.
    fn required(&self, key: &str, there: bool, asking: &str, why: &str) {
        if !there && !self.values.faulty(key) && !self.values.faulty(asking) {
            let place = self.place(&[key, asking]);
            self.values
                .fault(key.to_string(), place, Fault::Missing(format!(": {why}")));
        }
    }

    fn place(&self, keys: &[&str]) -> Place {
        let places = keys.iter().map(|key| self.values.place(key));
        places
            .into_iter()
            .find(|place| *place != Place::Default)
            .unwrap_or(Place::Default)
    }
}

fn archive(c: &Config, r: &Rules<'_>) {
    let has_store = c.archive.store.is_some();
    r.required(
        "archive.store",
        has_store || !c.archive.enabled,
        "archive.enabled",
        "archive.enabled is true",
    );
    r.check(
        &["archive.store", "wal.type"],
        !has_store || c.wal.kind != WalType::None,
        || "needs wal.type: disk or dual".into(),
    );
    for source in c.sources.iter().filter(|source| source.sinks.is_empty()) {
        let key = format!("sources.{}.sinks", source.name);
        r.check(
            &[&key],
            c.archive.enabled || !r.values.present(&key),
            || "is empty; add a sink or enable the archive".into(),
        );
    }
    for source in c.catalog().in_file.iter().filter(|_| !c.archive.enabled) {
        if let Some(key) = source.routing().and_then(|r| r.key_that_needs_archive()) {
            let [key, waiver] =
                [&key, "on_no_match"].map(|key| format!("sources.{}.{key}", source.name));
            r.check(&[&key, &waiver], false, || {
                crate::areas::routing::NEEDS_ARCHIVE.into()
            });
        }
    }
}

/// Checks every rule.
pub(super) fn check(c: &Config, values: &Values) {
    let r = Rules { values };
    listeners(c, &r);
    taken_paths(c, &r);
    sizes(c, &r);
    dispatch(c, &r);
    if c.dedupe.scope == DedupeScope::Fleet {
        r.required(
            "fleet.redis_url",
            c.dedupe.redis_url.is_some(),
            "dedupe.scope",
            "dedupe.scope is fleet",
        );
    }
    if c.wal.kind == WalType::Dual {
        dual(c, &r);
    }
    super::sink_types::pull::check(c, &super::values::Reader::new(values));
    if !c.has_wal() {
        super::no_wal::check(c, &super::values::Reader::new(values));
    }
    if c.backup.enabled {
        r.required(
            "backup.store",
            c.backup.store.is_some(),
            "backup.enabled",
            "backup.enabled is true",
        );
        r.required(
            "backup.signing_key",
            c.backup.signing_key.is_some(),
            "backup.enabled",
            "backup.enabled is true, and backups are signed",
        );
    }
    r.check(
        &["fleet.shared", "backup.enabled", "wal.type"],
        !c.sharing.is_shared || (c.backup.enabled && c.has_wal()),
        || "needs backup.enabled and wal.type: disk or dual, because nodes share their state through backup.store".into(),
    );
    archive(c, &r);
    for source in &c.catalog().in_file {
        if let Some((key, why)) = source.routing().and_then(|own| own.conflict_with(c)) {
            r.check(
                &[&format!("sources.{}.{key}", source.name), "node.cores"],
                false,
                || why.into(),
            );
        }
    }
    for store in ["backup.store", "backup.secondary", "archive.store"] {
        let [id, secret] =
            ["access_key_id", "secret_access_key"].map(|key| format!("{store}.s3.{key}"));
        for (set, other) in [(&id, &secret), (&secret, &id)] {
            let is_paired = !values.present(set) || values.present(other);
            r.required(other, is_paired, set, &format!("{set} is set"));
        }
    }
    if c.backup.require_fresh {
        r.required(
            "backup.max_age_ms",
            c.backup.max_age_ms.is_some(),
            "backup.require_fresh",
            "backup.require_fresh is true",
        );
    }
    if let Some(age) = c.backup.max_age_ms {
        let interval = c.backup.interval_ms;
        r.check(
            &["backup.max_age_ms", "backup.interval_ms"],
            age > interval,
            || format!("{age} ms must be greater than backup.interval_ms ({interval} ms)"),
        );
    }
    let sinks: usize = c.sources.iter().map(|s| s.sinks.len()).sum();
    r.check(&["sources"], sinks <= 60_000, || {
        format!("{sinks} sinks in total; allowed: at most 60000")
    });
}

fn listeners(c: &Config, r: &Rules<'_>) {
    r.check(
        &["admin.port", "http.port", "admin.ip", "http.ip"],
        c.admin.port != c.http.port || !overlap(c.admin.ip, c.http.ip),
        || format!("{} is already used by http.port", c.admin.port),
    );
    r.check(
        &["admin.token", "admin.ip"],
        c.admin.token.is_some() || c.admin.ip.is_loopback(),
        || {
            format!(
                "is required: admin.ip is {}, which is not a loopback address",
                c.admin.ip
            )
        },
    );
    if c.admin.read_token.is_some() {
        let keys = ["admin.read_token", "admin.token"];
        r.check(&keys, c.admin.token.is_some(), || {
            "requires admin.token; without it, the node checks no token".into()
        });
        r.check(&keys, c.admin.token != c.admin.read_token, || {
            "must differ from admin.token".into()
        });
    }
    for (key, token) in c.admin_tokens() {
        let good = token.expose().iter().all(|b| (b'!'..=b'~').contains(b));
        r.check(&[key], good, || {
            "contains a character that is not valid in an Authorization header; use printable \
             ASCII without spaces"
                .into()
        });
    }
}

/// Without a prefix, sources are served at the root, where `/health` and `/ready` are reserved.
fn taken_paths(c: &Config, r: &Rules<'_>) {
    for source in c.sources.iter().filter(|_| c.http.prefix.is_empty()) {
        let taken = matches!(source.name.as_str(), "health" | "ready");
        let key = format!("sources.{}", source.name);
        r.check(&[&key, "http.prefix"], !taken, || {
            format!(
                "http.prefix is / and /{} is reserved for health checks; rename the source",
                source.name
            )
        });
    }
}

fn overlap(a: IpAddr, b: IpAddr) -> bool {
    a == b || a.is_unspecified() || b.is_unspecified()
}

fn sizes(c: &Config, r: &Rules<'_>) {
    let segment = c.wal.segment_bytes;
    r.check(&["wal.segment_bytes"], segment.is_multiple_of(4096), || {
        format!(
            "{segment} is not a multiple of 4096; use a binary unit, such as {}MiB",
            segment.div_ceil(1 << 20)
        )
    });
    let (body_bytes, body_key) = c.largest_body();
    let largest = body_bytes + c.http.limits.head_bytes + ENVELOPE_BYTES;
    r.check(&["wal.segment_bytes", &body_key, "http.limits.head_bytes"], segment > largest, || {
        format!("{segment} bytes cannot hold the largest hook: {body_key} + http.limits.head_bytes + 65536 is {largest}")
    });
    let group = c.wal.group_max_bytes;
    r.check(
        &["wal.group_max_bytes", "wal.segment_bytes"],
        group <= segment / 2,
        || format!("{group} bytes is more than half of wal.segment_bytes ({segment})"),
    );
    for (key, max) in [
        ("queue.max_bytes", c.queue.max_bytes),
        ("dispatch.max_inflight_bytes", c.dispatch.max_inflight_bytes),
    ] {
        r.check(&[key, &body_key, "http.limits.head_bytes"], max >= largest, || {
            format!("{max} bytes cannot hold the largest hook: {body_key} + http.limits.head_bytes + 65536 is {largest}")
        });
    }
}

fn dispatch(c: &Config, r: &Rules<'_>) {
    let (open, max) = (c.dispatch.breaker_open_ms, c.dispatch.breaker_max_open_ms);
    r.check(
        &["dispatch.breaker_max_open_ms", "dispatch.breaker_open_ms"],
        max >= open,
        || format!("{max} ms is below dispatch.breaker_open_ms ({open} ms)"),
    );
    let retry = |path: String, base: u64, max: u64| {
        let base_key = format!("{path}.base_ms");
        r.check(&[&format!("{path}.max_ms"), &base_key], max >= base, || {
            format!("{max} ms is below {base_key} ({base} ms)")
        });
    };
    retry(
        "dispatch.retry".into(),
        c.dispatch.retry.base_ms,
        c.dispatch.retry.max_ms,
    );
    if r.values.faulty("dispatch.retry") || c.dispatch.retry.max_ms < c.dispatch.retry.base_ms {
        return;
    }
    for source in &c.sources {
        retry(
            format!("sources.{}.retry", source.name),
            source.retry.base_ms,
            source.retry.max_ms,
        );
    }
}

fn dual(c: &Config, r: &Rules<'_>) {
    r.required(
        "backup.enabled",
        c.backup.enabled,
        "wal.type",
        "wal.type is dual",
    );
    r.required(
        "backup.max_age_ms",
        c.backup.max_age_ms.is_some(),
        "wal.type",
        "wal.type is dual",
    );
    let found = |key: &str| r.values.found.contains_key(key);
    r.required(
        "intake.type",
        found("intake.type"),
        "wal.type",
        "wal.type is dual",
    );
    r.required(
        "intake.node_id",
        found("intake.node_id"),
        "wal.type",
        "wal.type is dual",
    );
    let Some(intake) = &c.intake else { return };
    if found("intake.type") {
        match intake.kind {
            IntakeType::Bucket => {}
            IntakeType::Kafka => kafka(&intake.kafka, r),
            IntakeType::Jetstream => jetstream(intake, r),
            IntakeType::Memory => r.check(
                &["intake.type", "http.ip", "intake.memory"],
                c.http.ip.is_loopback() || intake.memory_allow_unsafe,
                || {
                    format!(
                        "the memory log does not survive the loss of this host, and http.ip is {}, \
                     which is not a loopback address; for a test set intake.memory.allow_unsafe: \
                     true",
                        c.http.ip
                    )
                },
            ),
        }
    }
    let (publish, deadline) = (intake.publish_timeout_ms, c.http.limits.request_deadline_ms);
    r.check(
        &[
            "intake.publish_timeout_ms",
            "http.limits.request_deadline_ms",
        ],
        publish < deadline,
        || {
            format!(
                "{publish} ms must be less than http.limits.request_deadline_ms ({deadline} ms)"
            )
        },
    );
    let (reconcile, ttl) = (intake.reconcile_deadline_ms, c.dedupe.pending_ttl_ms);
    r.check(
        &[
            "intake.reconcile_deadline_ms",
            "fleet.pending_ttl_ms",
            "dedupe.scope",
        ],
        c.dedupe.scope == DedupeScope::Node || reconcile < ttl,
        || format!("{reconcile} ms must be less than fleet.pending_ttl_ms ({ttl} ms)"),
    );
    let (body_bytes, body_key) = c.largest_body();
    let (record, least) = (intake.max_record_bytes, body_bytes + ENVELOPE_BYTES);
    r.check(
        &["intake.max_record_bytes", &body_key],
        record >= least,
        || format!("{record} bytes is below {body_key} + 65536 ({least})"),
    );
    r.check(
        &["intake.pending.max_bytes", "intake.max_record_bytes"],
        intake.pending_max_bytes >= record,
        || {
            format!(
                "{} bytes is below intake.max_record_bytes ({record})",
                intake.pending_max_bytes
            )
        },
    );
}

fn jetstream(intake: &IntakeConfig, r: &Rules<'_>) {
    let nats = &intake.jetstream;
    for (key, value) in [
        ("intake.jetstream.url", &nats.url),
        ("intake.jetstream.stream", &nats.stream),
    ] {
        r.required(
            key,
            !value.is_empty(),
            "intake.type",
            "intake.type is jetstream",
        );
    }
    for (key, name) in [
        ("intake.fleet", &intake.fleet),
        ("intake.node_id", &intake.node_id),
    ] {
        r.check(&[key], !name.split('.').any(str::is_empty), || {
            "is part of a NATS subject, so it must not have a leading, trailing or double dot"
                .into()
        });
    }
    let password = "intake.jetstream.password";
    r.check(
        &[password, "intake.jetstream.username"],
        nats.username.is_some() == nats.password.is_some(),
        || "username and password must be set together".into(),
    );
    let methods = [&nats.credentials, &nats.password, &nats.token];
    r.check(
        &[
            "intake.jetstream.credentials",
            password,
            "intake.jetstream.token",
        ],
        methods.into_iter().flatten().count() <= 1,
        || "set only one of credentials, password and token".into(),
    );
}

fn kafka(kafka: &KafkaConfig, r: &Rules<'_>) {
    r.required(
        "intake.kafka.brokers",
        !kafka.brokers.is_empty(),
        "intake.type",
        "intake.type is kafka",
    );
    kafka_client(kafka, "intake.kafka", "intake.type", r.values);
}

/// Checks the Kafka connection at `path`, of the intake log or a sink. `type_key` selects Kafka.
pub(super) fn kafka_client(kafka: &KafkaConfig, path: &str, type_key: &str, values: &Values) {
    let r = Rules { values };
    // The unit tests of the Kafka settings need no client, and run in every build.
    r.check(
        &[type_key],
        cfg!(any(feature = "kafka", test)) || values.assumes_kafka,
        || super::connection::NO_KAFKA.into(),
    );
    let Some(sasl) = &kafka.sasl else { return };
    let key = |name: &str| format!("{path}.sasl.{name}");
    let mechanism = &key("mechanism");
    let (password, file) = (sasl.password.is_some(), sasl.token_file.is_some());
    if sasl.mechanism == SaslMechanism::Oauthbearer {
        r.required(
            &key("token_file"),
            password || file,
            mechanism,
            "oauthbearer needs a token, here or in password",
        );
        r.check(
            &[&key("token_file"), &key("password")],
            !(password && file),
            || "conflicts with password; set only one of them".into(),
        );
        return;
    }
    let why = "the mechanism needs a user and a password";
    r.required(&key("username"), !sasl.username.is_empty(), mechanism, why);
    r.required(&key("password"), password, mechanism, why);
    r.check(&[&key("extensions")], sasl.extensions.is_empty(), || {
        "requires the mechanism oauthbearer".into()
    });
    r.check(&[&key("token_file")], !file, || {
        "applies only to the mechanism oauthbearer".into()
    });
}
