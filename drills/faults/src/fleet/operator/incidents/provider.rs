//! A provider that signs as GitHub does, and sends each event once.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use ankusa_harness::http::{self, Message};
use anyhow::Result;
use aws_lc_rs::hmac;

use crate::fleet::until;

pub(super) const SECRET: &str = "the-secret-of-this-drill";
const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Where and how the provider sends.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    pub(super) path: &'static str,
    /// For the even and the odd events. An empty one sends no signature.
    pub(super) secrets: [&'static str; 2],
    /// With this file of trusted certificates, the provider uses HTTPS.
    pub(super) trusted: Option<PathBuf>,
    /// A balancer forwards a request only while `/ready` succeeds.
    pub(super) obeys_ready: bool,
}

pub(super) struct State {
    pub(super) endpoint: Endpoint,
    pub(super) is_sending: bool,
    next: u64,
    /// The events whose request has ended, with any result.
    pub(super) sent: BTreeSet<u64>,
}

#[derive(Clone)]
pub(super) struct Provider(Arc<Mutex<State>>);

impl Provider {
    /// Its thread ends with the last handle.
    pub(super) fn new(address: SocketAddr) -> Provider {
        let endpoint = Endpoint {
            address,
            path: "/webhooks/code",
            secrets: [SECRET; 2],
            trusted: None,
            obeys_ready: false,
        };
        let state = Arc::new(Mutex::new(State {
            endpoint,
            is_sending: false,
            next: 0,
            sent: BTreeSet::new(),
        }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || {
            while let Some(provider) = weak.upgrade().map(Provider) {
                if provider.state().is_sending {
                    thread::spawn(move || provider.send("", 0, Duration::ZERO));
                }
                thread::sleep(INTERVAL);
            }
        });
        Provider(state)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until this many new events have been sent, and all earlier ones.
    pub(super) fn await_events(&self, count: u64) -> Result<()> {
        let end = self.state().next + count;
        until("more events", || {
            Ok(self.state().sent.range(..end).count() as u64 == end)
        })
    }

    /// Sends one event with further header lines and `padding` bytes. Its last byte follows after `pause`.
    pub(super) fn send(&self, headers: &str, padding: usize, pause: Duration) {
        let mut state = self.state();
        let event = state.next;
        let endpoint = state.endpoint.clone();
        state.next += 1;
        drop(state);
        let body = format!(r#"{{"event":{event}}}{}"#, " ".repeat(padding));
        let headers = endpoint.headers(event, &body) + headers;
        // Only the handler shows whether an event has arrived.
        let _ = endpoint.post(&headers, &body, pause);
        self.state().sent.insert(event);
    }
}

impl Endpoint {
    fn headers(&self, event: u64, body: &str) -> String {
        let mut lines = format!(
            "content-type: application/json\r\nx-github-event: push\r\nx-github-delivery: {event}\r\n"
        );
        let secret = self.secrets[event as usize % 2];
        if !secret.is_empty() {
            let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
            let signature = hex::encode(hmac::sign(&key, body.as_bytes()));
            lines += &format!("x-hub-signature-256: sha256={signature}\r\n");
        }
        lines
    }

    fn post(&self, headers: &str, body: &str, pause: Duration) -> Result<()> {
        let Endpoint { address, path, .. } = *self;
        if self.obeys_ready && http::get(address, "/ready")?.0 != 200 {
            return Ok(());
        }
        if let Some(trusted) = &self.trusted {
            Command::new("curl")
                .args(["--noproxy", "*", "--max-time", "30", "--data-binary", body])
                .args(headers.lines().flat_map(|line| ["--header", line]))
                .arg("--cacert")
                .arg(trusted)
                .arg(format!("https://{address}{path}"))
                .output()?;
            return Ok(());
        }
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\n{headers}content-length: {}\r\n\r\n{body}",
            body.len()
        );
        let (most, last) = request.as_bytes().split_at(request.len() - 1);
        let mut stream = http::connect(address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.write_all(most)?;
        thread::sleep(pause);
        stream.write_all(last)?;
        Message::read(&mut stream)?;
        Ok(())
    }
}
