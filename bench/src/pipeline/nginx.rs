//! nginx as the consumer of deliveries, and as the proxy that the node is compared with.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::child::get;
use crate::peers::server::{Server, free_address, make};

/// One nginx process on one core.
pub(crate) struct Nginx {
    pub(crate) server: Server,
    status_requests: Cell<u64>,
}

impl Nginx {
    /// Starts a proxy to `upstream`. Without one, it answers 204.
    pub(super) fn start(
        program: &Path,
        dir: &Path,
        core: usize,
        upstream: Option<SocketAddr>,
    ) -> Result<Nginx> {
        Nginx::launch(program, dir, core, upstream, None)
    }

    /// Starts a consumer that also listens on `shared`, together with others.
    pub(crate) fn sharing(
        program: &Path,
        dir: &Path,
        core: usize,
        shared: SocketAddr,
    ) -> Result<Nginx> {
        Nginx::launch(program, dir, core, None, Some(shared))
    }

    fn launch(
        program: &Path,
        dir: &Path,
        core: usize,
        upstream: Option<SocketAddr>,
        shared: Option<SocketAddr>,
    ) -> Result<Nginx> {
        let shared = shared.map_or(String::new(), |address| {
            format!("listen {address} backlog=4096 reuseport;")
        });
        make(dir)?;
        let address = free_address()?;
        let (upstream, action) = match upstream {
            Some(to) => (
                format!(
                    "upstream consumer {{ server {to}; keepalive 8192; keepalive_requests 1000000000; }}"
                ),
                "proxy_pass http://consumer; proxy_http_version 1.1; proxy_set_header Connection '';",
            ),
            None => (String::new(), "return 204;"),
        };
        let config = format!(
            "daemon off; master_process off; user root; pid nginx.pid; error_log stderr;
events {{ worker_connections 20000; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 1h;
  client_max_body_size 0; client_body_buffer_size 1m; client_body_temp_path tmp;
  proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  {upstream}
  server {{
    listen {address} backlog=4096;
    {shared}
    location = /status {{ stub_status; }}
    location / {{ {action} }}
  }}
}}
"
        );
        std::fs::write(dir.join("nginx.conf"), config)?;
        let mut command = Command::new(program);
        command.arg("-p").arg(dir).args(["-c", "nginx.conf"]);
        let server = Server::start(command, "nginx", dir, address, core)
            .context("starting nginx (install it, or pass --nginx)")?;
        Ok(Nginx {
            server,
            status_requests: Cell::new(0),
        })
    }

    /// Requests received so far, without those of this function.
    pub(crate) fn received(&self) -> Result<u64> {
        let (_, page) = get(self.server.address, "/status")?;
        self.status_requests.set(self.status_requests.get() + 1);
        // The third line is "accepts handled requests".
        let requests = page
            .lines()
            .nth(2)
            .and_then(|line| line.split_whitespace().nth(2));
        let requests: u64 = requests.context("unexpected nginx status page")?.parse()?;
        Ok(requests - self.status_requests.get())
    }
}
