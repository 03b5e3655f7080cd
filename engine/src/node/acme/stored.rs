//! Gives the data directory and the backup store the newer of their two certificates. Blocking.
//!
//! A replacement host, or another node of the fleet, then has a certificate without asking the certificate authority.
//! The two are compared every hour and around each order, on the thread that reloads the certificate.

use std::time::{Duration, Instant};

use ankusa_config::PemFiles;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;

use super::shared::Shared;
use super::{AcmeError, Renewal, write_private};

const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Fewer failures in a row are not reported.
const FAILURES_MIN: u32 = 3;

#[derive(Default)]
pub(super) struct State {
    due: Option<Instant>,
    failures: u32,
    error: Option<AcmeError>,
}

impl State {
    pub(super) fn problem(&self) -> Option<Problem> {
        let error = self
            .error
            .as_ref()
            .filter(|_| self.failures >= FAILURES_MIN)?;
        Some(Problem::warning(
            Code::CertificateNotStored,
            Subject::Node,
            format!(
                "A replacement may need the CA, because the certificate cannot be stored: {error}."
            ),
            Advice::check("backup.store"),
        ))
    }
}

impl Renewal {
    pub(in crate::node) fn synchronize_if_due(&mut self) {
        if self.stored.due.is_none_or(|due| Instant::now() >= due) {
            self.synchronize();
        }
    }

    /// Returns whether the data directory has received a certificate.
    pub(super) fn synchronize(&mut self) -> bool {
        let result = self
            .shared()
            .map_or(Ok(false), |shared| self.exchange(&shared));
        let is_received = matches!(result, Ok(true));
        self.stored = State {
            due: Some(
                Instant::now()
                    + if result.is_ok() {
                        INTERVAL
                    } else {
                        RETRY_DELAY
                    },
            ),
            failures: if result.is_ok() {
                0
            } else {
                self.stored.failures + 1
            },
            error: result.err(),
        };
        is_received
    }

    fn exchange(&mut self, shared: &Shared) -> Result<bool, AcmeError> {
        let issued_s = |pem: &String| {
            let files = PemFiles::combined(&self.paths, pem);
            files
                .parse()
                .ok()
                .and(files.validity_s())
                .map(|validity| validity.start)
        };
        // The file counts only if it was issued for the current settings. Otherwise it can be for other domains.
        let own = std::fs::read_to_string(&self.paths.cert)
            .ok()
            .filter(|_| self.schedule.is_issued);
        let stored = shared.certificate()?;
        let own_s = own.as_ref().and_then(issued_s);
        let stored_s = stored.as_ref().and_then(|stored| issued_s(&stored.value));
        match (own, stored) {
            (_, Some(stored)) if stored_s > own_s => {
                write_private(&self.paths.cert, &stored.value)?;
                self.schedule.succeed();
                self.save()?;
                return Ok(true);
            }
            (_, Some(stored)) if stored_s == own_s && stored.has_current_key => {}
            (Some(pem), _) if own_s.is_some() => shared.store_certificate(&pem)?,
            _ => {}
        }
        Ok(false)
    }
}
