//! Writes history objects directly, as engine/formats.md specifies them. Sending ten
//! million hooks would take minutes.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use ankusa_wal::HookId;
use anyhow::Result;

/// A node's objects and frames have about this many lines.
const OBJECT_LINES: u64 = 70_000;
const FRAME_LINES: usize = 640;
pub(in crate::pipeline) const HOUR_MS: u64 = 3_600_000;
/// The hooks are this far apart, so that ten million cover less than the default retention.
const SPACING_MS: u64 = 50;

/// `count` delivered hooks of the source `demo`. The last one arrived at `end_ms`.
#[derive(Clone, Copy)]
pub(super) struct Hooks {
    pub(super) count: u64,
    pub(super) end_ms: u64,
}

/// The finalizer of SplitMix64.
pub(in crate::pipeline) fn mix(n: u64) -> u64 {
    let n = n.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    n ^ (n >> 31)
}

/// A key like a random UUID.
pub(in crate::pipeline) fn key(n: u64) -> String {
    HookId((u128::from(mix(!n)) << 64 | u128::from(mix(mix(n)))).to_be_bytes()).to_string()
}

fn words(out: &mut Vec<u8>, words: &[u32]) {
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

/// `date=…/hour=…` of a time.
pub(in crate::pipeline) fn hour_dir(ms: u64) -> Result<String> {
    let time = jiff::Timestamp::from_millisecond(ms.try_into()?)?;
    Ok(time.strftime("date=%Y-%m-%d/hour=%H").to_string())
}

impl Hooks {
    fn time_ms(self, n: u64) -> u64 {
        self.end_ms - (self.count - 1 - n) * SPACING_MS
    }

    pub(super) fn id(self, n: u64) -> HookId {
        HookId(
            (u128::from(self.time_ms(n)) << 80 | 0x7800 << 64 | u128::from(mix(n))).to_be_bytes(),
        )
    }

    /// Writes the hooks into the history directory `dir`.
    pub(super) fn write(self, dir: &Path) -> Result<()> {
        let mut first = 0;
        while first < self.count {
            let first_ms = self.time_ms(first);
            let in_hour = (HOUR_MS - first_ms % HOUR_MS).div_ceil(SPACING_MS);
            let end = self.count.min(first + in_hour.min(OBJECT_LINES));
            let (bytes, last_ms) = (self.object(first..end)?, self.time_ms(end - 1));
            let hash = sha256(&bytes);
            let dir = dir.join(hour_dir(first_ms)?);
            fs::create_dir_all(&dir)?;
            let mut file = fs::File::create(dir.join(format!(
                "{first_ms}-{last_ms}-{last_ms}-bench-{hash}.ndjson.zst"
            )))?;
            file.write_all(&bytes)?;
            // Otherwise the kernel would write the files during a measurement.
            file.sync_data()?;
            first = end;
        }
        Ok(())
    }

    fn object(self, hooks: std::ops::Range<u64>) -> Result<Vec<u8>> {
        object(hooks, *b"ANH1", |n, text| {
            let (id, key, ms) = (self.id(n), key(n), mix(n) % 40);
            writeln!(
                text,
                r#"{{"id":"{id}","key":"{key}","tenant":"default","source":"demo","size":1024,"sinks":1,"events":[{{"result":"delivered","sink":"app","attempt":1,"status":204,"ms":{ms},"after_ms":{}}}]}}"#,
                ms + 1
            )?;
            Ok([
                (self.time_ms(n) % HOUR_MS) as u32,
                crc32fast::hash(key.as_bytes()),
            ])
        })
    }
}

pub(in crate::pipeline) fn sha256(bytes: &[u8]) -> String {
    hex::encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes))
}

/// `line` appends the line of a hook, and returns its index entry.
pub(in crate::pipeline) fn object(
    hooks: std::ops::Range<u64>,
    format: [u8; 4],
    line: impl Fn(u64, &mut Vec<u8>) -> Result<[u32; 2]>,
) -> Result<Vec<u8>> {
    let (mut bytes, mut index) = (Vec::new(), Vec::new());
    let mut compressor = zstd::bulk::Compressor::new(1)?;
    compressor.set_parameter(zstd::zstd_safe::CParameter::ChecksumFlag(true))?;
    for frame in Vec::from_iter(hooks).chunks(FRAME_LINES) {
        let (mut text, mut entries) = (Vec::new(), Vec::new());
        for &n in frame {
            entries.extend(line(n, &mut text)?);
        }
        let compressed = compressor.compress(&text)?;
        words(
            &mut index,
            &[compressed.len(), text.len(), frame.len()].map(|size| size as u32),
        );
        words(&mut index, &entries);
        bytes.extend(compressed);
    }
    let size = index.len() as u32;
    words(&mut bytes, &[0x184D_2A5A, size + 12]);
    bytes.extend(&index);
    words(
        &mut bytes,
        &[size, crc32fast::hash(&index), u32::from_le_bytes(format)],
    );
    Ok(bytes)
}
