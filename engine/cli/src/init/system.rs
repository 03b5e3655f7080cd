//! `init --system`: configures the installed service, checks the result and starts it.

use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ankusa_api::Status;
use ankusa_config::acme::DEFAULT_DIRECTORY;
use ankusa_config::{Config, DEFAULT_FILE, Env};
use ankusa_host_loss::takeover::liveness::OWNER_RUNNING;
use ankusa_runtime::{eprint, eprintln};
use clap::Args;
use serde_json::Value;

use super::changes::{self, Access, Changes};
use super::config_command::KEY_NOTICE;
use super::file::{self, Lines, quoted};
use super::secrets::Secrets;
use super::{InitArgs, InitError};
use crate::admin_client::call;
use crate::doctor::About;
use crate::output::text;
use crate::progress::Progress;
use crate::service::{ENV_FILE, NAME, Service, systemctl};

const PACKAGED: &str = include_str!("../../../packaging/ankusa.yml");
const CA_FILE: &str = "/etc/ankusa/ankusa.acme-ca";
/// A copy of what the last run wrote. It is not among the files that a replacement host gets.
const LAST_RUN_FILE: &str = "/run/ankusa-init.yml";
const START_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Args)]
#[command(next_help_heading = "Installed service")]
pub(super) struct SystemArgs {
    /// Configure and start the installed service. Secrets come from the environment or a prompt
    #[arg(long)]
    pub(super) system: bool,
    /// Serve HTTPS for this name on port 443, and accept the CA's terms [default: HTTP on 127.0.0.1:4000, for a proxy]
    #[arg(long, value_name = "NAME", requires = "system")]
    domain: Option<String>,
    /// The ACME directory of the CA [default: Let's Encrypt]
    #[arg(long, value_name = "URL", requires = "domain")]
    acme_directory: Option<String>,
    /// A PEM file of the certificates that verify --acme-directory
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    acme_ca: Option<PathBuf>,
}

impl SystemArgs {
    pub(super) fn write_http(
        &self,
        lines: &mut Lines,
        body_bytes: Option<u64>,
        secrets: &mut Secrets,
    ) -> Result<(), InitError> {
        let Some(domain) = &self.domain else {
            let limit =
                body_bytes.map_or(String::new(), |bytes| format!(", max_body_bytes: {bytes}"));
            lines.add(
                &format!("http: {{ ip: 127.0.0.1{limit} }}"),
                "the default is every interface",
            );
            return Ok(());
        };
        lines.fixed("http:\n  port: 443");
        if let Some(bytes) = body_bytes {
            lines.add(
                &format!("  max_body_bytes: {bytes}"),
                "fits a record of the intake log",
            );
        }
        if is_dual_stack() {
            lines.fixed("  ip: \"::\" # IPv4 and IPv6");
        }
        lines.fixed("  acme: # gets and renews the certificate");
        lines.add(&format!("    domains: [{}]", quoted(domain)), "");
        if let Some(url) = &self.acme_directory {
            lines.add(&format!("    directory: {}", quoted(url)), "");
        }
        if let Some(path) = &self.acme_ca {
            let missing = || {
                Err(InitError::Read(
                    path.clone(),
                    io::ErrorKind::NotFound.into(),
                ))
            };
            secrets.add(CA_FILE.as_ref(), changes::read(path)?, missing)?;
            lines.add(&format!("    ca: {CA_FILE}"), "");
        }
        Ok(())
    }
}

