//! Providers that sign as the real ones do, and send each event once.

use std::io::{BufReader, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use ankusa_harness::http::{self, Message};
use anyhow::Result;
use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine};

use super::super::provider::SECRET;
use super::handler::REPLY;
use super::scenario::{Scenario, source_name};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A preset and an event type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    Github,
    Shopify,
    Stripe,
    /// A buyer waits for the response.
    StripeCheckout,
    /// It reads the handler's reply.
    Telegram,
}

impl Sender {
    pub(super) const ALL: [Sender; 5] = [
        Sender::Github,
        Sender::Shopify,
        Sender::Stripe,
        Sender::StripeCheckout,
        Sender::Telegram,
    ];

    pub(super) fn preset(self) -> &'static str {
        match self {
            Sender::Github => "github",
            Sender::Shopify => "shopify",
            Sender::Stripe | Sender::StripeCheckout => "stripe",
            Sender::Telegram => "telegram",
        }
    }

    pub(super) fn secret_variable(self) -> &'static str {
        match self {
            Sender::Github => "GITHUB_SECRET",
            Sender::Shopify => "SHOPIFY_SECRET",
            Sender::Stripe | Sender::StripeCheckout => "STRIPE_SECRET",
            Sender::Telegram => "TELEGRAM_SECRET",
        }
    }

    fn body(self, event: usize, bytes: usize) -> String {
        let event_type = match self {
            Sender::StripeCheckout => "checkout.session.completed",
            _ => "invoice.paid",
        };
        let text = "x".repeat(bytes);
        format!(
            r#"{{"update_id":{event},"id":"evt_{event}","type":"{event_type}","text":"{text}"}}"#
        )
    }

    fn headers(self, event: usize, body: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
        let sign = |text: &str| hmac::sign(&key, text.as_bytes());
        match self {
            Sender::Github => format!(
                "x-github-event: push\r\nx-github-delivery: {event}\r\nx-hub-signature-256: sha256={}",
                hex::encode(sign(body))
            ),
            Sender::Shopify => format!(
                "x-shopify-topic: orders/paid\r\nx-shopify-webhook-id: {event}\r\nx-shopify-hmac-sha256: {}",
                BASE64_STANDARD.encode(sign(body))
            ),
            Sender::Stripe | Sender::StripeCheckout => {
                let time = jiff::Timestamp::now().as_second();
                let signature = hex::encode(sign(&format!("{time}.{body}")));
                format!("stripe-signature: t={time},v1={signature}")
            }
            Sender::Telegram => format!("x-telegram-bot-api-secret-token: {SECRET}"),
        }
    }
}

/// The number of the event in a body.
pub(super) fn event_in(body: &[u8]) -> Option<usize> {
    let rest = body.strip_prefix(br#"{"update_id":"#)?;
    let digits = rest.split(|byte| *byte == b',').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// An event as its provider has seen it.
pub(super) struct Sent {
    pub(super) event: usize,
    pub(super) at: Instant,
    pub(super) waited: Duration,
    pub(super) is_acknowledged: bool,
    pub(super) has_reply: bool,
}

/// Sends the events at equal intervals, whatever the responses take, and waits for all of those.
pub(super) fn send(
    scenario: &Scenario,
    to: SocketAddr,
    events: Range<usize>,
    within: Duration,
) -> Vec<Sent> {
    let interval = within / events.len() as u32;
    let began = Instant::now();
    let send_one = |event| {
        let at = Instant::now();
        let response = post(scenario, to, event).ok();
        Sent {
            event,
            at,
            waited: at.elapsed(),
            is_acknowledged: matches!(response.as_ref().and_then(Message::status), Some(200..300)),
            has_reply: response.is_some_and(|response| response.body == REPLY.as_bytes()),
        }
    };
    thread::scope(|scope| {
        let requests = Vec::from_iter((0u32..).zip(events).map(|(index, event)| {
            thread::sleep((interval * index).saturating_sub(began.elapsed()));
            scope.spawn(move || send_one(event))
        }));
        let results = requests.into_iter().map(|request| request.join());
        results
            .map(|sent| sent.expect("a sender does not panic"))
            .collect()
    })
}

fn post(scenario: &Scenario, to: SocketAddr, event: usize) -> Result<Message> {
    let source = event % scenario.sources;
    let sender = scenario.sender_of_event(event);
    let body = sender.body(event, scenario.body_bytes);
    let request = format!(
        "POST /webhooks/{} HTTP/1.1\r\nhost: {to}\r\ncontent-type: application/json\r\n{}\r\ncontent-length: {}\r\n\r\n{body}",
        source_name(source),
        sender.headers(event, &body),
        body.len()
    );
    let mut stream = http::connect(to, TIMEOUT)?;
    stream.write_all(request.as_bytes())?;
    Ok(Message::read(&mut BufReader::new(stream))?)
}
