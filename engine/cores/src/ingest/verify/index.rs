//! Finds whether a request has the token or password of any source, at a cost that does not grow with their number.
//!
//! This is asked only about a request to an unknown path: a known credential shows that it is a misdirected hook. The
//! index never authorizes a request. Each core builds its own when it first needs one.

use std::collections::HashSet;

use ankusa_config::VerifyConfig;
use ankusa_config::scheme::Proof;
use ankusa_net::server::Head;
use ankusa_syntax::template::Field;

use super::check::{credentials, sha256};
use super::encoding::decode_base64;
use crate::ingest::fields::{parameter, replace};

/// Where a request has a credential, in its headers or its query.
#[derive(PartialEq)]
enum Place {
    Header { name: String, scheme: String },
    Basic,
    Query(String),
}

/// The SHA-256 of each credential, by its place. Only hashes are compared, so the time of a lookup reveals nothing
/// about a credential.
#[derive(Default)]
pub(in crate::ingest) struct CredentialIndex(Vec<(Place, HashSet<Vec<u8>>)>);

fn hash(credential: &[u8]) -> Vec<u8> {
    sha256(&[credential]).as_ref().into()
}

impl Place {
    fn values_in(&self, head: &Head<'_>) -> Option<Vec<Vec<u8>>> {
        Some(match self {
            Place::Header { name, scheme } => {
                vec![
                    credentials(head.header(name)?, scheme.as_bytes())
                        .ok()?
                        .into(),
                ]
            }
            Place::Basic => {
                let encoded = credentials(head.header("authorization")?, b"basic").ok()?;
                vec![decode_base64(encoded)?]
            }
            Place::Query(name) => {
                let value = parameter(head.target(), name)?;
                // An unescaped `+` of a base64 token was decoded as a space.
                vec![replace(&value, b' ', b'+'), value]
            }
        })
    }
}

impl CredentialIndex {
    pub(in crate::ingest) fn add(&mut self, verify: &VerifyConfig) {
        let header = |name: &str, scheme: &str| Place::Header {
            name: name.to_ascii_lowercase(),
            scheme: scheme.into(),
        };
        let (place, prefix, secrets) = match verify {
            VerifyConfig::Bearer {
                secrets,
                header: name,
                scheme,
            } => (header(name, scheme), String::new(), secrets),
            VerifyConfig::Basic {
                username,
                passwords,
            } => (Place::Basic, format!("{username}:"), passwords),
            VerifyConfig::Custom(custom) => match &custom.proof {
                Proof::Token(Field::Header(name)) => {
                    (header(name, ""), String::new(), &custom.secrets)
                }
                Proof::Token(Field::Query(name)) => {
                    (Place::Query(name.clone()), String::new(), &custom.secrets)
                }
                _ => return,
            },
            _ => return,
        };
        let hashes = secrets
            .iter()
            .map(|secret| hash(&[prefix.as_bytes(), secret.expose()].concat()));
        match self.0.iter_mut().find(|(own, _)| *own == place) {
            Some((_, known)) => known.extend(hashes),
            None => self.0.push((place, hashes.collect())),
        }
    }

    pub(in crate::ingest) fn has_credential_in(&self, head: &Head<'_>) -> bool {
        self.0.iter().any(|(place, known)| {
            let values = place.values_in(head).unwrap_or_default();
            values.iter().any(|value| known.contains(&hash(value)))
        })
    }
}
