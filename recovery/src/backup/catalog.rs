//! Lists and reads the manifests in a prefix, and verifies their objects.
//!
//! Read-only. Blocking; runs on a background thread or offline.

use std::io;

use aws_lc_rs::digest;
use thiserror::Error;

use super::folder::{Folder, read_small};
use super::layout::{self, MANIFEST_BYTES_MAX, MANIFESTS, PIECE_BYTES};
use super::manifest::{Manifest, ManifestError, Part, SigningKey, hex};

/// Why a backup cannot be used.
#[derive(Debug, Error)]
pub enum CatalogError {
    /// The prefix has no backup, or not the requested one.
    #[error("no_backup: {prefix}: {what}")]
    None {
        /// The location of the prefix.
        prefix: String,
        /// What was missing, and which backups are available.
        what: String,
    },
    /// The manifest is invalid or needs a newer release.
    #[error("{}: backup {number}: {source}", source.word())]
    Manifest {
        /// The number of the backup.
        number: u64,
        /// Why the manifest was rejected.
        source: ManifestError,
    },
    /// The backup belongs to another node.
    #[error("foreign_backup: backup {number} belongs to node {theirs}, and this is node {ours}")]
    Foreign {
        /// The number of the backup.
        number: u64,
        /// The node named in the manifest.
        theirs: String,
        /// The name of this node.
        ours: String,
    },
    /// An object is missing, or has the wrong size or hash.
    #[error("damaged_backup: {object}: {what}")]
    Damaged {
        /// The object's path within the prefix.
        object: String,
        /// The check that failed.
        what: String,
    },
    /// A running node deleted the backup while it was being read.
    #[error(
        "backup_superseded: backup {number} was deleted by a running node while it was being read. Try \
         again; for a large store, raise backup.keep"
    )]
    Superseded {
        /// The number of the backup.
        number: u64,
    },
    /// Reading from the backup store failed.
    #[error("reading {path}: {source}")]
    Io {
        /// The path within the prefix.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl CatalogError {
    /// Whether the backup itself is invalid, so that neither a retry nor an upgrade helps.
    pub fn is_damage(&self) -> bool {
        match self {
            CatalogError::Manifest { source, .. } => !matches!(source, ManifestError::Newer(_)),
            CatalogError::Foreign { .. } | CatalogError::Damaged { .. } => true,
            CatalogError::Io { source, .. } => source.kind() == io::ErrorKind::FileTooLarge,
            CatalogError::None { .. } | CatalogError::Superseded { .. } => false,
        }
    }

    /// The error code, such as `no_backup`.
    pub fn word(&self) -> &'static str {
        match self {
            CatalogError::None { .. } => "no_backup",
            CatalogError::Manifest { source, .. } => source.word(),
            CatalogError::Foreign { .. } => "foreign_backup",
            CatalogError::Damaged { .. } => "damaged_backup",
            CatalogError::Superseded { .. } => "backup_superseded",
            CatalogError::Io { .. } => "io",
        }
    }
}

/// A progress callback that receives the bytes read so far and the total.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// A backup found in a prefix, which may be invalid.
#[derive(Debug)]
pub struct Listed {
    /// The number in the manifest's file name.
    pub number: u64,
    /// The verified manifest, or why it was rejected.
    pub manifest: Result<Manifest, CatalogError>,
}

/// The numbers of the manifests, newest first.
pub fn numbers(folder: &dyn Folder) -> io::Result<Vec<u64>> {
    let listed = folder.list_series(MANIFESTS)?;
    let mut numbers: Vec<u64> = listed
        .iter()
        .filter_map(|(name, _)| layout::manifest_number(name))
        .collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    Ok(numbers)
}

pub(super) fn bytes(folder: &dyn Folder, number: u64) -> io::Result<Vec<u8>> {
    read_small(folder, &layout::manifest_path(number), MANIFEST_BYTES_MAX)
}

/// Reads manifest `number`, and verifies its signature and that it contains this number.
pub fn read(folder: &dyn Folder, key: &SigningKey, number: u64) -> Result<Manifest, CatalogError> {
    let bytes = bytes(folder, number).map_err(|source| CatalogError::Io {
        path: layout::manifest_path(number),
        source,
    })?;
    let manifest = Manifest::verify(&bytes, key);
    let manifest = manifest.map_err(|source| CatalogError::Manifest { number, source })?;
    if manifest.number != number {
        // The file is another backup's manifest under a different name.
        return Err(CatalogError::Manifest {
            number,
            source: ManifestError::Malformed(format!(
                "the file contains backup {}",
                manifest.number
            )),
        });
    }
    Ok(manifest)
}

/// Lists every backup, newest first, including invalid ones.
pub fn list(folder: &dyn Folder, key: &SigningKey) -> Result<Vec<Listed>, CatalogError> {
    let numbers = numbers(folder).map_err(|source| CatalogError::Io {
        path: MANIFESTS.into(),
        source,
    })?;
    let listed = numbers.into_iter().map(|number| Listed {
        number,
        manifest: read(folder, key, number),
    });
    Ok(listed.collect())
}

/// Returns an error if the backup no longer exists. A running node deletes its oldest backups even
/// while they are being read.
pub fn superseded(folder: &dyn Folder, manifest: &Manifest) -> Option<CatalogError> {
    let number = manifest.number;
    let is_gone = numbers(folder).is_ok_and(|numbers| !numbers.contains(&number));
    is_gone.then_some(CatalogError::Superseded { number })
}

/// Reads every object of a backup and compares lengths and hashes.
pub fn check_objects(
    folder: &dyn Folder,
    manifest: &Manifest,
    progress: Progress<'_>,
) -> Result<(), CatalogError> {
    let (mut done, of) = (0, manifest.bytes());
    for part in manifest.parts() {
        stream(folder, part, &mut |bytes| {
            done += bytes.len() as u64;
            progress(done, of);
            Ok(())
        })
        .map_err(|error| superseded(folder, manifest).unwrap_or(error))?;
    }
    Ok(())
}

/// Passes an object to `take` in pieces. A wrong size or hash is detected only at the end, after
/// `take` has seen the data.
pub fn stream(
    folder: &dyn Folder,
    part: &Part,
    take: &mut dyn FnMut(&[u8]) -> Result<(), CatalogError>,
) -> Result<(), CatalogError> {
    let damaged = |what: String| CatalogError::Damaged {
        object: part.object.clone(),
        what,
    };
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => damaged("the object is missing".into()),
        _ => CatalogError::Io {
            path: part.object.clone(),
            source,
        },
    };
    let mut file = folder.open(&part.object).map_err(failed)?;
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; PIECE_BYTES];
    let mut pos = 0;
    loop {
        let got = file.read_at(pos, &mut buffer).map_err(failed)?;
        if got == 0 {
            break;
        }
        pos += got as u64;
        if pos > part.bytes {
            break;
        }
        hash.update(&buffer[..got]);
        take(&buffer[..got])?;
    }
    if pos != part.bytes {
        return Err(damaged(format!(
            "the object does not have the expected size of {} bytes",
            part.bytes
        )));
    }
    let found = hex(hash.finish().as_ref());
    if found != part.sha256 {
        return Err(damaged(format!(
            "the SHA-256 hash is {found}, expected {}",
            part.sha256
        )));
    }
    Ok(())
}
