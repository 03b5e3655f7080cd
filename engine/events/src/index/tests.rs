#![allow(clippy::unwrap_used)]

use std::fs;

use ankusa_recovery::objects::LocalStore;

use super::maintain::{Maintainer, merge_count};
use super::postings::Posting;
use super::table::Header;
use super::terms::{Kind, TERMS_END, term};
use super::*;

impl Index {
    /// Does the work of the thread until there is none.
    pub(crate) fn settle(self: &Arc<Index>) {
        let mut maintainer = Maintainer::new(self);
        assert!((0..50).any(|_| !maintainer.pass().unwrap()));
    }
}

fn postings(numbers: std::ops::Range<u32>) -> Vec<Posting> {
    let posting = |n: u32| Posting {
        term: term(Kind::Group, (n % 4000).to_string()),
        period: [n, n + n % 3 * 700],
    };
    let ends = [0, TERMS_END - 1].map(|term| Posting {
        term,
        period: [0; 2],
    });
    Vec::from_iter(BTreeSet::from_iter(numbers.map(posting).chain(ends)))
}

struct Tables(tempfile::TempDir, Arc<SharedStore>);

impl Tables {
    fn new() -> Tables {
        let dir = tempfile::tempdir().unwrap();
        let store = SharedStore::new(Arc::new(LocalStore(dir.path().into())));
        Tables(dir, store)
    }

    fn put(&self, id: u64, postings: Vec<Posting>) -> Table {
        let mut contents = Contents {
            header: Header::default(),
            postings,
        };
        contents.put(&*self.1.get(), &table::path(1, id)).unwrap();
        self.open(id).unwrap()
    }

    fn open(&self, id: u64) -> io::Result<Table> {
        let path = table::path(1, id);
        let size = fs::metadata(self.0.path().join(&path))?.len();
        Table::open(&self.1, &TableFile { size, path })
    }
}

#[test]
fn a_merge_has_each_posting_of_its_tables_once() {
    let tables = Tables::new();
    let inputs = [
        tables.put(1, postings(0..6000)),
        tables.put(2, postings(5000..9000)),
        tables.put(3, Vec::new()),
    ];
    let merged = table::merge(
        &*tables.1.get(),
        &table::path(1, 4),
        &Header::default(),
        100_000,
        (&ankusa_runtime::system::System::SMALL, 3),
        |terms| {
            Ok(inputs
                .iter()
                .flat_map(|table| table.get(terms.clone()).unwrap())
                .collect())
        },
    );
    let (merged, expected) = (
        merged.and_then(|()| tables.open(4)).unwrap(),
        postings(0..9000),
    );
    assert_eq!(merged.get(0..TERMS_END).unwrap(), expected);
    for same in expected.chunk_by(|a, b| a.term == b.term).step_by(7) {
        assert_eq!(merged.get(same[0].term..same[0].term + 1).unwrap(), same);
    }
    assert_eq!(merged.get(1..2).unwrap(), []);
}

#[test]
fn a_damaged_table_is_never_misread() {
    let tables = Tables::new();
    tables.put(1, postings(0..6000));
    let file = tables.0.path().join(table::path(1, 1));
    let sound = fs::read(&file).unwrap();
    for at in (0..sound.len())
        .step_by(2048)
        .chain([4098, sound.len() - 1])
    {
        let mut flipped = sound.clone();
        flipped[at] ^= 1;
        for bytes in [&flipped, &sound[..at]] {
            fs::remove_file(&file).unwrap();
            fs::write(&file, bytes).unwrap();
            let read = tables.open(1).and_then(|table| table.get(0..TERMS_END));
            assert_eq!(read.unwrap_err().kind(), ErrorKind::InvalidData, "{at}");
        }
    }
}

#[test]
fn a_busy_day_keeps_few_tables_and_rewrites_each_posting_few_times() {
    let (mut files, mut written) = (Vec::new(), 0);
    let file = |size| TableFile {
        size,
        path: String::new(),
    };
    for object in 0..=5000 {
        files.insert(0, file(300_000));
        while let count @ 1.. = merge_count(&files, object == 5000, 2 << 30) {
            let size = files.drain(..count).map(|file| file.size).sum();
            written += size;
            files.push(file(size));
            files.sort();
        }
        assert!(files.len() <= 24, "{object}");
    }
    assert!(
        files.len() <= 2 && written <= 6 * 5000 * 300_000,
        "{written} {files:?}"
    );
}
