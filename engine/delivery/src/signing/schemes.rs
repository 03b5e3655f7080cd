//! The HMAC schemes with which a source's provider signs, and the fields that they use. Pure.

use std::collections::BTreeSet;

use ankusa_config::scheme::{Proof, Scheme, SchemeKeys};
use ankusa_config::signatures::hmac_scheme;
use ankusa_config::{HmacHash, SignatureParse, SignatureScheme, SignedPart, VerifyConfig};
use ankusa_syntax::template::{Field, Part};

use super::dialect;

/// The headers of Standard Webhooks, each with its older name. Libraries read one or the other.
pub(super) const TWINS: [[&str; 2]; 3] = [
    ["webhook-id", "svix-id"],
    ["webhook-timestamp", "svix-timestamp"],
    ["webhook-signature", "svix-signature"],
];

/// Derived once from a source's settings.
pub struct Schemes {
    pub(super) verified: Scheme,
    pub(super) companions: Vec<(&'static dialect::Companion, Scheme)>,
}

impl Schemes {
    /// `None` if the source verifies no HMAC.
    pub fn of(verify: &VerifyConfig) -> Option<Schemes> {
        let verified = scheme_of(verify)?;
        let with_scheme = |companion: &'static dialect::Companion| {
            let scheme = Scheme {
                hashes: companion.hashes,
                signature_from: vec![Field::Header(companion.header.into())],
                sig_prefix: companion.prefix.into(),
                ..verified.clone()
            };
            (companion, scheme)
        };
        Some(Schemes {
            companions: companions(&verified).map(with_scheme).collect(),
            verified,
        })
    }
}

/// The HMAC scheme that the source verifies.
fn scheme_of(verify: &VerifyConfig) -> Option<Scheme> {
    match verify {
        VerifyConfig::Custom(custom) => custom
            .schemes()
            .iter()
            .find(|scheme| scheme.keys == SchemeKeys::Secrets)
            .cloned(),
        _ => hmac_scheme(verify).map(|(scheme, hash)| generalize(scheme, hash)),
    }
}

fn companions(scheme: &Scheme) -> impl Iterator<Item = &'static dialect::Companion> {
    (dialect::COMPANIONS.iter()).filter(|companion| is_in(scheme, companion.of))
}

pub(super) fn is_in(scheme: &Scheme, header: &str) -> bool {
    matches!(&scheme.signature_from[..], [Field::Header(name)] if name == header)
}

pub(super) fn has_twins(scheme: &Scheme) -> bool {
    is_in(scheme, "webhook-signature")
        && matches!(scheme.parse, SignatureParse::SpaceVersions { .. })
}

/// The fields that hold a signature or are covered by it.
pub(crate) fn fields(verify: &VerifyConfig) -> Vec<Field> {
    let mut fields = Vec::new();
    if let Some(scheme) = scheme_of(verify) {
        let mut others = Vec::from_iter(companions(&scheme).map(|companion| companion.header));
        others.extend(scheme.header_list());
        if is_in(&scheme, dialect::HUBSPOT_V3) {
            others.extend([dialect::HUBSPOT_OLD, dialect::HUBSPOT_OLD_VERSION]);
        } else if is_in(&scheme, dialect::LINEAR) {
            others.push(dialect::LINEAR_TIME);
        }
        fields.extend(others.into_iter().map(|name| Field::Header(name.into())));
        let twins = TWINS.iter().filter(|_| has_twins(&scheme));
        fields.extend(twins.map(|names| Field::Header(names[1].into())));
        fields.extend(
            scheme
                .signature_from
                .into_iter()
                .chain(scheme.timestamp_from),
        );
        fields.extend(scheme.signed.into_iter().filter_map(|part| match part {
            Part::Field(field) | Part::Lower(field) => Some(field),
            _ => None,
        }));
    }
    fields
}

/// Every header that signing reads or sets.
pub fn header_names(verify: &VerifyConfig) -> Vec<String> {
    let names = fields(verify).into_iter().filter_map(|field| match field {
        Field::Header(name) => Some(name),
        _ => None,
    });
    let names = names
        .chain(verify.signature_headers())
        .chain(verify.token_header().map(String::from));
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// The header that lists further signed headers.
pub(crate) fn header_list(verify: &VerifyConfig) -> Option<String> {
    scheme_of(verify)?.header_list().map(String::from)
}

/// Whether the source's verification reads form fields.
pub fn expects_form(verify: &VerifyConfig) -> bool {
    let VerifyConfig::Custom(custom) = verify else {
        return false;
    };
    let reads_form = |scheme: &Scheme| {
        scheme.signed.iter().any(|part| {
            matches!(
                part,
                Part::Form | Part::Field(Field::Form(_)) | Part::Lower(Field::Form(_))
            )
        }) || matches!(scheme.timestamp_from, Some(Field::Form(_)))
    };
    matches!(custom.proof, Proof::Token(Field::Form(_))) || custom.schemes().iter().any(reads_form)
}

/// Converts a header-only scheme to the general form.
fn generalize(scheme: SignatureScheme, hash: HmacHash) -> Scheme {
    let signed = scheme.signed.into_iter().map(|part| match part {
        SignedPart::Literal(text) => Part::Literal(text),
        SignedPart::Body => Part::Body,
        SignedPart::Header(name) => Part::Field(Field::Header(name)),
        SignedPart::Timestamp => Part::Timestamp,
    });
    Scheme {
        keys: SchemeKeys::Secrets,
        hashes: match hash {
            HmacHash::Sha1 => &[HmacHash::Sha1],
            HmacHash::Sha256 => &[HmacHash::Sha256],
            HmacHash::Sha512 => &[HmacHash::Sha512],
        },
        signature_from: vec![Field::Header(scheme.signature_header)],
        parse: scheme.parse,
        is_positional: false,
        is_url_safe: false,
        sig_prefix: scheme.sig_prefix,
        encoding: scheme.encoding,
        signed: signed.collect(),
        timestamp_from: scheme.timestamp_header.map(Field::Header),
        timestamp_key: None,
        seconds_only: true,
        tolerance_s: scheme.tolerance_seconds,
        audience: Vec::new(),
        audience_from: None,
        body_hash_from: None,
    }
}
