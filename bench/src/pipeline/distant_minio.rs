//! A MinIO server that stands in for a cloud bucket.
//!
//! Its data is in memory, because a real bucket does not share the node's disk. A proxy delays each request.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::delay::DelayProxy;
use super::rig::{RemoveOnDrop, Setup};
use crate::peers::minio;
use crate::peers::server::{Server, free_address};
use crate::sys::Pinned;

const ROUND_TRIP: Duration = Duration::from_millis(50);

/// Stops the server and deletes its data when dropped.
pub(super) struct DistantMinio {
    proxy: DelayProxy,
    _server: Server,
    _dir: RemoveOnDrop,
}

impl DistantMinio {
    /// Starts the server and the proxy on `core`, with an empty bucket.
    pub(super) fn start(program: &Path, core: usize) -> Result<DistantMinio> {
        let dir = RemoveOnDrop::in_memory("minio")?;
        let server = minio::start(program, &dir.0, free_address()?, core)?;
        minio::put(&[format!("http://{}/bench", server.address)])?;
        let _inherited = Pinned::to_core(core)?;
        Ok(DistantMinio {
            proxy: DelayProxy::start(free_address()?, server.address, ROUND_TRIP)?,
            _server: server,
            _dir: dir,
        })
    }

    /// Puts a node in dual mode, with its intake log and its backups in the bucket.
    pub(super) fn enable(&self, setup: &mut Setup, node_id: &str) {
        setup
            .plan
            .env
            .push(("ANKUSA_WAL_TYPE".into(), "dual".into()));
        setup.config["intake"] = json!({ "type": "bucket", "node_id": node_id });
        setup.config["backup"] = minio::backup(&format!("http://{}", self.proxy.address()));
    }
}
