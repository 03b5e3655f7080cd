//! The codecs of Kafka producers, and what keeps a replay of compressed records within a memory limit.
//!
//! The client decompresses a whole fetch response at once, and a fetch is limited only by its compressed size.
//! lz4 shrinks nothing by more than [`RATIO_MAX`]. zstd can shrink a repetitive body a hundred times further, so
//! its records get random padding. A fetch then expands to at most a quarter of the node's memory, and on a small
//! node to 128 MiB, or to one batch.

/// How a Kafka producer compresses its batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

impl Compression {
    /// The values of the configuration keys, which are also the client's names.
    pub const WORDS: &[&str] = &["none", "lz4", "zstd"];

    /// The codec with this name.
    pub fn parse(word: &str) -> Option<Compression> {
        let all = [Compression::None, Compression::Lz4, Compression::Zstd];
        all.into_iter().find(|codec| codec.word() == word)
    }

    /// The name of the codec.
    pub fn word(self) -> &'static str {
        Compression::WORDS[self as usize]
    }
}

#[cfg(feature = "kafka")]
const RATIO_MAX: usize = 256;

#[cfg(feature = "kafka")]
impl Compression {
    /// The size of the largest fetch of a replay. A broker returns a larger batch whole.
    pub(crate) fn fetch_bytes(self, memory_bytes: Option<u64>) -> u64 {
        const FETCH_BYTES_MAX: u64 = 16_000_000;
        const EXPANDED_BYTES_MIN: u64 = 128 << 20;
        let expanded_bytes = (memory_bytes.unwrap_or(0) / 4).max(EXPANDED_BYTES_MIN);
        match self {
            Compression::None => FETCH_BYTES_MAX,
            Compression::Lz4 | Compression::Zstd => {
                (expanded_bytes / RATIO_MAX as u64).min(FETCH_BYTES_MAX)
            }
        }
    }

    /// The padding of an intake record with this many bytes, which may grow to `bytes_max`.
    pub(crate) fn padding_bytes(self, bytes: usize, bytes_max: usize) -> usize {
        /// The hook's ID and times keep a smaller record from shrinking that far.
        const UNPADDED_BYTES_MAX: usize = 8 * RATIO_MAX;
        match self {
            Compression::Zstd if bytes > UNPADDED_BYTES_MAX => {
                (bytes / RATIO_MAX).min(bytes_max.saturating_sub(bytes))
            }
            _ => 0,
        }
    }
}

#[cfg(all(test, feature = "kafka"))]
mod tests {
    use super::*;

    #[test]
    fn only_zstd_pads_and_never_beyond_the_limit_of_a_record() {
        for (word, bytes, padding) in [
            ("none", 256_000, 0),
            ("lz4", 256_000, 0),
            ("zstd", 2_000, 0),
            ("zstd", 256_000, 1_000),
            ("zstd", 999_990, 10),
            ("zstd", 1_000_010, 0),
        ] {
            let found = Compression::parse(word).map(|own| own.padding_bytes(bytes, 1_000_000));
            assert_eq!(found, Some(padding), "{word} {bytes}");
        }
    }

    #[test]
    fn a_compressed_fetch_follows_the_memory() {
        for (memory_bytes, expected) in [
            (None, 512 << 10),
            (Some(256 << 20), 512 << 10),
            (Some(4 << 30), 4 << 20),
            (Some(64 << 30), 16_000_000),
        ] {
            assert_eq!(Compression::Lz4.fetch_bytes(memory_bytes), expected);
        }
    }
}
