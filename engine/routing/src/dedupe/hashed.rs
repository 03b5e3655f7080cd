//! Lets a delivery reuse the SHA-256 of a body that its dedupe key ends with, and a verified signature.

use std::cell::{Cell, OnceCell};

use ankusa_wal::HookId;

use super::{DedupeKey, KeyPlan};

const BUCKET_BITS: u32 = 11;

/// The tags of four hooks, newest first, in one cache line.
#[derive(Clone, Default)]
#[repr(align(64))]
struct Bucket(Cell<[u128; 4]>);

/// The recent hooks of a shard that have such a key. The key alone does not show that, because a sender can
/// choose a key that looks the same.
#[derive(Default)]
pub struct HashedKeys(OnceCell<Box<[Bucket]>>);

impl HashedKeys {
    /// Notes a hook whose key `plan` has made. Call it before the commit: on a busy core and in `dual` mode,
    /// the delivery starts before the request's task learns the result.
    pub fn note(&self, id: HookId, plan: &KeyPlan, key: &DedupeKey) {
        let last = match plan {
            KeyPlan::Parts(parts) => parts.last(),
            only => Some(only),
        };
        // A long key is replaced by its own hash.
        if matches!(last, Some(KeyPlan::BodySha256)) && !key.as_bytes().starts_with(b"sha256:") {
            self.insert(id, key.as_bytes());
        }
    }

    /// Notes a hook with its dedupe key, or with the `signature_key` of the secret that has verified it.
    pub fn insert(&self, id: HookId, key: &[u8]) {
        if let Some((at, tag)) = locate(id, key) {
            let buckets = self
                .0
                .get_or_init(|| vec![Bucket::default(); 1 << BUCKET_BITS].into());
            buckets[at].0.update(|[a, b, c, _]| [tag, a, b, c]);
        }
    }

    pub fn contains(&self, id: HookId, key: &[u8]) -> bool {
        let place = self.0.get().zip(locate(id, key));
        place.is_some_and(|(buckets, (at, tag))| buckets[at].0.get().contains(&tag))
    }

    pub fn body_sha256(&self, id: HookId, key: &[u8]) -> Option<[u8; 32]> {
        self.contains(id, key).then_some(())?;
        ankusa_syntax::decode_hex(key.last_chunk()?)
    }
}

/// A hook's bucket and tag. The tag covers the key, because a quarantined hook can get another one after a reload.
fn locate(id: HookId, key: &[u8]) -> Option<(usize, u128)> {
    let tag = u128::from_be_bytes(id.0) ^ u128::from_be_bytes(*key.last_chunk()?);
    let mixed = ((tag >> 64) as u64 ^ tag as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    Some(((mixed >> (64 - BUCKET_BITS)) as usize, tag))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use aws_lc_rs::digest::{SHA256, digest};

    use ankusa_syntax::Lookup;

    use super::*;

    #[test]
    fn only_a_hash_of_the_whole_body_is_reused() {
        let [id, hash, except] = [
            KeyPlan::Header("id".into()),
            KeyPlan::BodySha256,
            KeyPlan::body_sha256(["a".into()].into()),
        ];
        let (body, parts) = (br#"{"a":1}"#, |a: &KeyPlan, b: &KeyPlan| {
            KeyPlan::Parts([a.clone(), b.clone()].into())
        });
        for (plan, id_bytes, is_reused) in [
            (parts(&id, &hash), 64, true),
            (parts(&id, &hash), ankusa_syntax::KEY_BYTES_MAX, false),
            (parts(&hash, &id), 64, false),
            (hash, 64, true),
            (except, 64, false),
            (id, 64, false),
        ] {
            let (keys, value) = (HashedKeys::default(), vec![b'a'; id_bytes]);
            let key = plan.run(|_| Lookup::One(&value), body).unwrap();
            keys.note(HookId([1; 16]), &plan, &key);
            let expected = is_reused.then(|| digest(&SHA256, body).as_ref().try_into().unwrap());
            assert_eq!(
                keys.body_sha256(HookId([1; 16]), key.as_bytes()),
                expected,
                "{plan:?}"
            );
            assert_eq!(keys.body_sha256(HookId([2; 16]), key.as_bytes()), None);
        }
    }

    #[test]
    fn the_backlog_of_a_saturated_core_keeps_its_hashes() {
        let plan = KeyPlan::BodySha256;
        let key_of = |body| plan.run(|_| Lookup::One(b""), body).unwrap();
        let (keys, key, other) = (HashedKeys::default(), key_of(b"a"), key_of(b"b"));
        let mut random = fastrand::Rng::with_seed(1);
        let ids: Vec<_> = (0..20_000)
            .map(|_| HookId(random.u128(..).to_be_bytes()))
            .collect();
        ids.iter().for_each(|id| keys.note(*id, &plan, &key));
        let reused = |key: &DedupeKey| {
            let backlog = ids.iter().rev().take(2_000);
            backlog
                .filter_map(|id| keys.body_sha256(*id, key.as_bytes()))
                .count()
        };
        assert!(reused(&key) >= 1_980, "{}", reused(&key));
        assert_eq!(reused(&other), 0);
    }
}
