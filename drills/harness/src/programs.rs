//! Other programs that tests run.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// The value of `LD_PRELOAD` that loads libfaketime; the dynamic linker expands `$LIB`. Do not use the `faketime`
/// command, which fails if an earlier process with its ID has left a semaphore in `/dev/shm`.
pub const LIBFAKETIME: &str = "/usr/$LIB/faketime/libfaketimeMT.so.1";

/// The command of a MinIO server that keeps its buckets in `dir/data` and calls no outside address.
pub fn minio(program: &Path, dir: &Path, address: SocketAddr, user: &str, key: &str) -> Command {
    let mut command = Command::new(program);
    command
        .args(["server", "--quiet", &format!("--address={address}")])
        .arg("--certs-dir")
        .args([dir.join("certs"), dir.join("data")])
        .envs([("MINIO_ROOT_USER", user), ("MINIO_ROOT_PASSWORD", key)])
        .envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
    command
}
