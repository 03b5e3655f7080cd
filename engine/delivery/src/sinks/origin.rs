//! Facts about the provider's request that every sink type delivers with the hook.
//!
//! Pure; runs on a shard core, in the delivery's task.

use std::net::IpAddr;

use ankusa_wal::format::Envelope;
use ankusa_wal::hook::Verification;

/// Where a request was sent, by whom, and whether it verified. Nothing is percent-decoded.
pub(super) struct Origin<'a> {
    pub(super) path: &'a [u8],
    /// The part of the path after the source name, with its leading slash.
    pub(super) sub_path: Option<&'a [u8]>,
    /// The query without its `?`. Ingest has removed the source's credential.
    pub(super) query: Option<&'a [u8]>,
    pub(super) client_ip: IpAddr,
    /// `ok`, `failed` or `skipped`.
    pub(super) verification: &'static str,
    pub(super) is_flagged: bool,
}

impl<'a> Origin<'a> {
    /// Reads the facts from a stored hook. `prefix` is `http.prefix`.
    pub(super) fn of(hook: &Envelope<'a>, prefix: &str) -> Origin<'a> {
        let mut parts = hook.target.splitn(2, |byte| *byte == b'?');
        let path = parts.next().unwrap_or_default();
        Origin {
            path,
            sub_path: sub_path(path, prefix.as_bytes(), hook.tenant, hook.source),
            query: parts.next().filter(|query| !query.is_empty()),
            client_ip: hook.client.ip(),
            verification: verification_status(hook),
            is_flagged: hook.verification == Verification::Flagged,
        }
    }
}

pub(super) fn verification_status(hook: &Envelope<'_>) -> &'static str {
    match hook.verification {
        Verification::Verified => "ok",
        Verification::Flagged => "failed",
        Verification::None => "skipped",
    }
}

/// The rest of `path` after `prefix[/tenant]/source`. A trailing slash alone is not a sub-path.
fn sub_path<'a>(path: &'a [u8], prefix: &[u8], tenant: &[u8], source: &[u8]) -> Option<&'a [u8]> {
    // Under `compat: reference`, a managed source is delivered as `tenant.name`.
    let source = source.rsplit(|byte| *byte == b'.').next()?;
    let after_source = |rest: &'a [u8]| {
        let with_tenant = strip_segment(rest, tenant).and_then(|rest| strip_segment(rest, source));
        with_tenant.or_else(|| strip_segment(rest, source))
    };
    path.strip_prefix(prefix)
        .and_then(after_source)
        // The hook was accepted under another prefix.
        .or_else(|| (0..path.len()).find_map(|at| after_source(&path[at..])))
        .filter(|rest| rest.len() > 1)
}

fn strip_segment<'a>(path: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let rest = path.strip_prefix(b"/")?.strip_prefix(name)?;
    matches!(rest, [] | [b'/', ..]).then_some(rest)
}

#[cfg(test)]
mod tests {
    #[test]
    fn sub_path_starts_after_the_source_name() {
        for (prefix, path, expected) in [
            ("/webhooks", "/webhooks/pay", None),
            ("/webhooks", "/webhooks/pay/", None),
            ("/webhooks", "/webhooks/acme/pay", None),
            ("/webhooks", "/webhooks/pay/topic/x/", Some("/topic/x/")),
            ("/webhooks", "/webhooks/acme/pay/a%2Fb", Some("/a%2Fb")),
            ("/webhooks", "/webhooks/pay/acme/pay", Some("/acme/pay")),
            ("/pay", "/pay/pay", None),
            ("", "/pay/pay", Some("/pay")),
            ("/new", "/payments/pay/x", Some("/x")),
        ] {
            let found = super::sub_path(path.as_bytes(), prefix.as_bytes(), b"acme", b"pay");
            assert_eq!(found, expected.map(str::as_bytes), "{path}");
        }
    }
}
