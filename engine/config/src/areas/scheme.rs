//! Signature schemes that `sources.<name>.verify` describes key by key.
//!
//! A scheme that reads only headers and the raw body becomes [`VerifyConfig::Hmac`] or
//! [`VerifyConfig::Ed25519`], whose verifier parses nothing. Every other one becomes
//! [`VerifyConfig::Custom`]. Runs at boot, on reload and offline.

mod rules;

use ankusa_syntax::template::{self, Field, Part};
use ankusa_syntax::{JsonPath, PublicKey};

use super::jwt::JwtConfig;
use super::verify::{
    HmacHash, SignatureEncoding, SignatureParse, SignatureScheme, SignedPart, VerifyConfig,
    decode_whsec,
};
use crate::Secret;
use crate::problem::Fault;
use crate::text::{self, Rule, rule};
use crate::values::Reader;

/// Verification that reads the URL or fields of the body, or that uses ECDSA, RSA or a JWT.
#[derive(Clone, Debug, PartialEq)]
pub struct CustomVerify {
    /// The value of `verify.type`.
    pub kind: &'static str,
    /// Tokens or decoded HMAC keys.
    pub secrets: Vec<Secret>,
    /// A JSON array whose elements must each verify. JSON fields are then relative to an element.
    pub for_each: Option<JsonPath>,
    pub proof: Proof,
}

/// What a request must contain to verify.
#[derive(Clone, Debug, PartialEq)]
pub enum Proof {
    /// One of the secrets, in this field.
    Token(Field),
    /// A valid signature under any of these schemes.
    Signature(Vec<Scheme>),
    /// A valid JSON Web Token.
    Jwt(Box<JwtConfig>),
}

/// Where a signature is, what it covers and which keys check it.
#[derive(Clone, Debug, PartialEq)]
pub struct Scheme {
    pub keys: SchemeKeys,
    pub hashes: &'static [HmacHash],
    pub signature_from: Vec<Field>,
    pub parse: SignatureParse,
    /// `parse: positional`: the timestamp and then signatures, separated by commas.
    pub is_positional: bool,
    pub sig_prefix: String,
    pub encoding: SignatureEncoding,
    /// `encoding: base64url`. It affects only signing.
    pub is_url_safe: bool,
    pub signed: Vec<Part>,
    /// `None` with a tolerance: the timestamp is a pair next to the signature.
    pub timestamp_from: Option<Field>,
    pub timestamp_key: Option<String>,
    pub seconds_only: bool,
    /// `None`: the scheme has no timestamp.
    pub tolerance_s: Option<u64>,
    pub audience: Vec<String>,
    pub audience_from: Option<Field>,
    pub body_hash_from: Option<Field>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SchemeKeys {
    /// HMAC with [`CustomVerify::secrets`].
    Secrets,
    Public(Vec<PublicKey>),
    /// The RSA certificate at the URL in `from`, which must be in one of the directories `urls`.
    Certificate {
        from: Field,
        urls: Vec<String>,
    },
}

/// Matches the name of an AWS region in an entry of `certificate_urls`.
pub const AWS_REGION: &str = "{aws_region}";

pub(super) static REQUEST_FIELD: Rule = rule(
    "a request field (header:NAME, query:NAME, form:NAME or json:PATH)",
    "",
    |text| Field::parse(text).map(drop).ok_or(""),
);

pub(super) static SIGNED: Rule = rule("a template such as {ts}.{body}", "", |text| {
    let parts = template::parse(text)?;
    if parts.iter().any(|part| matches!(part, Part::Hmac(_))) {
        Err("{hmac:...} is only for handshake responses")
    } else if parts
        .iter()
        .any(|part| matches!(part, Part::Literal(text) if text.contains('{')))
    {
        Err("a { does not start a placeholder")
    } else if !parts.iter().any(|part| {
        part.reads_body()
            || matches!(
                part,
                Part::Field(Field::Query(_)) | Part::Lower(Field::Query(_))
            )
    }) {
        Err("without {body} the signature would not cover the body")
    } else {
        Ok(())
    }
});

pub(super) static PUBLIC_KEY: Rule = rule(
    "a public key (Ed25519 in hex or base64; P-256 or RSA of at least 2048 bits in PEM or base64)",
    "",
    |text| PublicKey::parse(text).map(drop).ok_or(""),
);

pub(super) static CERTIFICATE_URL: Rule = rule("a URL that ends in /", "", |url| {
    text::parse_url(&url.replacen(AWS_REGION, "us-east-1", 1))?;
    (url.ends_with('/') && !url.contains('?'))
        .then_some(())
        .ok_or("")
});

impl CustomVerify {
    pub fn schemes(&self) -> &[Scheme] {
        match &self.proof {
            Proof::Token(_) | Proof::Jwt(_) => &[],
            Proof::Signature(schemes) => schemes,
        }
    }

