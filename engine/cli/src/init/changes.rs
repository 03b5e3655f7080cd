//! Changes to files that are undone unless all of them succeed.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use ankusa_runtime::eprintln;
use ankusa_wal::disk::flush::sync_all;

use super::InitError;
use crate::service::Service;

/// The owner and the mode of a file. `None` is the caller's user or group.
#[derive(Clone, Copy)]
pub(super) struct Access {
    uid: Option<u32>,
    gid: Option<u32>,
    mode: u32,
}

impl Access {
    pub(super) const PRIVATE: Access = Access {
        uid: None,
        gid: None,
        mode: 0o600,
    };

    /// The service can read the file, but not change it.
    pub(super) fn for_service(service: Service) -> Access {
        Access {
            uid: None,
            gid: Some(service.gid),
            mode: 0o640,
        }
    }

    pub(super) fn of(path: &Path) -> io::Result<Access> {
        let found = fs::metadata(path)?;
        Ok(Access {
            uid: Some(found.uid()),
            gid: Some(found.gid()),
            mode: found.mode() & 0o777,
        })
    }

    pub(super) fn without_others(self) -> Access {
        Access {
            mode: self.mode & 0o660,
            ..self
        }
    }
}

/// Dropping it restores every file.
#[derive(Default)]
pub(super) struct Changes(Vec<Change>);

struct Change {
    path: PathBuf,
    before: Option<(String, Access)>,
}

impl Changes {
    pub(super) fn create(
        &mut self,
        path: &Path,
        text: &str,
        access: Access,
    ) -> Result<(), InitError> {
        create(path, text, access).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => InitError::Exists(path.into()),
            _ => InitError::Write(path.into(), error),
        })?;
        self.0.push(Change {
            path: path.into(),
            before: None,
        });
        Ok(())
    }

    /// Creates the file, or replaces it atomically. Follows a symbolic link.
    pub(super) fn write(
        &mut self,
        path: &Path,
        text: &str,
        access: Access,
    ) -> Result<(), InitError> {
        let Some(old) = read(path)? else {
            return self.create(path, text, access);
        };
        let target = path.canonicalize()?;
        self.0.push(Change {
            path: target.clone(),
            before: Some((old, Access::of(path)?)),
        });
        replace(&target, text, access).map_err(|error| InitError::Write(target, error))
    }

    /// Returns the lines to print.
    pub(super) fn commit(mut self) -> String {
        let line = |change: Change| format!("Wrote {}.\n", change.path.display());
        self.0.drain(..).map(line).collect()
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        for Change { path, before } in self.0.iter().rev() {
            let undone = match before {
                Some((text, access)) => replace(path, text, *access),
                None => fs::remove_file(path),
            };
            if let Err(error) = undone {
                eprintln!("warning: cannot restore {}: {error}", path.display());
            }
        }
    }
}

/// Makes other commands that change `file` wait until the result is dropped.
pub(super) fn lock(file: &Path) -> Result<File, InitError> {
    let locked = directory(file).and_then(|dir| dir.lock().map(|()| dir));
    locked.map_err(|error| InitError::Write(file.into(), error))
}

/// `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, InitError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(InitError::Read(path.into(), error)),
    }
}

fn directory(file: &Path) -> io::Result<File> {
    File::open(file.with_file_name("."))
}

fn create(path: &Path, text: &str, access: Access) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut fill = || {
        if access.gid.is_some() {
            fchown(&file, access.uid, access.gid)?;
            file.set_permissions(Permissions::from_mode(access.mode))?;
        }
        file.write_all(text.as_bytes())?;
        sync_all(&file)
    };
    fill().inspect_err(|_| drop(fs::remove_file(path)))
}

fn replace(path: &Path, text: &str, access: Access) -> io::Result<()> {
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    create(&temporary, text, access)?;
    fs::rename(&temporary, path).inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_all(&directory(path)?)
}
