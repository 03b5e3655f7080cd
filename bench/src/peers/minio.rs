//! A MinIO server, for the benchmarks that need a bucket.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::server::Server;
use crate::ingest::BOOT_PATIENCE;

/// The user and the password.
pub(crate) const LOGIN: &str = "only-for-a-benchmark";

/// Starts the server, with its buckets in `data` below `dir`, and waits until it is ready.
pub(crate) fn start(
    program: &Path,
    dir: &Path,
    address: SocketAddr,
    core: usize,
) -> Result<Server> {
    let command = ankusa_harness::programs::minio(program, dir, address, LOGIN, LOGIN);
    let server = Server::start(command, "minio", dir, address, core)
        .context("starting MinIO (run drills/servers/tools install minio, or pass --minio)")?;
    let is_ready = || {
        matches!(
            ankusa_harness::http::get(address, "/minio/health/cluster"),
            Ok((200, _))
        )
        .then_some(())
    };
    ankusa_harness::poll(BOOT_PATIENCE, is_ready).context("MinIO is not ready")?;
    Ok(server)
}

/// The `backup` settings of a node that takes a daily backup to the bucket `bench`.
pub(crate) fn backup(endpoint: &str) -> Value {
    let s3 = json!({ "bucket": "bench", "region": "us-east-1", "endpoint": endpoint, "access_key_id": LOGIN, "secret_access_key": LOGIN });
    json!({ "enabled": true, "wait_for_owner": false, "interval_ms": "1d", "max_age_ms": "2d", "signing_key": LOGIN, "store": { "type": "s3", "s3": s3 } })
}

/// Sends signed PUT requests with these further arguments of curl, and returns its output.
pub(crate) fn put(arguments: &[impl AsRef<std::ffi::OsStr>]) -> Result<String> {
    let output = Command::new("curl")
        .args(["-fsS", "--fail-early", "--noproxy", "*", "-X", "PUT"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3"])
        .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
        .args(["-u", &format!("{LOGIN}:{LOGIN}")])
        .args(arguments)
        .output()
        .context("running curl")?;
    ensure!(
        output.status.success(),
        "an upload failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
