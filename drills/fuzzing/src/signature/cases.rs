//! The signature schemes: the configuration, headers and signed content of each, based on the providers'
//! documentation.

use ankusa_config::{
    HmacHash, Secret, SignatureEncoding, SignatureParse, SignatureScheme, SignedPart, VerifyConfig,
};
use aws_lc_rs::{hmac, signature};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Header, Headers, cut, once, time};

/// The time of receipt.
pub(super) const NOW_S: u64 = 1_767_225_600;
/// The allowed difference between a timestamp and the time of receipt.
pub(super) const TOLERANCE_S: u64 = 300;

const SECRET: &str = "a secret that no input of a fuzzer holds";
/// An unused secret that the verifier tries first, as during a rotation.
const OLD_SECRET: &str = "the secret before it, which nobody signs with";
const SEED: [u8; 32] = [7; 32];

/// One scheme.
pub(super) struct Case {
    /// The name that selects this case in an input's first line.
    pub(super) name: &'static str,
    pub(super) config: fn() -> VerifyConfig,
    /// The header that holds the signature.
    pub(super) header: &'static str,
    /// The headers that the provider sends.
    pub(super) sent: &'static [(&'static [u8], &'static [u8])],
    /// Builds the signed content. `None` if a required header is missing or repeated, or the timestamp is out
    /// of tolerance.
    signed: fn(&Headers, &[u8]) -> Option<Vec<u8>>,
    sign: fn(&[u8]) -> Vec<u8>,
    is_hex: bool,
    /// False for tokens and passwords.
    pub(super) signs_body: bool,
}

impl Case {
    /// The right signature for these headers and this body, as text.
    pub(super) fn signature(&self, headers: &Headers, body: &[u8]) -> Option<Vec<u8>> {
        (self.signed)(headers, body).map(|signed| (self.sign)(&signed))
    }

    /// Whether a header belongs to the other family of Standard Webhooks names (`webhook-*` or `svix-*`).
    pub(super) fn is_of_other_family(&self, name: &[u8]) -> bool {
        let name = name.to_ascii_lowercase();
        match self.name {
            "standard_webhooks" => name.starts_with(b"svix-"),
            "svix" => name.starts_with(b"webhook-"),
            _ => false,
        }
    }

    /// Whether two header lists are equivalent. With a hex signature, case is ignored.
    pub(super) fn same(&self, a: &Headers, b: &Headers) -> bool {
        let is_same = |(a, b): (&Header, &Header)| match self.is_hex {
            true => a.1.eq_ignore_ascii_case(&b.1),
            false => a.1 == b.1,
        };
        a.iter().zip(b).all(is_same)
    }

    /// Whether the header value `given` contains the correct signature. Base64 may be unpadded or URL-safe.
    pub(super) fn holds(&self, given: &[u8], right: &[u8]) -> bool {
        let is_hex = self.is_hex;
        let right = match is_hex {
            true => right,
            false => right
                .trim_ascii_end()
                .split(|b| *b == b'=')
                .next()
                .unwrap_or_default(),
        };
        let same = |w: &[u8]| {
            if is_hex {
                w.eq_ignore_ascii_case(right)
            } else {
                let mut pairs = w.iter().zip(right);
                pairs.all(|(a, b)| a == b || matches!((a, b), (b'-', b'+') | (b'_', b'/')))
            }
        };
        given.windows(right.len()).any(same)
    }
}

