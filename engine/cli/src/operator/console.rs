//! `ankusa console`: prints a link that signs in to the web console.

use std::net::{Ipv4Addr, SocketAddr};

use ankusa_api::SignIn;
use ankusa_operations::test_hook::transport::local_address;
use ankusa_runtime::eprintln;

use super::{Context, Failure};
use crate::admin_client::{CallError, call};
use crate::output::escape;

/// Only the link goes to standard output, so that it can be passed to a browser.
pub(crate) fn run(context: &mut Context<'_>) -> Result<(), Failure> {
    let config = context.config;
    let link = match call::<SignIn>(config, "POST", "/v1/access/links", None) {
        Err(CallError::Refused { status: 404, .. }) => {
            return Err(Failure::Failed("the node is too old for sign-in links"));
        }
        link => link?.body,
    };
    let address = local_address(config.admin.ip, config.admin.port);
    let base = match (config.client().base(), &config.sharing.admin_tls) {
        (Some(url), _) => url,
        (None, Some(_)) => format!("https://{address}"),
        (None, None) => format!("http://{address}"),
    };
    writeln!(context.out, "{base}/console/#link={}", escape(&link.token))?;
    let minutes = link.valid_ms / 60_000;
    eprintln!("\nThe link works once, within {minutes} minutes.");
    if config.client().url.is_none() {
        let command = escape(&ssh_command(address, link.domain));
        eprintln!("To open it on another computer, first run this there:\n  {command}");
        if address.ip() != Ipv4Addr::LOCALHOST {
            eprintln!("Then change the host in the link to 127.0.0.1.");
        }
    }
    Ok(())
}

fn ssh_command(admin: SocketAddr, domain: Option<String>) -> String {
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    let user = user.map(|name| name + "@").unwrap_or_default();
    let connection = std::env::var("SSH_CONNECTION").unwrap_or_default();
    let (host, option) = match Vec::from_iter(connection.split(' '))[..] {
        [_, _, host, "22"] => (host.to_owned(), String::new()),
        [_, _, host, port] => (host.to_owned(), format!("-p {port} ")),
        _ => (ankusa_config::node::host_name(), String::new()),
    };
    let host = domain.unwrap_or(host);
    format!("ssh -N -L {}:{admin} {option}{user}{host}", admin.port())
}
