//! The signature schemes of the built-in providers, with which sources verify and sinks sign. Pure.

use aws_lc_rs::hmac;

use super::{
    HmacHash, SignatureEncoding, SignatureParse, SignatureScheme, SignedPart, VerifyConfig,
};

/// The scheme and hash of a section that signs only headers and the raw body with HMAC.
pub fn hmac_scheme(config: &VerifyConfig) -> Option<(SignatureScheme, HmacHash)> {
    let scheme = match *config {
        VerifyConfig::Hmac {
            ref scheme, hash, ..
        } => return Some((scheme.clone(), hash)),
        VerifyConfig::Stripe {
            tolerance_seconds, ..
        } => stripe(tolerance_seconds),
        VerifyConfig::Slack {
            tolerance_seconds, ..
        } => slack(tolerance_seconds),
        VerifyConfig::StandardWebhooks {
            tolerance_seconds, ..
        } => standard_webhooks("webhook", tolerance_seconds),
        VerifyConfig::GitHub { .. } => github(),
        VerifyConfig::Shopify { .. } => shopify(),
        _ => return None,
    };
    Some((scheme, HmacHash::Sha256))
}

pub fn hmac_algorithm(hash: HmacHash) -> hmac::Algorithm {
    match hash {
        HmacHash::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        HmacHash::Sha256 => hmac::HMAC_SHA256,
        HmacHash::Sha512 => hmac::HMAC_SHA512,
    }
}

/// `t=…,v1=…` over `t.body`.
pub fn stripe(tolerance_s: u64) -> SignatureScheme {
    let parse = SignatureParse::CsvPairs {
        sig_key: "v1".into(),
    };
    let signed = vec![SignedPart::Timestamp, literal("."), SignedPart::Body];
    SignatureScheme {
        tolerance_seconds: Some(tolerance_s),
        ..scheme("stripe-signature", signed, parse, SignatureEncoding::Hex)
    }
}

/// `sha256=…` over the body.
pub fn github() -> SignatureScheme {
    let signed = vec![SignedPart::Body];
    SignatureScheme {
        sig_prefix: "sha256=".into(),
        ..scheme(
            "x-hub-signature-256",
            signed,
            SignatureParse::Whole,
            SignatureEncoding::Hex,
        )
    }
}

/// Bare base64 over the body.
pub fn shopify() -> SignatureScheme {
    let signed = vec![SignedPart::Body];
    scheme(
        "x-shopify-hmac-sha256",
        signed,
        SignatureParse::Whole,
        SignatureEncoding::Base64,
    )
}

/// `v0=…` over `v0:ts:body`.
pub fn slack(tolerance_s: u64) -> SignatureScheme {
    let signed = vec![
        literal("v0:"),
        SignedPart::Timestamp,
        literal(":"),
        SignedPart::Body,
    ];
    SignatureScheme {
        sig_prefix: "v0=".into(),
        timestamp_header: Some("x-slack-request-timestamp".into()),
        tolerance_seconds: Some(tolerance_s),
        ..scheme(
            "x-slack-signature",
            signed,
            SignatureParse::Whole,
            SignatureEncoding::Hex,
        )
    }
}

/// Space-separated `v1,…` over `id.ts.body`. `family` is the prefix of the three header names.
pub fn standard_webhooks(family: &str, tolerance_s: u64) -> SignatureScheme {
    let parse = SignatureParse::SpaceVersions {
        version: "v1,".into(),
    };
    let id = SignedPart::Header(format!("{family}-id"));
    let signed = vec![
        id,
        literal("."),
        SignedPart::Timestamp,
        literal("."),
        SignedPart::Body,
    ];
    let header = format!("{family}-signature");
    SignatureScheme {
        timestamp_header: Some(format!("{family}-timestamp")),
        tolerance_seconds: Some(tolerance_s),
        ..scheme(&header, signed, parse, SignatureEncoding::Base64)
    }
}

fn scheme(
    header: &str,
    signed: Vec<SignedPart>,
    parse: SignatureParse,
    encoding: SignatureEncoding,
) -> SignatureScheme {
    SignatureScheme {
        signature_header: header.into(),
        signed,
        parse,
        sig_prefix: String::new(),
        encoding,
        timestamp_header: None,
        tolerance_seconds: None,
    }
}

fn literal(text: &str) -> SignedPart {
    SignedPart::Literal(text.into())
}
