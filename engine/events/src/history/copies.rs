//! The thread that copies sealed objects to the archive, without the responses of sinks. On a new
//! host, it first downloads the node's earlier copies.
//!
//! An object is *sealed* when the history's writer has made it immutable, and its name has that time. Objects are
//! copied in that order, and the file `uploaded` records the last time that is complete. The thread is
//! `history-upload`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{fs, io};

use ankusa_recovery::backup::folder::read_small;
use ankusa_recovery::objects::{BackupStore, LocalStore};
use ankusa_ring::lock;
use serde_json::Value;

use super::block::{BlockBuilder, FORMAT};
use super::writer::Limits;
use super::{Shared, seal};
use crate::archive::layout::{self, ALWAYS, DAY_MS, Entry, HISTORY_PREFIX, HOUR_MS};
use crate::archive::object::Container;
use crate::archive::readers::Pacer;
use crate::archive::{ArchiveError, SharedStore, retention};
use crate::index::Extractor;

/// This file holds the time of the last seal that is in the archive.
const UPLOADED_FILE: &str = "uploaded";
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const OBJECT_BYTES_MAX: usize = 64 << 20;

pub(super) struct Copies {
    pub(super) local: LocalStore,
    pub(super) node: String,
    pub(super) limits: Limits,
    pub(super) shared: Arc<Shared>,
    /// Objects that were sealed before this time and are not on the disk are from another host.
    pub(super) started_ms: u64,
}

