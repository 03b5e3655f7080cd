//! Checkpoint files: writing one under a temporary name, renaming it, reading it and removing old ones.
//!
//! Files are written on the shard core in the maintenance queue, and read at startup and by the offline
//! tools.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use thiserror::Error;

use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX, create};
use crate::error::CheckpointError;
use crate::format::FormatError;
use crate::host::Host;
use crate::ids::{Lsn, ShardId};
use crate::open::reader::SlotReader;
use crate::state::State;
use crate::{mutations, planted};

use super::block;
use super::build::{Builder, Filled, SegmentUse};
use super::layout::{self, End, GenerationRef, Start, kind};
use super::load::{Loaded, Loader};

/// The number of completed checkpoints that a shard retains.
pub const CHECKPOINTS_KEPT: usize = 2;

/// Bytes of one block, and of one write.
const WRITE_BYTES: usize = 256 << 10;

const SUFFIX: &str = ".ckpt";
const SUFFIX_UNNAMED: &str = ".ckpt.tmp";

/// The name of checkpoint `number`.
pub fn file_name(number: u64) -> String {
    format!("{number:016x}{SUFFIX}")
}

fn unnamed_name(number: u64) -> String {
    format!("{number:016x}{SUFFIX_UNNAMED}")
}

/// Parses the number of a completed checkpoint from its file name.
pub fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let is_ours = digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    if is_ours {
        u64::from_str_radix(digits, 16).ok()
    } else {
        None
    }
}

/// Why a checkpoint could not be loaded.
#[derive(Debug, Error)]
pub enum LoadError {
    /// The file's content is corrupt or incomplete.
    #[error("{file} at offset {offset}: {source}")]
    Damaged {
        /// The name of the checkpoint file.
        file: String,
        /// The offset of the damaged block.
        offset: u64,
        /// What is invalid in the block.
        source: FormatError,
    },
    /// Opening or reading the file failed.
    #[error("reading {file}: {source}")]
    Io {
        /// The name of the checkpoint file.
        file: String,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// A checkpoint that is written and synced, but still has its temporary name.
pub struct Unnamed {
    number: u64,
    builder: Builder,
    bytes: u64,
}

impl Unnamed {
    /// The checkpoint may get its final name once everything up to this LSN is durable.
    pub fn end_lsn(&self) -> Lsn {
        self.builder.end_lsn()
    }

    /// The first and last blocks, which list the segments and generations that the checkpoint needs.
    pub fn manifest(&self) -> (&Start, &End) {
        self.builder.manifest()
    }

    /// The size of the checkpoint file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

fn io_error(doing: &'static str) -> impl Fn(io::Error) -> CheckpointError {
    move |source| CheckpointError::Io { doing, source }
}

/// A guard that stops the state from recording finished hooks when the build completes, fails or is
/// cancelled.
struct Watched<'a>(&'a RefCell<State>);

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().watch_take();
    }
}

/// Writes and syncs a checkpoint under a temporary name.
///
/// Once the whole state has been read, `rest` is called with the start LSN. It must sync the dedupe rows of
/// the groups up to that LSN, and return the current segments, slots and generations.
///
/// The function yields when the host's time slice ends, and never borrows the state across an await.
///
/// # Cancel safety
/// Dropping the future leaves a temporary file, which the next call or [`prune`] removes.
pub async fn write<D: Disk>(
    disk: &D,
    host: &dyn Host,
    state: &RefCell<State>,
    start: Start,
    rest: impl AsyncFnOnce(
        Lsn,
    )
        -> Result<(Vec<SegmentUse>, Vec<u32>, Vec<GenerationRef>), CheckpointError>,
) -> Result<Unnamed, CheckpointError> {
    let name = unnamed_name(start.number);
    // A crash or a failed attempt may have left the temporary file.
    let _ = disk.remove(&name).await;
    let file = create(disk, &name)
        .await
        .map_err(io_error("creating the checkpoint"))?;
    let salt = host.random();
    let mut builder = Builder::begin(&mut state.borrow_mut(), salt, start);
    let _watched = Watched(state);
    let written = write_blocks(disk, host, state, &file, &mut builder, rest).await;
    let synced = match written {
        Ok(bytes) if planted!(CheckpointRenameWithoutSync) => Ok(bytes),
        Ok(bytes) => {
            mutations::point("checkpoint.written");
            let sync = disk.sync_in_background(&file).await;
            sync.map(|()| bytes)
                .map_err(io_error("syncing the checkpoint"))
        }
        Err(error) => Err(error),
    };
    disk.close(file).await;
    match synced {
        Ok(bytes) => {
            mutations::point("checkpoint.synced");
            Ok(Unnamed {
                number: start.number,
                builder,
                bytes,
            })
        }
        Err(error) => {
            let _ = disk.remove(&name).await;
            Err(error)
        }
    }
}

