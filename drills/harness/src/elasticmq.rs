//! ElasticMQ, an SQS server that keeps its queues in memory. `drills/servers/queues/install` downloads it.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, absolute};
use std::process::Command;

/// The command for a server with the queue `hooks`. `jars` is the directory of its libraries.
pub fn command(jars: &Path, dir: &Path, address: SocketAddr) -> io::Result<Command> {
    let (file, port) = (absolute(dir.join("elasticmq.conf"))?, address.port());
    let config = format!(
        "include classpath(\"application.conf\")\n\
         rest-sqs {{ bind-hostname = \"127.0.0.1\", bind-port = {port} }}\n\
         node-address {{ host = \"127.0.0.1\", port = {port} }}\n\
         rest-stats.enabled = false\n\
         queues {{ hooks {{}} }}\n"
    );
    std::fs::write(&file, config)?;
    let mut command = Command::new("java");
    command.arg(format!("-Dconfig.file={}", file.display()));
    command
        .arg("-cp")
        .arg(absolute(jars)?.join("*"))
        .arg("org.elasticmq.server.Main");
    Ok(command)
}
