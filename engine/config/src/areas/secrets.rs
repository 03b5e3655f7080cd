//! `secrets.*`: the keys that encrypt managed sources in the store.

use super::scheme::forbid;
use crate::Secret;
use crate::key::Key;
use crate::values::Reader;

const KEY_BYTES_MIN: usize = 32;

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::secrets("secrets.kek", "[Encrypts managed sources](../guides/tenants.md#encrypted-sources) in the store and its backups, in place of `backup.signing_key`. A random string of at least 32 characters. In a list, the first key encrypts and all decrypt."),
    Key::boolean("secrets.encrypt", "If false, `secrets.kek` and `backup.signing_key` only decrypt, and the node stores its sources unencrypted again.").or("true"),
    Key::boolean("secrets.skip_unreadable", "Starts the node without the sources whose [key is lost](../guides/tenants.md#a-lost-key).").or("false"),
];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecretsConfig {
    pub keys: Vec<Secret>,
    pub encrypts: bool,
    pub skips_unreadable: bool,
}

impl SecretsConfig {
    pub fn read(r: &Reader<'_>) -> SecretsConfig {
        let keys = r.secrets("kek");
        let why = "needs at least 32 characters; generate it with `openssl rand -base64 32`";
        forbid(
            r,
            "kek",
            keys.iter().any(|key| key.len() < KEY_BYTES_MIN),
            why,
        );
        SecretsConfig {
            keys,
            encrypts: r.boolean("encrypt"),
            skips_unreadable: r.boolean("skip_unreadable"),
        }
    }
}
