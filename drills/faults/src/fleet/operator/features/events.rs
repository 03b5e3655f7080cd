//! The events of the drill's providers, and their signatures. No I/O.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

pub(super) const STRIPE_SECRET: &str = "whsec_of_the_operator_drill";
pub(super) const SHOPIFY_SECRET: &str = "shopify-secret-of-the-drill";
pub(super) const ADYEN_KEY: &[u8] = b"adyen-key-of-the-operator-drill!";

/// A source, whatever its current name is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// Stripe, with quarantine.
    Pay,
    /// The managed source `acme/pay`: Stripe, with quarantine, and with the event ids of `Pay`.
    AcmePay,
    Shopify,
    Adyen,
    /// Unsigned, with a dedupe key that the operator chose.
    Orders,
}

/// One event. Its body is unique.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) source: Source,
    pub(super) body: String,
    /// Header lines other than the signature.
    headers: String,
}

impl Event {
    fn new(source: Source, body: &serde_json::Value) -> Event {
        Event {
            source,
            body: body.to_string(),
            headers: String::new(),
        }
    }

    /// The header lines of a request that is sent at `now_s`.
    pub(super) fn headers(&self, now_s: u64) -> String {
        let body = &self.body;
        let signature = match self.source {
            Source::Pay | Source::AcmePay => {
                let tag = sign(STRIPE_SECRET.as_bytes(), &format!("{now_s}.{body}"));
                format!("stripe-signature: t={now_s},v1={}\r\n", hex::encode(tag))
            }
            Source::Shopify => {
                let tag = BASE64_STANDARD.encode(sign(SHOPIFY_SECRET.as_bytes(), body));
                format!("x-shopify-hmac-sha256: {tag}\r\n")
            }
            Source::Adyen | Source::Orders => String::new(),
        };
        signature + &self.headers
    }
}

/// Two distinct events for every source. Those of Shopify and Adyen share the provider's main id.
pub(super) fn batch(number: u64) -> Vec<Event> {
    let of_variant = |variant: &str| {
        let stripe = |source: Source| {
            let id = format!("evt_{number}{variant}");
            Event::new(
                source,
                &json!({ "id": id, "account": format!("{source:?}") }),
            )
        };
        let shopify = Event {
            headers: format!(
                "x-shopify-topic: products/update\r\nx-shopify-event-id: {number}\r\n\
                 x-shopify-webhook-id: {number}{variant}\r\n"
            ),
            ..Event::new(
                Source::Shopify,
                &json!({ "product": number, "fields": variant }),
            )
        };
        [
            stripe(Source::Pay),
            stripe(Source::AcmePay),
            shopify,
            adyen_report(&format!("report_{number}.csv"), &format!("Shop{variant}")),
            order(&format!("{number}{variant}"), "created"),
        ]
    };
    ["A", "B"].into_iter().flat_map(of_variant).collect()
}

/// An event of `Source::Orders`, whose dedupe key is `id`.
pub(super) fn order(id: &str, state: &str) -> Event {
    Event::new(Source::Orders, &json!({ "id": id, "state": state }))
}

fn adyen_report(file: &str, account: &str) -> Event {
    let signed = format!("{file}::{account}::0:EUR:REPORT_AVAILABLE:true");
    let signature = BASE64_STANDARD.encode(sign(ADYEN_KEY, &signed));
    let item = json!({
        "pspReference": file, "merchantAccountCode": account, "merchantReference": "",
        "amount": { "value": 0, "currency": "EUR" }, "eventCode": "REPORT_AVAILABLE",
        "success": "true", "additionalData": { "hmacSignature": signature },
    });
    let items = json!([{ "NotificationRequestItem": item }]);
    Event::new(
        Source::Adyen,
        &json!({ "live": "true", "notificationItems": items }),
    )
}

fn sign(key: &[u8], text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
}
