//! The cloud credentials of a running node. They are part of its configuration, so that a reload can
//! compare and replace those that come from the environment.

use std::collections::BTreeMap;

use super::stores::{STORE_KEYS, Store};
use crate::{Config, Env, ObjectStoreConfig, Secret, expand};

pub const GOOGLE_KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const AWS: [&str; 3] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
];
const AZURE: [&str; 7] = [
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_STORAGE_CONNECTION_STRING",
    "AZURE_CLIENT_ID",
    "AZURE_CLIENT_SECRET",
    "AZURE_TENANT_ID",
];

/// The credentials of one store. The default, which commands use, leaves everything to the process's environment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Credentials {
    /// `s3.access_key_id` and `s3.secret_access_key`.
    keys: [Option<Secret>; 2],
    pub variables: BTreeMap<&'static str, Option<Secret>>,
    /// The content of [`GOOGLE_KEY_FILE`].
    key_file: Option<Secret>,
}

fn secret(env: &Env, name: &str) -> Option<Secret> {
    let value = env.get(name)?.ok().filter(|value| !value.is_empty());
    value.map(Secret::from)
}

impl Credentials {
    fn read(store: Store<'_>, env: &Env) -> Credentials {
        let mut found = Credentials::default();
        let names: &[&'static str] = match store {
            Store::Directory(_) => &[],
            Store::S3(settings, _) => match settings.keys {
                Some((id, secret)) => {
                    found.keys = [Some(id.into()), Some(secret.into())];
                    &[]
                }
                None => &AWS,
            },
            Store::Gcs { .. } => {
                found.key_file = secret(env, GOOGLE_KEY_FILE).and_then(|path| {
                    let path = std::path::absolute(path.expose_str()).ok()?;
                    Some(Secret::new(expand::file(path.to_str()?).ok()?.into()))
                });
                &[GOOGLE_KEY, GOOGLE_KEY_FILE]
            }
            Store::Azure { .. } => &AZURE,
        };
        found.variables = names.iter().map(|own| (*own, secret(env, own))).collect();
        found
    }

    /// The value of a variable for the store's client.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let Some(value) = self.variables.get(name) else {
            return std::env::var(name).ok().filter(|value| !value.is_empty());
        };
        // A new client must not read the file, which may have a key that was not tried.
        let is_key =
            |file: &&Secret| name == GOOGLE_KEY && file.expose_str().contains("\"private_key\"");
        let value = value.as_ref().or(self.key_file.as_ref().filter(is_key))?;
        Some(value.expose_str().into())
    }
}

impl Config {
    /// Records the credentials of the stores and of the sinks that use the node's AWS keys. Blocking.
    pub fn read_credentials(&mut self, env: &Env) {
        let edited = env.for_secrets();
        let stores = STORE_KEYS.map(|key| Some((key, Credentials::read(self.store(key)?, edited))));
        self.runtime.credentials = stores.into_iter().flatten().collect();
        self.runtime.expiries = self.find_expiries();
        // Without keys, a sink searches the process's environment, so removing them needs a restart.
        self.runtime.aws_keys = [edited, env].into_iter().find_map(|env| {
            let [id, key, token] = AWS.map(|name| secret(env, name));
            Some([id?, key?, token.unwrap_or_else(|| "".into())])
        });
    }

    pub fn credentials(&self, key: &str) -> Credentials {
        let found = self.runtime.credentials.get(key);
        found.cloned().unwrap_or_default()
    }

    pub fn set_credentials(&mut self, key: &'static str, credentials: Credentials) {
        let store = match key {
            "backup.store" => &mut self.backup.store,
            "backup.secondary" => &mut self.backup.secondary,
            _ => &mut self.archive.store,
        };
        if let Some(ObjectStoreConfig::S3 {
            access_key_id,
            secret_access_key,
            ..
        }) = store
        {
            [*access_key_id, *secret_access_key] = credentials.keys.clone();
        }
        self.runtime.credentials.insert(key, credentials);
        self.runtime.expiries = self.find_expiries();
    }

    /// Whether the clients of `other`'s backup stores can stay in use.
    pub fn has_backup_stores_of(&self, other: &Config) -> bool {
        let is_same = |key| self.credentials(key) == other.credentials(key);
        self.backup == other.backup && is_same("backup.store") && is_same("backup.secondary")
    }
}
