//! nginx in front of a handler. It responds with 502 while the handler is down, and with 504 if it is late.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ankusa_harness::{free_address, http};
use anyhow::Result;

use super::{Server, program};
use crate::fleet::TIMEOUT;

pub(crate) fn start(root: &Path, handler: SocketAddr, timeout: Duration) -> Result<Server> {
    let address = free_address()?;
    let timeout_s = timeout.as_secs();
    let config = format!(
        "daemon off;
master_process off;
user root;
pid nginx.pid;
events {{ worker_connections 4096; }}
http {{
    access_log off;
    client_body_buffer_size 1m;
    client_body_temp_path .;
    proxy_temp_path .;
    fastcgi_temp_path .;
    uwsgi_temp_path .;
    scgi_temp_path .;
    server {{
        listen {address};
        location / {{
            proxy_pass http://{handler};
            proxy_read_timeout {timeout_s}s;
        }}
    }}
}}
"
    );
    let mut command = Command::new(program("nginx")?);
    command.args(["-p", ".", "-e", "stderr", "-c", "server.conf"]);
    let mut server = Server::start(root, "nginx", address, &mut command, Some(&config))?;
    server.until("to listen", |address| {
        Ok(http::connect(address, TIMEOUT).map(drop)?)
    })?;
    Ok(server)
}
