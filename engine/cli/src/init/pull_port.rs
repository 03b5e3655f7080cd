//! Gives the first pull sink of a node its port, which opens only at a start.

use std::net::{Ipv4Addr, TcpListener};

use ankusa_config::edit::{Action, Edit};

use super::InitError;
use super::update::LockedFile;
use crate::service::Service;

pub(super) const PORT: u16 = 4003;

impl LockedFile<'_> {
    /// The edit that a new pull sink needs, if the node has no pull port. [`LockedFile::install`] then restarts the
    /// installed service.
    pub(crate) fn add_pull_port(&mut self) -> Result<Option<Edit>, InitError> {
        if self.config.pull_port().is_some() || !self.written["pull"]["port"].is_null() {
            return Ok(None);
        }
        if self.is_running && Service::of(self.path).is_some() {
            // The service would not start again if the port were taken.
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))
                .map_err(|error| InitError::PullPort(PORT, error))?;
            self.opens_pull_port = true;
        }
        Ok(Some(Edit::new("/pull/port", Action::Set(PORT.into()))))
    }
}

/// Whether a restart would apply nothing but the pull port. `keys` are those that wait for a restart.
pub(super) fn is_only_change(keys: &[String]) -> bool {
    !keys.is_empty() && keys.iter().all(|key| key.split('.').next() == Some("pull"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_waiting_change_is_left_to_the_operator() {
        assert!(is_only_change(&["pull.port".into(), "pull.ip".into()]));
        assert!(!is_only_change(&["pull.port".into(), "wal.type".into()]));
        assert!(!is_only_change(&[]));
    }
}
