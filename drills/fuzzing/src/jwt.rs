//! JSON Web Tokens and key sets.
//!
//! The stored tokens were signed with keys that no longer exist and that are not in the stored key set,
//! so no input may be stored as a hook.

use ankusa_config::{Config, Env, load_bytes};
use ankusa_cores::ingest::Screening;

use crate::screening;

const KEYS_URL: &str = "https://issuer.invalid/keys";
const KEY_SET: &[u8] = include_bytes!("../corpus/key_set/three_types");
const RS256: &[u8] = include_bytes!("../corpus/jwt/rs256");
const ES256: &[u8] = include_bytes!("../corpus/jwt/es256");

thread_local! {
    static CONFIG: Config = {
        let verify = format!("type: jwt, jwks_url: '{KEYS_URL}', algorithms: [RS256, ES256, EdDSA], issuer: i, audience: a");
        let file = format!("sources: {{ s: {{ verify: {{ {verify} }}, sinks: [{{ type: log }}] }} }}");
        load_bytes(file.as_bytes(), "f".as_ref(), &Env::default()).expect("a valid source").config
    };
}

/// The input is a token.
pub fn check(input: &[u8]) {
    let screening = screen(input, KEY_SET);
    assert!(
        matches!(screening, None | Some(Screening::Reject(_))),
        "a token without a valid signature was not refused"
    );
}

/// The input is what the issuer returns as its key set.
pub fn check_key_set(input: &[u8]) {
    for token in [RS256, ES256] {
        let screening = screen(token, input);
        assert!(
            matches!(
                screening,
                Some(Screening::Reject(_) | Screening::Unavailable)
            ),
            "a token without a valid signature was not refused"
        );
    }
}

fn screen(token: &[u8], key_set: &[u8]) -> Option<Screening> {
    let start = b"POST /webhooks/s HTTP/1.1\r\nhost: h\r\nauthorization: Bearer ";
    let (head, key_set) = ([start, token, b"\r\n\r\n"].concat(), key_set.to_vec());
    let download = move |url: &str| {
        assert_eq!(url, KEYS_URL);
        key_set.clone()
    };
    let screened = CONFIG.with(|config| screening::screen(config, (&head, &[]), download));
    screened.map(|(_, screening)| screening)
}

#[test]
fn the_stored_tokens_are_refused_only_for_their_signature() {
    use ankusa_cores::ingest::Reason;

    for token in [RS256, ES256, include_bytes!("../corpus/jwt/eddsa")] {
        let screening = screen(token, KEY_SET);
        assert!(matches!(
            screening,
            Some(Screening::Reject(Reason::NoMatch))
        ));
    }
}
