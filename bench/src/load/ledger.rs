//! The client's ledger: one CSV line for each finished request.
//!
//! The columns are `seq,id,sha256,status,word,sent_unix_us,latency_us`. The id is empty if the response had
//! none. Status 0 means no response, and `word` gives the reason. *Every* request is written, including the
//! warm-up, because the ledger is a record of what was acked and not a measurement.
//!
//! The load thread buffers the lines, and flushes them every 250 ms and at the end.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write};
use std::path::Path;

/// The open file.
pub(super) struct Ledger {
    out: BufWriter<File>,
    line: Vec<u8>,
}

/// One line.
pub(super) struct Entry<'a> {
    pub(super) seq: u64,
    pub(super) id: &'a str,
    pub(super) sha256: Option<[u8; 32]>,
    pub(super) status: u16,
    pub(super) word: &'a str,
    pub(super) sent_unix_us: u64,
    pub(super) latency_us: u64,
}

impl Ledger {
    pub(super) fn create(path: &Path) -> io::Result<Ledger> {
        let mut out = BufWriter::with_capacity(1 << 20, File::create(path)?);
        out.write_all(b"seq,id,sha256,status,word,sent_unix_us,latency_us\n")?;
        Ok(Ledger {
            out,
            line: Vec::with_capacity(256),
        })
    }

    pub(super) fn write(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        self.line.clear();
        write!(self.line, "{},{},", entry.seq, entry.id)?;
        if let Some(digest) = entry.sha256 {
            super::sign::append_hex(&mut self.line, &digest);
        }
        writeln!(
            self.line,
            ",{},{},{},{}",
            entry.status, entry.word, entry.sent_unix_us, entry.latency_us
        )?;
        self.out.write_all(&self.line)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// The hook IDs of the 2xx responses in a ledger. Fails if such a response had no ID.
pub(crate) fn acked_ids(path: &Path) -> io::Result<Vec<u128>> {
    let mut ids = Vec::new();
    for line in BufReader::new(File::open(path)?).lines().skip(1) {
        let line = line?;
        let invalid = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("invalid line in the ledger: {line}"),
            )
        };
        let [_seq, id, _sha256, status, ..] = line.split(',').collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };
        if status.starts_with('2') {
            ids.push(parse_hook_id(id).ok_or_else(invalid)?);
        }
    }
    Ok(ids)
}

/// A hook ID, which is a UUID, as a number.
pub(crate) fn parse_hook_id(text: &str) -> Option<u128> {
    u128::from_str_radix(&text.replace('-', ""), 16).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn read_back(responses: &[(u16, &str)]) -> io::Result<Vec<u128>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut ledger = Ledger::create(file.path()).unwrap();
        for (seq, &(status, id)) in (0..).zip(responses) {
            let entry = Entry {
                seq,
                id,
                sha256: None,
                status,
                word: "",
                sent_unix_us: 0,
                latency_us: 0,
            };
            ledger.write(&entry).unwrap();
        }
        ledger.flush().unwrap();
        acked_ids(file.path())
    }

    #[test]
    fn only_acknowledged_hooks_are_read_and_each_needs_an_id() {
        let responses = [(201, "00-0a"), (503, "00-0b"), (0, ""), (200, "00-0c")];
        assert_eq!(read_back(&responses).unwrap(), [0xa, 0xc]);
        assert!(read_back(&[(201, "")]).is_err());
    }
}
