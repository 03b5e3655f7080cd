//! A provider like GitHub: random arrivals and JSON bodies, sent with an ordinary HTTP library.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use aws_lc_rs::hmac;

use crate::pipeline::rig::{PROVIDER_SECRET, TIMEOUT};
use crate::sys::Pinned;

const BODY_BYTES: usize = 8_000;

/// Sends hooks with Poisson arrivals from `core`. Returns their number when all are acknowledged.
pub(super) fn send(to: SocketAddr, duration: Duration, rate: f64, core: usize) -> Result<u64> {
    let _pinned = Pinned::to_core(core)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let requests = runtime.handle().clone();
    // Dropping the sender ends the runtime's thread.
    let (_stop, stopped) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || runtime.block_on(stopped));
    let client = reqwest::Client::builder()
        .no_proxy()
        .timeout(TIMEOUT)
        .build()?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, PROVIDER_SECRET.as_bytes());
    let (mut due, mut tasks) = (Instant::now(), Vec::new());
    let end = due + duration;
    while due <= end {
        let body = json_body(BODY_BYTES);
        let signature = hex::encode(hmac::sign(&key, body.as_bytes()));
        let request = (client.post(format!("http://{to}/webhooks/demo")).body(body))
            .header("content-type", "application/json")
            .header("x-github-event", "pull_request")
            .header("x-github-delivery", format!("{:032x}", fastrand::u128(..)))
            .header("x-hub-signature-256", format!("sha256={signature}"));
        due += Duration::from_secs_f64((1.0 - fastrand::f64()).ln().abs() / rate);
        std::thread::sleep(due - Instant::now());
        tasks.push(
            requests.spawn(async move { request.send().await?.error_for_status()?.bytes().await }),
        );
    }
    let hooks = tasks.len() as u64;
    for task in tasks {
        futures_lite::future::block_on(task)??;
    }
    Ok(hooks)
}

fn json_body(bytes: usize) -> String {
    let mut body = String::from(r#"{"action":"opened","items":["#);
    while body.len() < bytes {
        let (id, sha) = (fastrand::u32(..), fastrand::u64(..));
        body += &format!(
            r#"{{"id":{id},"sha":"{sha:016x}","url":"https://api.example.com/pulls/{id}","state":"open"}},"#
        );
    }
    body + &format!(r#"{{}}],"id":{}}}"#, fastrand::u32(..))
}
