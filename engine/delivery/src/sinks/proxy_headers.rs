//! The headers in which a proxy tells an application the URL of a request. Pure.
//!
//! A handler that verifies a signed URL rebuilds it from these, so they must describe the URL that the
//! sink has signed, and not the one at which the node received the hook.

use ankusa_config::SinkUrl;

/// Each header with its value for `url`, or `None` if it must be dropped.
pub(super) fn for_url(url: &SinkUrl) -> Vec<(&'static str, Option<String>)> {
    let scheme = if url.https { "https" } else { "http" };
    let host = url.authority();
    vec![
        ("forwarded", Some(format!("host=\"{host}\";proto={scheme}"))),
        ("x-forwarded-host", Some(host.clone())),
        ("x-forwarded-port", Some(url.port.to_string())),
        ("x-forwarded-proto", Some(scheme.into())),
        ("x-forwarded-protocol", Some(scheme.into())),
        ("x-forwarded-scheme", Some(scheme.into())),
        ("x-forwarded-ssl", url.https.then(|| "on".into())),
        ("x-original-host", Some(host)),
        ("x-scheme", Some(scheme.into())),
        ("x-forwarded-prefix", None),
        ("x-forwarded-server", None),
        ("x-forwarded-uri", None),
        ("x-original-uri", None),
        ("x-original-url", None),
    ]
}