/// Every built-in scheme, and custom schemes with each parsing mode and encoding.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "stripe",
        config: || VerifyConfig::Stripe {
            secrets: secrets(),
            tolerance_seconds: TOLERANCE_S,
        },
        header: "stripe-signature",
        sent: &[(b"Stripe-Signature", b"t={now},v1={sig},v0=00")],
        signed: |headers, body| {
            let ts = pair(once(headers, "stripe-signature")?, b",")?;
            Some([ts, b".", body].concat())
        },
        sign: |text| hex(&hmac_of(hmac::HMAC_SHA256, text)),
        is_hex: true,
        signs_body: true,
    },
    Case {
        name: "github",
        config: || VerifyConfig::GitHub { secrets: secrets() },
        header: "x-hub-signature-256",
        sent: &[(b"X-Hub-Signature-256", b"sha256={sig}")],
        signed: |_, body| Some(body.to_vec()),
        sign: |text| hex(&hmac_of(hmac::HMAC_SHA256, text)),
        is_hex: true,
        signs_body: true,
    },
    Case {
        name: "standard_webhooks",
        config: || VerifyConfig::StandardWebhooks {
            secrets: secrets(),
            tolerance_seconds: TOLERANCE_S,
        },
        header: "webhook-signature",
        sent: &[
            (b"webhook-id", b"{id}"),
            (b"webhook-timestamp", b"{now}"),
            (b"webhook-signature", b"v1a,AAAA v1,{sig}"),
        ],
        signed: |headers, body| {
            let ts = time(once(headers, "webhook-timestamp")?)?;
            Some([once(headers, "webhook-id")?, b".", ts, b".", body].concat())
        },
        sign: |text| base64(&hmac_of(hmac::HMAC_SHA256, text)),
        is_hex: false,
        signs_body: true,
    },
    Case {
        name: "svix",
        config: || VerifyConfig::StandardWebhooks {
            secrets: secrets(),
            tolerance_seconds: TOLERANCE_S,
        },
        header: "svix-signature",
        sent: &[
            (b"svix-id", b"{id}"),
            (b"svix-timestamp", b"{now}"),
            (b"svix-signature", b"v1,{sig}"),
        ],
        signed: |headers, body| {
            let ts = time(once(headers, "svix-timestamp")?)?;
            Some([once(headers, "svix-id")?, b".", ts, b".", body].concat())
        },
        sign: |text| base64(&hmac_of(hmac::HMAC_SHA256, text)),
        is_hex: false,
        signs_body: true,
    },
    Case {
        name: "shopify",
        config: || VerifyConfig::Shopify { secrets: secrets() },
        header: "x-shopify-hmac-sha256",
        sent: &[(b"X-Shopify-Hmac-Sha256", b"{sig}")],
        signed: |_, body| Some(body.to_vec()),
        sign: |text| base64(&hmac_of(hmac::HMAC_SHA256, text)),
        is_hex: false,
        signs_body: true,
    },
    Case {
        name: "slack",
        config: || VerifyConfig::Slack {
            secrets: secrets(),
            tolerance_seconds: TOLERANCE_S,
        },
        header: "x-slack-signature",
        sent: &[
            (b"X-Slack-Request-Timestamp", b"{now}"),
            (b"X-Slack-Signature", b"v0={sig}"),
        ],
        signed: |headers, body| {
            let ts = time(once(headers, "x-slack-request-timestamp")?)?;
            Some([b"v0:", ts, b":", body].concat())
        },
        sign: |text| hex(&hmac_of(hmac::HMAC_SHA256, text)),
        is_hex: true,
        signs_body: true,
    },
    Case {
        name: "hmac_csv",
        config: || {
            let parse = SignatureParse::CsvPairs {
                sig_key: "s".into(),
            };
            let scheme = SignatureScheme {
                signed: vec![
                    SignedPart::Header("x-id".into()),
                    SignedPart::Body,
                    SignedPart::Literal("|".into()),
                    SignedPart::Timestamp,
                ],
                tolerance_seconds: Some(TOLERANCE_S),
                ..scheme(parse, SignatureEncoding::Base64)
            };
            VerifyConfig::Hmac {
                secrets: secrets(),
                hash: HmacHash::Sha512,
                scheme,
            }
        },
        header: "x-sig",
        sent: &[(b"X-Id", b"{id}"), (b"X-Sig", b"t={now}, s={sig}")],
        signed: |headers, body| {
            let ts = pair(once(headers, "x-sig")?, b",;")?;
            Some([once(headers, "x-id")?, body, b"|", ts].concat())
        },
        sign: |text| base64(&hmac_of(hmac::HMAC_SHA512, text)),
        is_hex: false,
        signs_body: true,
    },
    Case {
        name: "hmac_spaces",
        config: || {
            let parse = SignatureParse::SpaceVersions {
                version: "v2:".into(),
            };
            let scheme = scheme(parse, SignatureEncoding::Hex);
            VerifyConfig::Hmac {
                secrets: secrets(),
                hash: HmacHash::Sha1,
                scheme,
            }
        },
        header: "x-sig",
        sent: &[(b"X-Sig", b"v1:00 v2:{sig}")],
        signed: |_, body| Some(body.to_vec()),
        sign: |text| hex(&hmac_of(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, text)),
        is_hex: true,
        signs_body: true,
    },
    Case {
        name: "ed25519",
        config: || {
            let scheme = SignatureScheme {
                signed: vec![SignedPart::Timestamp, SignedPart::Body],
                timestamp_header: Some("x-time".into()),
                tolerance_seconds: Some(TOLERANCE_S),
                ..scheme(SignatureParse::Whole, SignatureEncoding::Hex)
            };
            VerifyConfig::Ed25519 {
                public_keys: vec![public_key()],
                scheme,
            }
        },
        header: "x-sig",
        sent: &[(b"X-Time", b"{now}"), (b"X-Sig", b"{sig}")],
        signed: |headers, body| Some([time(once(headers, "x-time")?)?, body].concat()),
        sign: |text| hex(key_pair().sign(text).as_ref()),
        is_hex: true,
        signs_body: true,
    },
    Case {
        name: "bearer",
        config: || VerifyConfig::Bearer {
            secrets: secrets(),
            header: "authorization".into(),
            scheme: "Bearer".into(),
        },
        header: "authorization",
        sent: &[(b"Authorization", b"Bearer {sig}")],
        signed: |_, _| Some(Vec::new()),
        sign: |_| SECRET.into(),
        is_hex: false,
        signs_body: false,
    },
    Case {
        name: "basic",
        config: || VerifyConfig::Basic {
            username: "ankusa".into(),
            passwords: secrets(),
        },
        header: "authorization",
        sent: &[(b"Authorization", b"Basic {sig}")],
        signed: |_, _| Some(Vec::new()),
        sign: |_| base64(format!("ankusa:{SECRET}").as_bytes()),
        is_hex: false,
        signs_body: false,
    },
];

