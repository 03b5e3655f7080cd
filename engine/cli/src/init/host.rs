//! `init --system --from` and `--join`: sets up a replacement or an additional host from the backup store.

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};
use std::path::Path;

use ankusa_config::snapshot::{DIRECTORY, Snapshot};
use ankusa_fleet::configuration::record::is_shared;
use ankusa_runtime::{FlagFile, eprintln};
use clap::Args;

use super::changes::{self, Access, Changes};
use super::dual::{Store, store};
use super::secrets::Secrets;
use super::stored::{self, Remote, Unpacked, Variables};
use super::{InitArgs, InitError, listeners, system};
use crate::service::{HOME, Service};

/// The options that describe a new configuration.
const FIRST_HOST: [&str; 16] = [
    "provider",
    "verify",
    "to",
    "sign_as",
    "source",
    "notify",
    "domain",
    "kafka",
    "nats",
    "cores",
    "topic",
    "max_record_bytes",
    "ssl",
    "ssl_ca",
    "ssl_cert",
    "sasl",
];

#[derive(Debug, Args)]
#[command(next_help_heading = "Another host")]
pub(super) struct HostArgs {
    /// Replace a host, with the configuration in the store of its --dual. The key comes from $SIGNING_KEY or a prompt
    #[arg(long, value_name = "STORE", value_parser = store, group = "store", group = "other_host")]
    #[arg(requires = "system", conflicts_with_all = FIRST_HOST)]
    from: Option<Store>,
    /// Like --from, but add a host with its own ID. First run `ankusa config share` on the existing host
    #[arg(long, value_name = "STORE", value_parser = store, group = "store", group = "other_host")]
    #[arg(requires = "system", conflicts_with_all = FIRST_HOST)]
    join: Option<Store>,
    /// The address at which the other hosts reach this one. It also replaces another host's address in http.ip and pull.ip [default: that of the route to them]
    #[arg(long, value_name = "IP", requires = "other_host")]
    address: Option<IpAddr>,
}

impl HostArgs {
    pub(super) fn store(&self) -> Option<&Store> {
        self.from.as_ref().or(self.join.as_ref())
    }
}

pub(super) fn run(
    file: &Path,
    store: &Store,
    args: &InitArgs,
    out: &mut dyn Write,
) -> Result<(), InitError> {
    let service = Service::of(file).ok_or(InitError::NoService)?;
    let _lock = changes::lock(file)?;
    let previous = system::replaceable(file)?;
    let dual = args.dual.with_store(store);
    let remote = Remote::open(&dual)?;
    let is_joining = args.host.join.is_some();
    let node = match is_joining {
        true if remote.nodes.contains(&dual.node_id()) => {
            return Err(InitError::NodeExists(dual.node_id()));
        }
        true => dual.node_id(),
        false => remote.choose(dual.node_id.as_ref())?,
    };
    // Asked before any check of this host can write to the store.
    let is_new_id = is_joining && remote.is_unused(&node)?;
    let record = remote.find((!is_joining).then_some(&node))?;
    writeln!(out, "This host becomes node {node}, with {record}.")?;
    let dir = Path::new(DIRECTORY);
    let mut variables = stored::read_variables()?;
    variables.extend(remote.credentials);
    let mut secrets = Secrets::new(true);
    secrets.copy_google_key(&mut variables)?;
    let mut address = args.host.address;
    if is_shared(&record.snapshot) {
        let own = address.or_else(|| route_to(record.address));
        let own = own.ok_or(InitError::NoRoute(record.address))?;
        set_address(&mut variables, own)?;
        address = Some(own);
    }
    let mut unpacked = Unpacked::new(&record, dir, variables, Some(&remote.signing_key))?;

    let mut changes = Changes::default();
    let access = Access::for_service(service);
    secrets.write(&mut changes, access)?;
    unpacked.write(dir, &mut changes, access)?;
    let written = unpacked.assign(dir, &node)?;
    let mut variables = unpacked.variables;
    if !written.waits_for_owner() {
        variables.insert("ANKUSA_BACKUP_WAIT_FOR_OWNER".into(), "true".into());
    }
    if written.http.ip == Ipv6Addr::UNSPECIFIED && !system::is_dual_stack() {
        variables.insert("ANKUSA_HTTP_IP".into(), Ipv4Addr::UNSPECIFIED.to_string());
    }
    if let Some(own) = address {
        let is_local = |ip| TcpListener::bind((ip, 0)).is_ok();
        for name in listeners::of_other_hosts(&written, record.address, own, is_local) {
            check_address(own)?;
            variables.insert(name.into(), own.to_string());
            writeln!(
                out,
                "The configuration has another host's address, so this host gets {name}={own}."
            )?;
        }
    }
    stored::write_variables(&mut changes, &variables, access)?;
    let config = ankusa_config::load(Some(file), &stored::environment(&variables))?.config;
    system::check_ports(&config, previous.as_ref())?;
    service.create_home()?;
    match system::check_as_service(&config) {
        // The remedies, such as `ankusa recover`, need the files.
        Err(InitError::Check(failures)) if !is_joining => eprintln!("warning: {failures}"),
        checked => checked?,
    }
    // The flag is lost with the disk, so unlike `intake.new_node` it cannot mislead a replacement.
    let data_dir = Path::new(HOME).join(&config.node.data_dir);
    FlagFile::NewNode.take(&data_dir);
    let has_brokers = config.intake.is_some() && !config.has_bucket_log();
    if is_new_id && has_brokers && data_dir.is_dir() {
        (FlagFile::NewNode.set(&data_dir)).map_err(|error| InitError::Write(data_dir, error))?;
        writeln!(
            out,
            "The store has no record of node {node}, so it starts without a search of the intake log."
        )?;
    }
    write!(out, "{}", changes.commit())?;
    warn_of_local_sinks(&record.snapshot);
    system::start(&config)?;
    writeln!(out, "\nThe service is running.")?;
    if is_joining {
        writeln!(
            out,
            "Every host accepts hooks. An event that reaches two hosts is delivered twice, with one idempotency key.\n\
             The other hosts must reach this one at {}.",
            config.advertise_url()
        )?;
    }
    Ok(())
}

pub(super) fn warn_of_local_sinks(snapshot: &Snapshot) {
    for sink in &snapshot.local_sinks {
        eprintln!(
            "warning: sink {sink} delivers on loopback or to a file, so its consumer must run on this host too"
        );
    }
}

/// Moves the admin port to `address`, which must belong to this host.
pub(super) fn set_address(variables: &mut Variables, address: IpAddr) -> Result<(), InitError> {
    check_address(address)?;
    variables.insert("ANKUSA_ADMIN_IP".into(), address.to_string());
    Ok(())
}

fn check_address(address: IpAddr) -> Result<(), InitError> {
    TcpListener::bind((address, 0)).map_err(|error| InitError::Address(address, error))?;
    Ok(())
}

/// The source address for `peer`. Connecting a UDP socket sends nothing.
fn route_to(peer: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if peer.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .ok()?;
    socket.connect((peer, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
