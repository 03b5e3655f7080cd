//! Gets and renews the certificate of the ingest port from a certificate authority (CA), with the ACME protocol.
//!
//! An *order* is one request for a certificate. The CA checks it by connecting to the port, which must present a
//! *proof* for each domain. Any node of a fleet can get that connection, so one node orders and the others present
//! its proofs.
//!
//! [`schedule`] decides when to order, [`order`] talks to the CA, and [`shared`] and [`stored`] pass the order and
//! the certificate through the backup store. Blocking; runs on the thread that reloads the certificate.

mod order;
mod schedule;
mod shared;
mod stored;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use ankusa_config::acme::Acme;
use ankusa_config::{CertificateError, PemFiles, TlsConfig};
use ankusa_fleet::Fleet;
use ankusa_net::tls::CurrentIdentity;
use ankusa_problems::{CertificateProblem, Code, Problem, Severity, Subject};
use ankusa_ring::lock;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::escape;
use ankusa_runtime::system::System;
use ankusa_wal::disk::flush;

use schedule::{Schedule, renewal_s};
use shared::{Proofs, Shared};

const SCHEDULE_FILE: &str = "schedule.json";
const REASON_CHARS_MAX: usize = 500;
/// The delay after the CA has issued a certificate that the node cannot use. Let's Encrypt issues only five per week
/// for the same names.
const REISSUE_DELAY_S: u64 = 36 * 3600;

