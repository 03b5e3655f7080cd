//! Implements the disk operations for the simulated disk. Each takes effect when it completes.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::rc::Rc;

use super::contents::{Contents, Covered, Ino};
use super::device::{FlushEdge, SimBuf, SimDisk, SimFile, Ticket, errno};
use super::fault::{Fate, Fault, OpKind};
use crate::disk::{BLOCK_BYTES, DirEntry, Disk, IO_BYTES_MAX, Space};

impl SimDisk {
    /// Returns how many bytes of a write fit on the disk, or ENOSPC if none do.
    fn fits(&self, ino: Ino, pos: u64, bytes: u64) -> io::Result<u64> {
        let contents = self.0.contents.borrow();
        let len = contents.inodes[ino as usize]
            .cur
            .len
            .next_multiple_of(BLOCK_BYTES as u64);
        let grows = (pos + bytes).saturating_sub(len);
        let free = self
            .0
            .capacity_bytes
            .get()
            .saturating_sub(contents.used_bytes());
        if grows <= free {
            return Ok(bytes);
        }
        let landed = bytes.saturating_sub(grows - free) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        drop(contents);
        self.0.count(|c| c.enospc += 1);
        if landed == 0 {
            Err(errno(libc::ENOSPC))
        } else {
            Ok(landed)
        }
    }

    fn finish_write(
        &self,
        file: &SimFile,
        id: u64,
        pos: u64,
        bytes: u64,
        t: &Ticket,
    ) -> io::Result<u64> {
        let shared = &self.0;
        if shared.in_flight.borrow().iter().any(|other| *other < t.op) {
            shared.count(|c| c.reordered += 1);
        }
        let ino = file.0.ino;
        let late = std::mem::take(&mut shared.contents.borrow_mut().inode(ino).late_error);
        let (landed, fate, error) = match t.fault {
            Some(Fault::Error(code, fate)) => (bytes, Some(fate), Some(code)),
            _ if late => (bytes, Some(Fate::Drawn), Some(libc::EIO)),
            Some(Fault::Short(at)) => {
                let last = (bytes - 1) / 512 * 512;
                (last.min(u64::from(at) / 512 * 512), None, None)
            }
            _ => match self.fits(ino, pos, bytes) {
                Ok(landed) => (landed, None, None),
                Err(_) => (0, None, Some(libc::ENOSPC)),
            },
        };
        let durable = file.0.dsync;
        if durable {
            self.edge(FlushEdge::Before);
        }
        let lost = {
            let mut rng = shared.fate_rng.borrow_mut();
            let mut contents = shared.contents.borrow_mut();
            contents.complete_write(ino, id, landed, fate, durable && error.is_none(), &mut rng)
        };
        shared.count(|c| c.sectors_lost += lost);
        if durable {
            if let Some((code, fate)) = error.zip(fate) {
                self.fail_cache(code, fate);
            }
            self.edge(FlushEdge::After);
        }
        match error {
            Some(code) => Err(errno(code)),
            None => Ok(landed),
        }
    }

    fn finish_sync(&self, file: &SimFile, covered: &Covered, t: &Ticket) -> io::Result<()> {
        let shared = &self.0;
        let ino = file.0.ino;
        let late = std::mem::take(&mut shared.contents.borrow_mut().inode(ino).late_error);
        let (fails, error) = match t.fault {
            Some(Fault::Error(code, fate)) => (Some(fate), Some(code)),
            _ if late => (Some(Fate::Drawn), Some(libc::EIO)),
            Some(Fault::Lie) => return Ok(()),
            Some(Fault::Late(Fate::Kept)) => (None, None),
            Some(Fault::Late(fate)) => (Some(fate), None),
            _ => (None, None),
        };
        self.edge(FlushEdge::Before);
        match fails {
            None => shared.contents.borrow_mut().complete_sync(ino, covered),
            Some(fate) => {
                let mut rng = shared.fate_rng.borrow_mut();
                let lost = shared.contents.borrow_mut().fail_sync(ino, fate, &mut rng);
                shared.count(|c| c.sectors_lost += lost);
            }
        }
        if matches!(t.fault, Some(Fault::Late(_))) && error.is_none() {
            shared.contents.borrow_mut().inode(ino).late_error = true;
        }
        if let Some((code, fate)) = error.zip(fails) {
            self.fail_cache(code, fate);
        }
        self.edge(FlushEdge::After);
        error.map_or(Ok(()), |code| Err(errno(code)))
    }

