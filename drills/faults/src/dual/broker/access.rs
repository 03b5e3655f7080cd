//! The faults of `--secure`. The node connects with TLS, a client certificate and a password. Each fault
//! breaks a credential, a permission or the topic. The node must refuse hooks, name the cause and the fix,
//! and recover by itself once the fix is applied.

use super::*;
use crate::dual::{command, remove};

/// How long refusals are sampled before a fault is repaired.
const REFUSED_FOR: Duration = Duration::from_secs(1);
/// The maximum gap between acks while the node replaces its clients.
const RENEWED_WITHIN: Duration = Duration::from_secs(5);
/// Words that the node's message about a missing topic must contain.
const CREATE: &[&str] = &["kafka-topics.sh", "--create"];
const LISTENERS: &str = "127.0.0.1:19291,127.0.0.1:19292,127.0.0.1:19293";

/// All faults, in order.
pub(super) const TROUBLES: &[(&str, Trouble)] = &[
    ("certificate-renewed", Drill::certificate_renewed),
    ("certificate-expired", Drill::certificate_ended),
    ("authority-unknown", Drill::authority_unknown),
    ("brokers-cert-expired", Drill::broker_certificate_ended),
    ("brokers-cert-foreign", Drill::broker_certificate_foreign),
    ("password-wrong", Drill::password_wrong),
    ("access-revoked", Drill::rights_taken),
    ("topic-missing", Drill::topic_missing),
    ("topic-missing-boot", Drill::topic_missing_at_boot),
    ("node-foreign", Drill::node_foreign),
];

/// The faults that `--short` runs.
pub(super) const SHORT: &[&str] = &["certificate-expired", "access-revoked", "node-foreign"];

/// The `kafka` part of a node's configuration; its files are in `dir`.
pub(super) fn kafka(dir: &Path) -> String {
    let tls = dir.join("tls");
    let file = |name: &str| tls.join(name).display().to_string();
    format!(
        "{{ brokers: [{LISTENERS}], ssl: {{ ca: {}, cert: {}, key: {} }}, \
         sasl: {{ mechanism: scram_sha_512, username: ankusa, password: secret }} }}",
        file("ca.crt"),
        file("client.crt"),
        file("client.key")
    )
}

impl Drill {
    fn tls(&self) -> PathBuf {
        self.node_plan.dir.join("tls")
    }

    fn certificate(&self, how: &str) -> Result<()> {
        let words = format!("certificate client {} {how}", self.tls().display());
        self.topic.kafka(&words).map(|_| ())
    }

    /// Restores the certificates, the password and the ACLs.
    pub(super) fn heal_access(&self) -> Result<()> {
        self.topic.kafka("certificate brokers good")?;
        self.topic.kafka("password secret")?;
        // This fails if no denial exists.
        let _ = self.topic.kafka(&format!("acl allow {}", self.topic.name));
        self.certificate("good")
    }

    /// Renews the client certificate to force new clients. Open connections would not notice the fault.
    fn connect_anew(&self) -> Result<()> {
        self.certificate("good")
    }

