//! The header `ankusa_intake_sinks`: the sinks that wanted a hook when it was accepted.
//!
//! [`Replayed`](crate::Replayed) is released and cannot get a field. A replay that asks for the sinks
//! therefore appends them to the value, after the envelope, which states its own length.

use bytes::Bytes;

use crate::log::Outgoing;

pub(crate) const NAME: &str = "ankusa_intake_sinks";
/// Separates the envelope of a replayed value from the header's value.
const SEPARATOR: &[u8] = b"\0sinks:";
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

/// The replayed value of a record that has the header.
pub fn join_sinks(envelope: &[u8], header: &[u8]) -> Bytes {
    [envelope, SEPARATOR, header].concat().into()
}

/// Reverses [`join_sinks`]. Any other value is returned whole. Text that cannot name a sink is left out.
pub fn split_sinks(value: &[u8]) -> (&[u8], impl Iterator<Item = &[u8]>) {
    let parts = ankusa_wal::internal::envelope_len(value)
        .and_then(|len| value.split_at_checked(len))
        .and_then(|(envelope, rest)| Some((envelope, rest.strip_prefix(SEPARATOR)?)));
    let (envelope, header) = parts.unwrap_or((value, b""));
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let is_name =
        move |name: &&[u8]| (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_plain);
    let names = header.split(|byte| *byte == b',').filter(is_name);
    (envelope, names.take(SINKS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(body: &[u8]) -> Vec<u8> {
        let mut fixed = [0; 96];
        (fixed[0], fixed[88]) = (1, body.len() as u8);
        [&fixed, body].concat()
    }

    fn split(value: &[u8]) -> (&[u8], Vec<&[u8]>) {
        let (envelope, names) = split_sinks(value);
        (envelope, names.collect())
    }

    #[test]
    fn only_text_after_the_envelope_names_sinks() {
        let hook = envelope(b"\0sinks:forged");
        assert_eq!(split(&hook), (&hook[..], vec![]));
        let value = join_sinks(&hook, b"out,,(no source),audit-2");
        assert_eq!(split(&value), (&hook[..], vec![&b"out"[..], b"audit-2"]));
        assert_eq!(split(&join_sinks(&hook, &b"a,".repeat(65))).1.len(), 64);
        for damaged in [&[&hook, &b"x"[..]].concat(), &hook[..100], &hook[..9]] {
            assert_eq!(split(damaged), (damaged, vec![]));
        }
    }
}
