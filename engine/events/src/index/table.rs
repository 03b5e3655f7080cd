//! An immutable table from terms to the times at which hooks have them, within one UTC day.
//!
//! A *term* is the hash of a value, and a *posting* is a term with a period. The file has the sorted postings, then a
//! compressed header, then the header's size. The header names the objects that the table covers, and divides the
//! postings into *sections*, so that a lookup needs one read. The functions that use the store block, so they must not
//! run on a core.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::system::{Size, System};
use serde::{Deserialize, Serialize};

use super::pages::{PageWriter, PagedFile, damaged};
use super::postings::{self, BLOCK_POSTINGS, Posting};
use super::terms::{KEY_TERMS_START, TERMS_END, Term, object_id};
use crate::archive::readers::Pacer;
use crate::archive::{SharedStore, layout};

/// The directory of the tables, with the version of their format.
pub(super) const DIR: &str = ".index-v1";
const SUFFIX: &str = ".table";
/// A merge reads about this much of its tables at a time.
const MERGE_BYTES: Size<u64> = Size {
    real: 2 << 20,
    small: 16 << 10,
};

/// The settings with which the archived requests of a source and period were indexed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct IndexedSource {
    pub(super) names: SourceId,
    pub(super) versions: Vec<u64>,
    /// Whether some were stored without a dedupe key.
    pub(super) has_keyless: bool,
    /// Whether the source was no longer configured.
    #[serde(default)]
    pub(super) was_removed: bool,
    pub(super) period: [u32; 2],
}

/// What a table covers. The field names are part of the format.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Header {
    /// The sorted ids of the objects that the table covers.
    pub(super) objects: Vec<u64>,
    pub(super) sources: Vec<IndexedSource>,
    pub(super) has_opaque: bool,
}

/// A table in memory.
#[derive(Default)]
pub struct Contents {
    pub(super) header: Header,
    pub(super) postings: Vec<Posting>,
}

/// A listed table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TableFile {
    pub(super) size: u64,
    pub(super) path: String,
}

pub(super) struct Table {
    pub(super) header: Header,
    /// The first term and the offset of each section, which is read as a whole. The last entry marks the end.
    sections: Vec<(Term, usize)>,
    pages: PagedFile,
}

impl Header {
    pub(super) fn union<'a>(headers: impl Iterator<Item = &'a Header>) -> Header {
        let mut all = Header::default();
        for header in headers {
            all.objects.extend(&header.objects);
            all.sources.extend_from_slice(&header.sources);
            all.has_opaque |= header.has_opaque;
        }
        all.objects.sort_unstable();
        all.objects.dedup();
        all.sources.sort_unstable();
        all.sources.dedup_by(|later, earlier| {
            let is_same = later.names == earlier.names
                && later.has_keyless == earlier.has_keyless
                && later.was_removed == earlier.was_removed
                && later.versions == earlier.versions;
            if is_same {
                earlier.period[1] = earlier.period[1].max(later.period[1]);
            }
            is_same
        });
        all
    }
}

impl Contents {
    /// The terms of several blocks of the history.
    pub fn concat(parts: &[&Contents]) -> Contents {
        let postings = Vec::from_iter(parts.iter().map(|part| &part.postings[..])).concat();
        Contents {
            header: Header::default(),
            postings,
        }
    }

    /// The terms of the history other than those of dedupe keys.
    pub(crate) fn without_keys(&self) -> Contents {
        let others = self
            .postings
            .iter()
            .filter(|own| own.term < KEY_TERMS_START);
        Contents {
            header: Header::default(),
            postings: others.copied().collect(),
        }
    }

    /// Makes it the table of the object at `path`.
    pub fn covering(mut self, path: &str) -> Contents {
        self.header.objects = vec![object_id(path)];
        self
    }

    pub(super) fn get(&self, term: Term) -> impl Iterator<Item = &Posting> {
        self.postings.iter().filter(move |own| own.term == term)
    }

    pub(super) fn put(&mut self, store: &dyn BackupStore, path: &str) -> io::Result<()> {
        // Sort by term first, and then by period within each term. That is faster than one sort by both, because most
        // terms occur only once.
        self.postings.sort_unstable_by_key(|own| own.term);
        for same in self.postings.chunk_by_mut(|a, b| a.term == b.term) {
            same.sort_unstable();
        }
        postings::join(&mut self.postings);
        write(
            store,
            path,
            &self.header,
            0,
            std::iter::once(Ok(&self.postings)),
        )
    }
}

/// The path of a table. `day` counts from 1970, and `id` must be unique.
pub(super) fn path(day: u64, id: u64) -> String {
    format!("{DIR}/{day}-{id:016x}{SUFFIX}")
}

