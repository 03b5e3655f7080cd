//! Selects the request headers that are stored with a hook.
//!
//! All headers are stored except credentials, cookies, framing headers, hop-by-hop headers and `x-ankusa-*`
//! other than the hop count.
//! The content type is stored in a separate field. At delivery, the source's `forward_headers` decides which
//! stored headers a sink gets.

use ankusa_syntax::{hops, is_ours, same_name};

/// Whether a header with this name is stored.
pub fn is_kept(name: &[u8]) -> bool {
    let is = |other: &str| same_name(name, other.as_bytes());
    if is_ours(name) {
        return hops::is_header(name);
    }
    match name.len() {
        2 => !is("te"),
        4 => !is("host"),
        6 => !(is("cookie") || is("expect")),
        7 => !(is("trailer") || is("upgrade")),
        9 => !is("x-api-key"),
        10 => !(is("connection") || is("keep-alive") || is("set-cookie")),
        12 => !is("content-type"),
        13 => !is("authorization"),
        14 => !(is("content-length") || is("http2-settings")),
        16 => !is("proxy-connection"),
        17 => !is("transfer-encoding"),
        18 => !is("proxy-authenticate"),
        19 => !is("proxy-authorization"),
        _ => true,
    }
}

/// The hop-by-hop headers that a request lists in `Connection`.
#[derive(Clone, Copy, Default)]
pub(crate) struct HopByHop<'a> {
    /// The values of the `Connection` headers. Any beyond the first four are ignored.
    values: [&'a [u8]; 4],
    count: usize,
}

impl<'a> HopByHop<'a> {
    /// Collects the `Connection` values from a request's headers.
    pub(super) fn of(headers: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> HopByHop<'a> {
        let mut found = HopByHop::default();
        let named = headers
            .filter(|(name, _)| name.eq_ignore_ascii_case(b"connection"))
            .map(|(_, value)| value);
        // Skip the usual values, which name no other header, so that a typical request needs no comparisons.
        let named = named.filter(|value| {
            !value.eq_ignore_ascii_case(b"keep-alive") && !value.eq_ignore_ascii_case(b"close")
        });
        for (place, value) in found.values.iter_mut().zip(named) {
            *place = value;
            found.count += 1;
        }
        found
    }

    /// Whether `Connection` lists the header `name`.
    #[inline]
    pub(super) fn names(&self, name: &[u8]) -> bool {
        self.values[..self.count].iter().any(|value| {
            let mut words = value.split(|b| *b == b',');
            words.any(|word| word.trim_ascii().eq_ignore_ascii_case(name))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_that_connection_lists_are_hop_by_hop() {
        let headers: [(&[u8], &[u8]); 4] = [
            (b"Connection", b"keep-alive"),
            (b"connection", b"X-Hop ,\tclose"),
            (b"X-Hop", b"1"),
            (b"CONNECTION", b"x-other"),
        ];
        let hop = HopByHop::of(headers.into_iter());
        for name in ["x-hop", "X-HOP", "X-Other", "close"] {
            assert!(hop.names(name.as_bytes()), "{name}");
        }
        for name in ["x-hop-2", "x", "", "keep-alive"] {
            assert!(!hop.names(name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn credentials_cookies_framing_and_our_own_are_not_kept() {
        for name in [
            "Authorization",
            "Proxy-Authorization",
            "Cookie",
            "Set-Cookie",
            "X-Api-Key",
            "Host",
            "Connection",
            "Keep-Alive",
            "Transfer-Encoding",
            "HTTP2-Settings",
            "Content-Length",
            "Content-Type",
            "TE",
            "Trailer",
            "Upgrade",
            "Expect",
            "Proxy-Connection",
            "Proxy-Authenticate",
            "X-Ankusa-Id",
            "x-ankusa-",
            "X-Ankusa-Idempotency-Key",
            "x-ankusa-a",
            "x-ankusa-ab",
            "x-ankusa-abc",
            "X_Ankusa_Verification",
            "x-ankusa_id",
            "X_Api_Key",
            "Content_Type",
        ] {
            assert!(!is_kept(name.as_bytes()), "{name}");
        }
        for name in [
            "Stripe-Signature",
            "X-GitHub-Event",
            "User-Agent",
            "Accept",
            "X-Event-Id",
            "x_event_id",
            "",
        ] {
            assert!(is_kept(name.as_bytes()), "{name}");
        }
    }
}
