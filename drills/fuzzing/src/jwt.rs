//! JSON Web Tokens and key sets.
//!
//! The stored tokens were signed with keys that no longer exist and that are not in the stored key set,
//! so no input may be stored as a hook.

use ankusa_engine::config::{Config, Env, load_bytes};
use ankusa_engine::ingest::{Route, Screening, SourceTable};
use ankusa_net::server::Request;
use futures_lite::future::block_on;

const NOW_S: u64 = 1_800_000_000;
const KEYS_URL: &str = "https://issuer.invalid/keys";

thread_local! {
    static CONFIG: Config = {
        let verify = format!("type: jwt, jwks_url: '{KEYS_URL}', algorithms: [RS256, ES256, EdDSA], issuer: i, audience: a");
        let file = format!("sources: {{ s: {{ verify: {{ {verify} }}, sinks: [{{ type: log }}] }} }}");
        load_bytes(file.as_bytes(), "f".as_ref(), &Env::default()).expect("a valid source").config
    };
}

/// The input is a token.
pub fn check(input: &[u8]) {
    screen(input, include_bytes!("../corpus/key_set/three_types"));
}

/// The input is what the issuer returns as its key set.
pub fn check_key_set(input: &[u8]) {
    screen(include_bytes!("../corpus/jwt/rs256"), input);
    screen(include_bytes!("../corpus/jwt/es256"), input);
}

fn screen(token: &[u8], key_set: &[u8]) -> Option<()> {
    let start = b"POST /webhooks/s HTTP/1.1\r\nhost: h\r\nauthorization: Bearer ";
    let head = [start, token, b"\r\n\r\n"].concat();
    let request = Request::of(head.into(), Vec::new().into(), ([127, 0, 0, 1], 1).into())?;
    let table =
        CONFIG.with(|config| SourceTable::build(config, |_, _, _| Ok(ankusa_wal::SinkNo(0))));
    let (table, key_set) = (table.expect("a valid source"), key_set.to_vec());
    table.set_fetch(Box::new(move |url| {
        assert_eq!(url, KEYS_URL);
        Box::pin(std::future::ready(Ok(key_set.clone().into())))
    }));
    let Route::Source(source) = table.route(b"/webhooks/s") else {
        panic!("the source has no route");
    };
    let screening = block_on(source.screen(&request, NOW_S, None));
    assert!(
        matches!(screening, Screening::Reject(_) | Screening::Unavailable),
        "a token without a valid signature was not refused"
    );
    Some(())
}