async fn write_blocks<D: Disk>(
    disk: &D,
    host: &dyn Host,
    state: &RefCell<State>,
    file: &D::File,
    builder: &mut Builder,
    rest: impl AsyncFnOnce(
        Lsn,
    )
        -> Result<(Vec<SegmentUse>, Vec<u32>, Vec<GenerationRef>), CheckpointError>,
) -> Result<u64, CheckpointError> {
    let mut rest = Some(rest);
    let mut buf = Rc::new(disk.alloc(WRITE_BYTES));
    let mut pos = 0;
    loop {
        let Some(out) = Rc::get_mut(&mut buf) else {
            // The disk still holds a reference to the buffer.
            buf = Rc::new(disk.alloc(WRITE_BYTES));
            continue;
        };
        let filled = {
            let mut state = state.borrow_mut();
            if builder.is_spoilt(&state) {
                return Err(CheckpointError::Fenced);
            }
            builder.fill(&mut state, out.as_mut(), || host.must_yield())
        };
        match filled {
            Filled::Yield => host.yield_now().await,
            Filled::Captured => {
                let Some(rest) = rest.take() else {
                    unreachable!("the state is captured once");
                };
                let (segments, slots, generations) = rest(builder.start_lsn()).await?;
                // A fence can abandon the segment of rolled-back hooks that the checkpoint already contains.
                if builder.is_spoilt(&state.borrow()) {
                    return Err(CheckpointError::Fenced);
                }
                builder.end(&segments, slots, generations);
            }
            Filled::Block { bytes } => {
                write_block::<D>(disk, file, &mut buf, bytes, pos).await?;
                pos += bytes as u64;
            }
            Filled::Done => return Ok(pos),
        }
    }
}

async fn write_block<D: Disk>(
    disk: &D,
    file: &D::File,
    buf: &mut Rc<D::Buf>,
    bytes: usize,
    pos: u64,
) -> Result<(), CheckpointError> {
    use crate::disk::DiskBuf;
    let doing = "writing the checkpoint";
    if let Some(out) = Rc::get_mut(buf)
        && out.as_ref().len() > bytes
    {
        out.truncate(bytes);
    }
    let written = disk
        .write_at(file, Rc::clone(buf), pos)
        .await
        .map_err(io_error(doing))?;
    if written < bytes {
        return Err(io_error(doing)(io::ErrorKind::WriteZero.into()));
    }
    if buf.as_ref().as_ref().len() < WRITE_BYTES {
        *buf = Rc::new(disk.alloc(WRITE_BYTES));
    }
    Ok(())
}

/// Gives a written checkpoint its final name. `durable` is the store's current durable LSN, and the caller
/// must have waited until it reached [`Unnamed::end_lsn`].
///
/// Fails if the shard was fenced since the checkpoint began, because it may contain rolled-back state.
pub async fn name<D: Disk>(
    disk: &D,
    state: &RefCell<State>,
    durable: Lsn,
    unnamed: Unnamed,
) -> Result<(Start, End), CheckpointError> {
    if unnamed.builder.is_spoilt(&state.borrow()) {
        discard(disk, unnamed).await;
        return Err(CheckpointError::Fenced);
    }
    assert!(
        durable >= unnamed.end_lsn() || planted!(CheckpointNamedEarly),
        "a checkpoint is named only once everything it saw is durable"
    );
    // IMPORTANT: sync the content (done by `write`), rename, then sync the directory, so that the final name
    // never refers to data that is not durable.
    let (from, to) = (unnamed_name(unnamed.number), file_name(unnamed.number));
    if let Err(error) = disk.rename(&from, &to).await {
        // Remove the file, or every failed attempt would leave another copy on the disk.
        let _ = disk.remove(&from).await;
        let _ = disk.remove(&to).await;
        return Err(io_error("renaming the checkpoint")(error));
    }
    mutations::point("checkpoint.renamed");
    let synced = match planted!(CheckpointNameWithoutSync) {
        true => Ok(()),
        false => disk.sync_dir().await,
    };
    if let Err(error) = synced {
        // Remove the file, or it would count as a retained checkpoint although its segments are not kept.
        let _ = disk.remove(&to).await;
        return Err(io_error("syncing the directory")(error));
    }
    let (start, end) = unnamed.builder.manifest();
    Ok((*start, end.clone()))
}

/// Deletes a checkpoint that still has its temporary name.
pub async fn discard<D: Disk>(disk: &D, unnamed: Unnamed) {
    // A failure leaves a temporary file, which the next `prune` removes.
    let _ = disk.remove(&unnamed_name(unnamed.number)).await;
}

