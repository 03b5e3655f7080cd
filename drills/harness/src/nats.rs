//! A JetStream cluster of `nats-server` processes on loopback, and a minimal client to administer it.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use crate::{free_address, http, poll, process};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Servers named `n0`, `n1` and so on. Dropping the cluster kills them.
pub struct Cluster {
    dir: PathBuf,
    addresses: Vec<SocketAddr>,
    servers: Vec<Child>,
}

impl Cluster {
    /// Starts `count` servers with their files in `dir`. `config` is added to each configuration.
    pub fn start(dir: &Path, count: usize, config: &str) -> io::Result<Cluster> {
        let allocate = || {
            (0..count)
                .map(|_| free_address())
                .collect::<io::Result<Vec<_>>>()
        };
        let peers = allocate()?;
        let routes: Vec<_> = peers.iter().map(|peer| format!("nats://{peer}")).collect();
        let mut cluster = Cluster {
            dir: dir.to_owned(),
            addresses: allocate()?,
            servers: Vec::new(),
        };
        for (n, peer) in peers.iter().enumerate() {
            let listen = cluster.addresses[n];
            let mut text =
                format!("server_name: n{n}\nlisten: {listen}\njetstream {{ store_dir: n{n} }}\n");
            if count > 1 {
                text +=
                    &format!("cluster {{ name: test, listen: \"{peer}\", routes: {routes:?} }}\n");
            }
            fs::write(dir.join(format!("n{n}.conf")), format!("{text}{config}\n"))?;
            cluster.servers.push(cluster.spawn(n)?);
            // Servers of version 2.10 that connect to each other at the same moment can fail to form a cluster.
            if n + 1 < count {
                poll(TIMEOUT, || std::net::TcpStream::connect(listen).ok());
            }
        }
        Ok(cluster)
    }

    fn spawn(&self, n: usize) -> io::Result<Child> {
        let mut command = Command::new(process::find("nats-server")?);
        command
            .args(["-c", &format!("n{n}.conf")])
            .current_dir(&self.dir);
        process::log_to(&mut command, &self.dir.join(format!("n{n}.log")))?;
        process::end_with_parent(&mut command, libc::SIGKILL);
        command
            .spawn()
            .map_err(|e| io::Error::other(format!("cannot run nats-server: {e}")))
    }

    /// The client URL of each server.
    pub fn urls(&self) -> Vec<String> {
        self.addresses
            .iter()
            .map(|at| format!("nats://{at}"))
            .collect()
    }

    /// The process id of server `n`.
    pub fn pid(&self, n: usize) -> u32 {
        self.servers[n].id()
    }

    /// Kills server `n`.
    pub fn kill(&mut self, n: usize) -> io::Result<()> {
        process::kill(&mut self.servers[n])
    }

    /// Starts server `n` again with its data, killing it first if it still runs.
    pub fn restart(&mut self, n: usize) -> io::Result<()> {
        self.kill(n)?;
        self.servers[n] = self.spawn(n)?;
        Ok(())
    }

    /// Freezes or resumes server `n`. Its connections stay open.
    pub fn pause(&self, n: usize, paused: bool) {
        process::signal(
            &self.servers[n],
            if paused { libc::SIGSTOP } else { libc::SIGCONT },
        );
    }

    /// Creates the stream `name` with three replicas, for the fleet of the same name.
    pub fn create_stream(&self, name: &str) -> io::Result<()> {
        let config = format!(
            r#"{{"name":"{name}","subjects":["ankusa.intake.{name}.>"],"num_replicas":3,"storage":"file","discard":"new"}}"#
        );
        self.api(&format!("STREAM.CREATE.{name}"), &config, "\"created\"")
            .map(drop)
    }

    /// Deletes a stream and waits until it is gone.
    pub fn delete_stream(&self, name: &str) -> io::Result<()> {
        self.api(&format!("STREAM.DELETE.{name}"), "", "stream not found")
            .map(drop)
    }

    /// Repeats a JetStream API call until its reply contains `expected`, and returns that reply.
    pub fn api(&self, operation: &str, body: &str, expected: &str) -> io::Result<String> {
        self.request(&format!("$JS.API.{operation}"), "", body, expected)
    }

    /// Like [`Cluster::api`], for any subject. Each line of `headers` ends in CRLF.
    pub fn request(
        &self,
        subject: &str,
        headers: &str,
        body: &str,
        expected: &str,
    ) -> io::Result<String> {
        let (mut servers, mut last) = (self.addresses.iter().cycle(), String::new());
        let reply = poll(TIMEOUT, || {
            last = exchange(*servers.next()?, subject, headers, body)
                .unwrap_or_else(|e| e.to_string());
            last.contains(expected).then(|| last.clone())
        });
        let log = || process::log_tail(&self.dir.join("n0.log"), 5);
        reply.ok_or_else(|| io::Error::other(format!("{subject}: {last}\n{}", log())))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = process::kill(server);
        }
    }
}

/// Sends one request on a new connection and returns the JSON reply.
fn exchange(to: SocketAddr, subject: &str, headers: &str, body: &str) -> io::Result<String> {
    let mut socket = http::connect(to, Duration::from_secs(3))?;
    let inbox = format!("reply.{}", socket.local_addr()?.port());
    let head = format!("NATS/1.0\r\n{headers}\r\n");
    let request = format!(
        "CONNECT {{\"headers\":true}}\r\nSUB {inbox} 1\r\nHPUB {subject} {inbox} {} {}\r\n{head}{body}\r\n",
        head.len(),
        head.len() + body.len()
    );
    socket.write_all(request.as_bytes())?;
    let mut lines = BufReader::new(socket).lines();
    let reply = lines.find(|line| line.as_ref().map_or(true, |line| line.starts_with('{')));
    reply.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}