    /// The directories from which certificates may be downloaded.
    pub fn certificate_urls(&self) -> &[String] {
        match self.schemes().first().map(|scheme| &scheme.keys) {
            Some(SchemeKeys::Certificate { urls, .. }) => urls,
            _ => &[],
        }
    }

    /// Whether a signature covers nothing of the body.
    pub(crate) fn ignores_body(&self) -> bool {
        self.schemes().iter().any(|scheme| {
            scheme.body_hash_from.is_none() && !scheme.signed.iter().any(Part::reads_body)
        })
    }

    /// Whether verification parses the body, which limits its size.
    pub fn parses_body(&self) -> bool {
        match &self.proof {
            Proof::Token(from) => from.is_in_body(),
            Proof::Jwt(_) => false,
            Proof::Signature(schemes) => schemes.iter().any(Scheme::parses_body),
        }
    }

    /// Whether it parses the body as JSON. Otherwise it parses at most a form.
    pub fn parses_json(&self) -> bool {
        let has_lines = |scheme: &Scheme| {
            scheme
                .signed
                .iter()
                .any(|part| matches!(part, Part::JsonLines(_)))
        };
        self.parses_body()
            && (self.for_each.is_some()
                || self.schemes().iter().any(has_lines)
                || self.fields().any(|field| matches!(field, Field::Json(_))))
    }

    /// Whether it reads a field of a form by its name.
    pub fn names_form_field(&self) -> bool {
        self.fields().any(|field| matches!(field, Field::Form(_)))
    }

