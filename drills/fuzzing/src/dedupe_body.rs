//! Dedupe keys in form and gzip bodies.
//!
//! Input: a request body. Compressing a body must not change its key, the form scan must agree
//! with a full parser, and a corrupt gzip stream must not cause a panic.

use std::io::Write;

use ankusa_config::DedupeKeyFrom;
use ankusa_routing::dedupe::{DedupeKey, KeyPlan};
use ankusa_syntax::Lookup;
use flate2::Compression;
use flate2::write::GzEncoder;

/// Panics if one of the properties does not hold for `body`.
pub fn check(body: &[u8]) {
    let keys = keys_of(body);
    if body.starts_with(b"\x1f\x8b") || body.len() >= 1 << 20 {
        return;
    }
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(body).expect("writes to memory");
    assert_eq!(keys_of(&gzip.finish().expect("writes to memory")), keys);

    let field = form_urlencoded::parse(body).find(|(name, _)| name == "id");
    let value = field.map(|(_, value)| value).unwrap_or_default();
    // The full parser replaces invalid UTF-8, and reads JSON and XML as forms too.
    if body.first().is_some_and(u8::is_ascii_alphabetic) && !value.contains('\u{fffd}') {
        assert_eq!(keys[0], DedupeKey::of_bytes(value.as_bytes()));
    }
}

/// The field `id` of the body, read as a form and as JSON.
fn keys_of(body: &[u8]) -> [Option<DedupeKey>; 2] {
    [DedupeKeyFrom::Form("id".into()), DedupeKeyFrom::Stripe].map(|from| {
        let plan = KeyPlan::build(&from).expect("a valid plan");
        plan.run(|_| Lookup::Absent, body)
    })
}
