//! `take-over`: gives the node ID to this host, which waits for its owner or was superseded.

use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;

use ankusa_api::Status;
use ankusa_config::{Config, DEFAULT_FILE, Origin};
use ankusa_host_loss::restore;
use ankusa_operations::offline;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::{FlagFile, eprintln};

use super::admin_client::call;
use super::service::{Service, systemctl};

pub(super) fn run(config: Config, out: &mut impl Write) -> io::Result<Exit> {
    if call::<Status>(&config, "GET", "/v1/status", None).is_ok_and(|status| status.ready) {
        eprintln!("ankusa: this node already accepts hooks, so nothing was changed");
        return Ok(Exit::Failure);
    }
    if let Origin::File(file) = &config.origin
        && let Some(service) = Service::of(file)
    {
        return restart_service(service, out);
    }
    if config.intake.is_some() && !restore::is_needed(&config) {
        let exit = offline::take_over(config.clone(), out)?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
    }
    if config.waits_for_owner() {
        let dir = &config.node.data_dir;
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
        FlagFile::TakeOver.set(dir)?;
    }
    writeln!(
        out,
        "This node takes over its ID when it starts. Move the traffic here, and stop the other node."
    )?;
    Ok(Exit::Ok)
}

/// Repeats the command as the service user while the service is stopped.
fn restart_service(service: Service, out: &mut impl Write) -> io::Result<Exit> {
    service.create_home()?;
    let mut command = service.command()?;
    command
        .args(["take-over", "--config", DEFAULT_FILE])
        .current_dir(super::service::HOME);
    if !(systemctl("stop")? && command.status()?.success() && systemctl("start")?) {
        eprintln!("ankusa: the service is not running. Correct the cause, and repeat the command");
        return Ok(Exit::Failure);
    }
    writeln!(out, "The service has started.")?;
    Ok(Exit::Ok)
}
