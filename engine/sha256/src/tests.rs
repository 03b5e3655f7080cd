use std::cell::Cell;

use aws_lc_rs::{digest, hmac};
use fastrand::Rng;

use crate::kernel::Kernel;
use crate::scheduler::{self, Job};
use crate::{BLOCK_BYTES, Batch, Digest, Input, Method};

fn kernels() -> Vec<Kernel> {
    Kernel::supported().chain([Kernel::PORTABLE]).collect()
}

fn bytes(random: &mut Rng, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    random.fill(&mut bytes);
    bytes
}

fn expected(secret: Option<&[u8]>, message: &[u8]) -> Digest {
    let digest = match secret {
        Some(secret) => {
            let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
            hmac::sign(&key, message).as_ref().to_vec()
        }
        None => digest::digest(&digest::SHA256, message).as_ref().to_vec(),
    };
    digest.try_into().unwrap()
}

/// Adds a message of this length in three parts, with or without a secret. Returns the result of aws-lc.
fn push_random(batch: &mut Batch, random: &mut Rng, length: usize) -> Digest {
    let secret_length = random.choice([0, 1, 32, 63, 64, 65, 128, 300]).unwrap();
    let secret = random.bool().then(|| bytes(random, secret_length));
    let message = bytes(random, length);
    let (before, rest) = message.split_at(random.usize(..=length));
    let (body, after) = rest.split_at(random.usize(..=rest.len()));
    let input = Input {
        secret: secret.as_deref(),
        parts: &[before, body, after],
    };
    let (count, padded_bytes) = (batch.count(), batch.padded_bytes());
    assert_eq!(batch.push(input), count);
    assert_eq!(batch.padded_bytes(), padded_bytes + input.padded_bytes());
    expected(input.secret, &message)
}

/// The gate sets this where an emulator provides kernels, so that a missing one is not skipped.
#[test]
fn the_expected_kernels_run() {
    let names = Vec::from_iter(kernels().iter().map(Kernel::name));
    let wanted = std::env::var("EXPECTED_SHA256_KERNELS").unwrap_or("portable code".into());
    for name in wanted.split(',') {
        assert!(names.contains(&name), "{name} is not among {names:?}");
    }
}

#[test]
fn every_kernel_agrees_with_aws_lc_at_every_short_length() {
    for kernel in kernels() {
        let mut random = Rng::with_seed(1);
        let mut batch = Batch::default();
        let lengths = (0..=4 * BLOCK_BYTES).flat_map(|length| [length; 4]);
        let wanted = Vec::from_iter(lengths.map(|at| push_random(&mut batch, &mut random, at)));
        let found = batch.finish(&Method::always(kernel));
        assert_eq!(found, wanted, "{}", kernel.name());
    }
}

#[test]
fn every_kernel_agrees_with_aws_lc_on_mixed_batches() {
    for kernel in kernels() {
        let mut batch = Batch::default();
        for seed in 0..100 {
            let mut random = Rng::with_seed(seed);
            let mut wanted = Vec::new();
            for _ in 0..random.usize(..=3 * kernel.lanes()) {
                let blocks_max = random.choice([2, 20, 400]).unwrap();
                let near_padding = random.choice([0, 1, 54, 55, 56, 57, 63]).unwrap();
                let length = random.usize(..blocks_max) * BLOCK_BYTES + near_padding;
                wanted.push(push_random(&mut batch, &mut random, length));
            }
            let method = match seed % 2 {
                0 => Method::always(kernel),
                _ => Method::with_speed(kernel, 100 * kernel.lanes() as u64, 150).unwrap(),
            };
            let found = batch.finish(&method);
            assert_eq!(found, wanted, "{}, seed {seed}", kernel.name());
        }
    }
}

#[test]
fn a_changed_bit_changes_only_the_result_of_its_own_lane() {
    for kernel in kernels() {
        let mut random = Rng::with_seed(2);
        let secrets = [bytes(&mut random, 20), bytes(&mut random, 100)];
        let genuine = bytes(&mut random, 200);
        for forged_at in 0..=kernel.lanes() {
            let mut messages = vec![genuine.clone(); kernel.lanes() + 1];
            messages[forged_at][random.usize(..200)] ^= 1 << random.u8(..8);
            let mut batch = Batch::default();
            for message in &messages {
                for secret in &secrets {
                    batch.push(Input {
                        secret: Some(secret),
                        parts: &[message],
                    });
                }
            }
            let tags = batch.finish(&Method::always(kernel));
            for (at, tags) in tags.chunks(secrets.len()).enumerate() {
                for (tag, secret) in tags.iter().zip(&secrets) {
                    assert_eq!(*tag == expected(Some(secret), &genuine), at != forged_at);
                }
            }
        }
    }
}

#[test]
fn aws_lc_gets_few_messages_and_those_that_are_much_longer_than_the_rest() {
    let method = Method::with_speed(Kernel::PORTABLE, 250, 100).unwrap();
    for (blocks, serial_count) in [
        (&[][..], 0),
        (&[100], 1),
        (&[100, 100], 2),
        (&[100, 100, 100], 0),
        (&[400, 100, 100, 100, 100], 1),
        (&[400, 100, 10, 1], 4),
        (&[200, 100, 100, 100, 100, 100, 100], 0),
    ] {
        let found = method.serial_count(blocks.iter().copied());
        assert_eq!(found, serial_count, "{blocks:?}");
    }
    assert!(!method.gains(2, 10_000) && method.gains(3, 10_000));
    assert!(
        !method.gains(100, 1_000),
        "waiting costs more than it saves"
    );
}

#[test]
fn a_kernel_that_is_not_faster_is_not_chosen() {
    for (step_ns, is_chosen) in [(100, true), (399, false), (400, false), (40_000, false)] {
        let method = Method::with_speed(Kernel::PORTABLE, step_ns, 100);
        assert_eq!(method.is_some(), is_chosen, "{step_ns}");
    }
}

#[test]
fn a_full_batch_takes_no_longer_than_aws_lc_needs_for_256_kib() {
    let zeros = vec![[0; BLOCK_BYTES]; 8 << 10];
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let method = Method::with_speed(Kernel::PORTABLE, random.u64(100..350), 100).unwrap();
        let mut lengths = Vec::new();
        let mut room = method.batch_bytes_max() / BLOCK_BYTES;
        while room > 0 {
            let length = random.usize(1..=room.min(method.message_bytes_max() / BLOCK_BYTES));
            lengths.push(length);
            room -= length;
        }
        lengths.sort_unstable_by(|a, b| b.cmp(a));
        let (serial, in_lanes) = lengths.split_at(method.serial_count(lengths.iter().copied()));
        let mut jobs = in_lanes.iter().map(|length| Job {
            blocks: &zeros[..*length],
            index: 0,
        });
        let steps = Cell::new(0);
        scheduler::run::<4>(
            |_, blocks| steps.update(|steps| steps + blocks[0].len() as u64),
            &mut jobs,
            &mut [Digest::default()],
        );
        let serial_ns = serial.iter().sum::<usize>() as u64 * method.block_ns;
        let slice_ns = (256 << 10) / BLOCK_BYTES as u64 * method.block_ns;
        assert!(
            serial_ns + steps.get() * method.step_ns <= slice_ns,
            "seed {seed}"
        );
    }
}