/// The tables among the files of [`DIR`], by day, smallest first.
pub(super) fn by_day(files: &[(String, u64)]) -> BTreeMap<u64, Vec<TableFile>> {
    let mut days = BTreeMap::<u64, Vec<TableFile>>::new();
    for (name, size) in files.iter().filter(|(name, _)| name.ends_with(SUFFIX)) {
        if let Some(day) = name
            .split('-')
            .next()
            .and_then(|day| day.parse::<u32>().ok())
        {
            days.entry(day.into()).or_default().push(TableFile {
                size: *size,
                path: format!("{DIR}/{name}"),
            });
        }
    }
    days.values_mut().for_each(|files| files.sort());
    days
}

/// Stores the ascending postings of `runs`, which take about `bytes`, then the header with the sections, and its size.
fn write<P: AsRef<[Posting]>>(
    store: &dyn BackupStore,
    path: &str,
    header: &Header,
    bytes: u64,
    runs: impl Iterator<Item = io::Result<P>>,
) -> io::Result<()> {
    layout::put_with(store, path, |file| {
        let (mut pages, mut pacer) = (PageWriter::new(path, file), Pacer::new());
        // The list of sections stays in memory, so a large table has large sections.
        let section_bytes = (bytes as usize / 1024).clamp(4 << 10, 128 << 10);
        let (mut sections, mut offset, mut encoded) = (Vec::<(Term, usize)>::new(), 0, Vec::new());
        for run in runs {
            for block in run?.as_ref().chunks(BLOCK_POSTINGS) {
                if sections
                    .last()
                    .is_none_or(|last| offset >= last.1 + section_bytes)
                {
                    sections.push((block[0].term, offset));
                }
                encoded.clear();
                postings::encode(block, &mut encoded)?;
                pages.write_all(&encoded)?;
                offset += encoded.len();
                pacer.pause();
            }
        }
        sections.push((Term::MAX, offset));
        let header = zstd::bulk::compress(&serde_json::to_vec(&(header, sections))?, 1)?;
        pages.write_all(&header)?;
        pages.write_all(&(header.len() as u32).to_le_bytes())?;
        pages.finish()
    })
}

/// Stores the union of tables of this total size. `read` returns their postings of some terms, and runs
/// on up to `threads` threads.
pub(super) fn merge(
    store: &dyn BackupStore,
    path: &str,
    header: &Header,
    bytes: u64,
    (system, threads): (&System, usize),
    read: impl Fn(Range<Term>) -> io::Result<Vec<Posting>> + Sync,
) -> io::Result<()> {
    // Terms are hashes, so equal ranges have about equally many postings.
    let step = TERMS_END.div_ceil(bytes / system.size(MERGE_BYTES) + 1);
    let firsts = Vec::from_iter((0..TERMS_END).step_by(step as usize));
    let run = |first: &Term| {
        let mut postings = read(*first..first + step)?;
        postings.sort();
        postings::join(&mut postings);
        Ok(postings)
    };
    let runs = firsts.chunks(threads).flat_map(|firsts| {
        let runs = system.map_in_parallel(firsts, run);
        runs.unwrap_or_else(|error| vec![Err(error)])
    });
    write(store, path, header, bytes, runs)
}

impl Table {
    pub(super) fn open(store: &Arc<SharedStore>, file: &TableFile) -> io::Result<Table> {
        let pages = PagedFile::open(store, &file.path, file.size)?;
        let end = pages.bytes().saturating_sub(4);
        let size = <[u8; 4]>::try_from(pages.read(end..end + 4)?).map_err(|_| damaged())?;
        let header = pages.read(end.saturating_sub(u32::from_le_bytes(size) as usize)..end)?;
        let header = zstd::decode_all(header.as_slice()).map_err(|_| damaged())?;
        let (header, sections) = serde_json::from_slice(&header).map_err(|_| damaged())?;
        Ok(Table {
            header,
            sections,
            pages,
        })
    }

    /// Reads the postings of `terms`, with at most one request.
    pub(super) fn get(&self, terms: Range<Term>) -> io::Result<Vec<Posting>> {
        let [from, to] =
            [terms.start, terms.end].map(|term| self.sections.partition_point(|own| own.0 < term));
        let offset = |at: usize| self.sections.get(at).map(|own| own.1).ok_or_else(damaged);
        match offset(from.saturating_sub(1))?..offset(to)? {
            bytes if bytes.is_empty() => Ok(Vec::new()),
            bytes => postings::decode(&self.pages.read(bytes)?, terms).ok_or_else(damaged),
        }
    }
}
