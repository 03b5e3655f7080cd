//! One binary with its own providers, handler and chat.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, Result, anyhow, ensure};

use super::super::aged;
use super::super::node::Node;
use super::super::on_call::Recorder;
use super::super::provider::SECRET;
use super::counts::{Counts, Measure};
use super::handler::Handler;
use super::proxy::{Proxy, RIGHT_NAME, WRONG_NAME};
use super::scenario::{Failure, Incident, Routine, Scenario, source_name};
use super::senders::{Sender, Sent, send};
use crate::fleet::Wal;

/// Events that have not arrived this long after the incident are missing.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
const WARM_UP_INTERVAL: Duration = Duration::from_millis(150);
/// The name of the source that `init` writes. Every source of its preset is a copy.
const MODEL: &str = "model-source";

/// The other side.
pub(super) struct Peer {
    to: mpsc::Sender<()>,
    from: Receiver<()>,
}

impl Peer {
    pub(super) fn pair() -> [Peer; 2] {
        let (to_first, at_first) = mpsc::channel();
        let (to_second, at_second) = mpsc::channel();
        [
            Peer {
                to: to_second,
                from: at_first,
            },
            Peer {
                to: to_first,
                from: at_second,
            },
        ]
    }

    /// Waits until it has reached the same step, or has failed.
    fn meet(&self) {
        let _ = self.to.send(());
        let _ = self.from.recv();
    }
}

pub(super) struct Side {
    scenario: Scenario,
    node: Node,
    handler: Handler,
    proxy: Option<Proxy>,
    /// The end of the outage.
    repaired_at: Option<Instant>,
    chat: Recorder,
    counts: Counts,
}

impl Side {
    /// `author` is the binary whose `init` writes the file.
    pub(super) fn set_up(
        scenario: &Scenario,
        binary: &Path,
        author: &Path,
        dir: &Path,
    ) -> Result<Side> {
        let secrets = Sender::ALL.map(|sender| (sender.secret_variable(), SECRET.to_owned()));
        let mut variables = BTreeMap::from(secrets);
        variables.extend([
            ("NEW_SECRET", format!("{SECRET}-2")),
            ("ANKUSA_NODE_CORES", scenario.cores.to_string()),
            ("ANKUSA_LIFECYCLE_PROBLEM_DELAY_MS", "3s".into()),
            // Random delays would hide the differences between the binaries.
            ("ANKUSA_DISPATCH_RETRY_JITTER", "false".into()),
        ]);
        if let Some(mib) = scenario.memory_mib {
            variables.insert("ANKUSA_NODE_MEMORY_BYTES", format!("{mib}MiB"));
        }
        let handler = Handler::start(scenario)?;
        let has_tls = scenario.incident.failure() == Some(Failure::WrongCertificate);
        let start_proxy = || Proxy::start(dir, handler.address, has_tls);
        let proxy = scenario.handler.has_proxy.then(start_proxy).transpose()?;
        if let Some(proxy) = proxy.as_ref().filter(|_| has_tls) {
            variables.insert("SSL_CERT_FILE", proxy.trusted_file().display().to_string());
        }
        let mut side = Side {
            scenario: *scenario,
            node: Node::new(author, dir.join("node"), variables)?,
            proxy,
            repaired_at: None,
            handler,
            chat: Recorder::start(|_| 200)?,
            counts: Counts::default(),
        };
        side.write_file()?;
        side.node.binary = binary.canonicalize()?;
        match scenario.is_aged {
            true => aged::start(
                &mut side.node,
                &Vec::from_iter((0..scenario.sources).map(source_name)),
            )?,
            false => side.node.start()?,
        }
        Ok(side)
    }

    fn url(&self, path: &str) -> String {
        match &self.proxy {
            Some(proxy) => format!("{}/{path}", proxy.origin()),
            None => format!("http://{}/{path}", self.handler.address),
        }
    }

    fn fail(&mut self, failure: Failure) -> Result<()> {
        match (failure, &mut self.proxy) {
            (Failure::WrongCertificate, Some(proxy)) => proxy.present(WRONG_NAME),
            _ => Ok(self.handler.fail(failure)?),
        }
    }

    fn repair(&mut self, failure: Failure) -> Result<()> {
        match (failure, &mut self.proxy) {
            (Failure::WrongCertificate, Some(proxy)) => proxy.present(RIGHT_NAME)?,
            _ => self.handler.repair()?,
        }
        self.repaired_at = Some(Instant::now());
        Ok(())
    }

