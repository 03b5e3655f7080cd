//! The parsers behind the provider presets: query strings, form and JSON bodies, timestamps, URLs and
//! certificates.
//!
//! The fuzzer has neither the secrets nor a private key, so no input may be stored as a hook.

use ankusa_config::{Config, Env, load_bytes};
use ankusa_cores::ingest::Screening;

use crate::screening;

const SOURCES: &str = "sources:
  adyen: { provider: adyen, secret: &secret 7c1f09be44d2a6e35b80, sinks: &sinks [{ type: log }] }
  contentful: { provider: contentful, secret: *secret, sinks: *sinks }
  graph: { provider: microsoft_graph, secret: *secret, sinks: *sinks }
  hubspot: { provider: hubspot, secret: *secret, sinks: *sinks }
  linear: { provider: linear, secret: *secret, sinks: *sinks }
  mailgun: { provider: mailgun, secret: *secret, sinks: *sinks }
  meta: { provider: meta, secret: *secret, verify_token: token, sinks: *sinks }
  paddle: { provider: paddle, secret: *secret, sinks: *sinks }
  recurly: { provider: recurly, secret: *secret, sinks: *sinks }
  sns: { provider: sns, topic_arn: topic, sinks: *sinks }
  token: { verify: { type: bearer, from: 'query:key', secret: *secret }, sinks: *sinks }
  twilio: { provider: twilio, secret: *secret, sub_paths: true, sinks: *sinks }
  zoom: { provider: zoom, secret: *secret, sinks: *sinks }
";

thread_local! {
    static CONFIG: Config = load_bytes(SOURCES.as_bytes(), "f".as_ref(), &Env::default()).expect("valid sources").config;
}

/// The input is an HTTP/1.1 request. Everything after its head is the body.
pub fn check(input: &[u8]) {
    screen(input, include_bytes!("../corpus/certificate/rsa"));
}

/// The input is what the provider's server returns as its certificate.
pub fn check_certificate(input: &[u8]) {
    screen(include_bytes!("../corpus/provider/sns"), input);
}

fn screen(input: &[u8], certificate: &[u8]) -> Option<()> {
    let request = input.split_at(input.windows(4).position(|end| end == b"\r\n\r\n")? + 4);
    let certificate = certificate.to_vec();
    let download = move |url: &str| {
        let host = url
            .strip_prefix("https://")
            .and_then(|rest| rest.split('/').next());
        let labels: Vec<_> = host
            .unwrap_or_default()
            .trim_end_matches(".cn")
            .split('.')
            .collect();
        let is_sns =
            matches!(labels[..], ["sns", region, "amazonaws", "com"] if !region.starts_with("s3"));
        assert!(is_sns && !url.contains(['?', '#', '@']), "requested {url}");
        certificate.clone()
    };
    let (source, screening) = CONFIG.with(|config| screening::screen(config, request, download))?;
    match screening {
        Screening::Store { .. } | Screening::Flag(_) => panic!("stored without a valid signature"),
        Screening::Respond(response) if response.status() < 300 => {
            assert!(
                matches!(&*source, b"graph" | b"meta"),
                "answered an unsigned handshake"
            );
        }
        _ => {}
    }
    Some(())
}
