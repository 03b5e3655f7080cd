//! Keeps the certificate in the backup store, and lets every node of a fleet answer the CA. Blocking.
//!
//! The nodes have one certificate, so it is due on all of them at once. Each then reads the order in the store
//! every second, and presents its proofs.
//!
//! An *order* is one node's request to the certificate authority (CA). A *proof* is what the ingest port must present
//! for a domain when the CA connects to it. Runs on the thread that reloads the certificate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ankusa_fleet::{Fleet, SHARED, Sealed, SealedError};
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::system::System;
use serde::{Deserialize, Serialize};

/// The time in which the other nodes read a changed order.
const PROPAGATION: Duration = Duration::from_secs(3);
/// After this, another node repeats the order of one that has crashed.
const ORDER_S: u64 = 180;

/// The digest of the key authorization, by domain.
pub(super) type Proofs = BTreeMap<String, Vec<u8>>;

#[derive(Default, Serialize, Deserialize)]
struct Order {
    node: String,
    at_s: u64,
    proofs: Proofs,
}

pub(super) struct Shared {
    fleet: Arc<Fleet>,
    prefix: String,
    certificate: String,
    order: String,
}

impl Shared {
    /// `request` names the CA and the domains.
    pub(super) fn new(fleet: &Arc<Fleet>, request: &str) -> Shared {
        let hash = siphasher::sip::SipHasher13::new().hash(request.as_bytes());
        Shared {
            fleet: Arc::clone(fleet),
            prefix: if fleet.is_shared {
                SHARED.into()
            } else {
                fleet.id.clone()
            },
            certificate: format!("certificate-{hash:016x}"),
            order: format!("certificate-order-{hash:016x}"),
        }
    }

    pub(super) fn has_peers(&self) -> bool {
        self.fleet.is_shared
    }

    /// The chain and the key. An object that cannot be used counts as missing, so that it is replaced.
    pub(super) fn certificate(&self) -> Result<Option<Sealed<String>>, StoreError> {
        match self
            .fleet
            .place()
            .read_sealed(&self.prefix, &self.certificate)
        {
            Ok(stored) => Ok(stored),
            Err(SealedError::Store(error)) => Err(error),
            Err(error) => {
                ankusa_limits::log_limited!(warn, Duration::from_secs(3600), "http.acme: {error}");
                Ok(None)
            }
        }
    }

    pub(super) fn store_certificate(&self, pem: &str) -> Result<(), StoreError> {
        self.fleet
            .place()
            .write_sealed(&self.prefix, &self.certificate, &pem)
    }

    /// The proofs of the order that another node is running. An unavailable store must not prevent a renewal.
    pub(super) fn other_order(&self, now_s: u64) -> Option<Proofs> {
        let order: Order = self
            .fleet
            .place()
            .read_sealed(&self.prefix, &self.order)
            .ok()??
            .value;
        (order.node != self.fleet.id && order.at_s.abs_diff(now_s) < ORDER_S)
            .then_some(order.proofs)
    }

    /// Announces this node's order, and waits until the others have read it. Of two nodes that begin together,
    /// the last writer continues. If both do, the CA only issues one more certificate.
    pub(super) fn announce(&self, proofs: &Proofs) {
        self.write_order(&Order {
            node: self.fleet.id.clone(),
            at_s: System::REAL.wall_ms() / 1000,
            proofs: proofs.clone(),
        });
        std::thread::sleep(PROPAGATION);
    }

    pub(super) fn end_order(&self) {
        self.write_order(&Order::default());
    }

    fn write_order(&self, order: &Order) {
        if let Err(error) = self
            .fleet
            .place()
            .write_sealed(&self.prefix, &self.order, order)
        {
            tracing::warn!("http.acme: the other nodes cannot answer the CA: {error}");
        }
    }
}