fn scheme(parse: SignatureParse, encoding: SignatureEncoding) -> SignatureScheme {
    SignatureScheme {
        signature_header: "x-sig".into(),
        signed: vec![SignedPart::Body],
        parse,
        sig_prefix: String::new(),
        encoding,
        timestamp_header: None,
        tolerance_seconds: None,
    }
}

/// The timestamp in a list's only `t=` pair or, if it has none, its only `ts=` pair.
fn pair<'a>(value: &'a [u8], separators: &[u8]) -> Option<&'a [u8]> {
    let pairs = value
        .split(|b| separators.contains(b))
        .map(<[u8]>::trim_ascii);
    let has_t = pairs.clone().any(|pair| pair.starts_with(b"t="));
    let key: &[u8] = if has_t { b"t=" } else { b"ts=" };
    let mut times = pairs.filter(|pair| pair.starts_with(key));
    let first = cut(times.next()?, b"=").1;
    times.next().is_none().then_some(first).and_then(time)
}

fn secrets() -> Vec<Secret> {
    vec![OLD_SECRET.into(), SECRET.into()]
}

fn hmac_of(algorithm: hmac::Algorithm, text: &[u8]) -> Vec<u8> {
    let key = hmac::Key::new(algorithm, SECRET.as_bytes());
    hmac::sign(&key, text).as_ref().to_vec()
}

fn key_pair() -> signature::Ed25519KeyPair {
    signature::Ed25519KeyPair::from_seed_unchecked(&SEED).expect("32 bytes")
}

fn public_key() -> [u8; 32] {
    use signature::KeyPair as _;
    let mut out = [0; 32];
    out.copy_from_slice(key_pair().public_key().as_ref());
    out
}

fn hex(bytes: &[u8]) -> Vec<u8> {
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    text.into()
}

fn base64(bytes: &[u8]) -> Vec<u8> {
    STANDARD.encode(bytes).into()
}
