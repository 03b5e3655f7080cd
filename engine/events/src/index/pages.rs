//! A file of pages with checksums, so that any part of it can be read and verified.
//!
//! The tables of the search index are such files. A lookup reads only a few pages of a table, and must not mistake a
//! damaged one for the absence of a term. The functions block, so they must not run on a core.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use ankusa_recovery::backup::folder::WriteFile;

use crate::archive::SharedStore;
use crate::archive::object::fingerprint;

/// Each page but the last has this size, with its checksum.
const PAGE_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 4;
const DATA_BYTES: usize = PAGE_BYTES - CHECKSUM_BYTES;
/// The pages at the end that are read once. They are the whole of a small table.
const TAIL_PAGES: usize = 8;
const WRITE_BYTES: usize = 256 << 10;

pub(super) fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the table is damaged")
}

/// The checksum of a page. It includes the path, the page number and `is_last`, so it also detects a page in the wrong
/// place or file, and a file that was cut after a page.
fn checksum(path: &str, page: usize, is_last: bool, data: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let place = (page as u64 * 2 + u64::from(is_last)).to_le_bytes();
    fingerprint(&[path.as_bytes(), &place, data]).to_le_bytes()
}

pub(super) struct PageWriter<'a> {
    path: &'a str,
    file: &'a mut dyn WriteFile,
    /// The number and the data of the open page.
    page: usize,
    data: Vec<u8>,
    unwritten: Vec<u8>,
}

impl<'a> PageWriter<'a> {
    pub(super) fn new(path: &'a str, file: &'a mut dyn WriteFile) -> PageWriter<'a> {
        PageWriter {
            path,
            file,
            page: 0,
            data: Vec::new(),
            unwritten: Vec::new(),
        }
    }

    fn end_page(&mut self, is_last: bool) -> io::Result<()> {
        let checksum = checksum(self.path, self.page, is_last, &self.data);
        self.unwritten.append(&mut self.data);
        self.unwritten.extend(checksum);
        self.page += 1;
        if is_last || self.unwritten.len() >= WRITE_BYTES {
            self.file.write(&self.unwritten)?;
            self.unwritten.clear();
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.end_page(true)
    }
}

impl io::Write for PageWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.data.len() == DATA_BYTES && !bytes.is_empty() {
            self.end_page(false)?;
        }
        let count = bytes.len().min(DATA_BYTES - self.data.len());
        self.data.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct PagedFile {
    store: Arc<SharedStore>,
    path: String,
    size: usize,
    /// The data of the last pages.
    tail: Vec<u8>,
}

impl PagedFile {
    pub(super) fn open(store: &Arc<SharedStore>, path: &str, size: u64) -> io::Result<PagedFile> {
        if size == 0 {
            return Err(damaged());
        }
        let mut file = PagedFile {
            store: Arc::clone(store),
            path: path.into(),
            size: size as usize,
            tail: Vec::new(),
        };
        file.tail = file.read_pages(file.pages().saturating_sub(TAIL_PAGES)..file.pages())?;
        Ok(file)
    }

    fn pages(&self) -> usize {
        self.size.div_ceil(PAGE_BYTES)
    }

    fn read_pages(&self, pages: Range<usize>) -> io::Result<Vec<u8>> {
        let start = pages.start * PAGE_BYTES;
        let mut bytes = vec![0; self.size.min(pages.end * PAGE_BYTES) - start];
        let mut file = self.store.get().folder("").open(&self.path)?;
        if file.read_at(start as u64, &mut bytes)? < bytes.len() {
            return Err(damaged());
        }
        let mut all = Vec::with_capacity(bytes.len());
        for (page, bytes) in pages.zip(bytes.chunks(PAGE_BYTES)) {
            match bytes.split_last_chunk::<CHECKSUM_BYTES>() {
                Some((data, own))
                    if *own == checksum(&self.path, page, page + 1 == self.pages(), data) =>
                {
                    all.extend_from_slice(data)
                }
                _ => return Err(damaged()),
            }
        }
        Ok(all)
    }

    /// The size of its data.
    pub(super) fn bytes(&self) -> usize {
        self.size - self.pages() * CHECKSUM_BYTES
    }

    /// Reads and verifies a range of the data, with at most one request.
    pub(super) fn read(&self, range: Range<usize>) -> io::Result<Vec<u8>> {
        if range.start > range.end || range.end > self.bytes() {
            return Err(damaged());
        }
        if let Some(start) = range.start.checked_sub(self.bytes() - self.tail.len()) {
            return Ok(self.tail[start..][..range.len()].to_vec());
        }
        let mut data = self.read_pages(range.start / DATA_BYTES..range.end.div_ceil(DATA_BYTES))?;
        data.drain(..range.start % DATA_BYTES);
        data.truncate(range.len());
        Ok(data)
    }
}
