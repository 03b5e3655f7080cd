//! Faults of processes and of loopback ports. Each lasts until its value is dropped.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};

use crate::intake::rig::Brokers;

pub(super) struct Fault<'a> {
    end: Box<dyn Fn() -> Result<()> + 'a>,
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        if let Err(error) = (self.end)() {
            eprintln!("cannot end the fault: {error:#}");
        }
    }
}

fn call(program: &str, arguments: &[&str]) -> Result<()> {
    let status = Command::new(program).args(arguments).status();
    let status = status.with_context(|| format!("running {program}"))?;
    // With 1, pkill says that the server has no children.
    let is_empty = program == "pkill" && status.code() == Some(1);
    ensure!(
        status.success() || is_empty,
        "{program} {arguments:?}: {status}"
    );
    Ok(())
}

impl<'a> Fault<'a> {
    fn ended_by(end: impl Fn() -> Result<()> + 'a) -> Fault<'a> {
        Fault { end: Box::new(end) }
    }

    pub(super) fn set(flag: &'a AtomicBool) -> Fault<'a> {
        flag.store(true, Ordering::Release);
        Fault::ended_by(|| {
            flag.store(false, Ordering::Release);
            Ok(())
        })
    }

    /// Stops a process and its children.
    pub(super) fn freeze(pid: u32) -> Result<Fault<'a>> {
        let signal = move |name| {
            call("kill", &[name, &pid.to_string()])?;
            call("pkill", &[name, "-P", &pid.to_string()])
        };
        let fault = Fault::ended_by(move || signal("-CONT"));
        signal("-STOP")?;
        Ok(fault)
    }

    pub(super) fn freeze_brokers(brokers: &'a Brokers, ids: Vec<&'a str>) -> Result<Fault<'a>> {
        let apply = move |verb| {
            ids.iter()
                .try_for_each(|id| brokers.call(&[verb, id]).map(drop))
        };
        let undo = apply.clone();
        let fault = Fault::ended_by(move || undo("resume"));
        apply("pause")?;
        Ok(fault)
    }

    pub(super) fn drop_packets(addresses: &[SocketAddr]) -> Result<Fault<'a>> {
        let table = format!("table ip ankusa_bench_{}", std::process::id());
        let ports = Vec::from_iter(addresses.iter().map(|own| own.port().to_string())).join(", ");
        let rules =
            format!("iif lo tcp sport {{ {ports} }} drop; iif lo tcp dport {{ {ports} }} drop;");
        let chain = format!("chain input {{ type filter hook input priority 0; {rules} }}");
        call("nft", &[&format!("{table} {{ {chain}; }}")])?;
        Ok(Fault::ended_by(move || {
            call("nft", &[&format!("delete {table}")])
        }))
    }
}
