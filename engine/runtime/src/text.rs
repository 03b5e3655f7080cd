//! Times, durations, counts, sizes and progress in messages. Pure.

/// A time in milliseconds since 1970, in RFC 3339 format.
pub fn time(ms: u64) -> String {
    time_with_decimals(ms, 0)
}

/// Like [`time`], but with the milliseconds.
pub fn precise_time(ms: u64) -> String {
    time_with_decimals(ms, 3)
}

fn time_with_decimals(ms: u64, decimals: usize) -> String {
    let at = jiff::Timestamp::from_millisecond(ms as i64);
    at.map_or_else(|_| ms.to_string(), |at| format!("{at:.decimals$}"))
}

/// A duration in its two largest units.
pub fn duration(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..60 => format!("{s}s"),
        s @ 60..3600 => format!("{}m {}s", s / 60, s % 60),
        s @ 3600..86_400 => format!("{}h {}m", s / 3600, s / 60 % 60),
        s => format!("{}d {}h", s / 86_400, s / 3600 % 24),
    }
}

/// A size in KiB, MiB or GiB. Only an empty size is shown as zero.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes.div_ceil(1024)),
        0x10_0000..0x4000_0000 => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}

/// One line of progress.
pub fn progress(step: &str, done: u64, total: u64) -> String {
    format!("{step}: {} of {}", size(done), size(total))
}

/// A number with a noun, which gets an `s` unless the number is 1.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
