//! MinIO with a primary and a secondary bucket for backups.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use ankusa_harness::{free_address, http, programs};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Server, program};
use crate::fleet::host::{Host, output};

pub(crate) const USER: &str = "drill";
pub(crate) const PASSWORD: &str = "only-for-a-drill";
/// SHA-256 of an empty body. Older versions of curl do not add this header themselves.
const EMPTY_BODY: &str =
    "x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

pub(crate) struct Minio {
    pub(crate) server: Server,
    command: Command,
}

impl Minio {
    pub(crate) fn start(root: &Path) -> Result<Minio> {
        let address = free_address()?;
        let mut command = programs::minio(&program("minio")?, "".as_ref(), address, USER, PASSWORD);
        let mut minio = Minio {
            server: Server::start(root, "minio", address, &mut command, None)?,
            command,
        };
        minio.create_bucket("primary")?;
        minio.create_bucket("secondary")?;
        Ok(minio)
    }

    /// Ends the server with SIGKILL, and starts it again after `outage`.
    pub(crate) fn kill_during(
        &mut self,
        outage: impl FnOnce() -> Result<String>,
    ) -> Result<String> {
        ankusa_harness::process::kill(&mut self.server.child)?;
        let summary = outage()?;
        self.server.child = self.command.spawn()?;
        self.server.until("to restart", |address| {
            output(&mut request(address, "GET", "primary")).map(drop)
        })?;
        Ok(format!("MinIO killed {summary}"))
    }

    /// Restarts the server, which then refuses [`PASSWORD`].
    pub(crate) fn change_password(&mut self, password: &str) -> Result<()> {
        ankusa_harness::process::kill(&mut self.server.child)?;
        self.server.child = self.command.env("MINIO_ROOT_PASSWORD", password).spawn()?;
        self.server.until("to restart", check_health)
    }

    pub(crate) fn configure(&self, host: &mut Host) {
        for (key, bucket) in [("store", "primary"), ("secondary", "secondary")] {
            host.config["backup"][key] = self.store(bucket);
        }
        // With the default limit, backups copy one file at a time.
        host.config["backup"]["bytes_per_s"] = "512MiB".into();
    }

    /// The settings of an object store in `bucket`.
    pub(crate) fn store(&self, bucket: &str) -> Value {
        let s3 = json!({
            "bucket": bucket, "region": "us-east-1",
            "endpoint": format!("http://{}", self.server.address),
            "access_key_id": USER, "secret_access_key": PASSWORD,
        });
        json!({ "type": "s3", "s3": s3 })
    }

    pub(crate) fn create_bucket(&mut self, bucket: &str) -> Result<()> {
        self.server.until("to create a bucket", |address| {
            check_health(address)?;
            match output(&mut request(address, "PUT", bucket)) {
                // A write that is in flight during a deletion creates the bucket's directory again.
                Err(error) if error.to_string().contains("BucketAlreadyOwnedByYou") => Ok(()),
                result => result.map(drop),
            }
        })
    }

    /// Deletes a bucket with all its objects.
    pub(crate) fn delete_bucket(&self, bucket: &str) -> Result<()> {
        let mut request = request(self.server.address, "DELETE", bucket);
        output(request.args(["-H", "x-minio-force-delete: true"])).map(drop)
    }
}

fn check_health(address: SocketAddr) -> Result<()> {
    let (status, _) = http::get(address, "/minio/health/cluster")?;
    ensure!(status == 200, "its health check answers {status}");
    Ok(())
}

fn request(address: SocketAddr, method: &str, bucket: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "-m", "60"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-H", EMPTY_BODY])
        .args(["-u", &format!("{USER}:{PASSWORD}"), "-X", method])
        .arg(format!("http://{address}/{bucket}"));
    curl
}
