//! A block device that the user has named. The drill accepts it only if it is unused and blank, and blanks it again
//! afterwards.
//!
//! The check reads bytes, not signatures, so it also finds encrypted and raw data. It covers the part that the
//! drill writes, and the end of the device, where RAID members and partition tables keep metadata.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{error, fmt};

use super::target::SECTORS_MAX;

const USED_BYTES_MAX: u64 = SECTORS_MAX * 512;
const END_BYTES: u64 = 16 << 20;
const CHUNK_BYTES: usize = 1 << 20;

/// Why the drill does not use a device.
#[derive(Debug)]
pub(super) struct Refused {
    device: PathBuf,
    reason: Reason,
}

#[derive(Debug)]
enum Reason {
    NotBlockDevice,
    Mounted,
    InUse,
    HoldsData { offset: u64 },
    Io(io::Error),
}

impl From<io::Error> for Reason {
    fn from(error: io::Error) -> Reason {
        match error.kind() {
            io::ErrorKind::ResourceBusy => Reason::InUse,
            _ => Reason::Io(error),
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let device = self.device.display();
        match &self.reason {
            Reason::NotBlockDevice => write!(f, "{device} is not a block device"),
            Reason::Mounted => write!(f, "{device} is mounted"),
            Reason::InUse => write!(
                f,
                "{device} is in use: it has a mounted partition, belongs to a volume, or is named twice"
            ),
            Reason::HoldsData { offset } => write!(
                f,
                "{device} holds data, in the MiB at offset {offset}. Name a blank device. If you are sure that \
                 nothing on this one is needed, `blkdiscard --zeroout` erases it"
            ),
            Reason::Io(error) => write!(f, "cannot read {device}: {error}"),
        }
    }
}

impl error::Error for Refused {}

/// A blank device, held open so that nothing mounts it.
pub(super) struct Spare {
    path: PathBuf,
    _exclusive: File,
}

impl Spare {
    /// Checks the device. Writes nothing.
    pub(super) fn claim(path: &Path) -> Result<Spare, Refused> {
        match open_blank(path) {
            Ok(file) => Ok(Spare {
                path: path.into(),
                _exclusive: file,
            }),
            Err(reason) => Err(Refused {
                device: path.into(),
                reason,
            }),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Closes the device, so that device-mapper can open it.
    pub(super) fn begin_use(self) -> InUse {
        InUse { path: self.path }
    }
}

/// A device that the drill writes to. Dropping it blanks the device, so that the next run accepts it.
pub(super) struct InUse {
    path: PathBuf,
}

impl InUse {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let opened = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_EXCL)
            .open(&self.path);
        if let Err(error) = opened.and_then(|file| blank(&file)) {
            eprintln!("drill: cannot blank {}: {error}", self.path.display());
        }
    }
}

fn open_blank(path: &Path) -> Result<File, Reason> {
    let path = path.canonicalize()?;
    if !path.metadata()?.file_type().is_block_device() {
        return Err(Reason::NotBlockDevice);
    }
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    let mut sources = mounts.lines().filter_map(|line| line.split(' ').next());
    if sources.any(|source| Path::new(source) == path) {
        return Err(Reason::Mounted);
    }
    // An exclusive open fails if anything else holds the device or one of its partitions.
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_EXCL)
        .open(path)?;
    match first_data(&file)? {
        Some(offset) => Err(Reason::HoldsData { offset }),
        None => Ok(file),
    }
}

fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// The offset of the first chunk with data, in the used part or at the end.
fn first_data(file: &File) -> io::Result<Option<u64>> {
    let bytes = length(file)?;
    let used = bytes.min(USED_BYTES_MAX);
    match next_data(file, 0..used)? {
        None => next_data(file, bytes.saturating_sub(END_BYTES).max(used)..bytes),
        found => Ok(found),
    }
}

/// The offset of the first chunk in `range` that is not blank.
fn next_data(file: &File, range: Range<u64>) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; CHUNK_BYTES];
    for offset in range.clone().step_by(CHUNK_BYTES) {
        let chunk = &mut buffer[..(range.end - offset).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(chunk, offset)?;
        // Erased flash reads as zeros or as ones.
        let is_blank = matches!(chunk[0], 0 | 0xff) && chunk[1..] == chunk[..chunk.len() - 1];
        if !is_blank {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// Overwrites the data in the used part with zeros.
fn blank(file: &File) -> io::Result<()> {
    let used = length(file)?.min(USED_BYTES_MAX);
    let zeros = vec![0; CHUNK_BYTES];
    let mut from = 0;
    while let Some(offset) = next_data(file, from..used)? {
        from = used.min(offset + CHUNK_BYTES as u64);
        file.write_all_at(&zeros[..(from - offset) as usize], offset)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::power::host::{FsKind, LoopDevice, Mounted, make_fs};

    fn refusal(path: &Path) -> String {
        Spare::claim(path)
            .err()
            .map(|why| why.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn one_byte_in_the_used_part_is_data_until_it_is_blanked() {
        let file = tempfile::tempfile().unwrap();
        let bytes = (3 << 20) + 512;
        file.set_len(bytes).unwrap();
        file.write_all_at(&vec![0xff; CHUNK_BYTES], 1 << 20)
            .unwrap();
        for offset in [0, (2 << 20) + 77, bytes - 1] {
            assert_eq!(first_data(&file).unwrap(), None);
            file.write_all_at(&[1], offset).unwrap();
            assert_eq!(first_data(&file).unwrap(), Some(offset >> 20 << 20));
            blank(&file).unwrap();
        }
        assert_eq!(first_data(&file).unwrap(), None);
        assert_eq!(length(&file).unwrap(), bytes);
    }

    #[test]
    fn metadata_at_the_end_of_a_large_device_is_data() {
        let file = tempfile::tempfile().unwrap();
        let bytes = 4 * USED_BYTES_MAX;
        file.set_len(bytes).unwrap();
        file.write_all_at(b"EFI PART", bytes - 512).unwrap();
        assert_eq!(first_data(&file).unwrap(), Some(bytes - (1 << 20)));
    }

    #[test]
    fn a_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(refusal(file.path()).ends_with("is not a block device"));
    }

    #[test]
    #[ignore = "needs root and loop devices"]
    fn a_loop_device_is_refused_while_it_is_mounted_or_holds_data() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        File::create(&image).unwrap().set_len(64 << 20).unwrap();
        let device = LoopDevice::attach(&image, false).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(device.path(), &link).unwrap();

        let spare = Spare::claim(&link).unwrap();
        assert!(refusal(device.path()).contains("is in use"));
        let in_use = spare.begin_use();
        make_fs(FsKind::Ext4, device.path()).unwrap();
        assert!(refusal(&link).contains("holds data"));
        let mounted =
            Mounted::mount(FsKind::Ext4, device.path(), &dir.path().join("mount")).unwrap();
        assert!(refusal(&link).ends_with("is mounted"));
        drop(mounted);
        drop(in_use);
        assert_eq!(refusal(&link), "");
    }
}