    /// The node's log so far.
    fn logged(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.node_plan.log_file())?)
    }

    /// Checks that the node refuses hooks with a reason that contains `words`, and recovers by itself after
    /// `mend`.
    fn refused_until(
        &mut self,
        words: &[&str],
        mend: impl FnOnce(&mut Drill) -> Result<()>,
    ) -> Result<String> {
        let began = Instant::now();
        self.unready_for(words, &[])?;
        let (found, refusing) = (began.elapsed(), Instant::now());
        std::thread::sleep(REFUSED_FOR);
        let samples = self.prober.since(refusing);
        // On a busy machine the disk may stall for two seconds, and that error takes precedence.
        let is_busy = self.plan.short;
        let is_refusal = |s: &Sample| {
            let word = s.word.as_deref();
            let is_word =
                word == Some("intake_unavailable") || is_busy && word == Some("store_unavailable");
            s.status == 503 && s.retry_after && is_word
        };
        if let Some(other) = samples.iter().find(|s| !is_refusal(s)) {
            bail!("not a 503 intake_unavailable with Retry-After: {other:?}");
        }
        let reason = self.intake()?["reason"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let log = self.logged()?;
        let line = log.lines().rfind(|line| line.contains("not ready: "));
        if !line.is_some_and(|line| words.iter().all(|word| line.contains(word))) {
            bail!("the log does not say {words:?}: {line:?}");
        }
        let metrics = self.metrics()?;
        if !metrics.lines().any(|line| line == "ankusa_intake_ready 0") {
            bail!("ankusa_intake_ready is not 0");
        }
        mend(self)?;
        let mended = Instant::now();
        let first = self.accepted(mended, WAIT_TIMEOUT)?;
        let back = (first.sent + first.took).duration_since(mended);
        until_ready(&mut self.node, &self.node_plan)?;
        self.drained()?;
        Ok(format!(
            "{} refused, unready after {found:.0?}: {reason}; accepting {back:.1?} after the fix",
            samples.len()
        ))
    }

    fn metrics(&self) -> Result<String> {
        crate::dual::admin_text(&self.node_plan, "/metrics")
    }

    fn certificate_renewed(&mut self) -> Result<String> {
        let renewals = |said: &str| said.matches("certificate files have changed").count();
        let before = renewals(&self.logged()?);
        let began = Instant::now();
        self.certificate("good")?;
        while renewals(&self.logged()?) == before {
            if began.elapsed() > WAIT_TIMEOUT {
                bail!("the new certificate was not loaded");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        let taken = began.elapsed();
        std::thread::sleep(Duration::from_secs(2));
        let samples = self.prober.since(began);
        let acked = samples.iter().filter(|s| s.status == 201);
        let mut last = began;
        let mut gap = Duration::ZERO;
        for sample in acked {
            let ended = sample.sent + sample.took;
            gap = gap.max(ended.saturating_duration_since(last));
            last = ended;
        }
        if gap > RENEWED_WITHIN {
            bail!("no hook was acked for {gap:?}");
        }
        self.drained()?;
        let refused = samples.iter().filter(|s| s.status != 201).count();
        Ok(format!(
            "loaded after {taken:.0?}, {refused} of {} refused, at most {gap:.1?} without a 201",
            samples.len()
        ))
    }

    fn certificate_ended(&mut self) -> Result<String> {
        self.certificate("expired")?;
        self.refused_until(&["intake.kafka.ssl"], |drill| drill.certificate("good"))
    }

    fn authority_unknown(&mut self) -> Result<String> {
        let foreign = self.topic.kafka("where")?;
        let foreign = Path::new(foreign.trim()).join("tls/foreign/ca.crt");
        std::fs::copy(foreign, self.tls().join("ca.crt"))?;
        self.refused_until(&["intake.kafka.ssl"], |drill| drill.certificate("good"))
    }

    fn brokers_show(&mut self, how: &str) -> Result<String> {
        self.topic.kafka(&format!("certificate brokers {how}"))?;
        self.connect_anew()?;
        self.refused_until(&["intake.kafka.ssl"], |drill| {
            drill.topic.kafka("certificate brokers good").map(|_| ())
        })
    }

    fn broker_certificate_ended(&mut self) -> Result<String> {
        self.brokers_show("expired")
    }

    fn broker_certificate_foreign(&mut self) -> Result<String> {
        self.brokers_show("foreign")
    }

    fn password_wrong(&mut self) -> Result<String> {
        self.topic.kafka("password another")?;
        self.connect_anew()?;
        self.refused_until(&["intake.kafka.sasl"], |drill| {
            drill.topic.kafka("password secret").map(|_| ())
        })
    }

    fn rights_taken(&mut self) -> Result<String> {
        let name = self.topic.name.clone();
        self.topic.kafka(&format!("acl deny {name}"))?;
        self.refused_until(&["kafka-acls.sh", &name], |drill| {
            drill.topic.kafka(&format!("acl allow {name}")).map(|_| ())
        })
    }

    fn topic_missing(&mut self) -> Result<String> {
        let done = self.acked_unkeyed();
        self.topic.topic("delete", "")?;
        let said =
            self.refused_until(CREATE, |drill| drill.topic.topic("create", "").map(|_| ()))?;
        self.published_again(done);
        Ok(said)
    }

    fn topic_missing_at_boot(&mut self) -> Result<String> {
        let done = self.acked_unkeyed();
        self.kill_node()?;
        self.topic.topic("delete", "")?;
        self.node = self.node_plan.start(&[DUAL])?;
        self.unready_for(CREATE, &[])?;
        let (state, reason) = (
            self.intake()?["state"].clone(),
            self.intake()?["reason"].clone(),
        );
        self.topic.topic("create", "")?;
        let again = self.serving_again()?;
        self.published_again(done);
        Ok(format!(
            "{state}: {reason}; ready once it existed, {again} hooks sent again"
        ))
    }

    /// Starts the store under another node id. The node must exit and name both ids.
    fn node_foreign(&mut self) -> Result<String> {
        self.kill_node()?;
        let foreign = NodePlan {
            more: self.node_plan.more.replace(NODE, "somebody-else"),
            ..self.node_plan.clone()
        };
        let mut node = foreign.start(&[DUAL])?;
        let end = Instant::now() + WAIT_TIMEOUT;
        while !node.has_ended()? {
            if Instant::now() > end {
                bail!("a node with another id runs on this store");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let log = self.logged()?;
        let line = log
            .lines()
            .rfind(|line| line.contains("intake_node_mismatch"));
        if !line.is_some_and(|line| line.contains(NODE) && line.contains("somebody-else")) {
            bail!(
                "the error does not name the store's node id:\n{}",
                log_tail(&foreign.log_file())
            );
        }
        self.node = self.node_plan.start(&[DUAL])?;
        let again = self.serving_again()?;
        Ok(format!(
            "exited and named both ids; ready again with its own id, {again} hooks sent again"
        ))
    }

    /// Checks a lost store whose log lacks records that recovery needs. Every start must be refused with the
    /// code `word`, until the operator accepts the gap with `recover --allow-gap`.
    fn gap(&mut self, word: &str) -> Result<String> {
        for _ in 0..2 {
            self.node = self.node_plan.start(&[DUAL])?;
            self.unready_for(&[word, "ankusa recover --allow-gap"], &[])?;
            let state = self.intake()?["state"].clone();
            if state != "down" {
                bail!("startup was refused, but the state is {state}");
            }
            self.node.stop()?;
        }
        let said = command(&self.node_plan, &["recover", "--allow-gap"])?;
        self.node = self.node_plan.start(&[DUAL])?;
        self.serving_again()?;
        Ok(format!(
            "{word} at each start; ready after `recover --allow-gap`: {}",
            said.lines().next_back().unwrap_or_default()
        ))
    }

    fn truncated(&mut self) -> Result<String> {
        self.kill_node()?;
        let from = self.topic.head(self.partition)? - 3;
        let partition = self.partition;
        self.topic.topic("trim", &format!("{partition} {from}"))?;
        remove(&self.node_plan.data_dir())?;
        remove(&self.node_plan.dir.join("backup"))?;
        self.gap("intake_truncated")
    }

    fn recreated(&mut self) -> Result<String> {
        command(&self.node_plan, &["backup", "now"])?;
        self.kill_node()?;
        self.topic.topic("delete", "")?;
        std::thread::sleep(Duration::from_secs(1));
        self.topic.topic("create", "")?;
        remove(&self.node_plan.data_dir())?;
        command(&self.node_plan, &["restore"])?;
        self.gap("intake_recreated")
    }
}

/// Loses the host after the log has also lost records. Acked hooks are lost then, so deliveries are not
/// checked.
pub(super) fn lost_logs(plan: &BrokerPlan) -> Result<bool> {
    let dir = tempfile::Builder::new().prefix("drill-broker-").tempdir()?;
    let sink = Sink::start()?;
    let mut drill = Drill::start(plan, dir.path().into(), &sink, "")?;
    let both: [(&str, Trouble); 2] = [
        ("log-truncated", Drill::truncated),
        ("log-recreated", Drill::recreated),
    ];
    for (name, trouble) in both {
        drill.accepted(Instant::now(), WAIT_TIMEOUT)?;
        std::thread::sleep(Duration::from_secs(1));
        match trouble(&mut drill) {
            Ok(said) => println!("broker: {name:20} passed         {said}"),
            Err(error) => {
                println!("broker: {name:20} FAILED         {error:#}");
                println!("broker: kept {}", dir.keep().display());
                return Ok(false);
            }
        }
    }
    Ok(true)
}
