//! A site with GitHub and Stripe whose wall clock the drill moves, with libfaketime.

use std::fs;
use std::time::SystemTime;

use ankusa_harness::programs::LIBFAKETIME;
use anyhow::Result;
use aws_lc_rs::hmac;

use super::super::provider::SECRET;
use super::super::site::Site;
use super::{request, send};
use crate::fleet::until;

pub(super) const GITHUB: &str = "code";
pub(super) const STRIPE: &str = "pay";
const STRIPE_SECRET: &str = "whsec_the-secret-of-this-drill";
/// A node does not trust a step of a whole day.
const DAY_S: u64 = 86_400 - 60;

pub(super) struct Calendar<'a> {
    pub(super) site: &'a mut Site,
    offset_s: u64,
    next_event: u64,
}

impl Calendar<'_> {
    pub(super) fn start(site: &mut Site) -> Result<Calendar<'_>> {
        let clock = site.node.dir.join("clock");
        fs::write(&clock, "+0")?;
        site.node.variables.extend([
            ("STRIPE_SECRET", STRIPE_SECRET.into()),
            ("LD_PRELOAD", LIBFAKETIME.into()),
            ("FAKETIME_TIMESTAMP_FILE", clock.display().to_string()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ]);
        site.handler().delay = std::time::Duration::ZERO;
        site.node.start()?;
        site.node.run(&format!(
            "source add {STRIPE} {}",
            site.source_options().replace("github", "stripe")
        ))?;
        Ok(Calendar {
            site,
            offset_s: 0,
            next_event: 0,
        })
    }

    pub(super) fn advance(&mut self, seconds: u64) -> Result<()> {
        self.set_offset(self.offset_s + seconds)
    }

    pub(super) fn set_offset(&mut self, seconds: u64) -> Result<()> {
        self.offset_s = seconds;
        let dir = &self.site.node.dir;
        fs::write(dir.join("clock.new"), format!("+{}", self.offset_s))?;
        Ok(fs::rename(dir.join("clock.new"), dir.join("clock"))?)
    }

    pub(super) fn next_day(&mut self) -> Result<()> {
        let before = self.last_jump()?;
        self.advance(DAY_S)?;
        until("the node to follow its clock", || {
            Ok(self.last_jump()?.is_some_and(|jump| Some(jump) != before))
        })
    }

    fn last_jump(&self) -> Result<Option<String>> {
        let status = self.site.node.status()?;
        let mut problems = status["problems"].as_array().into_iter().flatten();
        Ok(problems
            .find(|own| own["code"] == "clock_jumped")
            .map(ToString::to_string))
    }

    /// The node takes an absence of under 15 seconds for a restart on a kept socket.
    pub(super) fn stop_for(&mut self, seconds: u64) -> Result<()> {
        self.site.node.stop()?;
        self.advance(seconds)?;
        self.site.node.start()
    }

    /// A signed request that the ledger does not expect at the handler.
    pub(super) fn test_event(&mut self, source: &str) -> Result<String> {
        self.next_event += 1;
        let event = self.next_event;
        let body = format!(r#"{{"id":"evt_{event}","type":"charge.succeeded"}}"#);
        let sign = |secret: &str, text: &str| {
            hex::encode(hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
                text.as_bytes(),
            ))
        };
        let now_s = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() + self.offset_s;
        let signature = match source {
            STRIPE => format!(
                "stripe-signature: t={now_s},v1={}",
                sign(STRIPE_SECRET, &format!("{now_s}.{body}"))
            ),
            _ => format!(
                "x-github-event: push\r\nx-hub-signature-256: sha256={}",
                sign(SECRET, &body)
            ),
        };
        // The handler identifies the events of both providers by this header.
        let headers = format!("{signature}\r\nx-github-delivery: {event}\r\n");
        Ok(request(
            &format!("POST /webhooks/{source}"),
            &headers,
            &body,
        ))
    }

    /// If the connection `breaks` in the body, the event is sent again.
    pub(super) fn send_event(&mut self, source: &str, breaks: bool) -> Result<()> {
        let request = self.test_event(source)?;
        self.site.provider.state().sent.insert(self.next_event);
        if breaks {
            send(&self.site.node, &request[..request.len() - 9], 400)?;
        }
        send(&self.site.node, &request, 200)
    }

    pub(super) fn send_wrong_signature(&mut self, source: &str) -> Result<()> {
        let request = self.test_event(source)?.replace("evt_", "tst_");
        send(&self.site.node, &request, 401)
    }
}
