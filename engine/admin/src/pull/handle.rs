//! Receipt handles and message IDs. Pure.
//!
//! A consumer gets a *receipt handle* with each message, and uses it to delete the message. A handle is 32 hexadecimal
//! digits and the ID of its node, so that any node of a fleet can forward a delete to that node. The digits are a
//! *tag*, which is a shortened HMAC, and a [`Receipt`]. The tag distinguishes an expired handle from an invalid one. It
//! can be short, because the signature of the request authorizes a delete, and only within its own queue.

use ankusa_config::Secret;
use ankusa_delivery::dispatch::queue::lease::Receipt;
use ankusa_delivery::sinks::pull::Offer;
use ankusa_runtime::names::SinkId;
use ankusa_wal::{Seq, ShardId};
use aws_lc_rs::{digest, hmac};

const DIGITS: usize = 32;
/// The number of bits for each field of a `Receipt`: the shard, the sequence number, the hook's hash and the
/// attempt.
const BITS: [u32; 4] = [10, 44, Receipt::HOOK_BITS, Receipt::ATTEMPT_BITS];

pub(super) fn sign(receipt: Receipt, node: &str, queue: &SinkId, secret: &Secret) -> String {
    let fields: [u64; 4] = [
        receipt.shard.0.into(),
        receipt.seq.0,
        receipt.hook,
        receipt.attempt.into(),
    ];
    let packed = (fields.iter().zip(BITS)).rfold(0u128, |all, (field, bits)| {
        (all << bits) | u128::from(*field)
    });
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.expose_str().as_bytes());
    let tag = hmac::sign(
        &key,
        format!("receipt {packed:x} {} {node}", queue.join("/")).as_bytes(),
    );
    format!("{}{packed:026x}{node}", hex::encode(&tag.as_ref()[..3]))
}

/// The ID of the node that has issued a handle.
pub(super) fn node(handle: &str) -> Option<&str> {
    handle.get(DIGITS..)
}

pub(super) fn verify(handle: &str, queue: &SinkId, secrets: &[Secret]) -> Option<Receipt> {
    let (digits, node) = handle.split_at_checked(DIGITS)?;
    let mut packed = u128::from_str_radix(digits, 16).ok()?;
    let [shard, seq, hook, attempt] = BITS.map(|bits| {
        let field = packed % (1 << bits);
        packed >>= bits;
        field as u64
    });
    let receipt = Receipt {
        shard: ShardId(shard as u16),
        seq: Seq(seq),
        hook,
        attempt: attempt as u32,
    };
    secrets
        .iter()
        .any(|secret| sign(receipt, node, queue, secret) == handle)
        .then_some(receipt)
}

/// Returns the message ID for an additional copy of a hook, such as a replayed one. It is the same for each
/// receive, and different for each copy.
pub(super) fn copy_id(node: &str, queue: &SinkId, offer: &Offer) -> String {
    let name = format!(
        "{} {} {} {} {node}",
        offer.id,
        offer.shard.0,
        offer.seq.0,
        queue.join("/")
    );
    let hash = digest::digest(&digest::SHA256, name.as_bytes());
    uuid::Builder::from_random_bytes(std::array::from_fn(|at| hash.as_ref()[at]))
        .into_uuid()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_valid_only_unchanged_in_its_queue_and_with_its_secret() {
        let queue = |tenant: &str| SinkId::owned(tenant, "s", "out");
        let secrets: [Secret; 2] = ["new".into(), "old".into()];
        for (shard, seq, attempt) in [(0, 0, 1), (1023, (1 << 44) - 1, 4095)] {
            let receipt = Receipt::new(
                ShardId(shard),
                Seq(seq),
                ankusa_wal::HookId([7; 16]),
                attempt,
            );
            let handle = sign(receipt, "n-1", &queue("a"), &secrets[1]);
            assert_eq!(node(&handle), Some("n-1"));
            assert_eq!(verify(&handle, &queue("a"), &secrets), Some(receipt));
            assert_eq!(verify(&handle, &queue("b"), &secrets), None);
            assert_eq!(verify(&handle, &queue("a"), &secrets[..1]), None);
            for at in 0..handle.len() {
                for text in ["0", "f", "é", ""] {
                    let changed = [&handle[..at], text, &handle[at + 1..]].concat();
                    assert_eq!(
                        verify(&changed, &queue("a"), &secrets).is_some(),
                        changed == handle
                    );
                }
            }
        }
    }
}