    fn fields(&self) -> impl Iterator<Item = &Field> {
        let token = match &self.proof {
            Proof::Token(from) => Some(from),
            _ => None,
        };
        let of_schemes = (self.schemes().iter())
            .flat_map(|scheme| scheme.parsed_fields().chain(&scheme.timestamp_from));
        token.into_iter().chain(of_schemes)
    }
}

/// Reads a `bearer` section.
pub(super) fn read_bearer(r: &Reader<'_>) -> VerifyConfig {
    let (secrets, from) = (r.secrets("secret"), field(r, "from"));
    let is_json = matches!(from, Some(Field::Json(_)));
    forbid(
        r,
        "for_each",
        r.has("for_each") && !is_json,
        "needs a json: field in from",
    );
    let Some(from) = from else {
        let (header, scheme) = (
            r.text_or("header", || "authorization".into())
                .to_ascii_lowercase(),
            r.text_or("scheme", || "Bearer".into()),
        );
        return VerifyConfig::Bearer {
            secrets,
            header,
            scheme,
        };
    };
    let in_header = matches!(from, Field::Header(_));
    forbid(
        r,
        "from",
        in_header,
        "cannot be a header; use the keys header and scheme",
    );
    for key in ["header", "scheme"] {
        forbid(r, key, r.has(key), "cannot be combined with from");
    }
    custom(r, "bearer", secrets, Proof::Token(from))
}

/// Reads a `jwt` section.
pub(super) fn read_jwt(r: &Reader<'_>) -> VerifyConfig {
    custom(
        r,
        "jwt",
        r.secrets("secret"),
        Proof::Jwt(Box::new(JwtConfig::read(r))),
    )
}

/// Reads a `standard_webhooks` section. Entries that start with `whpk_` are Ed25519 public keys.
pub(super) fn read_standard_webhooks(r: &Reader<'_>, tolerance_seconds: u64) -> VerifyConfig {
    let is_public = |secret: &Secret| secret.expose().starts_with(b"whpk_");
    let (public, secrets): (Vec<_>, Vec<_>) = r.secrets("secret").into_iter().partition(is_public);
    let secrets = decode_whsec(r, "secret", &secrets);
    if public.is_empty() {
        return VerifyConfig::StandardWebhooks {
            secrets,
            tolerance_seconds,
        };
    }
    let keys = public_keys(
        r,
        "secret",
        "ed25519",
        public.iter().map(Secret::expose_str),
    );
    let mut versions = vec![("v1a,", SchemeKeys::Public(keys))];
    if !secrets.is_empty() {
        versions.push(("v1,", SchemeKeys::Secrets));
    }
    let mut schemes = Vec::new();
    for family in ["webhook", "svix"] {
        let header = |name| Field::Header(format!("{family}-{name}"));
        let dot = || Part::Literal(".".into());
        schemes.extend(versions.iter().map(|(version, keys)| Scheme {
            keys: keys.clone(),
            hashes: &[HmacHash::Sha256],
            signature_from: vec![header("signature")],
            parse: SignatureParse::SpaceVersions {
                version: (*version).into(),
            },
            is_positional: false,
            is_url_safe: false,
            sig_prefix: String::new(),
            encoding: SignatureEncoding::Base64,
            signed: vec![
                Part::Field(header("id")),
                dot(),
                Part::Timestamp,
                dot(),
                Part::Body,
            ],
            timestamp_from: Some(header("timestamp")),
            timestamp_key: None,
            seconds_only: true,
            tolerance_s: Some(tolerance_seconds),
            audience: Vec::new(),
            audience_from: None,
            body_hash_from: None,
        }));
    }
    custom(r, "standard_webhooks", secrets, Proof::Signature(schemes))
}

/// Reads a section of type `hmac`, `ed25519`, `ecdsa` or `rsa`.
pub(super) fn read_signature(r: &Reader<'_>, kind: &'static str) -> VerifyConfig {
    let secrets = decode_secrets(r, &r.text("secret_decode"));
    let scheme = Scheme::read(r, kind);
    // A faulty template reads as the default, for which the rules would report the wrong cause.
    if !r.values.faulty(&format!("{}.signed", r.path)) {
        scheme.check(r);
    }
    match (scheme.header_only(), &scheme.keys, scheme.hashes) {
        (Some(scheme), SchemeKeys::Secrets, &[hash]) => VerifyConfig::Hmac {
            secrets,
            hash,
            scheme,
        },
        (Some(scheme), SchemeKeys::Public(keys), _) if kind == "ed25519" => {
            let public_keys = keys.iter().filter_map(PublicKey::ed25519_bytes).collect();
            VerifyConfig::Ed25519 {
                public_keys,
                scheme,
            }
        }
        _ => custom(r, kind, secrets, Proof::Signature(vec![scheme])),
    }
}

fn custom(r: &Reader<'_>, kind: &'static str, secrets: Vec<Secret>, proof: Proof) -> VerifyConfig {
    let for_each = r
        .text_opt("for_each")
        .and_then(|path| JsonPath::parse(&path).ok());
    VerifyConfig::Custom(CustomVerify {
        kind,
        secrets,
        for_each,
        proof,
    })
}

impl Scheme {
    fn read(r: &Reader<'_>, kind: &str) -> Scheme {
        let header = |key| {
            r.text_opt(key)
                .map(|name| Field::Header(name.to_ascii_lowercase()))
        };
        let listed = r.texts("signature_from").unwrap_or_default();
        let listed = listed.iter().filter_map(|text| Field::parse(text));
        let signed = template::parse(&r.text("signed")).unwrap_or_default();
        let timestamp_from = header("timestamp_header").or(field(r, "timestamp_from"));
        let parse = r.text("parse");
        let has_timestamp = timestamp_from.is_some()
            || parse == "positional"
            || (parse == "csv_pairs" && signed.contains(&Part::Timestamp));
        Scheme {
            keys: read_keys(r, kind),
            hashes: match r.text("hash").as_str() {
                "sha1" => &[HmacHash::Sha1],
                "sha512" => &[HmacHash::Sha512],
                "sha1_or_sha256" => &[HmacHash::Sha256, HmacHash::Sha1],
                _ => &[HmacHash::Sha256],
            },
            signature_from: listed.chain(header("signature_header")).collect(),
            parse: match parse.as_str() {
                "csv_pairs" => SignatureParse::CsvPairs {
                    sig_key: r.text_or("sig_key", || "v1".into()),
                },
                "space_versions" => SignatureParse::SpaceVersions {
                    version: r.text_or("version", || "v1,".into()),
                },
                _ => SignatureParse::Whole,
            },
            is_positional: parse == "positional",
            is_url_safe: r.text("encoding") == "base64url",
            sig_prefix: r.text("sig_prefix"),
            encoding: match r.text("encoding").as_str() {
                "base64" | "base64url" => SignatureEncoding::Base64,
                _ => SignatureEncoding::Hex,
            },
            signed,
            timestamp_from,
            timestamp_key: r.text_opt("timestamp_key"),
            seconds_only: r.text("timestamp_format") == "seconds",
            tolerance_s: has_timestamp.then(|| r.int_or("tolerance_seconds", || 300)),
            audience: r.texts("audience").unwrap_or_default(),
            audience_from: field(r, "audience_from"),
            body_hash_from: field(r, "body_hash_from"),
        }
    }