    async fn name_op<T: 'static>(
        &self,
        kind: OpKind,
        name: &str,
        change: impl FnOnce(&SimDisk, &mut Contents) -> io::Result<T> + 'static,
    ) -> io::Result<T> {
        let effect = move |disk: &SimDisk, t: &Ticket| {
            if let Some(Fault::Error(code, _)) = t.fault {
                return Err(errno(code));
            }
            let mut contents = disk.0.contents.borrow_mut();
            change(disk, &mut contents).map(|value| (0, value))
        };
        self.run(kind, (Rc::from(name), 0, 0), |_| {}, effect).await
    }

    fn make(&self, contents: &mut Contents, name: &str) -> io::Result<Ino> {
        if self.free_files(contents) == 0 {
            self.0.count(|c| c.enospc += 1);
            return Err(errno(libc::ENOSPC));
        }
        Ok(contents.create(name))
    }

    fn find(contents: &Contents, name: &str) -> io::Result<Ino> {
        contents
            .names
            .get(name)
            .copied()
            .ok_or_else(|| errno(libc::ENOENT))
    }
}

fn check_aligned(pos: u64, bytes: usize) -> io::Result<()> {
    let aligned = pos.is_multiple_of(BLOCK_BYTES as u64) && bytes.is_multiple_of(BLOCK_BYTES);
    if aligned && bytes > 0 && bytes <= IO_BYTES_MAX {
        Ok(())
    } else {
        Err(errno(libc::EINVAL))
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Buf = SimBuf;

    fn alloc(&self, bytes: usize) -> SimBuf {
        // Fill with a non-zero pattern, so that uninitialized bytes cannot pass for padding.
        SimBuf(vec![0xa5; bytes.next_multiple_of(BLOCK_BYTES)])
    }

    async fn list(&self) -> io::Result<Vec<DirEntry>> {
        self.name_op(OpKind::List, "", |_, contents| {
            let entry = |(name, ino): (&Rc<str>, &Ino)| DirEntry {
                name: name.to_string(),
                bytes: contents.inodes[*ino as usize].cur.len,
            };
            Ok(contents.names.iter().map(entry).collect())
        })
        .await
    }

    async fn open(&self, name: &str) -> io::Result<SimFile> {
        let key = name.to_owned();
        let found = self
            .name_op(OpKind::Open, name, move |_, m| SimDisk::find(m, &key))
            .await;
        found.map(|ino| self.handle(ino, name, false))
    }

    async fn create(&self, name: &str) -> io::Result<SimFile> {
        let key = name.to_owned();
        let made = self.name_op(OpKind::Create, name, move |disk, contents| {
            if contents.names.contains_key(key.as_str()) {
                return Err(errno(libc::EEXIST));
            }
            disk.make(contents, &key)
        });
        made.await.map(|ino| self.handle(ino, name, false))
    }

    async fn len(&self, file: &SimFile) -> io::Result<u64> {
        let ino = file.0.ino;
        self.name_op(OpKind::Len, &file.0.name, move |_, m| {
            Ok(m.inode(ino).cur.len)
        })
        .await
    }

    async fn write_at(&self, file: &SimFile, buf: Rc<SimBuf>, pos: u64) -> io::Result<usize> {
        let bytes = buf.0.len();
        check_aligned(pos, bytes)?;
        if file.0.sync_failed.get() {
            self.0.count(|c| c.writes_after_failure += 1);
        }
        let id = Rc::new(Cell::new(0));
        let issue = {
            let (disk, id, ino) = (self.clone(), Rc::clone(&id), file.0.ino);
            move |contents: &mut Contents| {
                let (stamp, overlaps) = contents.issue_write(ino, pos, &buf.0);
                id.set(stamp);
                disk.0
                    .count(|c| c.overlapping_writes += u64::from(overlaps));
            }
        };
        let target = file.clone();
        let effect = move |disk: &SimDisk, t: &Ticket| {
            let landed = disk.finish_write(&target, id.get(), pos, bytes as u64, t)?;
            Ok((landed, landed as usize))
        };
        let write = self.run(
            OpKind::Write,
            (Rc::clone(&file.0.name), pos, bytes),
            issue,
            effect,
        );
        let written = self.tracked_write(file, write).await;
        if file.0.dsync && written.is_err() {
            file.0.sync_failed.set(true);
        }
        written
    }

    async fn read_at(&self, file: &SimFile, pos: u64, bytes: usize) -> io::Result<(SimBuf, usize)> {
        check_aligned(pos, bytes)?;
        let ino = file.0.ino;
        let mut buf = self.alloc(bytes);
        let effect = move |disk: &SimDisk, t: &Ticket| {
            if let Some(Fault::Error(code, _)) = t.fault {
                return Err(errno(code));
            }
            if disk.is_unreadable(ino, pos..pos + bytes as u64) {
                disk.0.count(|c| c.read_errors += 1);
                return Err(errno(libc::EIO));
            }
            let contents = disk.0.contents.borrow();
            let cur = &contents.inodes[ino as usize].cur;
            let filled = cur.len.saturating_sub(pos).min(bytes as u64) as usize;
            cur.read(pos, &mut buf.0[..filled]);
            if let Some(Fault::FlipRead(bit)) = t.fault
                && filled > 0
            {
                let bit = bit as usize % (filled * 8);
                buf.0[bit / 8] ^= 1 << (bit % 8);
            }
            Ok((filled as u64, (buf, filled)))
        };
        self.run(
            OpKind::Read,
            (Rc::clone(&file.0.name), pos, bytes),
            |_| {},
            effect,
        )
        .await
    }

    async fn sync_data(&self, file: &SimFile) -> io::Result<()> {
        if file.0.sync_failed.get() {
            self.0.count(|c| c.syncs_after_failure += 1);
        }
        let covered = Rc::new(Cell::new(None));
        let issue = {
            let (covered, ino) = (Rc::clone(&covered), file.0.ino);
            move |contents: &mut Contents| covered.set(Some(contents.issue_sync(ino)))
        };
        let target = file.clone();
        let effect = move |disk: &SimDisk, t: &Ticket| {
            let covered = covered.take().ok_or_else(|| errno(libc::EIO))?;
            disk.finish_sync(&target, &covered, t).map(|()| (0, ()))
        };
        let sync = self.run(
            OpKind::SyncData,
            (Rc::clone(&file.0.name), 0, 0),
            issue,
            effect,
        );
        let synced = self.tracked_sync(file, sync).await;
        synced.inspect_err(|_| file.0.sync_failed.set(true))
    }

    async fn reopen_dsync(&self, name: &str) -> io::Result<SimFile> {
        let key = name.to_owned();
        let found = self
            .name_op(OpKind::ReopenDsync, name, move |_, m| {
                SimDisk::find(m, &key)
            })
            .await;
        found.map(|ino| self.handle(ino, name, true))
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (old, new) = (from.to_owned(), to.to_owned());
        self.name_op(OpKind::Rename, from, move |_, contents| {
            let ino = SimDisk::find(contents, &old)?;
            contents.change_names(Some(Rc::from(old)), Some((Rc::from(new), ino)));
            Ok(())
        })
        .await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let key = name.to_owned();
        self.name_op(OpKind::Remove, name, move |_, contents| {
            SimDisk::find(contents, &key)?;
            contents.change_names(Some(Rc::from(key)), None);
            Ok(())
        })
        .await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        let upto = Rc::new(Cell::new(0));
        let issue = {
            let upto = Rc::clone(&upto);
            move |contents: &mut Contents| upto.set(contents.stamp())
        };
        let effect = move |disk: &SimDisk, t: &Ticket| {
            match t.fault {
                // NOTE: after a failed directory sync the changes stay unflushed. A power cut keeps or loses
                // each one independently.
                Some(Fault::Error(code, fate)) => {
                    disk.fail_cache(code, fate);
                    return Err(errno(code));
                }
                Some(Fault::Lie) => return Ok((0, ())),
                _ => {}
            }
            disk.edge(FlushEdge::Before);
            disk.0.contents.borrow_mut().sync_names(upto.get());
            disk.edge(FlushEdge::After);
            Ok((0, ()))
        };
        let sync = self.run(OpKind::SyncDir, (Rc::from(""), 0, 0), issue, effect);
        self.tracked_flush(sync).await
    }

    async fn hold(&self, name: &str, bytes: u64) -> io::Result<()> {
        let key = name.to_owned();
        let held = self.name_op(OpKind::Hold, name, move |disk, contents| {
            let ino = match SimDisk::find(contents, &key) {
                Ok(ino) => ino,
                Err(_) => disk.make(contents, &key)?,
            };
            let grows = bytes.saturating_sub(contents.inode(ino).cur.len);
            if contents.used_bytes() + grows > disk.0.capacity_bytes.get() {
                disk.0.count(|c| c.enospc += 1);
                return Err(errno(libc::ENOSPC));
            }
            let cur = &mut contents.inode(ino).cur;
            cur.len = cur.len.max(bytes);
            Ok(())
        });
        held.await
    }

    async fn space(&self) -> io::Result<Space> {
        self.name_op(OpKind::Space, "", |disk, contents| {
            let total_bytes = disk.0.capacity_bytes.get();
            Ok(Space {
                free_bytes: total_bytes.saturating_sub(contents.used_bytes()),
                total_bytes,
                free_files: disk.free_files(contents),
            })
        })
        .await
    }

    fn close(&self, file: SimFile) -> impl Future<Output = ()> {
        file.0.closed.set(true);
        drop(file);
        std::future::ready(())
    }
}