#[derive(Debug, thiserror::Error)]
pub(super) enum AcmeError {
    #[error(transparent)]
    Protocol(#[from] instant_acme::Error),
    #[error("cannot reach the CA: {0}")]
    Unreachable(String),
    #[error("the CA is busy or limits this node: {detail}")]
    Busy { detail: String, retry_at_s: u64 },
    #[error("cannot use {0}: {1}")]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Store(#[from] ankusa_runtime::objects::StoreError),
    #[error("http.acme.ca: {0}")]
    Trust(#[from] ankusa_net::client::PemError),
    #[error("cannot create a key: {0}")]
    Key(#[from] rcgen::Error),
    #[error("cannot sign the challenge: {0}")]
    Signer(#[from] rustls::Error),
    #[error("cannot start the ACME client: {0}")]
    Runtime(io::Error),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(
        "the new certificate is already due for renewal, so this host's clock is probably wrong"
    )]
    Clock,
}

impl AcmeError {
    /// The error of the HTTP client, which the library wraps, or else this one.
    fn cause(&self) -> &AcmeError {
        match self {
            AcmeError::Protocol(instant_acme::Error::Other(cause)) => {
                cause.downcast_ref().unwrap_or(self)
            }
            _ => self,
        }
    }

    /// The earliest time for another order.
    fn retry_at_s(&self, now_s: u64) -> u64 {
        match self.cause() {
            AcmeError::Busy { retry_at_s, .. } => *retry_at_s,
            AcmeError::Clock | AcmeError::Certificate(_) => now_s + REISSUE_DELAY_S,
            _ => now_s,
        }
    }
}

/// A self-signed certificate, which the port presents until the CA has issued one.
pub(super) fn placeholder(settings: &Acme, paths: &TlsConfig) -> Result<PemFiles, AcmeError> {
    let signed = rcgen::generate_simple_self_signed(settings.domains.clone())?;
    let pem = signed.cert.pem() + &signed.signing_key.serialize_pem();
    Ok(PemFiles::combined(paths, &pem))
}

/// What the main thread tells the renewal.
#[derive(Default)]
pub(super) struct Control {
    fleet: OnceLock<Option<Arc<Fleet>>>,
    is_retry_wanted: AtomicBool,
}

impl Control {
    /// `fleet` is `None` without backups.
    pub(super) fn start(&self, fleet: Option<&Arc<Fleet>>) {
        self.fleet.get_or_init(|| fleet.cloned());
    }

    pub(super) fn retry(&self) {
        self.is_retry_wanted.store(true, Ordering::SeqCst);
    }
}

pub(super) struct Renewal {
    settings: Acme,
    paths: TlsConfig,
    schedule: Schedule,
    stored: stored::State,
    /// The proofs of another node's order that the port presents.
    presented: Proofs,
    pub(super) control: Arc<Control>,
    pub(super) problem: CertificateProblem,
}

impl Renewal {
    /// Writes nothing, because the node does not hold the data directory yet.
    pub(super) fn load(settings: &Acme, paths: &TlsConfig) -> Renewal {
        let request = format!("{} {}", settings.directory, settings.domains.join(" "));
        let stored = fs::read(paths.cert.with_file_name(SCHEDULE_FILE)).ok();
        let schedule = stored
            .and_then(|bytes| serde_json::from_slice::<Schedule>(&bytes).ok())
            .filter(|schedule| schedule.request == request)
            .unwrap_or_else(|| Schedule {
                request,
                ..Schedule::default()
            });
        Renewal {
            settings: settings.clone(),
            paths: paths.clone(),
            schedule,
            stored: stored::State::default(),
            presented: Proofs::new(),
            control: Arc::default(),
            problem: CertificateProblem::default(),
        }
    }

    /// Orders a certificate if one is due, and stores it. `validity` is that of the stored one. Blocks.
    pub(super) fn check(&mut self, identity: &CurrentIdentity, validity: Option<Range<u64>>) {
        let now_s = System::REAL.wall_ms() / 1000;
        let is_due = self.schedule.is_due(validity.as_ref(), now_s);
        if self.control.is_retry_wanted.swap(false, Ordering::SeqCst) {
            self.schedule.hurry();
        }
        let failure = self.failure(validity, now_s).filter(|_| is_due);
        *lock(&self.problem.0) = failure.or_else(|| self.stored.problem());
        if !is_due {
            return;
        }
        let peers = self.shared().filter(Shared::has_peers).map(Arc::new);
        let is_paused = self.schedule.pause.contains(&now_s);
        if let Some(peers) = &peers {
            if self.follow(peers, identity, now_s) || is_paused {
                return;
            }
            peers.announce(&Proofs::new());
            if self.follow(peers, identity, now_s) {
                return;
            }
        } else if is_paused {
            return;
        }
        self.attempt(identity, peers.as_ref(), now_s);
        self.synchronize();
        peers.inspect(|peers| peers.end_order());
    }

    /// `None` without backups. Waits until the node has started its services.
    fn shared(&self) -> Option<Shared> {
        let fleet = self.control.fleet.wait().as_ref()?;
        Some(Shared::new(fleet, &self.schedule.request))
    }

    /// Returns whether another node orders the certificate or has just stored it, and presents that node's proofs.
    fn follow(&mut self, peers: &Shared, identity: &CurrentIdentity, now_s: u64) -> bool {
        let order = peers.other_order(now_s);
        let proofs = order.clone().unwrap_or_default();
        if proofs != self.presented {
            if let Err(error) = self.present_only(identity, &proofs) {
                tracing::warn!("http.acme: {error}");
            }
            self.presented = proofs;
        }
        order.is_some() || self.synchronize()
    }

    fn present_only(&self, identity: &CurrentIdentity, proofs: &Proofs) -> Result<(), AcmeError> {
        let files =
            PemFiles::read(&self.paths).or_else(|_| placeholder(&self.settings, &self.paths))?;
        // The CA may be checking an earlier proof, so the port changes only once.
        let next = CurrentIdentity::from(files.parse()?);
        for (domain, digest) in proofs {
            order::present(&next, domain.clone(), digest)?;
        }
        identity.replace(next.get());
        Ok(())
    }

    fn attempt(&mut self, identity: &CurrentIdentity, peers: Option<&Arc<Shared>>, now_s: u64) {
        self.schedule.begin(now_s);
        match self
            .save()
            .and_then(|()| self.order(identity, peers, now_s))
        {
            Ok(()) => self.schedule.succeed(),
            Err(error) => {
                let reason: String = error.to_string().chars().take(REASON_CHARS_MAX).collect();
                let reason = escape::text(&reason, &[]);
                tracing::warn!("http.acme: cannot get a certificate: {reason}");
                match error.cause() {
                    AcmeError::Unreachable(_) => self.schedule.withdraw(reason),
                    _ => self.schedule.fail(reason, error.retry_at_s(now_s)),
                }
            }
        }
        if let Err(error) = self.save() {
            tracing::warn!("http.acme: {error}");
        }
    }

    fn order(
        &self,
        identity: &CurrentIdentity,
        peers: Option<&Arc<Shared>>,
        now_s: u64,
    ) -> Result<(), AcmeError> {
        let runtime = ankusa_runtime::tokio_runtime().map_err(AcmeError::Runtime)?;
        let dir = self.paths.cert.with_file_name("");
        let usual = identity.get();
        let ordered = runtime.block_on(order::run(&self.settings, &dir, identity, peers));
        identity.replace(usual);
        let pem = zeroize::Zeroizing::new(ordered?);
        let files = PemFiles::combined(&self.paths, &pem);
        let issued = files.parse()?;
        write_private(&self.paths.cert, &pem)?;
        // A command accepts only the certificate in the file, so the port cannot wait for the next reload.
        identity.replace(issued);
        match files.validity_s() {
            Some(validity) if now_s < renewal_s(&validity) => Ok(()),
            _ => Err(AcmeError::Clock),
        }
    }

    fn save(&self) -> Result<(), AcmeError> {
        let file = self.paths.cert.with_file_name(SCHEDULE_FILE);
        write_private(&file, &serde_json::json!(self.schedule).to_string())
    }

    /// A warning during the first half of the time between renewal and expiry, and otherwise an error.
    fn failure(&self, validity: Option<Range<u64>>, now_s: u64) -> Option<Problem> {
        let reason = self.schedule.reason.as_ref()?;
        let domains = self.settings.domains.join(", ");
        let time = |seconds: u64| jiff::Timestamp::from_second(seconds as i64).unwrap_or_default();
        let validity = validity.filter(|_| self.schedule.is_issued);
        let state = match &validity {
            Some(validity) => format!(
                "cannot renew the certificate for {domains}, which is valid until {}",
                time(validity.end)
            ),
            None => format!("has no certificate for {domains}, so providers cannot connect"),
        };
        let retry = time(self.schedule.pause.end);
        let is_urgent =
            validity.is_none_or(|validity| now_s >= renewal_s(&validity).midpoint(validity.end));
        Some(Problem::new(
            Severity::error_if(is_urgent),
            Code::AcmeFailing,
            Subject::Node,
            format!("The node {state}: {reason}."),
            Advice::new()
                .step("Check that each name's A and AAAA records point to this host, that port 443 reaches the node through no proxy that ends TLS, and that the node can reach the CA.")
                .run(
                    format!("It tries again at {retry}, or after a reload if the CA's limits allow"),
                    "ankusa reload",
                ),
        ))
    }
}

/// Replaces a file atomically and durably. Only this user can read it.
fn write_private(path: &Path, text: &str) -> Result<(), AcmeError> {
    let dir = path.with_file_name("");
    let temporary = path.with_extension("tmp");
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all(text.as_bytes())?;
        flush::sync_all(&file)?;
        fs::rename(&temporary, path)?;
        flush::sync_all(&File::open(&dir)?)
    };
    write().map_err(|error| AcmeError::File(path.into(), error))
}
