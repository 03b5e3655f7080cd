//! Reads the SASL OAUTHBEARER token, finds its expiry and gives it to a client.
//!
//! The token is read each time a client needs it and is never cached, because another program may
//! replace the token file at any time. It appears in no error or log message. Reading it blocks, so
//! this runs at boot and on background threads, never on a core.
#![expect(unsafe_code, reason = "a token is set through the library's raw calls")]

use std::ffi::{CStr, CString, c_char};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rdkafka::bindings as sys;
use rdkafka::client::{Client, ClientContext};

use super::settings::{KafkaSettings, Sasl, SaslMechanism};

/// The assumed lifetime of a token that has no expiry.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);
/// The principal name if none is configured.
const PRINCIPAL: &str = "ankusa";

struct Token {
    text: String,
    principal: String,
    ends_ms: i64,
}

impl Token {
    fn read(sasl: &Sasl) -> Result<Token, String> {
        let text = match &sasl.token_file {
            Some(file) => std::fs::read_to_string(file)
                .map_err(|error| format!("the token file {}: {error}", file.display()))?,
            None => sasl.password.clone(),
        };
        let text = text.trim().to_owned();
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let default_end = now.unwrap_or_default() + DEFAULT_LIFETIME;
        Ok(Token {
            ends_ms: ends_s(&text)
                .map_or(default_end.as_millis() as i64, |s| s.saturating_mul(1_000)),
            principal: match sasl.username.as_str() {
                "" => PRINCIPAL.to_owned(),
                name => name.to_owned(),
            },
            text,
        })
    }
}

/// The `exp` claim of a JSON Web Token, in Unix seconds.
fn ends_s(token: &str) -> Option<i64> {
    // Some issuers pad the claims or use the standard alphabet.
    let claims = token.split('.').nth(1)?.trim_end_matches('=');
    let claims = claims.replace('+', "-").replace('/', "_");
    let claims = BASE64_URL_SAFE_NO_PAD.decode(claims).ok()?;
    let claims = String::from_utf8(claims).ok()?;
    let after = claims.split("\"exp\"").nth(1)?;
    let number = after.trim_start().strip_prefix(':')?.trim_start();
    let digits = number.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

fn bearer(settings: &KafkaSettings) -> Option<&Sasl> {
    let sasl = settings.sasl.as_ref();
    sasl.filter(|sasl| sasl.mechanism == SaslMechanism::Oauthbearer)
}

/// Whether the settings use OAUTHBEARER.
pub(super) fn is_used(settings: &KafkaSettings) -> bool {
    bearer(settings).is_some()
}

/// Gives a client the current token. Does nothing for other mechanisms. After a failure the client
/// also reports the error as an event, and requests a token again.
///
/// # Safety
/// `rk` must point to a live client.
pub(super) unsafe fn give(
    rk: *mut sys::rd_kafka_t,
    settings: &KafkaSettings,
) -> Result<(), String> {
    let Some(sasl) = bearer(settings) else {
        return Ok(());
    };
    let refused = match Token::read(sasl) {
        // SAFETY: the caller guarantees that `rk` is live.
        Ok(token) => unsafe { set(rk, &token, &settings.sasl_extensions) },
        Err(why) => Err(why),
    };
    if let Err(why) = &refused
        && let Ok(text) = CString::new(why.as_str())
    {
        // SAFETY: the caller guarantees that `rk` is live, and the library copies the text.
        unsafe { sys::rd_kafka_oauthbearer_set_token_failure(rk, text.as_ptr()) };
    }
    refused
}

/// Sets the client's token and SASL extensions.
///
/// # Safety
/// `rk` must point to a live client.
unsafe fn set(
    rk: *mut sys::rd_kafka_t,
    token: &Token,
    extensions: &[(String, String)],
) -> Result<(), String> {
    let c = |text: &str| {
        CString::new(text).map_err(|_| "the token or an extension contains a zero byte".to_owned())
    };
    let (text, principal) = (c(&token.text)?, c(&token.principal)?);
    let extensions = extensions
        .iter()
        .flat_map(|(name, value)| [c(name), c(value)]);
    let extensions = extensions.collect::<Result<Vec<_>, _>>()?;
    let mut pointers: Vec<_> = extensions.iter().map(|text| text.as_ptr()).collect();
    let mut error = [0 as c_char; 512];
    // SAFETY: every pointer outlives the call, which copies what it keeps. The library terminates
    // the error text with a zero byte.
    unsafe {
        let code = sys::rd_kafka_oauthbearer_set_token(
            rk,
            text.as_ptr(),
            token.ends_ms,
            principal.as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            error.as_mut_ptr(),
            error.len(),
        );
        match code as i32 {
            0 => Ok(()),
            _ => Err(CStr::from_ptr(error.as_ptr())
                .to_string_lossy()
                .into_owned()),
        }
    }
}

/// Gives a client the current token. The caller repeats this periodically, because the refresh
/// callback of the `rdkafka` crate cannot send extensions. A failure surfaces as a client error.
pub(super) fn give_to_client(client: &Client<impl ClientContext>, settings: &KafkaSettings) {
    // SAFETY: the native handle lives as long as `client`.
    let _ = unsafe { give(client.native_ptr(), settings) };
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::{Sasl, SaslMechanism, Token, ends_s};

    /// An unsigned token with the claims `{"sub":"ankusa","exp": 2000000000}`.
    const JWT: &str = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbmt1c2EiLCJleHAiOiAyMDAwMDAwMDAwfQ.";

    #[test]
    fn end_of_a_token_is_what_it_says_and_else_some_minutes_away() {
        let mut sasl = Sasl {
            mechanism: SaslMechanism::Oauthbearer,
            username: String::new(),
            password: format!("{JWT}\n"),
            token_file: None,
        };
        let token = Token::read(&sasl).unwrap();
        assert_eq!(
            (token.ends_ms, token.text.as_str()),
            (2_000_000_000_000, JWT)
        );
        assert_eq!(token.principal, "ankusa");
        sasl.password = "opaque".to_owned();
        assert!(Token::read(&sasl).unwrap().ends_ms > 0);
        assert_eq!(ends_s("a.b.c"), None);
        sasl.token_file = Some("/does/not/exist".into());
        assert!(
            Token::read(&sasl)
                .err()
                .unwrap()
                .contains("/does/not/exist")
        );
    }
}