    /// Whether a change of `field` invalidates the signature.
    pub(super) fn covers(&self, field: &Field) -> bool {
        self.signed.iter().any(|part| match (part, field) {
            (Part::Field(signed), _) => signed == field,
            (_, Field::Query(_)) => part.reads_url(),
            (Part::JsonLines(names), Field::Json(path)) => names
                .iter()
                .any(|name| JsonPath::new(&[name]).is_ok_and(|named| named == *path)),
            _ => part.covers_body() && field.is_in_body(),
        })
    }

    /// The header that lists the signed headers.
    pub fn header_list(&self) -> Option<&str> {
        self.signed.iter().find_map(|part| match part {
            Part::Headers(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// The header of the timestamp, if it is signed only as a member of that list.
    pub fn listed_timestamp(&self) -> Option<&str> {
        match &self.timestamp_from {
            Some(field @ Field::Header(name))
                if !self.signed.contains(&Part::Timestamp) && !self.covers(field) =>
            {
                self.header_list().map(|_| name.as_str())
            }
            _ => None,
        }
    }

    /// Whether the body is parsed. A JSON timestamp alone does not count: a scan finds it.
    pub fn parses_body(&self) -> bool {
        self.parsed_fields().any(Field::is_in_body)
            || self.signed.iter().any(Part::parses_body)
            || matches!(self.timestamp_from, Some(Field::Form(_)))
    }

    /// The fields that it reads by name, except the timestamp.
    fn parsed_fields(&self) -> impl Iterator<Item = &Field> {
        let signed = self.signed.iter().filter_map(|part| match part {
            Part::Field(field) | Part::Lower(field) => Some(field),
            _ => None,
        });
        let certificate = match &self.keys {
            SchemeKeys::Certificate { from, .. } => Some(from),
            _ => None,
        };
        (self.signature_from.iter())
            .chain(&self.audience_from)
            .chain(&self.body_hash_from)
            .chain(certificate)
            .chain(signed)
    }

    /// The same scheme for the verifier that reads only headers and the raw body, if it fits.
    fn header_only(&self) -> Option<SignatureScheme> {
        let [Field::Header(signature_header)] = &self.signature_from[..] else {
            return None;
        };
        let fits = self.timestamp_key.is_none()
            && !self.seconds_only
            && !self.is_positional
            && !self.is_url_safe
            && self.audience.is_empty()
            && self.body_hash_from.is_none()
            && self
                .signed
                .iter()
                .filter(|part| **part == Part::Body)
                .count()
                == 1;
        let signed = self.signed.iter().map(|part| match part {
            Part::Literal(text) => Some(SignedPart::Literal(text.clone())),
            Part::Field(Field::Header(name)) => Some(SignedPart::Header(name.clone())),
            Part::Body => Some(SignedPart::Body),
            Part::Timestamp => Some(SignedPart::Timestamp),
            _ => None,
        });
        fits.then_some(SignatureScheme {
            signature_header: signature_header.clone(),
            signed: signed.collect::<Option<_>>()?,
            parse: self.parse.clone(),
            sig_prefix: self.sig_prefix.clone(),
            encoding: self.encoding,
            timestamp_header: match &self.timestamp_from {
                None => None,
                Some(Field::Header(name)) => Some(name.clone()),
                Some(_) => return None,
            },
            tolerance_seconds: self.tolerance_s,
        })
    }
}

/// Reads `secret`. `encoding` is a value of `secret_decode`.
pub(super) fn decode_secrets(r: &Reader<'_>, encoding: &str) -> Vec<Secret> {
    let secrets = r.secrets("secret");
    match encoding {
        "raw" => secrets,
        "hex" => {
            let decode = |secret: &Secret| hex::decode(secret.expose()).map(Secret::new);
            let decoded: Result<Vec<_>, _> = secrets.iter().map(decode).collect();
            forbid(
                r,
                "secret",
                decoded.is_err(),
                "must be an even number of hex digits",
            );
            decoded.unwrap_or_default()
        }
        _ => decode_whsec(r, "secret", &secrets),
    }
}

fn read_keys(r: &Reader<'_>, kind: &str) -> SchemeKeys {
    if kind == "hmac" {
        return SchemeKeys::Secrets;
    }
    if let Some(from) = field(r, "certificate_from") {
        let urls = r.texts("certificate_urls").unwrap_or_default();
        forbid(
            r,
            "certificate_urls",
            urls.is_empty(),
            "is required with certificate_from",
        );
        forbid(
            r,
            "public_key",
            r.has("public_key"),
            "cannot be combined with certificate_from",
        );
        return SchemeKeys::Certificate { from, urls };
    }
    forbid(
        r,
        "certificate_urls",
        r.has("certificate_urls"),
        "needs certificate_from",
    );
    let texts = r.texts("public_key").unwrap_or_default();
    forbid(
        r,
        "public_key",
        !(1..=8).contains(&texts.len()),
        "needs 1 to 8 public keys",
    );
    SchemeKeys::Public(public_keys(
        r,
        "public_key",
        kind,
        texts.iter().map(String::as_str),
    ))
}

fn public_keys<'a>(
    r: &Reader<'_>,
    key: &str,
    kind: &str,
    texts: impl Iterator<Item = &'a str>,
) -> Vec<PublicKey> {
    let parse = |text| PublicKey::parse(text).filter(|key| key.kind() == kind);
    let keys: Option<Vec<_>> = texts.map(parse).collect();
    forbid(
        r,
        key,
        keys.is_none(),
        &format!("is not an {kind} public key"),
    );
    keys.unwrap_or_default()
}

pub(super) fn field(r: &Reader<'_>, key: &str) -> Option<Field> {
    Field::parse(&r.text_opt(key)?)
}

/// Reports `why` for `key` if `wrong` is true and the key has no error yet.
pub(crate) fn forbid(r: &Reader<'_>, key: &str, wrong: bool, why: &str) {
    if wrong && !r.values.faulty(&format!("{}.{key}", r.path)) {
        r.fault(key, Fault::Rule(why.into()));
    }
}