/// Removes all temporary files and all but the newest [`CHECKPOINTS_KEPT`] checkpoints. Returns the numbers
/// of those kept, newest first. Must not be called while a checkpoint is being written.
pub async fn prune<D: Disk>(disk: &D) -> Result<Vec<u64>, CheckpointError> {
    let doing = "removing old checkpoints";
    let names = disk.list().await.map_err(io_error(doing))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|e| parse_name(&e.name)).collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    let old = numbers.split_off(numbers.len().min(CHECKPOINTS_KEPT));
    let unnamed = names.iter().filter(|e| e.name.ends_with(SUFFIX_UNNAMED));
    let unnamed = unnamed.map(|e| e.name.clone());
    for name in old.into_iter().map(file_name).chain(unnamed) {
        disk.remove(&name).await.map_err(io_error(doing))?;
    }
    Ok(numbers)
}

/// Reads and verifies all of checkpoint `number`, and builds the state from it.
pub async fn load<D: Disk>(
    disk: &D,
    host: &dyn Host,
    number: u64,
    shard: ShardId,
    store_uuid: [u8; 16],
) -> Result<Loaded, LoadError> {
    let name = file_name(number);
    let io = |source| LoadError::Io {
        file: name.clone(),
        source,
    };
    let damaged = |offset, source| LoadError::Damaged {
        file: name.clone(),
        offset,
        source,
    };
    let file = disk.open(&name).await.map_err(io)?;
    let mut loader = Loader::new(host.random());
    let read = each_block(disk, &file, &mut loader).await;
    disk.close(file).await;
    match read {
        Ok(end) => loader
            .finish(shard, store_uuid)
            .map_err(|e| damaged(end, e)),
        Err((_, BlockError::Io(source))) => Err(io(source)),
        Err((offset, BlockError::Format(source))) => Err(damaged(offset, source)),
    }
}

enum BlockError {
    Io(io::Error),
    Format(FormatError),
}

async fn each_block<D: Disk>(
    disk: &D,
    file: &D::File,
    loader: &mut Loader,
) -> Result<u64, (u64, BlockError)> {
    let mut reader = SlotReader::of_blocks(disk, file);
    let mut pos = 0;
    loop {
        let read = reader.get(pos, IO_BYTES_MAX).await;
        let bytes = read.map_err(|e| (pos, BlockError::Io(e)))?;
        if bytes.is_empty() {
            return Ok(pos);
        }
        let mut at = 0;
        while at < bytes.len() {
            let head = block::peek(&bytes[at..]);
            let head = head.map_err(|e| (pos + at as u64, BlockError::Format(e)))?;
            if at > 0 && at + head.block_bytes() > bytes.len() {
                break;
            }
            let taken = loader.block(&bytes[at..]);
            taken.map_err(|e| (pos + at as u64, BlockError::Format(e)))?;
            at += head.block_bytes();
        }
        pos += at as u64;
    }
}

/// Reads and verifies only the first and last blocks of checkpoint `number`, which list the files that it
/// needs. The blocks in between are not verified.
pub async fn read_manifest<D: Disk>(disk: &D, number: u64) -> Result<(Start, End), LoadError> {
    let name = file_name(number);
    let io = |source| LoadError::Io {
        file: name.clone(),
        source,
    };
    let file = disk.open(&name).await.map_err(io)?;
    let read = manifest_of(disk, &file).await;
    disk.close(file).await;
    read.map_err(|(offset, error)| match error {
        BlockError::Io(source) => io(source),
        BlockError::Format(source) => LoadError::Damaged {
            file: name.clone(),
            offset,
            source,
        },
    })
}

async fn manifest_of<D: Disk>(disk: &D, file: &D::File) -> Result<(Start, End), (u64, BlockError)> {
    let (mut pos, mut number, mut salt) = (0u64, 0u32, None);
    let mut start = None;
    let mut end = Vec::new();
    loop {
        let read = disk.read_at(file, pos, BLOCK_BYTES).await;
        let (buf, filled) = read.map_err(|e| (pos, BlockError::Io(e)))?;
        if filled == 0 {
            break;
        }
        let format = |e| (pos, BlockError::Format(e));
        let head = block::peek(&buf.as_ref()[..filled]).map_err(format)?;
        if head.kind == kind::START || head.kind == kind::END {
            let read = disk.read_at(file, pos, head.block_bytes()).await;
            let (buf, filled) = read.map_err(|e| (pos, BlockError::Io(e)))?;
            let opened = block::open(&buf.as_ref()[..filled], salt, number);
            let (head, payload) = opened.map_err(format)?;
            salt = Some(head.salt);
            if head.kind == kind::END {
                end.extend_from_slice(payload);
            } else {
                start = Some(layout::decode_start(payload).map_err(format)?);
            }
        }
        number += 1;
        pos += head.block_bytes() as u64;
    }
    let format = |e| (pos, BlockError::Format(e));
    let start = start.ok_or(format(crate::format::bad("empty")))?;
    Ok((start, layout::decode_end(&end).map_err(format)?))
}
