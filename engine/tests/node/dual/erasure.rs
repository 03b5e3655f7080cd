//! Searches all files of a node for the bodies of erased hooks.

use std::path::{Path, PathBuf};

use super::bucket::assert_says;
use super::moves::Move;
use super::*;

const SECRET: &str = "the-body-of-an-erased-hook";

/// The files that contain the text, plain or compressed.
fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries
            .flatten()
            .flat_map(|entry| files_with(&entry.path(), text))
            .collect();
    }
    let mut bytes = fs::read(path).unwrap_or_default();
    bytes.extend(zstd::decode_all(&bytes[..]).unwrap_or_default());
    Vec::from_iter(memchr::memmem::find(&bytes, text.as_bytes()).map(|_| path.to_owned()))
}

#[test]
fn an_erased_body_leaves_every_file_also_across_a_crash_or_a_host_loss() {
    let faults: [fn(&mut Move); 3] = [
        |_| {},
        |site| {
            site.dual.kill();
            site.dual.restart();
        },
        Move::replace_host,
    ];
    for fault in faults {
        let mut site = Move::with_bucket(
            "backup: {",
            "archive: { roll_ms: 5m, store: { type: local, root: archive } }\nbackup: { interval_ms: 1s,",
        );
        site.ack();
        let id = post(site.node().ingest, "erased", SECRET).2["id"].take();
        assert!(!files_with(&site.path("backup/intake=log"), SECRET).is_empty());
        site.ack_and_back_up();
        for place in ["data", "backup/n-1"] {
            assert!(!files_with(&site.path(place), SECRET).is_empty(), "{place}");
        }
        let printed = site
            .dual
            .run_command(&["hook", "erase", id.as_str().unwrap(), "--yes"]);
        assert_says(printed, "The last copy expires by");
        fault(&mut site);
        site.node()
            .until_logged("the bytes of erased hooks are removed");
        assert_eq!(
            files_with(&site.path(""), SECRET),
            [""; 0].map(PathBuf::from)
        );

        // The stop writes the open object of the archive.
        site.restart();
        assert!(!files_with(&site.path("archive"), r#""body":"4""#).is_empty());
        assert_eq!(
            files_with(&site.path(""), SECRET),
            [""; 0].map(PathBuf::from)
        );
        site.replace_host();
        site.assert_all_delivered();
    }
}
