//! A thread that makes a file system commit its journal continuously, without writing file data.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use ankusa_wal::disk::flush;

/// Runs until it is dropped or the file system fails.
pub(super) struct JournalLoad {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl JournalLoad {
    pub(super) fn start(dir: &Path) -> io::Result<JournalLoad> {
        let file = File::create(dir.join("drill-journal"))?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let thread = std::thread::Builder::new().spawn(move || {
            // The file is sparse, so a new length changes only its inode.
            for blocks in 1.. {
                let committed = file
                    .set_len(blocks << 12)
                    .and_then(|()| flush::sync_all(&file));
                if committed.is_err() || stop.load(Ordering::Relaxed) {
                    break;
                }
            }
        })?;
        Ok(JournalLoad {
            is_stopped,
            thread: Some(thread),
        })
    }
}

impl Drop for JournalLoad {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
