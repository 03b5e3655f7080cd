//! The settings of a [`Storage`](crate::Storage).

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ankusa_intake::{AskError, IntakeLog, Publisher};
use ankusa_wal::host::LocalFuture;

use crate::FileLog;

/// What [`Storage::open`](crate::Storage::open) opens. Start with [`Options::new`], and change the fields that you need.
pub struct Options {
    /// The directory of the store. It is created if it is missing, and locked while the store is open.
    pub dir: PathBuf,
    /// The log that keeps a second copy of each hook. The default is none.
    pub log: Option<Rc<dyn Log>>,
    /// The name of this store's records in the log. A store that replaces a lost one must have the same name, and no two
    /// open stores may share one. Neither rule can be checked: a replacement with another name opens empty, and stores that
    /// share a name recover each other's hooks. The default is `node`.
    pub name: String,
    /// How long a hook with the same key is a retry. The default is three days.
    pub key_ttl: Duration,
    /// The size of one file of the write-ahead log, a multiple of 4 KiB and at least 2 MiB, so that the largest hook fits.
    /// The default is 8 MiB. The store
    /// refuses hooks while the disk has no room for two more files.
    pub segment_bytes: u64,
}

impl Options {
    /// The defaults, for a store in `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Options {
        Options {
            dir: dir.into(),
            log: None,
            name: "node".into(),
            key_ttl: Duration::from_hours(72),
            segment_bytes: 8 << 20,
        }
    }

    /// Sets [`Options::log`].
    pub fn with_log(self, log: impl Log + 'static) -> Options {
        Options {
            log: Some(Rc::new(log)),
            ..self
        }
    }
}

/// A log that can keep the second copy of each hook. [`FileLog`] is one, which should be on another disk than the store.
/// For another adapter, implement this on a wrapper.
pub trait Log {
    /// The interface through which recovery checks and reads the log.
    fn reader(&self) -> &dyn IntakeLog;

    /// Creates the publisher of the store `name`, for the current core.
    fn connect(
        &self,
        partition: u32,
        name: &str,
    ) -> LocalFuture<Result<Rc<dyn Publisher>, AskError>>;
}

impl Log for FileLog {
    fn reader(&self) -> &dyn IntakeLog {
        self
    }

    fn connect(
        &self,
        partition: u32,
        name: &str,
    ) -> LocalFuture<Result<Rc<dyn Publisher>, AskError>> {
        let publisher: Rc<dyn Publisher> = Rc::new(self.publisher(partition, name));
        Box::pin(std::future::ready(Ok(publisher)))
    }
}
