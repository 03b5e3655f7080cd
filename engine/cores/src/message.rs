//! Messages between the cores and the main thread.
//!
//! Any thread sends a [`Message`] to a core through the *mesh*, the set of the cores' inboxes. An [`Event`] goes to
//! the main thread, which starts, reloads and stops the node. A *claim* reserves a dedupe key for a hook, and is a
//! message if another core owns that key.

use std::net::SocketAddr;
use std::rc::Rc;

use ankusa_commit::claims::ClaimMessage;

use crate::Core;
use crate::reload::ReloadNo;

/// A function to run on a core, outside the request path.
pub(crate) type Call = Box<dyn FnOnce(&Rc<Core>) + Send>;

/// A message to a core.
pub enum Message {
    /// A message about a dedupe claim.
    Claim(ClaimMessage),
    /// Run this function.
    Call(Call),
    /// Shut down: finish the work in flight and close the shards.
    Stop,
}

/// A message to the main thread.
#[derive(Debug)]
pub enum Event {
    /// A core opened its shards.
    Opened {
        /// The core.
        core: usize,
        /// A log line for each shard.
        lines: Vec<String>,
    },
    /// A core has started to accept requests.
    Serving {
        /// The core.
        core: usize,
        /// The ingest address.
        ingest: SocketAddr,
        /// The admin address, on the core that serves it.
        admin: Option<SocketAddr>,
    },
    /// A core failed and cannot continue.
    Failed {
        /// The core.
        core: usize,
        /// The cause, and what the operator should do.
        why: String,
    },
    /// A core has closed its shards.
    Stopped {
        /// The core.
        core: usize,
        /// What went wrong, if the shutdown was not clean.
        why: Option<String>,
    },
    /// A core has prepared a reloaded configuration, or failed to.
    Prepared {
        /// The core.
        core: usize,
        /// The reload that this result belongs to.
        reload: ReloadNo,
        /// Success, or the reason for the failure.
        result: Result<(), String>,
    },
    /// The process received this signal.
    Signal(i32),
}
