//! Backup settings that are not fields of `BackupConfig`, read from the effective configuration.
//!
//! Pure; runs at boot and offline.

use std::time::Duration;

use crate::config::Config;

impl Config {
    /// `backup.fallback_after_ms`.
    pub(crate) fn backup_fallback_after(&self) -> Duration {
        let ms = self.effective_value("backup.fallback_after_ms").as_u64();
        Duration::from_millis(ms.unwrap_or_default())
    }

    /// `intake.node_id` in any mode. In disk mode it locates the backups that dual mode wrote.
    pub(crate) fn backup_node_id(&self) -> Option<&str> {
        match &self.intake {
            Some(intake) => Some(&intake.node_id),
            None => self.effective_value("intake.node_id").as_str(),
        }
    }
}