/// Whether a socket on `::` accepts both IPv4 and IPv6.
pub(super) fn is_dual_stack() -> bool {
    let only_v6 = std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only");
    only_v6.is_ok_and(|text| text.trim() == "0")
        && TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

pub(super) fn run(file: &Path, args: &InitArgs, out: &mut dyn Write) -> Result<(), InitError> {
    if let Some(store) = args.host.store() {
        return super::host::run(file, store, args, out);
    }
    if args.dual.is_directory() {
        return Err(InitError::Directory);
    }
    let service = Service::of(file).ok_or(InitError::NoService)?;
    let _lock = changes::lock(file)?;
    let previous = replaceable(file)?;
    if args.system.domain.is_some() {
        let terms = match args.system.acme_directory.as_deref() {
            None | Some(DEFAULT_DIRECTORY) => {
                "Let's Encrypt: https://letsencrypt.org/repository/".to_owned()
            }
            Some(directory) => format!("the CA: see termsOfService in {directory}"),
        };
        writeln!(out, "The node will accept the terms of {terms}")?;
    }
    let mut secrets = Secrets::new(true);
    let yaml = file::configuration(file, args, &mut secrets)?;
    let variables = environment_file(args, &mut secrets)?;

    let write_files = || -> Result<(Changes, Changes), InitError> {
        let mut changes = Changes::default();
        secrets.write(&mut changes, Access::for_service(service))?;
        if let Some(variables) = &variables {
            changes.write(ENV_FILE.as_ref(), variables, Access::for_service(service))?;
        }
        let mut last_run = Changes::default();
        last_run.write(LAST_RUN_FILE.as_ref(), &yaml, Access::PRIVATE)?;
        changes.write(file, &yaml, Access::for_service(service))?;
        Ok((changes, last_run))
    };
    let mut written = write_files()?;
    let config = ankusa_config::load_parts(Some(file), &Env::process(), &["admin", "http"])?;
    check_ports(&config, previous.as_ref())?;
    service.create_home()?;
    let Checked {
        failures,
        other_nodes,
        has_failure_beside_log,
        warnings,
    } = run_doctor(&config)?;
    let is_of_brokers = !failures.is_empty() && !has_failure_beside_log && args.dual.has_broker();
    if is_of_brokers {
        eprintln!("{}", failures.join("\n"));
        // Without these options, the files are kept: the brokers may need settings that `init` cannot write.
        if args.options.login.is_given() {
            return Err(InitError::BrokerCheck);
        }
    }
    write!(
        out,
        "{}",
        args.dual
            .prerequisites("set it up with `init --system --from`")
    )?;
    // `doctor` does not name the settings that NATS servers need.
    if args.dual.kafka.is_none() {
        write!(
            out,
            "{}",
            args.dual.create_command(args.record_bytes(), false)
        )?;
    }
    eprint!("{warnings}");
    if !failures.is_empty() && !is_of_brokers {
        return Err(InitError::Check(failures.join("\n")));
    }
    if let Some(nodes) = other_nodes {
        // Ctrl-C at the question must leave no file, or `--from` would refuse to run.
        drop(written);
        super::other_nodes::confirm(&nodes)?;
        written = write_files()?;
    }
    let (changes, last_run) = written;
    last_run.commit();
    let written = changes.commit();
    write!(
        out,
        "{}\n{written}",
        args.options.url_notes(&config, args.source())
    )?;
    write!(out, "{}", args.notes())?;
    if args.dual.is_on() {
        writeln!(
            out,
            "\n{KEY_NOTICE}\nTo show it: sudo cat {}",
            file.with_extension("signing-key").display()
        )?;
    }

    if !failures.is_empty() {
        return Err(InitError::Brokers);
    }
    start(&config)?;
    if args.notify.is_some()
        && !own_command(&["status", "--test-notification"])?
            .status()?
            .success()
    {
        eprintln!(
            "warning: the test notification failed. Correct /etc/ankusa/ankusa.notify-url, and run `sudo ankusa reload`"
        );
    }
    writeln!(
        out,
        "\nThe service is running. To test it: sudo ankusa send --source {}",
        args.source()
    )?;
    Ok(())
}

fn lacks_certificate(config: &Config) -> bool {
    config
        .http
        .tls
        .as_ref()
        .is_some_and(|tls| !tls.cert.exists())
}

fn waits_for_brokers(config: &Config) -> bool {
    config.intake.is_some()
        && !config.has_bucket_log()
        && !config
            .node
            .data_dir
            .join(ankusa_fleet::configuration::NUMBER_FILE)
            .exists()
}

/// The current configuration, if there is one. It must be the package's, or the unedited result of a run
/// that got no certificate or never reached its brokers, and therefore got no hook.
pub(super) fn replaceable(file: &Path) -> Result<Option<Config>, InitError> {
    let Some(yaml) = changes::read(file)? else {
        return Ok(None);
    };
    let is_last_run = changes::read(LAST_RUN_FILE.as_ref())?.is_some_and(|last| last == yaml);
    match ankusa_config::load_parts(Some(file), &Env::process(), &[]) {
        Ok(config)
            if yaml == PACKAGED
                || (is_last_run && (lacks_certificate(&config) || waits_for_brokers(&config))) =>
        {
            Ok(Some(config))
        }
        _ => Err(InitError::Configured),
    }
}

/// The service's environment file with the store's variables appended. `None` if it has them.
fn environment_file(args: &InitArgs, secrets: &mut Secrets) -> Result<Option<String>, InitError> {
    let mut credentials = args.dual.credentials()?;
    secrets.copy_google_key(&mut credentials)?;
    let stored = ankusa_config::env_file::read(ENV_FILE.as_ref()).unwrap_or_default();
    let mut added = String::new();
    for (name, value) in credentials {
        match stored.get(&name) {
            Some(old) if *old == value => {}
            Some(_) => return Err(InitError::OtherValue(ENV_FILE.into())),
            None => added += &super::stored::assignment(&name, &value),
        }
    }
    let old = changes::read(ENV_FILE.as_ref())?.unwrap_or_default();
    Ok((!added.is_empty()).then(|| format!("{old}\n{added}")))
}

pub(super) fn check_ports(config: &Config, previous: Option<&Config>) -> Result<(), InitError> {
    let ports = |config: &Config| {
        let pull = config.pull_port().map(|pull| pull.address.port());
        [Some(config.http.port), Some(config.admin.port), pull]
    };
    let is_running = systemctl("is-active")?;
    let own = previous
        .filter(|_| is_running)
        .map(ports)
        .unwrap_or_default();
    for port in ports(config).into_iter().flatten() {
        if !own.contains(&Some(port)) {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
                .map_err(|error| InitError::Port(port, error))?;
        }
    }
    Ok(())
}

/// A command of this program that has only the service's variables.
fn own_command(args: &[&str]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .env_clear()
        .args(args)
        .args(["--config", DEFAULT_FILE]);
    Ok(command)
}

pub(super) fn check_as_service(config: &Config) -> Result<(), InitError> {
    let checked = run_doctor(config)?;
    eprint!("{}", checked.warnings);
    match &checked.failures[..] {
        [] => Ok(()),
        failures => Err(InitError::Check(failures.join("\n"))),
    }
}

#[derive(Default)]
struct Checked {
    failures: Vec<String>,
    /// Whole lines.
    warnings: String,
    has_failure_beside_log: bool,
    /// The nodes in the store, if this one has no backup there.
    other_nodes: Option<String>,
}

/// Runs `doctor`, which changes to the service user. A consumer may still be down, because hooks wait for it.
fn run_doctor(config: &Config) -> Result<Checked, InitError> {
    let output = {
        let _progress = Progress::new("checking the host and the stores");
        own_command(&["doctor", "--json"])?.output()?
    };
    let Ok(report) = serde_json::from_slice::<Value>(&output.stdout) else {
        return Err(InitError::Check(
            String::from_utf8_lossy(&output.stderr).trim_end().into(),
        ));
    };
    let mut checked = Checked::default();
    for check in report["checks"].as_array().into_iter().flatten() {
        let name = text(&check["name"]);
        let mut line = format!("{name}: {}", text(&check["detail"]));
        if let Some(command) = check["command"].as_str() {
            line = crate::doctor::screen::finding(config, &line, Some(command));
        }
        // A running node still has the previous configuration.
        if check["result"] == "ok" || name == "node" {
            continue;
        }
        let about = serde_json::from_value(check["about"].clone()).ok();
        if let Some(About::NewNode { other_nodes }) = &about {
            if other_nodes.is_empty() {
                continue;
            }
            checked.other_nodes = Some(other_nodes.join(", "));
        }
        if check["result"] == "failed" && about != Some(About::Consumer) {
            checked.has_failure_beside_log |= about != Some(About::IntakeLog);
            checked.failures.push(line);
        } else {
            checked.warnings += &format!("warning: {line}\n");
        }
    }
    Ok(checked)
}

/// Returns when the node serves, or has found that the owner of its ID runs.
fn restart() -> Result<bool, InitError> {
    let mut job = Command::new("systemctl")
        .args(["--quiet", "restart", NAME])
        .spawn()?;
    loop {
        std::thread::sleep(Duration::from_millis(500));
        if let Some(status) = job.try_wait()? {
            return Ok(status.success());
        }
        let shown = Command::new("systemctl")
            .args(["show", "--value", "--property=StatusText", NAME])
            .output()?;
        let status = String::from_utf8_lossy(&shown.stdout);
        if status.starts_with(OWNER_RUNNING) {
            // The service keeps starting.
            job.kill()?;
            job.wait()?;
            return Err(InitError::Waiting(status.trim_end().into()));
        }
    }
}

/// Waits until the node is ready and has its certificate.
pub(super) fn start(config: &Config) -> Result<(), InitError> {
    let _progress = Progress::new("waiting for the node");
    if !systemctl("enable")? || !restart()? {
        return Err(InitError::Start);
    }
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(status) = call::<Status>(config, "GET", "/v1/status", None) {
            if status.ready && !lacks_certificate(config) {
                return Ok(());
            }
            if let Some(problem) = status
                .problems
                .iter()
                .find(|problem| problem.code == "acme_failing")
            {
                return Err(InitError::Certificate(format!(
                    "{}\n{}",
                    problem.message, problem.next_step
                )));
            }
        }
        std::thread::sleep(Duration::from_millis(250));
    }
    Err(InitError::Start)
}
