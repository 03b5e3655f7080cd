//! Two nodes with the same sources, and the requests and commands that reach them.

use std::path::Path;
use std::time::SystemTime;

use ankusa_harness::http;
use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::consumer::{Consumer, SINKS};
use super::events::{ADYEN_KEY, Event, SHOPIFY_SECRET, STRIPE_SECRET, Source};
use super::services::Services;
use crate::fleet::host::Host;
use crate::fleet::operator::OperatorOptions;
use crate::fleet::{TIMEOUT, Wal};

/// One of the two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    /// The node that the operator changes and loses.
    Main,
    /// Keeps its first configuration and never fails. It receives retries.
    Peer,
}

/// What the operator has changed in the sources of the main node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    pub(super) has_wrong_secrets: bool,
    /// Renames of the second sink of every source in the file.
    pub(super) sink_renames: u32,
    /// Renames of `Source::Orders`.
    pub(super) source_renames: u32,
}

impl Settings {
    pub(super) fn source_name(self, source: Source) -> String {
        match source {
            Source::Pay | Source::AcmePay => "pay".into(),
            Source::Shopify => "shop".into(),
            Source::Adyen => "adyen".into(),
            Source::Orders => format!("orders{}", self.source_renames),
        }
    }

    /// The current name of one of [`SINKS`].
    pub(super) fn sink_name(self, source: Source, sink: &str) -> String {
        match sink == SINKS[1] && source != Source::AcmePay {
            true => format!("{sink}{}", self.sink_renames),
            false => sink.into(),
        }
    }

    fn definition(self, source: Source, consumer: &Consumer) -> Value {
        let mut definition = match source {
            Source::Pay | Source::AcmePay => json!({
                "provider": "stripe", "on_verify_failure": "quarantine",
                "secret": if self.has_wrong_secrets { "whsec_of_another_endpoint" } else { STRIPE_SECRET },
            }),
            Source::Shopify => json!({ "provider": "shopify", "secret": SHOPIFY_SECRET }),
            Source::Adyen => json!({ "provider": "adyen", "secret": hex::encode(ADYEN_KEY) }),
            Source::Orders => json!({ "verify": { "type": "none" }, "dedupe": { "json": "id" } }),
        };
        definition["sinks"] = json!(SINKS.map(|sink| json!({
            "name": self.sink_name(source, sink), "type": "http",
            "url": consumer.url(source, sink), "allow_unsigned": true,
        })));
        definition
    }

    fn file_sources(self, consumer: &Consumer) -> Value {
        let sources = [Source::Pay, Source::Shopify, Source::Adyen, Source::Orders];
        let entry = |source| (self.source_name(source), self.definition(source, consumer));
        Value::Object(sources.into_iter().map(entry).collect())
    }
}

/// Dropping it ends the nodes first.
pub(super) struct Fleet {
    pub(super) main: Host,
    pub(super) peer: Host,
    pub(super) settings: Settings,
    pub(super) consumer: Consumer,
    pub(super) services: Services,
}

impl Fleet {
    pub(super) fn start(options: &OperatorOptions, dir: &Path, wal: Wal) -> Result<Fleet> {
        let (consumer, services) = (Consumer::start()?, Services::start(options, dir)?);
        let host = |id: &str, wal| {
            let mut host = Host::new(&options.binary, dir, id, consumer.address())?;
            host.set_wal(wal);
            services.configure(&mut host);
            let config = &mut host.config;
            config["sources"] = Settings::default().file_sources(&consumer);
            config["source_store"]["type"] = "persistent".into();
            config["backup"]["keep"] = 1000.into();
            // All servers share one machine.
            config["intake"]["publish_timeout_ms"] = 14_000.into();
            config["wal"]["stall_ms"] = 30_000.into();
            host.serve()?;
            anyhow::Ok(host)
        };
        let fleet = Fleet {
            main: host("a", wal)?,
            peer: host("b", Wal::Disk)?,
            settings: Settings::default(),
            consumer,
            services,
        };
        fleet.write_managed("POST", "/v1/tenants/acme/sources")?;
        Ok(fleet)
    }

    pub(super) fn node(&self, node: Node) -> (&Host, Settings) {
        match node {
            Node::Main => (&self.main, self.settings),
            Node::Peer => (&self.peer, Settings::default()),
        }
    }

    /// Replaces the managed source on both nodes with its current definition.
    pub(super) fn update_managed(&self) -> Result<()> {
        self.write_managed("PUT", "/v1/tenants/acme/sources/pay")
    }

    fn write_managed(&self, method: &str, path: &str) -> Result<()> {
        for (host, settings) in [Node::Main, Node::Peer].map(|node| self.node(node)) {
            let mut source = settings.definition(Source::AcmePay, &self.consumer);
            source["name"] = "pay".into();
            let (status, body) =
                http::request(host.admin, method, path, &source.to_string(), TIMEOUT)?;
            ensure!(status < 300, "{method} {path} answered {status}: {body}");
        }
        Ok(())
    }

    /// Writes the current settings to the file of the main node and reloads it.
    pub(super) fn reload(&mut self) -> Result<()> {
        self.main.config["sources"] = self.settings.file_sources(&self.consumer);
        self.main.reload()
    }

    /// Sends an event as its provider does. Returns the status and body of the response.
    pub(super) fn post(&self, node: Node, event: &Event) -> Result<(u16, String)> {
        let (host, settings) = self.node(node);
        let tenant = if event.source == Source::AcmePay {
            "acme/"
        } else {
            ""
        };
        let path = format!("/webhooks/{tenant}{}", settings.source_name(event.source));
        let headers = event.headers(SystemTime::UNIX_EPOCH.elapsed()?.as_secs());
        let body = &event.body;
        host.send(&format!(
            "POST {path} HTTP/1.1\r\nhost: drill\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n{headers}\r\n{body}",
            body.len()
        ))
    }
}
