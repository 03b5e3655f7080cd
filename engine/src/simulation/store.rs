//! The simulated backup store and archive: buckets whose requests take time, fail, or lose their response.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use ankusa_recovery::backup::Folder;
use ankusa_recovery::backup::folder::{Bucket, Condition, ReadFile, WriteFile};
use ankusa_recovery::objects::{BackupStore, ListedRange, NameRange};
use ankusa_runtime::system::Simulator;
use bytes::Bytes;

use super::bucket::WriteFault;
use super::process::Handle;
use super::world;

const SLOW_BYTES_PER_S: u64 = 128 << 10;

/// The objects below `path`, as one process reaches them.
#[derive(Clone)]
pub(super) struct Prefix {
    client: Handle,
    is_archive: bool,
    /// Empty, or ends with `/`.
    path: String,
}

struct Download(Bytes);

struct Upload(Prefix, String, Vec<u8>);

impl Prefix {
    pub(super) fn root(client: Handle) -> Prefix {
        let path = String::new();
        Prefix {
            client,
            is_archive: false,
            path,
        }
    }

    pub(super) fn archive(client: Handle) -> Prefix {
        Prefix {
            is_archive: true,
            ..Prefix::root(client)
        }
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.path)
    }

    fn wait_while_frozen(&self, key: &str) {
        while world().is_frozen(self.client.0, key) {
            self.client.sleep(Duration::from_millis(20));
        }
    }

    /// One direction of a request.
    fn travel(&self) -> io::Result<()> {
        let (world, process) = (world(), self.client.process());
        world.count_request(&process);
        let is_cut = || world.hosts[process.host].store.is_cut();
        let us = 200 + world.below(if is_cut() { 400_000 } else { 3_000 });
        let stall_us = match world.has_bucket_log() {
            true => world.hosts[process.host].log_stall.left_us(),
            false => 0,
        };
        self.client.sleep(Duration::from_micros(us + stall_us));
        match is_cut() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }

    fn request<T>(&self, work: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> io::Result<T> {
        self.wait_while_frozen(&self.path);
        self.travel()?;
        let result = match self.is_archive {
            true => work(&mut world().archived.borrow_mut()),
            false => work(&mut world().objects.borrow_mut()),
        };
        self.travel().map(|()| result)
    }

    /// The rest of each key below a directory, and the size of its object.
    fn below(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let start = self.key(&format!("{dir}{}", if dir.is_empty() { "" } else { "/" }));
        self.request(|objects| {
            let rest = |(key, bytes): (&String, &Bytes)| {
                Some((key.strip_prefix(&start)?.to_owned(), bytes.len() as u64))
            };
            objects.range(start.clone()..).map_while(rest).collect()
        })
    }
}

impl BackupStore for Prefix {
    fn folder(&self, node: &str) -> Box<dyn Folder> {
        let path = if node.is_empty() {
            String::new()
        } else {
            format!("{node}/")
        };
        Box::new(Prefix {
            path,
            ..self.clone()
        })
    }

    fn nodes(&self) -> io::Result<Vec<String>> {
        self.directories()
    }

    fn directories(&self) -> io::Result<Vec<String>> {
        let first = |(key, _): (String, u64)| Some(key.split_once('/')?.0.to_owned());
        let mut names: Vec<_> = self.below("")?.into_iter().filter_map(first).collect();
        names.dedup();
        Ok(names)
    }

    /// Its pages are so small that most hours have several.
    fn list_range(&self, dir: &str, range: NameRange<'_>) -> io::Result<ListedRange> {
        const PAGE_NAMES: usize = 8;
        let mut files = self.list(dir)?;
        files.retain(|(name, _)| Some(name.as_str()) > range.after);
        let inside = files
            .partition_point(|(name, _)| range.through.is_none_or(|last| name.as_str() <= last));
        let listed = (inside + 1).next_multiple_of(PAGE_NAMES);
        let has_more = listed < files.len();
        files.truncate(listed);
        Ok(ListedRange { files, has_more })
    }

