//! The provider and the consumer of a shape. They use ordinary HTTP libraries, on the generator's core.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ankusa_net::tls::{CurrentIdentity, Identity};
use anyhow::Result;
use aws_lc_rs::hmac;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

use super::Shape;
use crate::pipeline::rig::{PROVIDER_SECRET, TIMEOUT};
use crate::sys::Pinned;

pub(in crate::pipeline) struct Traffic {
    pub(super) consumer: SocketAddr,
    shape: Shape,
    core: usize,
    scheme: &'static str,
    client: reqwest::Client,
    received: Arc<AtomicUsize>,
    runtime: tokio::runtime::Handle,
    /// Dropping it ends the runtime's thread.
    _stop: oneshot::Sender<()>,
}

impl Traffic {
    pub(in crate::pipeline) fn start(
        shape: Shape,
        pem: Option<&Path>,
        core: usize,
    ) -> Result<Traffic> {
        let (mut client, mut tls) = (reqwest::Client::builder().no_proxy().timeout(TIMEOUT), None);
        if let Some(pem) = pem.map(std::fs::read).transpose()? {
            let identity = CurrentIdentity::from(Identity::from_pem(&pem, &pem)?);
            tls = Some(TlsAcceptor::from(identity.http1_config()));
            let trust = ankusa_net::client::TlsClient::from_pem(Some(&pem[..]), None)?;
            let mut config = (*trust.config()).clone();
            config.resumption = tokio_rustls::rustls::client::Resumption::disabled();
            config.alpn_protocols = Vec::from_iter((shape == Shape::Http2).then(|| b"h2".to_vec()));
            client = client.tls_backend_preconfigured(config);
        }
        let client = match shape {
            Shape::NewConnections | Shape::NewTlsConnections => client.pool_max_idle_per_host(0),
            Shape::Http2 => client.http2_prior_knowledge(),
            _ => client,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener =
            runtime.block_on(TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))))?;
        let (_stop, stopped) = oneshot::channel();
        let traffic = Traffic {
            consumer: listener.local_addr()?,
            shape,
            core,
            scheme: if tls.is_some() { "https" } else { "http" },
            client: client.build()?,
            received: Arc::default(),
            runtime: runtime.handle().clone(),
            _stop,
        };
        let received = Arc::clone(&traffic.received);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(consume(shape, stream, tls.clone(), Arc::clone(&received)));
            }
        });
        let _inherited = Pinned::to_core(core)?;
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(traffic)
    }

    pub(super) fn url(&self, address: SocketAddr) -> String {
        format!("{}://{address}/webhooks/demo", self.scheme)
    }

    /// The requests that the consumer has answered.
    pub(super) fn received(&self) -> usize {
        self.received.load(Relaxed)
    }

    /// Sends hooks with Poisson arrivals. Returns the sorted times from when each was due until its response.
    pub(super) fn send(&self, to: SocketAddr, duration: Duration) -> Result<Vec<Duration>> {
        let (rate, bytes): (f64, usize) = match self.shape {
            Shape::NewConnections => (1_000.0, 8_000),
            Shape::NewTlsConnections => (400.0, 8_000),
            Shape::Large => (500.0, 100_000),
            _ => (2_000.0, 8_000),
        };
        self.send_at(to, duration, rate, bytes)
    }

    /// Like [`Traffic::send`], with another rate and body size than the shape's.
    pub(in crate::pipeline) fn send_at(
        &self,
        to: SocketAddr,
        duration: Duration,
        rate: f64,
        bytes: usize,
    ) -> Result<Vec<Duration>> {
        let _pinned = Pinned::to_core(self.core)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, PROVIDER_SECRET.as_bytes());
        let (mut due, mut tasks) = (Instant::now(), Vec::new());
        let end = due + duration;
        while due <= end {
            let body = json_body(bytes);
            let signature = hex::encode(hmac::sign(&key, body.as_bytes()));
            let request = (self.client.post(self.url(to)).body(body))
                .header("content-type", "application/json")
                .header("x-github-event", "pull_request")
                .header("x-github-delivery", format!("{:032x}", fastrand::u128(..)))
                .header("x-hub-signature-256", format!("sha256={signature}"));
            due += Duration::from_secs_f64((1.0 - fastrand::f64()).ln().abs() / rate);
            std::thread::sleep(due - Instant::now());
            tasks.push(self.runtime.spawn(async move {
                request.send().await?.error_for_status()?.bytes().await?;
                anyhow::Ok(due.elapsed())
            }));
        }
        let mut acks = Vec::new();
        for task in tasks {
            acks.push(futures_lite::future::block_on(task)??);
        }
        acks.sort_unstable();
        Ok(acks)
    }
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

async fn consume(
    shape: Shape,
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    received: Arc<AtomicUsize>,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        let received = Arc::clone(&received);
        async move {
            request.into_body().collect().await?;
            if shape == Shape::SlowConsumer {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            received.fetch_add(1, Relaxed);
            Ok::<_, hyper::Error>(hyper::Response::new(String::new()))
        }
    });
    let server = hyper::server::conn::http1::Builder::new();
    match tls {
        Some(tls) => {
            server
                .serve_connection(TokioIo::new(tls.accept(stream).await?), service)
                .await?
        }
        None => {
            server
                .serve_connection(TokioIo::new(stream), service)
                .await?
        }
    }
    Ok(())
}
