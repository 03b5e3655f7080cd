//! The header `ankusa_intake_sinks`: the sinks that wanted a hook when it was accepted.

use bytes::Bytes;

use crate::log::Outgoing;

/// The header's name.
pub const NAME: &str = "ankusa_intake_sinks";
/// The limits of the configuration.
const SINKS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;

/// Appends the value of a record's header to a buffer. An empty value means no header.
pub type SinksOf<'a> = &'a dyn Fn(&Outgoing<'_>, &mut Vec<u8>);

/// Appends `names` to `out` as the value of the header.
pub fn write_sinks<'a>(out: &mut Vec<u8>, names: impl Iterator<Item = &'a [u8]>) {
    for (at, name) in names.enumerate() {
        out.extend((at > 0).then_some(b','));
        out.extend_from_slice(name);
    }
}

/// The value of the header. It is empty if the record has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WantedSinks(Bytes);

impl WantedSinks {
    /// Copies the value of a header.
    pub fn of(header: &[u8]) -> WantedSinks {
        WantedSinks(Bytes::copy_from_slice(header))
    }

    /// The value of the header.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The names of the sinks. Text that cannot name a sink is left out.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        let is_name = move |name: &&[u8]| {
            (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_plain)
        };
        self.0
            .split(|byte| *byte == b',')
            .filter(is_name)
            .take(SINKS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_names_count_up_to_the_limit_of_sinks() {
        let sinks = WantedSinks::of(b"out,,(no source),audit-2");
        assert_eq!(Vec::from_iter(sinks.names()), [&b"out"[..], b"audit-2"]);
        assert_eq!(WantedSinks::of(&b"a,".repeat(65)).names().count(), 64);
        assert_eq!(WantedSinks::default().names().count(), 0);
    }
}