    fn set_aside(&self, _: &str, _: &str) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn describe(&self) -> String {
        "s3://simulated".into()
    }
}

impl Folder for Prefix {
    fn subdirectories(&self) -> io::Result<Vec<String>> {
        self.directories()
    }

    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = self.below(dir)?;
        files.retain(|(name, _)| !name.contains('/'));
        Ok(files)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn ReadFile>> {
        let bytes = self.request(|objects| objects.get(&self.key(path)).cloned())?;
        Ok(Box::new(Download(bytes.ok_or(io::ErrorKind::NotFound)?)))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(Upload(self.clone(), self.key(path), Vec::new())))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let moved = self.request(|objects| {
            let bytes = objects.remove(&self.key(from))?;
            objects.insert(self.key(to), bytes);
            Some(())
        });
        moved?.ok_or(io::ErrorKind::NotFound.into())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        if path.contains("=heartbeat-") {
            let is_announcement = path.starts_with("nodes/");
            world().count(if is_announcement {
                "deleted announcement"
            } else {
                "deleted heartbeat"
            });
        }
        self.request(|objects| drop(objects.remove(&self.key(path))))
    }

    fn make_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn describe(&self) -> String {
        format!("s3://simulated/{}", self.path.trim_end_matches('/'))
    }

    fn as_bucket(&self) -> Option<&dyn Bucket> {
        Some(self)
    }
}

impl Bucket for Prefix {
    fn put_if(&self, path: &str, bytes: &[u8], condition: Condition<'_>) -> io::Result<bool> {
        let key = self.key(path);
        self.wait_while_frozen(&key);
        let fault = world().write_fault(self.client.process().host, &key);
        let land_late = || {
            let key = key.clone();
            let bytes = Bytes::copy_from_slice(bytes);
            let land = move || {
                world().objects.borrow_mut().entry(key).or_insert(bytes);
            };
            world()
                .sim
                .after(world().below(5_000_000) >> world().below(10), land);
        };
        if fault == Some(WriteFault::Slow) {
            land_late();
            self.client.sleep(Duration::from_secs(1));
        }
        if fault == Some(WriteFault::LandsLate) {
            land_late();
            return Err(io::ErrorKind::TimedOut.into());
        }
        let result = self.request(|objects| {
            let holds = match (condition, objects.get(&key)) {
                _ if world().store_faults.ignores_conditions.get() => true,
                // The real client reads the object back.
                (Condition::Absent, old) => old.is_none_or(|old| old[..] == *bytes),
                (Condition::Matches(accepts), old) => old.is_some_and(|old| accepts(old)),
            };
            if holds {
                if path == ankusa_recovery::backup::layout::OWNER {
                    let process = self.client.process();
                    process.owns_backups.set(true);
                    world().hosts[process.host].owner_disk.set(process.disk);
                }
                if path.contains("=heartbeat-") {
                    self.client.process().is_announced.set(true);
                }
                objects.insert(self.key(path), Bytes::copy_from_slice(bytes));
            }
            holds
        });
        match fault {
            Some(WriteFault::LostResponse) => Err(io::ErrorKind::TimedOut.into()),
            _ => result,
        }
    }

    fn check_conditional_writes(&self) -> io::Result<()> {
        self.request(|_| ())
    }
}

impl ReadFile for Download {
    fn read_at(&mut self, pos: u64, out: &mut [u8]) -> io::Result<usize> {
        let rest = self.0.get(pos as usize..).unwrap_or_default();
        let len = rest.len().min(out.len());
        out[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }
}

impl WriteFile for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if world().are_backups_slow.get() && !self.0.is_archive {
            world().count("slow upload");
            self.0.client.sleep(Duration::from_micros(
                bytes.len() as u64 * 1_000_000 / SLOW_BYTES_PER_S,
            ));
        }
        self.2.extend_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let Upload(prefix, key, bytes) = self;
        prefix.request(|objects| drop(objects.insert(key.clone(), bytes.clone().into())))
    }
}
