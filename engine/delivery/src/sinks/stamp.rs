//! Computes the SHA-256 and the signatures of a body in one pass, yielding to other tasks in between.
//!
//! Signatures follow Standard Webhooks: HMAC-SHA256 over `id.timestamp.body`. There is one per secret, so the
//! receiver can verify every delivery during a secret rotation.
//!
//! Runs on a shard core, in the delivery's task.

use ankusa_config::Secret;
use ankusa_runtime::hasher::{self, Input, Joined};
use ankusa_wal::host::Host;
use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use smallvec::SmallVec;

use super::shaping::Additions;

/// Bytes hashed between yield points, summed over all hashes. This takes under a millisecond even without SHA
/// instructions.
const SLICE_BYTES: usize = 128 * 1024;

/// The length of an HMAC-SHA256 in base64.
const TAG_BASE64_BYTES: usize = 44;

/// Signs deliveries to one sink. Without secrets it signs nothing.
#[derive(Default)]
pub(super) struct Signer {
    keys: Vec<hmac::Key>,
    /// The same keys, for a batch.
    secrets: Vec<Secret>,
}

impl Signer {
    /// A signer with these keys.
    pub(super) fn new(secrets: &[Secret]) -> Signer {
        let key = |s: &Secret| hmac::Key::new(hmac::HMAC_SHA256, s.expose());
        Signer {
            keys: secrets.iter().map(key).collect(),
            secrets: secrets.to_vec(),
        }
    }
}

/// What a signature covers before the body.
fn signed_prefix(id: &[u8], timestamp_s: u64) -> SmallVec<u8, 64> {
    let mut prefix = SmallVec::from(id);
    prefix.push(b'.');
    prefix.extend_from_slice_copy(itoa::Buffer::new().format(timestamp_s).as_bytes());
    prefix.push(b'.');
    prefix
}

/// Adds the signatures to the core's batch, and then the SHA-256 if it is not known.
fn join(
    signer: &Signer,
    id: &[u8],
    timestamp_s: u64,
    body: &[u8],
    added: &Additions<'_>,
) -> Joined {
    let prefix = signed_prefix(id, timestamp_s);
    let signed = [&prefix[..], body];
    let signatures = signer.secrets.iter().map(|secret| Input {
        secret: Some(secret.expose()),
        parts: &signed,
    });
    let checksum = added.sha256.is_none().then_some(Input {
        secret: None,
        parts: &signed[1..],
    });
    hasher::join(added.hasher, signatures.chain(checksum))
}

/// The hash and the signatures of a body. Up to two secrets need no allocation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Digests {
    pub(super) sha256: [u8; 32],
    /// The value of `webhook-signature`; empty without secrets.
    pub(super) signature: SmallVec<u8, 96>,
}

impl Digests {
    /// Signs `body`, and hashes it unless its SHA-256 is in `added`. Waits only for the other deliveries of
    /// this turn, or if the body is large.
    pub(super) async fn of(
        host: &dyn Host,
        signer: &Signer,
        id: &[u8],
        timestamp_s: u64,
        body: &[u8],
        added: &Additions<'_>,
    ) -> Digests {
        if let Some(digests) = join(signer, id, timestamp_s, body, added).await {
            let (tags, computed) = digests.split_at(signer.keys.len());
            return Digests::new(added.sha256.unwrap_or_else(|| &computed[0]), tags.iter());
        }
        let known = added.sha256;
        let slice_bytes = SLICE_BYTES / (1 + signer.keys.len());
        let begin = |key| {
            let mut mac = hmac::Context::with_key(key);
            mac.update(&signed_prefix(id, timestamp_s));
            mac
        };
        if body.len() <= slice_bytes {
            let tags = signer.keys.iter().map(|key| {
                let mut mac = begin(key);
                mac.update(body);
                mac.sign()
            });
            return match known {
                Some(sha256) => Digests::new(sha256, tags),
                None => Digests::new(digest::digest(&digest::SHA256, body).as_ref(), tags),
            };
        }
        let mut sha256 = digest::Context::new(&digest::SHA256);
        let mut macs: Vec<_> = signer.keys.iter().map(begin).collect();
        for slice in body.chunks(slice_bytes) {
            if known.is_none() {
                sha256.update(slice);
            }
            macs.iter_mut().for_each(|mac| mac.update(slice));
            if host.must_yield() {
                host.yield_now().await;
            }
        }
        let computed = sha256.finish();
        Digests::new(
            known.map_or(computed.as_ref(), |known| known),
            macs.into_iter().map(hmac::Context::sign),
        )
    }

    fn new(sha256: &[u8], tags: impl Iterator<Item = impl AsRef<[u8]>>) -> Digests {
        let mut digests = Digests {
            sha256: [0; 32],
            signature: SmallVec::new(),
        };
        digests.sha256.copy_from_slice(sha256);
        for tag in tags {
            let mut text = [0; TAG_BASE64_BYTES];
            let len = STANDARD.encode_slice(tag, &mut text).unwrap_or(0);
            if !digests.signature.is_empty() {
                digests.signature.push(b' ');
            }
            digests.signature.extend_from_slice_copy(b"v1,");
            digests.signature.extend_from_slice_copy(&text[..len]);
        }
        digests
    }
}

#[cfg(test)]
mod tests {
    use ankusa_runtime::testing::ManualTurn;

    use super::*;

    #[test]
    fn deliveries_that_are_signed_together_get_the_headers_of_lone_ones() {
        let host = ankusa_wal::sim::SimWorld::new(1).host();
        let (turn, hasher) = ManualTurn::busy();
        let secrets = [Secret::from("short"), Secret::new(vec![7; 100])];
        let signers = [0, 1, 2].map(|count| Signer::new(&secrets[..count]));
        let all = |hasher| {
            turn.run((0..120).map(async |number: usize| {
                let added = Additions {
                    sha256: number.is_multiple_of(2).then_some(&[9; 32]),
                    hasher,
                    ..Additions::default()
                };
                let body = vec![number as u8; number * 9];
                let signer = &signers[number % 3];
                Digests::of(&*host, signer, b"id", number as u64, &body, &added).await
            }))
        };
        assert_eq!(all(Some(&hasher)), all(None));
        assert!(turn.batches.borrow().iter().any(|tasks| *tasks > 4));
    }
}