    /// Returns the text that `init` writes for a preset.
    fn init(&self, preset: &str) -> Result<String> {
        let file = self.node.dir.join(format!("{preset}.yml"));
        if !file.exists() {
            let mut arguments = format!(
                "init --config {preset}.yml --provider {preset} --source {MODEL} --to {} --sign-as provider --notify {}",
                self.url(MODEL),
                self.chat.url()
            );
            if self.scenario.wal == Wal::Dual {
                fs::create_dir(self.node.dir.join(preset))?;
                arguments += &format!(" --dual \"$PWD/{preset}\" --node-id host");
            }
            self.node.run(&arguments)?;
        }
        Ok(fs::read_to_string(file)?)
    }

    fn write_file(&self) -> Result<()> {
        let mut file = self.scenario.settings.to_owned();
        for source in 0..self.scenario.sources {
            let text = self.init(self.scenario.sender_of(source).preset())?;
            let (_, entry) = text.split_once("\nsources:\n").context("no sources")?;
            let part = if source == 0 { &text } else { entry };
            file += &part.replace(MODEL, &source_name(source));
        }
        if self.scenario.is_ordered {
            let key = "\n        sign_as:";
            ensure!(file.contains(key), "no sink has sign_as");
            file = file.replace(key, &format!("\n        ordered: true{key}"));
        }
        fs::write(self.node.file(), file)?;
        if self.scenario.incident == Incident::Command(Routine::RemoveSink) {
            // A source's only sink cannot be removed.
            self.node.edit(
                "\n    sinks:\n",
                "\n    sinks:\n      - { type: file, path: copy.ndjson }\n",
            )?;
        }
        Ok(())
    }

    pub(super) fn play(mut self, peer: &Peer) -> Result<Counts> {
        let scenario = self.scenario;
        let sources = scenario.sources;
        let ingest = self.node.ingest;
        let warm_up = send(
            &scenario,
            ingest,
            0..sources,
            WARM_UP_INTERVAL * sources as u32,
        );
        self.drain(&warm_up);
        ensure!(
            self.handler.state().processed.len() == sources,
            "events do not arrive before the incident"
        );
        peer.meet();
        if let Incident::Outage { failure, .. } = scenario.incident {
            self.fail(failure)?;
        }
        let events = sources..sources + scenario.events;
        let traffic =
            thread::spawn(move || send(&scenario, ingest, events, scenario.incident.duration()));
        self.act_during_traffic(peer)?;
        let sent = traffic
            .join()
            .map_err(|_| anyhow!("the senders have panicked"))?;
        if scenario.incident == Incident::Command(Routine::RemoveSink) {
            self.run_routine(Routine::RemoveSink)?;
        }
        self.drain(&sent);
        // Both sides count for the same time, because a failing event is retried without end.
        peer.meet();
        self.count_events(&sent);
        self.count_chat();
        self.count_process()?;
        self.count_results()?;
        Ok(self.counts)
    }

    fn act_during_traffic(&mut self, peer: &Peer) -> Result<()> {
        let incident = self.scenario.incident;
        match incident {
            Incident::Burst | Incident::Command(Routine::RemoveSink) => Ok(()),
            Incident::Outage {
                failure,
                restarts_node,
                seconds,
            } => {
                thread::sleep(Duration::from_secs(seconds));
                let all_clears = self.chat.containing("cleared on").len();
                self.counts.add(Measure::EarlyAllClears, all_clears as u64);
                if restarts_node {
                    self.restart()?;
                }
                peer.meet();
                self.repair(failure)
            }
            Incident::Restart => {
                thread::sleep(incident.duration() / 3);
                self.restart()
            }
            Incident::Command(routine) => {
                thread::sleep(incident.duration() / 3);
                self.run_routine(routine)
            }
        }
    }

    fn restart(&mut self) -> Result<()> {
        self.count_process()?;
        self.node.restart()
    }

    fn run_routine(&mut self, routine: Routine) -> Result<()> {
        let source = format!("--source {}", source_name(0));
        let to = format!("--to {}", self.url("new"));
        let (command, options) = match routine {
            Routine::Reload => ("reload", String::new()),
            Routine::AddSource => (
                "source add",
                format!("added --provider stripe --sign-as provider {to}"),
            ),
            Routine::SetUrl => ("source set-url", format!("{source} {to}")),
            Routine::RotateSecret => ("source rotate-secret", source),
            Routine::RemoveSink => ("source remove-sink", format!("{source} --sink app")),
        };
        self.count_exit(command, &options)
    }

