//! The id of a job that resends dead letters. Deliveries made for the job carry it.

/// A job's id; never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplayId(pub u64);

impl ReplayId {
    /// Creates the id of a job that starts at `now_ms`.
    pub fn mint(now_ms: u64, random: u64) -> ReplayId {
        ReplayId((now_ms << 16 | random & 0xffff).max(1))
    }

    /// Parses an id of 16 hexadecimal digits.
    pub fn parse(text: &str) -> Option<ReplayId> {
        let is_plain = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0)?;
        is_plain.then_some(ReplayId(id))
    }
}

impl std::fmt::Display for ReplayId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
