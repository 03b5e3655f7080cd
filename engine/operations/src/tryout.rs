//! Keeps the try-out configuration out of the data directories of other configurations. Blocks; runs before the node
//! starts.
//!
//! The *try-out* is the built-in configuration that a node uses if it finds no file. In another node's directory, it
//! would apply its own retention to the archive, and turn the waiting deliveries into dead letters. A marker file says
//! that no configuration file has been used with the directory.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use ankusa_config::{Config, Origin};

const MARKER: &str = "try-out";

/// The try-out would use this data directory, which has data but no marker.
#[derive(Debug, thiserror::Error)]
#[error(
    "no configuration file was found, and {dir} has data that the try-out configuration did not create. Pass \
     the node's file with --config, or run the command in another directory. If the data is from the try-out \
     of release 0.4.0 or earlier, create the empty file {dir}/{MARKER}",
    dir = .0.display()
)]
pub struct ForeignStore(PathBuf);

/// Fails if the try-out would use data that it did not create. It must be called before anything in the data directory
/// is changed.
pub fn check(config: &Config) -> Result<(), ForeignStore> {
    let dir = &config.node.data_dir;
    let has = |name: &str| dir.join(name).exists();
    if config.origin == Origin::Tryout && (has("store.json") || has("archive")) && !has(MARKER) {
        return Err(ForeignStore(dir.clone()));
    }
    Ok(())
}

/// Creates the marker for the try-out, and removes it for a file. The data directory must be locked.
pub fn update_marker(config: &Config) -> io::Result<()> {
    let marker = config.node.data_dir.join(MARKER);
    match (&config.origin, marker.try_exists()?) {
        (Origin::Tryout, false) => fs::write(marker, "")?,
        (Origin::File(_), true) => fs::remove_file(marker)?,
        _ => return Ok(()),
    }
    ankusa_wal::disk::flush::sync_all(&File::open(&config.node.data_dir)?)
}