    /// Waits until the handler has processed the acknowledged events that it can process, and is idle.
    fn drain(&self, sent: &[Sent]) {
        let mut expected = Vec::from_iter(self.expected(sent));
        ankusa_harness::poll(DRAIN_TIMEOUT, || {
            let handler = self.handler.state();
            expected.retain(|own| !handler.processed.contains_key(&own.event));
            (expected.is_empty() && handler.open == 0).then_some(())
        });
        // An event whose response has not reached the node is run again.
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let failing = self.scenario.handler.bad_events as u64;
        let is_waiting = || self.queue("waiting").is_ok_and(|count| count > failing);
        while expected.is_empty() && is_waiting() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(500));
        }
    }

    fn expected<'a>(&self, sent: &'a [Sent]) -> impl Iterator<Item = &'a Sent> + use<'a> {
        let scenario = self.scenario;
        sent.iter()
            .filter(move |own| own.is_acknowledged && !scenario.always_fails(own.event))
    }

    fn queue(&self, member: &str) -> Result<u64> {
        let count = self.node.status()?["queue"][member].as_u64();
        count.with_context(|| format!("the status lacks queue.{member}"))
    }

    fn count_events(&mut self, sent: &[Sent]) {
        let handler = self.handler.state();
        let delay = |own: &Sent| Some((*handler.processed.get(&own.event)? - own.at).as_secs());
        let mut delays = Vec::from_iter(self.expected(sent).filter_map(delay));
        delays.sort_unstable();
        let missing = self.expected(sent).count() - delays.len();
        let last = self
            .expected(sent)
            .filter_map(|own| handler.processed.get(&own.event))
            .max();
        let counts = &mut self.counts;
        if let Some(repaired_at) = self.repaired_at {
            counts.add(
                Measure::ResumeSeconds,
                last.map_or(0, |at| at.duration_since(repaired_at).as_secs()),
            );
        }
        let is_checkout = |event| self.scenario.sender_of_event(event) == Sender::StripeCheckout;
        for own in sent.iter().filter(|own| is_checkout(own.event)) {
            counts.raise(Measure::CheckoutDelaySeconds, delay(own).unwrap_or(0));
        }
        for own in sent {
            counts.add(Measure::Refused, u64::from(!own.is_acknowledged));
            counts.add(Measure::Replies, u64::from(own.has_reply));
            counts.raise(Measure::LongestWaitSeconds, own.waited.as_secs());
        }
        counts.add(Measure::Missing, missing as u64);
        counts.add(
            Measure::MedianDelaySeconds,
            *delays.get(delays.len() / 2).unwrap_or(&0),
        );
        counts.add(Measure::LongestDelaySeconds, *delays.last().unwrap_or(&0));
        counts.add(Measure::Requests, handler.requests);
        counts.add(Measure::RepeatedRuns, handler.repeated_runs);
        counts.add(Measure::Concurrency, handler.open_max);
    }

    fn count_chat(&mut self) {
        let messages = self.chat.containing("");
        let text = messages.join("\n");
        let named =
            (0..self.scenario.sources).filter(|source| text.contains(&source_name(*source)));
        self.counts
            .add(Measure::ChatMessages, messages.len() as u64);
        self.counts
            .add(Measure::SourcesInChat, named.count() as u64);
        let _ = fs::write(self.node.dir.join("chat"), text);
    }

    /// Call it once for each process of the node.
    fn count_process(&mut self) -> Result<()> {
        let pid = fs::read_to_string(self.node.dir.join("volume/data/lock"))?;
        let field = |file: &str, name: &str| -> Result<u64> {
            let text = fs::read_to_string(format!("/proc/{}/{file}", pid.trim()))?;
            let value = text
                .split_whitespace()
                .skip_while(|word| *word != name)
                .nth(1);
            Ok(value
                .with_context(|| format!("no {name} in {file}"))?
                .parse()?)
        };
        self.counts
            .raise(Measure::PeakMemoryMib, field("status", "VmHWM:")? >> 10);
        self.counts
            .add(Measure::ReadMib, field("io", "read_bytes:")? >> 20);
        Ok(())
    }

    fn count_results(&mut self) -> Result<()> {
        // Its warning would fail the strict check.
        self.node
            .variables
            .remove("ANKUSA_WAL_ALLOW_UNSAFE_FILESYSTEM");
        for command in ["check-config --strict", "report --check"] {
            self.count_exit(command, "")?;
        }
        if self.scenario.is_aged {
            self.count_exit("report --check --strict", "")?;
        }
        let dead = self.queue("dead")?;
        self.counts.add(Measure::DeadLetters, dead);
        Ok(())
    }

    fn count_exit(&mut self, command: &'static str, options: &str) -> Result<()> {
        let mut process = self.node.command(&format!("{command} {options}"));
        // The gate's own variables match no key, so the strict check would fail on both sides.
        for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
            if name.starts_with("ANKUSA_") && !self.node.variables.contains_key(name.as_str()) {
                process.env_remove(name);
            }
        }
        let done = process.output()?;
        fs::write(
            self.node.dir.join(format!("{command}.txt")),
            [done.stdout, done.stderr].concat(),
        )?;
        let code = done
            .status
            .code()
            .with_context(|| format!("a signal has ended `{command}`"))?;
        self.counts.add(Measure::Exit(command), code.try_into()?);
        Ok(())
    }
}
