//! Parses numbers with units: `30_000`, `512KB`, `1.5 MiB`, `1m30s`.
//!
//! The arithmetic is exact. A value that has two common readings is refused.

use super::key::Unit;

/// The result of parsing a number.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Parsed {
    Number(u64),
    /// Negative, or too large for 64 bits.
    Beyond,
    NotANumber,
    /// A number that cannot be used. The text follows the value in the error message.
    Refused(&'static str),
}

/// Parses a duration as the configuration writes it.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    match Unit::Millis.parse(text) {
        Parsed::Number(ms) => Some(ms),
        _ => None,
    }
}

impl Unit {
    /// Parses a number with an optional unit. A duration may have several parts, largest unit first.
    pub(super) fn parse(self, text: &str) -> Parsed {
        let text = text.trim();
        let unsigned = text.strip_prefix('-');
        match self.sum(unsigned.unwrap_or(text)) {
            Ok(n) if n > 0 && unsigned.is_some() => Parsed::Beyond,
            Ok(n) => Parsed::Number(n),
            Err(error) => error,
        }
    }

    fn sum(self, mut rest: &str) -> Result<u64, Parsed> {
        // Durations are added up in milliseconds, so that `2000ms` is a valid number of seconds.
        let (base, divisor) = match self {
            Unit::Seconds => (Unit::Millis, 1000),
            other => (other, 1),
        };
        let (mut total, mut previous_scale) = (0u64, None);
        loop {
            let (number, tail) = take(rest, |c| c.is_ascii_digit() || "_.,".contains(c));
            let (suffix, tail) = take(tail, |c| c.is_ascii_alphabetic() || c == '%');
            let (digits, denominator) = decimal(number)?;
            let scale = match suffix {
                "" if denominator == 1 && previous_scale.is_none() && tail.is_empty() => divisor,
                _ => base.scale(suffix)?,
            };
            if previous_scale.is_some_and(|previous| base != Unit::Millis || scale >= previous) {
                return Err(Parsed::NotANumber);
            }
            let part = exact(
                digits.checked_mul(scale).ok_or(Parsed::Beyond)?,
                denominator,
            )?;
            total = total.checked_add(part).ok_or(Parsed::Beyond)?;
            if tail.is_empty() {
                return exact(total, divisor);
            }
            (rest, previous_scale) = (tail, Some(scale));
        }
    }

    /// The factor of a unit suffix in any letter case.
    fn scale(self, suffix: &str) -> Result<u64, Parsed> {
        let lower = suffix.to_ascii_lowercase();
        let name = match (self, lower.as_str()) {
            (Unit::Bytes, "k" | "m" | "g" | "t") => {
                return Err(Parsed::Refused(
                    "is ambiguous: write kB, MB, GB or TB for powers of 1000, or KiB, MiB, GiB or TiB for powers of 1024",
                ));
            }
            (Unit::Bytes, "ki" | "mi" | "gi" | "ti") => &format!("{lower}b"),
            (Unit::Bytes, "byte" | "bytes") => "b",
            (Unit::Millis, _) if suffix == "M" => {
                return Err(Parsed::Refused(
                    "is ambiguous: M can mean minutes or months; write m for minutes",
                ));
            }
            (Unit::Millis, "msec" | "millis" | "millisecond" | "milliseconds") => "ms",
            (Unit::Millis, "sec" | "secs" | "second" | "seconds") => "s",
            (Unit::Millis, "min" | "mins" | "minute" | "minutes") => "m",
            (Unit::Millis, "hr" | "hrs" | "hour" | "hours") => "h",
            (Unit::Millis, "day" | "days") => "d",
            (Unit::Millis, "w" | "week" | "weeks") => return Ok(7 * self.scale("d")?),
            (_, name) => name,
        };
        let found = self
            .suffixes()
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, scale)| *scale).ok_or(Parsed::NotANumber)
    }
}

/// Splits off the leading characters that match, and drops the white space after them.
fn take(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    let (head, tail) = text.split_at(text.find(|c| !matches(c)).unwrap_or(text.len()));
    (head, tail.trim_start())
}

/// A decimal number as a fraction: `1.25` is `(125, 100)`.
fn decimal(text: &str) -> Result<(u64, u64), Parsed> {
    let plain = text.replace('_', "");
    let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
    if whole.is_empty()
        || text.starts_with('_')
        || text.ends_with(['_', '.'])
        || (whole.len() > 1 && whole.starts_with('0'))
    {
        return Err(Parsed::NotANumber);
    }
    if plain.contains(',') || fraction.contains('.') || (fraction.len() == 3 && whole != "0") {
        return Err(Parsed::Refused(
            "is ambiguous: the separator can mark thousands or a fraction; write it like 1500 or 1.5",
        ));
    }
    let digits = format!("{whole}{fraction}").parse().ok();
    digits
        .zip(10u64.checked_pow(fraction.len() as u32))
        .ok_or(Parsed::Beyond)
}

fn exact(n: u64, divisor: u64) -> Result<u64, Parsed> {
    if n.is_multiple_of(divisor) {
        Ok(n / divisor)
    } else {
        Err(Parsed::Refused(
            "is not a whole number of this key's base unit; round it",
        ))
    }
}
