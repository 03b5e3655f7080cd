//! Authenticates admin requests between nodes, and their responses. No I/O.
//!
//! A request names the receiver's process and the time by the receiver's monotonic clock, which every
//! response reports, and carries a nonce. It therefore cannot be replayed, and no wall clocks are
//! compared.
//!
//! A [`Claim`] is what the sender states in its header: its access, its caller, that time and the nonce. It is
//! unrelated to the claim of a dedupe key.

use std::collections::{HashSet, VecDeque};

use crate::keys::Keys;

/// How far the time in a request may be from the receiver's.
const WINDOW_MS: u64 = 60_000;
const NONCES_MAX: usize = 100_000;

/// A receiver's process and its clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Clock {
    pub(super) process: String,
    pub(super) ms: u64,
}

/// The signed parts of a request.
#[derive(Clone, Copy, PartialEq)]
pub struct Message<'a> {
    /// The HTTP method, such as `GET`.
    pub method: &'a str,
    /// The path and the query.
    pub target: &'a str,
    /// The whole body, which is empty if the request has none.
    pub body: &'a [u8],
}

/// The header of a request, without its signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Whether the request has admin access. Otherwise it may only read.
    pub is_admin: bool,
    /// The caller as the admin API encodes it, without commas.
    pub principal: Option<String>,
    pub(super) clock: Clock,
    pub(super) nonce: String,
}

impl Claim {
    fn text(&self) -> String {
        let access = if self.is_admin { "admin" } else { "read" };
        let principal = self
            .principal
            .as_ref()
            .map(|text| format!(",{text}"))
            .unwrap_or_default();
        format!(
            "{access},{},{},{}{principal}",
            self.clock.process, self.clock.ms, self.nonce
        )
    }

    pub(super) fn sign(&self, keys: &Keys, receiver: &str, message: Message<'_>) -> String {
        let text = self.text();
        format!(
            "{text},{}",
            keys.tag(&request_parts(receiver, &text, message))
        )
    }

    pub(super) fn verify(
        keys: &Keys,
        receiver: &str,
        header: &str,
        message: Message<'_>,
    ) -> Option<Claim> {
        let (text, tag) = header.rsplit_once(',')?;
        let parts: Vec<_> = text.splitn(5, ',').collect();
        let [access, process, ms, nonce, ..] = parts[..] else {
            return None;
        };
        let claim = Claim {
            is_admin: access == "admin",
            principal: parts.get(4).map(|text| text.to_string()),
            clock: Clock {
                process: process.into(),
                ms: ms.parse().ok()?,
            },
            nonce: nonce.into(),
        };
        (keys.verifies(&request_parts(receiver, text, message), tag, 64)).then_some(claim)
    }

    /// Returns the header that signs the response to this request.
    pub(super) fn sign_response(
        &self,
        keys: &Keys,
        now: &Clock,
        status: u16,
        body: &[u8],
    ) -> String {
        let text = format!("{},{}", now.process, now.ms);
        let status = status.to_le_bytes();
        let tag = keys.tag(&[
            b"response",
            self.nonce.as_bytes(),
            text.as_bytes(),
            &status,
            body,
        ]);
        format!("{text},{tag}")
    }

    /// Verifies the response to this request, and returns the receiver's clock. `None` if the header is invalid.
    pub(super) fn verify_response(
        &self,
        keys: &Keys,
        header: &str,
        status: u16,
        body: &[u8],
    ) -> Option<Clock> {
        let ((text, tag), status) = (header.rsplit_once(',')?, status.to_le_bytes());
        let (process, ms) = text.split_once(',')?;
        let clock = Clock {
            process: process.into(),
            ms: ms.parse().ok()?,
        };
        let parts: [&[u8]; 5] = [
            b"response",
            self.nonce.as_bytes(),
            text.as_bytes(),
            &status,
            body,
        ];
        keys.verifies(&parts, tag, 64).then_some(clock)
    }
}

fn request_parts<'a>(receiver: &'a str, claim: &'a str, message: Message<'a>) -> [&'a [u8]; 6] {
    let Message {
        method,
        target,
        body,
    } = message;
    let [receiver, claim, method, target] = [receiver, claim, method, target].map(str::as_bytes);
    [b"request", receiver, claim, method, target, body]
}

/// The nonces of the requests that are still within the window.
#[derive(Default)]
pub(super) struct Nonces {
    seen: HashSet<String>,
    /// The nonces in `seen` with their times of arrival, oldest first.
    queue: VecDeque<(u64, String)>,
}

impl Nonces {
    /// Whether the request is for this process, is recent and has a new nonce. Remembers the nonce if so.
    pub(super) fn admit(&mut self, claim: &Claim, now: &Clock) -> bool {
        while let Some((at_ms, nonce)) = self.queue.front()
            && now.ms.saturating_sub(*at_ms) > 2 * WINDOW_MS
        {
            self.seen.remove(nonce);
            self.queue.pop_front();
        }
        let is_new = claim.clock.process == now.process
            && claim.clock.ms.abs_diff(now.ms) <= WINDOW_MS
            && self.queue.len() < NONCES_MAX
            && self.seen.insert(claim.nonce.clone());
        if is_new {
            self.queue.push_back((now.ms, claim.nonce.clone()));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::for_test;

    #[test]
    fn a_changed_redirected_or_repeated_message_is_refused() {
        let (keys, other) = (for_test(&["a"]), for_test(&["b"]));
        let clock = |process: &str, ms| Clock {
            process: process.into(),
            ms,
        };
        let claim = Claim {
            is_admin: false,
            principal: Some("acme".into()),
            clock: clock("p", 1000),
            nonce: "n".into(),
        };
        let message = Message {
            method: "GET",
            target: "/v1/dlq",
            body: b"",
        };
        let header = claim.sign(&keys, "one", message);
        assert_eq!(
            Claim::verify(&keys, "one", &header, message),
            Some(claim.clone())
        );
        let (target, method, body) = ("/v1/dlq?a", "PUT", b"{}");
        for (keys, receiver, header, message) in [
            (&other, "one", &header, message),
            (&keys, "two", &header, message),
            (&keys, "one", &header.replace(",acme", ""), message),
            (&keys, "one", &header.replace("read", "admin"), message),
            (&keys, "one", &header, Message { target, ..message }),
            (&keys, "one", &header, Message { method, ..message }),
            (&keys, "one", &header, Message { body, ..message }),
        ] {
            assert_eq!(Claim::verify(keys, receiver, header, message), None);
        }

        let mut nonces = Nonces::default();
        assert!(!nonces.admit(&claim, &clock("restarted", 1000)));
        assert!(nonces.admit(&claim, &clock("p", 1000)));
        for ms in [1000, 61_000, 61_001, 200_000] {
            assert!(!nonces.admit(&claim, &clock("p", ms)), "{ms}");
        }

        let header = claim.sign_response(&keys, &clock("p", 5), 200, b"a");
        assert_eq!(
            claim.verify_response(&keys, &header, 200, b"a"),
            Some(clock("p", 5))
        );
        assert_eq!(claim.verify_response(&keys, &header, 404, b"a"), None);
        assert_eq!(claim.verify_response(&keys, &header, 200, b"b"), None);
        let nonce = "m".into();
        assert_eq!(
            Claim { nonce, ..claim }.verify_response(&keys, &header, 200, b"a"),
            None
        );
    }
}
