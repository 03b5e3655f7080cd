//! nginx in front of a handler. It responds with 502 while the handler is down, and with 504 if it is late.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ankusa_harness::http;
use anyhow::Result;

use super::{Server, program};
use crate::fleet::TIMEOUT;

pub(crate) struct Site {
    pub(crate) address: SocketAddr,
    pub(crate) handler: SocketAddr,
    pub(crate) timeout: Duration,
    /// For TLS: a file with the certificate and its key.
    pub(crate) identity: Option<PathBuf>,
}

pub(crate) fn start(root: &Path, site: &Site) -> Result<Server> {
    let Site {
        address, handler, ..
    } = *site;
    let timeout_s = site.timeout.as_secs();
    let tls = site.identity.as_ref().map_or(String::new(), |file| {
        format!(" ssl; ssl_certificate {file:?}; ssl_certificate_key {file:?}")
    });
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
        listen {address}{tls};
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
