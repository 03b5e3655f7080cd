//! The intake log, the object stores and Valkey: local stand-ins, or real servers.

use std::path::{Path, PathBuf};

use ankusa_intake::{IntakeLog, wait_for};
use anyhow::Result;
use serde_json::{Value, json};

use crate::fleet::brokers::Brokers;
use crate::fleet::host::Host;
use crate::fleet::operator::{OperatorOptions, open_log};
use crate::fleet::servers::kafka::Kafka;
use crate::fleet::servers::minio::Minio;
use crate::fleet::servers::valkey::Single;

pub(super) struct Services {
    dir: PathBuf,
    /// `None` if Valkey is not installed. Each node then deduplicates alone.
    valkey: Option<Single>,
    /// `None`: the test log and directories.
    real: Option<(Kafka, Minio)>,
}

impl Services {
    pub(super) fn start(options: &OperatorOptions, dir: &Path) -> Result<Services> {
        let real = || anyhow::Ok((Kafka::start(&options.kafka)?, Minio::start(dir)?));
        open_log(dir)?;
        let has_valkey = options.real_servers || Single::is_installed();
        Ok(Services {
            dir: dir.to_owned(),
            valkey: has_valkey.then(|| Single::start(dir)).transpose()?,
            real: options.real_servers.then(real).transpose()?,
        })
    }

    /// Gives a host the log, the archive, fleet dedupe and the first backup store.
    pub(super) fn configure(&self, host: &mut Host) {
        match &self.real {
            Some((kafka, _)) => kafka.configure(host),
            None => host.config["intake"]["memory"]["dir"] = json!(self.dir.join("log")),
        }
        if let Some(valkey) = &self.valkey {
            valkey.configure(host);
        }
        host.config["archive"] = json!({ "store": self.store("archive"), "roll_ms": 1000 });
        host.config["backup"]["store"] = self.store("backups-0");
    }

    pub(super) fn has_valkey(&self) -> bool {
        self.valkey.is_some()
    }

    /// The settings of the object store with this name.
    pub(super) fn store(&self, name: &str) -> Value {
        match &self.real {
            Some((_, minio)) => {
                let mut store = minio.store("primary");
                store["s3"]["prefix"] = name.into();
                store
            }
            None => json!({ "type": "local", "root": self.dir.join(name) }),
        }
    }

    /// Deletes every record of the log, as retention does. The node must be stopped.
    pub(super) fn expire_log(&mut self) -> Result<()> {
        if let Some((kafka, _)) = &mut self.real {
            return kafka.trim_all();
        }
        let log = open_log(&self.dir)?;
        let head = wait_for(log.bounds(0))?.head;
        Ok(wait_for(log.drop_below(0, head))?)
    }
}
