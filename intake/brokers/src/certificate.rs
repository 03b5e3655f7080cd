//! Expiry dates of the TLS certificates that an adapter uses. Nothing is verified here.
//!
//! Reads files, so it runs only at boot and on background threads.

use std::path::Path;

use x509_parser::pem::Pem;

/// When TLS will stop working, in seconds since 1970: at the first expiry in the client's chain or
/// the last one in the CA bundle, which may still contain retired CAs. Unreadable files are ignored.
pub(crate) fn earliest_end_s(chain: Option<&Path>, ca: Option<&Path>) -> Option<i64> {
    let read = |file: Option<&Path>| Some(ends_s(&std::fs::read_to_string(file?).ok()?));
    let own = read(chain).and_then(|ends| ends.into_iter().min());
    let authorities = read(ca).and_then(|ends| ends.into_iter().max());
    own.into_iter().chain(authorities).min()
}

/// The expiry date of each certificate in a PEM text.
fn ends_s(pem: &str) -> Vec<i64> {
    Pem::iter_from_buffer(pem.as_bytes())
        .flatten()
        .filter_map(|block| Some(block.parse_x509().ok()?.validity().not_after.timestamp()))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Expires 2126-11-07 15:17:19 UTC, which needs a four-digit year (`GeneralizedTime`).
    const LATE: &str = include_str!("certificate/late.pem");
    const LATE_S: i64 = 4_949_738_239;
    /// Expired 2001-01-01 00:00:00 UTC.
    const OLD: &str = include_str!("certificate/old.pem");

    #[test]
    fn end_of_a_certificate_is_read_in_both_forms_of_a_time() {
        assert_eq!(ends_s(OLD), [978_307_200]);
        assert_eq!(ends_s(LATE), [LATE_S]);
        let both = format!("a remark\n{LATE}{OLD}");
        assert_eq!(ends_s(&both), [LATE_S, 978_307_200]);
    }

    #[test]
    fn client_certificate_counts_by_its_earliest_and_a_bundle_by_its_latest() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("both.pem");
        std::fs::write(&file, format!("{LATE}{OLD}")).unwrap();
        assert_eq!(earliest_end_s(Some(&file), None), Some(978_307_200));
        assert_eq!(earliest_end_s(None, Some(&file)), Some(LATE_S));
        assert_eq!(earliest_end_s(None, None), None);
    }

    #[test]
    fn cut_and_odd_certificates_have_no_end_and_do_no_harm() {
        assert!(ends_s(&OLD[..100]).is_empty());
        assert!(ends_s("-----BEGIN CERTIFICATE-----\n*\n").is_empty());
    }
}
