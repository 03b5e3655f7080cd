//! Finds the credentials that state their own expiry: Azure's SAS tokens, and JWTs. Pure.

use std::collections::BTreeSet;

use base64::prelude::*;
use jiff::Timestamp;

use super::key::Data;
use super::{Config, Secret};

const WARNING_MS: u64 = 14 * 86_400_000;
const NAMES_MAX: usize = 5;

fn of_sas(word: &str) -> Option<Timestamp> {
    let query = word.trim_start_matches("SharedAccessSignature=");
    let field = |name| form_urlencoded::parse(query.as_bytes()).find(|(own, _)| own == name);
    let (_, end) = field("sig").and(field("se"))?;
    // Event Hubs and Service Bus write seconds. Storage writes a time or a date.
    match end.parse() {
        Ok(seconds) => Timestamp::from_second(seconds).ok(),
        Err(_) => end.parse().or(format!("{end}T00:00Z").parse()).ok(),
    }
}

fn of_jwt(word: &str) -> Option<Timestamp> {
    let claims = word.strip_prefix("eyJ")?.split('.').nth(1)?;
    let claims = BASE64_URL_SAFE_NO_PAD.decode(claims).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    Timestamp::from_second(claims["exp"].as_i64().filter(|end| *end > 0)?).ok()
}

fn expiry(secret: &Secret) -> Option<Timestamp> {
    let mut words = secret.expose_str().split([' ', '\n', ';', '?']);
    words.find_map(|word| of_jwt(word).or_else(|| of_sas(word)))
}

impl Config {
    /// Covers what the node presents to stores, the intake log and the file's sinks.
    pub(super) fn find_expiries(&self) -> BTreeSet<(Timestamp, String)> {
        let entries = self.effective.iter();
        let presented =
            entries.filter(|e| e.path.starts_with("intake.") || e.path.contains(".sinks["));
        let of_keys = presented.filter_map(|entry| {
            let end = match entry.data.as_ref()? {
                Data::Secrets(secrets) => secrets.iter().filter_map(expiry).min()?,
                Data::Pairs(pairs) => pairs.iter().filter_map(|(_, own)| expiry(own)).min()?,
                _ => return None,
            };
            Some((end, entry.path.clone()))
        });
        let stores = self.runtime.credentials.values();
        let variables = stores.flat_map(|store| &store.variables);
        let of_stores = variables
            .filter_map(|(name, value)| Some((expiry(value.as_ref()?)?, name.to_string())));
        of_keys.chain(of_stores).collect()
    }

    /// Names the credentials that have expired or expire within two weeks, the earliest first.
    pub fn expiry_warning(&self, now_ms: u64) -> Option<String> {
        let expiries = self.runtime.expiries.iter();
        let due =
            expiries.take_while(|(end, _)| end.as_millisecond() < (now_ms + WARNING_MS) as i64);
        let lines = due
            .take(NAMES_MAX)
            .map(|(end, name)| format!("The credential in {name} is valid only until {end}."));
        Some(Vec::from_iter(lines).join(" ")).filter(|text| !text.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Env;
    use crate::testing::for_test;

    #[test]
    fn a_token_is_announced_two_weeks_before_it_expires() {
        let jwt = BASE64_URL_SAFE_NO_PAD.encode(r#"{"exp":1893456000}"#);
        let due_ms = 1_893_456_000_000 - WARNING_MS;
        let mut config = for_test("archive: { store: { type: azure, url: 'az://hooks' } }");
        for token in [
            "?sv=1&se=2030-01-01T00%3A00%3A00Z&sig=a",
            "BlobEndpoint=b;SharedAccessSignature=se=2030-01-01&sig=a",
            "SharedAccessSignature sr=b&sig=a&se=1893456000",
            &format!("Bearer eyJh.{jwt}.a"),
        ] {
            config.read_credentials(&Env::of(&[("AZURE_STORAGE_SAS_TOKEN", token)]));
            assert_eq!(config.expiry_warning(due_ms), None);
            assert!(config.expiry_warning(due_ms + 1).is_some(), "{token}");
        }
    }
}
