//! One host. The drill holds its ingest socket in place of systemd.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use ankusa_harness::{free_address, http, process};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fleet::host::output;
use crate::fleet::{TIMEOUT, until};

pub(super) struct Node {
    pub(super) binary: PathBuf,
    pub(super) dir: PathBuf,
    pub(super) ingest: SocketAddr,
    pub(super) admin: SocketAddr,
    /// The environment of the node and of its commands.
    pub(super) variables: BTreeMap<&'static str, String>,
    socket: Option<TcpListener>,
    child: Option<Child>,
}

impl Node {
    pub(super) fn new(
        binary: &Path,
        dir: PathBuf,
        mut variables: BTreeMap<&'static str, String>,
    ) -> Result<Node> {
        fs::create_dir_all(&dir)?;
        let ingest = free_address()?;
        let admin = free_address()?;
        variables.extend([
            ("ANKUSA_HTTP_PORT", ingest.port().to_string()),
            ("ANKUSA_ADMIN_PORT", admin.port().to_string()),
            (
                "ANKUSA_NODE_DATA_DIR",
                dir.join("volume/data").display().to_string(),
            ),
            (
                "ANKUSA_CONFIG",
                dir.join("ankusa.yml").display().to_string(),
            ),
            ("ANKUSA_WAL_ALLOW_UNSAFE_FILESYSTEM", "true".into()),
        ]);
        let binary = binary.canonicalize().context("--binary")?;
        Ok(Node {
            binary,
            dir,
            ingest,
            admin,
            variables,
            socket: None,
            child: None,
        })
    }

    pub(super) fn file(&self) -> PathBuf {
        self.dir.join("ankusa.yml")
    }

    /// Replaces the first occurrence of `old` in the configuration file.
    pub(super) fn edit(&self, old: &str, new: &str) -> Result<()> {
        let text = fs::read_to_string(self.file())?;
        ensure!(text.contains(old), "the file lacks {old:?}");
        Ok(fs::write(self.file(), text.replacen(old, new, 1))?)
    }

    /// Adds a line to the settings of the first source.
    pub(super) fn set_in_source(&self, line: &str) -> Result<()> {
        self.edit("    provider:", &format!("    {line}\n    provider:"))
    }

    /// `ankusa` with these arguments, as a shell reads them.
    pub(super) fn command(&self, arguments: &str) -> Command {
        self.shell(&format!("exec \"$0\" {arguments}"))
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .arg(&self.binary)
            .current_dir(&self.dir)
            .envs(&self.variables);
        command
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn run(&self, arguments: &str) -> Result<String> {
        output(&mut self.command(arguments))
    }

    pub(super) fn rotate_secret(&self, secret: &str, options: &str) -> Result<()> {
        let mut command = self.command(&format!("source rotate-secret --source code {options}"));
        output(command.env("NEW_SECRET", secret)).map(drop)
    }

    pub(super) fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(
            &http::get(self.admin, "/v1/status")?.1,
        )?)
    }

    /// Waits until the status has a problem with this code, and returns it.
    pub(super) fn problem(&self, code: &str) -> Result<Value> {
        let mut found = None;
        until(code, || {
            let status = self.status()?;
            found = status["problems"]
                .as_array()
                .into_iter()
                .flatten()
                .find(|own| own["code"] == code)
                .cloned();
            Ok(found.is_some())
        })?;
        found.context("the problem has ended")
    }

    pub(super) fn spawn(&mut self) -> Result<()> {
        let socket = self
            .socket
            .take()
            .map_or_else(|| TcpListener::bind(self.ingest), Ok)?;
        let mut command = self
            .shell("LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=ingest exec \"$0\" serve 3<&0 <&2");
        process::log_to(&mut command, &self.dir.join("log"))?;
        process::end_with_parent(&mut command, libc::SIGKILL);
        self.child = Some(command.stdin(OwnedFd::from(socket.try_clone()?)).spawn()?);
        self.socket = Some(socket);
        Ok(())
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.until_ready()
    }

    pub(super) fn until_ready(&mut self) -> Result<()> {
        until("a ready node", || {
            let exit = self
                .child
                .as_mut()
                .context("the node is stopped")?
                .try_wait()?;
            ensure!(
                exit.is_none(),
                "the node exited: {}",
                process::log_tail(&self.dir.join("log"), 5)
            );
            Ok(self.status().is_ok_and(|status| status["ready"] == true))
        })
    }

    fn end_process(&mut self) -> Result<()> {
        let mut child = self.child.take().context("the node is stopped")?;
        let status = process::stop(&mut child, TIMEOUT)?;
        ensure!(status.success(), "the node stopped with {status}");
        Ok(())
    }

    /// Requests wait on the socket meanwhile.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.end_process()?;
        self.start()
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.socket = None;
        self.end_process()
    }

    /// Kills the node and deletes its data.
    pub(super) fn lose(&mut self) -> Result<()> {
        self.socket = None;
        process::kill(&mut self.child.take().context("the node is stopped")?)?;
        Ok(fs::remove_dir_all(self.dir.join("volume"))?)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = process::kill(child);
        }
    }
}
