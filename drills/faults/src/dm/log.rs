//! Parses a dm-log-writes log into a history.
//!
//! The format is little-endian. Sector 0 holds the magic, version, entry count and sector size. Each entry is
//! one sector (start sector, sector count, flags, inline data length) followed by its data. A mark has its
//! text inside the entry's sector. A write is logged when a flush covers it, so writes precede the flush that
//! made them durable.

use std::io::{self, Read};

use anyhow::{Context, Result, bail};

use crate::power::device::{Epoch, History, Marks, Write};
use crate::power::pages::Pages;

const MAGIC: u64 = 0x006a_7366_7773_6872;
const VERSION: u64 = 1;

const FLUSH: u64 = 1;
const FUA: u64 = 2;
const DISCARD: u64 = 4;
const MARK: u64 = 8;

/// The prefix of a mark that records the number of acked hooks.
pub const ACKED: &str = "acked-";

/// The content of a log.
pub struct Recorded {
    /// The writes and flushes.
    pub history: History,
    /// The WAL groups of the history that have bypassed the cache.
    pub fua_groups: usize,
}

/// Reads the log of an initially empty device of size `bytes`. Everything before the first mark becomes the
/// history's base image.
pub fn read(log: &mut impl Read, bytes: u64) -> Result<Recorded> {
    let mut head = [0; 512];
    log.read_exact(&mut head)?;
    let word = |sector: &[u8], at: usize| -> u64 {
        sector[at * 8..at * 8 + 8]
            .try_into()
            .map_or(0, u64::from_le_bytes)
    };
    if (word(&head, 0), word(&head, 1)) != (MAGIC, VERSION) {
        bail!("this is not a log of dm-log-writes");
    }
    let entries = word(&head, 2);
    let sector_bytes = (word(&head, 3) & 0xffff_ffff) as usize;
    if !(512..=4096).contains(&sector_bytes) {
        bail!("sectors of {sector_bytes} bytes");
    }
    io::copy(&mut log.take(sector_bytes as u64 - 512), &mut io::sink())?;
    let mut builder = Builder::new(bytes);
    let mut sector = vec![0; sector_bytes];
    for entry in 0..entries {
        log.read_exact(&mut sector)
            .with_context(|| format!("entry {entry} of {entries}"))?;
        let (at, count) = (word(&sector, 0), word(&sector, 1));
        let (flags, length) = (word(&sector, 2), word(&sector, 3));
        if flags & MARK != 0 {
            let text = sector.get(32..32 + length as usize).unwrap_or_default();
            builder.mark(&String::from_utf8_lossy(text));
            continue;
        }
        // A request's flush precedes its own data.
        if flags & FLUSH != 0 {
            builder.flush(None);
        }
        if flags & DISCARD != 0 || count == 0 {
            continue;
        }
        let mut data = vec![0; count as usize * sector_bytes];
        log.read_exact(&mut data)
            .with_context(|| format!("data of entry {entry} of {entries}"))?;
        let number = builder.write(at * sector_bytes as u64, data);
        if flags & FUA != 0 {
            builder.flush(Some(number));
        }
    }
    builder.flush(None);
    Ok(Recorded {
        history: builder.history,
        fua_groups: builder.fua_groups,
    })
}

struct Builder {
    history: History,
    /// The numbers of the unflushed writes.
    pending: Vec<u64>,
    arrived: Vec<Write>,
    acked: Option<usize>,
    next: u64,
    fua_groups: usize,
}

impl Builder {
    fn new(bytes: u64) -> Builder {
        Builder {
            history: History {
                base: Pages::new(bytes),
                epochs: Vec::new(),
            },
            pending: Vec::new(),
            arrived: Vec::new(),
            acked: None,
            next: 1,
            fua_groups: 0,
        }
    }

    fn mark(&mut self, text: &str) {
        let text = text.trim_end_matches(['\0', '\n']);
        if let Some(acked) = text.strip_prefix(ACKED).and_then(|n| n.parse().ok()) {
            self.acked = Some(acked);
        }
    }

    fn write(&mut self, offset: u64, data: Vec<u8>) -> u64 {
        let number = self.next;
        self.next += 1;
        self.pending.push(number);
        self.arrived.push(Write {
            number,
            offset,
            data,
            is_complete: true,
        });
        number
    }

    /// A flush makes all completed writes durable. A FUA (`only`) makes only its own write durable.
    fn flush(&mut self, only: Option<u64>) {
        let covered = match only {
            Some(number) => {
                self.pending.retain(|n| *n != number);
                vec![number]
            }
            None => std::mem::take(&mut self.pending),
        };
        let writes = std::mem::take(&mut self.arrived);
        let Some(acked) = self.acked else {
            // Writes of mkfs and startup go into the base image and are not crash points.
            for write in writes {
                self.history.base.write(write.offset, &write.data);
            }
            return;
        };
        let fua_write = writes.iter().find(|write| Some(write.number) == only);
        self.fua_groups += fua_write.map_or(0, Write::groups);
        self.history.epochs.push(Epoch {
            writes,
            covered,
            marks: Marks {
                acked,
                delivered: 0,
            },
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn sector(words: [u64; 4], text: &str) -> Vec<u8> {
        let mut out = vec![0; 512];
        for (i, word) in words.iter().enumerate() {
            out[i * 8..i * 8 + 8].copy_from_slice(&word.to_le_bytes());
        }
        out[32..32 + text.len()].copy_from_slice(text.as_bytes());
        out
    }

    fn log(entries: &[(u64, u64, &str, u8)]) -> Vec<u8> {
        let mut out = sector([MAGIC, VERSION, entries.len() as u64, 512], "");
        for (at, flags, text, byte) in entries {
            let has_data = flags & (MARK | DISCARD) == 0 && *byte != 0;
            let words = [*at, u64::from(has_data), *flags, text.len() as u64];
            out.extend(sector(words, text));
            if has_data {
                out.extend([*byte; 512]);
            }
        }
        out
    }

    #[test]
    fn a_log_is_cut_at_its_flushes_and_marks_hold_until_the_next() {
        let bytes = log(&[
            (0, 0, "", 1),
            (0, FLUSH, "", 0),
            (0, MARK, "acked-3", 0),
            (1, 0, "", 2),
            (0, FLUSH, "", 0),
            (2, 0, "", 3),
            (0, MARK, "acked-5", 0),
            (3, FLUSH | FUA, "", 4),
        ]);
        let history = read(&mut bytes.as_slice(), 1 << 20).unwrap().history;
        let mut first = [0];
        history.base.read(0, &mut first);
        assert_eq!(first, [1], "before the first mark is the base");
        let epochs: Vec<_> = history
            .epochs
            .iter()
            .map(|e| (e.writes.len(), e.covered.clone(), e.marks.acked))
            .collect();
        let expected = [
            (1, vec![2], 3),
            (1, vec![3], 5),
            // The FUA write, which covers only itself, and then the end of the log.
            (1, vec![4], 5),
            (0, vec![], 5),
        ];
        assert_eq!(epochs, expected);
    }

    #[test]
    fn what_is_no_log_is_refused() {
        assert!(read(&mut [0u8; 512].as_slice(), 1 << 20).is_err());
        let cut = &log(&[(0, 0, "", 1)])[..700];
        assert!(read(&mut &cut[..], 1 << 20).is_err());
    }
}
