//! Generates JSON bodies that resemble the webhooks of a large provider. Pure.
//!
//! Their sizes follow GitHub's example payloads: 10 KB on average, a tenth below 3 KB and a tenth above 23 KB.
//! Like those, a body embeds whole resources with fixed member names and many links. Its names, numbers, times
//! and hashes are its own, so a compressor finds only what real traffic repeats.

use std::ops::RangeInclusive;

use fastrand::Rng;
use serde_json::{Map, Value, json};

/// The smallest size, the nine deciles, and the largest size.
const SIZES: [usize; 11] = [
    900, 2_900, 6_100, 6_700, 7_400, 7_800, 8_900, 10_500, 13_100, 23_500, 26_900,
];

const EVENT_TYPES: u64 = 60;
const KINDS: [&str; 6] = [
    "order", "customer", "invoice", "shipment", "store", "payment",
];
const WORDS: [&str; 32] = [
    "account",
    "address",
    "amount",
    "balance",
    "billing",
    "carrier",
    "channel",
    "comments",
    "contact",
    "currency",
    "discounts",
    "disputes",
    "events",
    "fees",
    "history",
    "items",
    "labels",
    "location",
    "members",
    "methods",
    "notes",
    "owner",
    "payouts",
    "plans",
    "products",
    "receipts",
    "refunds",
    "returns",
    "settings",
    "status",
    "taxes",
    "transfers",
];
const MEMBERS: RangeInclusive<usize> = 12..=30;

/// Always the same `count` bodies.
pub(super) fn generate(count: usize) -> Vec<Vec<u8>> {
    let mut random = Rng::with_seed(1);
    (0..count).map(|_| body(&mut random)).collect()
}

fn body(random: &mut Rng) -> Vec<u8> {
    let decile = random.usize(1..SIZES.len());
    // Most sizes are near the lower end of their range.
    let share = random.f64() * random.f64();
    let bytes = SIZES[decile - 1] + ((SIZES[decile] - SIZES[decile - 1]) as f64 * share) as usize;
    let event_type = random.u64(..EVENT_TYPES);
    let owner = letters(random, 10);
    let mut event = Map::new();
    event.insert("id".into(), format!("evt_{}", letters(random, 24)).into());
    event.insert("type".into(), format!("order.change_{event_type}").into());
    let mut layouts = Rng::with_seed(event_type);
    let mut length = 0;
    while length < bytes {
        let kind = layouts.usize(..KINDS.len());
        let resource = resource(kind, &owner, random);
        length += resource.to_string().len();
        event.insert(format!("{}_{}", KINDS[kind], event.len()), resource);
    }
    Value::Object(event).to_string().into_bytes()
}

/// All resources of one kind have the same members.
fn resource(kind: usize, owner: &str, random: &mut Rng) -> Value {
    let mut layout = Rng::with_seed(kind as u64);
    let id = random.u32(10_000_000..100_000_000);
    let url = format!("https://api.example.com/v1/{owner}/{}s", KINDS[kind]);
    let mut members = Map::new();
    members.insert("id".into(), id.into());
    members.insert("reference".into(), letters(random, 20).into());
    for _ in 0..layout.usize(MEMBERS) {
        let first = WORDS[layout.usize(..WORDS.len())];
        let second = WORDS[layout.usize(..WORDS.len())];
        let (name, value) = match layout.u8(..40) {
            0 => (
                format!("{first}_hash"),
                json!(format!("{:032x}", random.u128(..))),
            ),
            1..3 => (format!("{first}_at"), json!(time(random))),
            3..6 => (format!("{first}_count"), json!(random.u8(..3))),
            6..11 => (format!("has_{first}"), json!(layout.bool())),
            11..14 => (format!("{first}_{second}"), Value::Null),
            _ => (
                format!("{first}_url"),
                json!(format!("{url}/{first}{{/{second}}}")),
            ),
        };
        members.insert(name, value);
    }
    members.into()
}

fn letters(random: &mut Rng, count: usize) -> String {
    (0..count).map(|_| random.lowercase()).collect()
}

fn time(random: &mut Rng) -> String {
    let [day, hour, minute, second] = [28, 24, 60, 60].map(|limit| random.u8(1..limit));
    format!("2026-05-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_sizes_and_the_compression_resemble_real_webhooks() {
        let bodies = generate(300);
        let all = bodies.concat();
        let mean = all.len() / bodies.len();
        assert!((9_000..11_000).contains(&mean), "{mean}");
        let ratio = |bytes: &[u8]| bytes.len() / zstd::bulk::compress(bytes, 3).unwrap().len();
        let of_batch = ratio(&all[..1_000_000]);
        assert!((11..18).contains(&of_batch), "{of_batch}");
    }
}