/// The time of the last seal that is in the archive. `None` if the history of this directory has never been compared
/// with an archive.
pub(super) fn uploaded_ms(local: &LocalStore) -> Option<u64> {
    fs::read_to_string(local.0.join(UPLOADED_FILE))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Starts the thread. A message on the returned channel requests an upload at once.
pub(super) fn start(
    local: LocalStore,
    archive: Arc<SharedStore>,
    node: &str,
    limits: Limits,
    shared: &Arc<Shared>,
) -> io::Result<Sender<Sender<()>>> {
    let copies = Copies {
        local,
        node: format!("{node:.64}"),
        limits,
        shared: Arc::clone(shared),
        started_ms: shared.system.wall_ms(),
    };
    let (requests, queue) = mpsc::channel();
    shared
        .system
        .spawn("history-upload", move || copies.run(&archive, &queue))?;
    Ok(requests)
}

impl Copies {
    fn run(&self, archive: &SharedStore, queue: &Receiver<Sender<()>>) {
        let (mut uploaded_ms, mut delay) = (uploaded_ms(&self.local), Duration::ZERO);
        loop {
            let request = self.shared.system.recv_timeout(queue, delay);
            if matches!(request, Err(RecvTimeoutError::Disconnected)) {
                return;
            }
            let error = self.synchronize(&*archive.get(), &mut uploaded_ms).err();
            delay = if error.is_some() {
                RETRY_INTERVAL
            } else {
                INTERVAL
            };
            if let Some(error) = &error {
                ankusa_limits::log_limited!(warn, Duration::from_secs(600), %error, "cannot copy the history to or from the archive; this is retried");
            }
            lock(&self.shared.status).upload_error = error.map(|error| error.to_string());
            if let Ok(done) = request {
                let _ = done.send(());
            }
        }
    }

    pub(super) fn synchronize(
        &self,
        archive: &dyn BackupStore,
        uploaded_ms: &mut Option<u64>,
    ) -> io::Result<()> {
        let system = &self.shared.system;
        let done_ms = match *uploaded_ms {
            // The saved time is in the future, because the clock was far ahead when it was recorded. The history's
            // writer renames the objects from that period to the current time. The upload continues from a day before
            // now, so that it includes them.
            Some(done_ms) if system.is_far_ahead(done_ms) => {
                *uploaded_ms.insert(system.latest_ms().saturating_sub(DAY_MS))
            }
            Some(done_ms) => done_ms,
            None => {
                let done_ms = self.download(archive)?;
                self.save(done_ms)?;
                *uploaded_ms.insert(done_ms)
            }
        };
        let sealed_ms = self.shared.sealed_ms.load(Ordering::Acquire);
        if sealed_ms <= done_ms || system.is_far_ahead(sealed_ms) {
            return Ok(());
        }
        let mut entries = seal::list(&self.local, "", &ALWAYS)?;
        entries.retain(|entry| (done_ms + 1..=sealed_ms).contains(&entry.sealed().0));
        for entries in entries.chunk_by(|a, b| a.sealed().0 == b.sealed().0) {
            entries
                .iter()
                .try_for_each(|entry| self.upload(archive, entry))?;
            self.save(*uploaded_ms.insert(entries[0].sealed().0))?;
        }
        *uploaded_ms = Some(sealed_ms);
        Ok(())
    }

    /// Records the time of the last uploaded seal. The file is not synced: if it is lost, objects are only copied
    /// again.
    fn save(&self, uploaded_ms: u64) -> io::Result<()> {
        self.local.folder("").make_dir("")?;
        fs::write(self.local.0.join(UPLOADED_FILE), format!("{uploaded_ms}\n"))
    }

    fn upload(&self, archive: &dyn BackupStore, entry: &Entry) -> io::Result<()> {
        let index = self.shared.archive_index.as_ref();
        // Reuse the search terms that the history's writer has kept for this object, if there are any. They lack the
        // dedupe keys, which the archive's index gets from the archived requests. Hooks from before this process
        // started may not be archived, so the terms of an object with such hooks are extracted again, with the keys.
        let sealed = index
            .and_then(|index| index.sealed.take(&entry.path))
            .filter(|_| entry.first_ms >= self.started_ms);
        let mut terms = Extractor::default();
        let bytes = match self.without_responses(entry, sealed.is_none().then_some(&mut terms)) {
            Ok(bytes) => bytes,
            // The object has expired in the meantime.
            Err(ArchiveError::Store(error)) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(());
            }
            Err(error) => {
                tracing::warn!(%error, "an unreadable object of the history is not copied to the archive");
                return Ok(());
            }
        };
        let path = seal::path(
            HISTORY_PREFIX,
            &(entry.first_ms..=entry.last_ms),
            entry.sealed(),
            &bytes,
        );
        layout::put(archive, &path, &bytes)?;
        let mut table = sealed.unwrap_or_else(|| terms.take()).covering(&path);
        index.map_or(Ok(()), |index| index.add(entry.first_ms, &mut table))
    }

    fn without_responses(
        &self,
        entry: &Entry,
        mut terms: Option<&mut Extractor>,
    ) -> Result<Vec<u8>, ArchiveError> {
        let (mut container, mut builder, mut pacer) =
            (Container::default(), BlockBuilder::new()?, Pacer::new());
        for frame in entry.index(&self.local, FORMAT)? {
            pacer.pause();
            let text = entry.text(&self.local, &frame)?;
            if let Some(terms) = &mut terms {
                terms
                    .add_history(&text)
                    .ok_or_else(|| entry.damaged("invalid line"))?;
            }
            let text = str::from_utf8(&text).map_err(io::Error::other)?;
            // A frame without responses is copied unchanged. A quote inside a JSON string is escaped, so this text can
            // only be the name of a member.
            let has_response = |text: &str| text.contains("\"response\":");
            if !has_response(text) {
                container.add(
                    &entry.compressed(&self.local, &frame)?,
                    text.len(),
                    &frame.hooks,
                );
                continue;
            }
            for line in text.split_terminator('\n') {
                pacer.pause();
                let mut line: Value = serde_json::from_str(line).map_err(io::Error::other)?;
                let events = line.get_mut("events").and_then(Value::as_array_mut);
                for event in events
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_object_mut)
                {
                    event.shift_remove("response");
                }
                builder.text.extend(format!("{line}\n").into_bytes());
            }
            builder.hooks = frame.hooks;
            if let Some(block) = builder.finish(entry.first_ms / HOUR_MS)? {
                container.add(&block.frame, block.text_size, &block.hooks);
            }
        }
        Ok(container.finish(FORMAT))
    }

    /// Downloads this node's objects that are within the limits and not on the disk. Returns the time of
    /// the last seal among them.
    fn download(&self, archive: &dyn BackupStore) -> io::Result<u64> {
        let cutoff_ms = retention::cutoff_ms(&self.shared.system, self.limits.days);
        let mut entries = seal::list(archive, HISTORY_PREFIX, &(cutoff_ms..=u64::MAX))?;
        entries.retain(|entry| entry.sealed().1 == self.node && entry.sealed().0 < self.started_ms);
        let own = seal::list(&self.local, "", &ALWAYS)?;
        let name = |entry: &Entry| (entry.sealed().0, entry.first_ms);
        let own: std::collections::HashSet<_> = own.iter().map(name).collect();
        let wanted = &entries[seal::expired(&entries, self.limits.bytes_max, cutoff_ms)..];
        // Newest first, so that an erasure arrives before the events that it hides.
        for entry in wanted
            .iter()
            .rev()
            .filter(|entry| !own.contains(&name(entry)))
        {
            let bytes = read_small(&*archive.folder(""), &entry.path, OBJECT_BYTES_MAX)?;
            let path = seal::path(
                "",
                &(entry.first_ms..=entry.last_ms),
                entry.sealed(),
                &bytes,
            );
            layout::put(&self.local, &path, &bytes)?;
            self.shared.has_new_objects.store(true, Ordering::Relaxed);
        }
        Ok(entries.last().map_or(0, |entry| entry.sealed().0))
    }
}
