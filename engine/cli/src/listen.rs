//! `ankusa listen`: pulls the hooks of a pull sink and sends them to a URL, as an HTTP sink would.
//! `docs/examples/listen.py` does the same where this binary does not run.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use ankusa_config::{Env, Secret, SinkUrl, parse_url, parse_whsec};
use ankusa_delivery::sinks::pull::signed;
use ankusa_runtime::eprintln;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::{escape, http_client};
use ankusa_syntax::encodings::{self, ACCEPT_ENCODING};
use aws_lc_rs::hmac;
use base64::prelude::*;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const SECRET_VARIABLE: &str = "PULL_SECRET";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than a long poll.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Extended while the handler runs. It is short, because a hook waits for its end after Ctrl-C.
const LEASE: Duration = Duration::from_secs(15);
/// Limit on the part of a response that is printed and recorded.
const RESPONSE_BYTES_MAX: usize = 1024;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The header for each field of the message.
const HEADERS: [(&str, &str); 15] = [
    ("content-type", "content_type"),
    ("x-ankusa-id", "id"),
    ("x-ankusa-source", "source_id"),
    ("x-ankusa-tenant", "tenant_id"),
    ("x-ankusa-idempotency-key", "idempotency_key"),
    ("x-ankusa-dedupe-key", "dedupe_key"),
    ("x-ankusa-event-type", "event_type"),
    ("x-ankusa-replay-id", "replay_id"),
    ("x-ankusa-received-at", "received_at"),
    ("x-ankusa-body-sha256", "sha256"),
    ("x-ankusa-method", "method"),
    ("x-ankusa-path", "path"),
    ("x-ankusa-sub-path", "sub_path"),
    ("x-ankusa-query", "query"),
    ("x-ankusa-client-ip", "client_ip"),
];

#[derive(Debug, clap::Args)]
pub(super) struct ListenArgs {
    /// The URL that receives the hooks, signed with the sink's secret. Without a scheme, it is HTTP
    #[arg(long, value_name = "URL", value_parser = |text: &str| parse_url(&with_scheme(text)))]
    forward_to: SinkUrl,
    /// The queue, as https://HOST:PORT/TENANT/SOURCE/SINK, with its secret in $PULL_SECRET
    /// [default: the only pull sink of the configuration file]
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    queue: Option<SinkUrl>,
    /// How long to wait for the handler, for example at a breakpoint. At most 11h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_timeout)]
    timeout: Duration,
}

fn with_scheme(url: &str) -> String {
    match url.split_once("://") {
        Some((scheme, _)) if !scheme.contains(['/', '?']) => url.into(),
        _ => format!("http://{url}"),
    }
}

fn parse_timeout(text: &str) -> Result<Duration, ListenError> {
    ankusa_config::parse_duration_ms(text)
        .filter(|ms| text.ends_with(char::is_alphabetic) && (1..=11 * 3_600_000).contains(ms))
        .map(Duration::from_millis)
        .ok_or(ListenError::Timeout)
}

#[derive(Debug, thiserror::Error)]
enum ListenError {
    #[error("set {SECRET_VARIABLE} to the secret of the pull sink")]
    Secret,
    #[error("the configuration has {0} pull sinks; name the queue with --queue")]
    NoQueue(usize),
    #[error("the pull port responds with status {0}: {1}")]
    Refused(u16, String),
    #[error("cannot reach the pull port: {}", http_client::cause(.0))]
    Unreachable(#[from] reqwest::Error),
    #[error("{0} accepts no connections, so the hooks wait on the node")]
    TargetDown(String),
    #[error("the queue has a message that is not a hook")]
    NotAHook,
    #[error("expected a duration of at most 11h, such as 30s or 10m")]
    Timeout,
    #[error(transparent)]
    Config(#[from] ankusa_config::ConfigError),
    #[error(transparent)]
    Tls(#[from] ankusa_net::client::PemError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

struct Listener {
    client: reqwest::Client,
    queue: SinkUrl,
    target: SinkUrl,
    timeout: Duration,
    secret: Secret,
    /// `None` if the secret has the format of a provider.
    signing_key: Option<hmac::Key>,
}

/// Runs until a signal ends the process, or until the node refuses the queue or the secret.
pub(super) fn run(
    file: Option<&Path>,
    env: &Env,
    args: ListenArgs,
    out: &mut impl Write,
) -> io::Result<Exit> {
    let runtime = ankusa_runtime::tokio_runtime()?;
    let error = match Listener::new(file, env, args) {
        Ok(listener) => runtime.block_on(listener.listen(out)),
        Err(error) => error,
    };
    match error {
        ListenError::Config(error) => Ok(super::refuse(error)),
        ListenError::Io(error) => Err(error),
        error => Err(io::Error::other(error.to_string())),
    }
}

fn whole(url: &SinkUrl) -> String {
    url.origin() + &url.path_and_query
}

/// The URL and the secret of the only pull sink.
fn configured_queue(file: Option<&Path>, env: &Env) -> Result<(SinkUrl, Secret), ListenError> {
    let config = ankusa_config::load_parts(file, env, &["pull", "sources"])?;
    let queues = config.sinks().filter_map(|sink| {
        let secret = sink.config.pull()?.secrets.first()?.clone();
        let (port, source) = (config.pull_port()?.advertise_url, sink.source);
        let url = format!(
            "{port}/{}/{}/{}",
            source.tenant, source.name, sink.config.name
        );
        Some((parse_url(&url).ok()?, secret))
    });
    let [only] = Vec::from_iter(queues)
        .try_into()
        .map_err(|all: Vec<_>| ListenError::NoQueue(all.len()))?;
    Ok(only)
}

impl Listener {
    fn new(file: Option<&Path>, env: &Env, args: ListenArgs) -> Result<Listener, ListenError> {
        let (queue, secret) = match args.queue {
            Some(url) => (
                url,
                std::env::var(SECRET_VARIABLE)
                    .unwrap_or_default()
                    .trim()
                    .into(),
            ),
            None => configured_queue(file, env)?,
        };
        if Secret::is_empty(&secret) {
            return Err(ListenError::Secret);
        }
        let key = parse_whsec(Secret::expose_str(&secret));
        // A development server restarts often, and a laptop changes networks, so no connection is reused.
        let client = http_client::builder(None)?
            .no_proxy()
            .pool_max_idle_per_host(0)
            .timeout(CALL_TIMEOUT);
        Ok(Listener {
            client: client
                .user_agent(concat!("ankusa/", env!("CARGO_PKG_VERSION")))
                .build()?,
            queue,
            target: args.forward_to,
            timeout: args.timeout,
            secret,
            signing_key: key.map(|key| hmac::Key::new(hmac::HMAC_SHA256, &key)),
        })
    }

    async fn listen(&self, out: &mut impl Write) -> ListenError {
        eprintln!(
            "Forwarding {} to {}. Press Ctrl-C to stop.",
            whole(&self.queue),
            self.target.origin()
        );
        let mut last_error = String::new();
        loop {
            let error = match self.forward_next(out).await {
                Ok(()) => {
                    last_error.clear();
                    continue;
                }
                Err(
                    error @ (ListenError::Unreachable(_)
                    | ListenError::TargetDown(_)
                    | ListenError::Refused(408 | 429 | 500.., _)),
                ) => error.to_string(),
                Err(error) => return error,
            };
            if error != last_error {
                eprintln!("ankusa: {error}; retrying");
            }
            last_error = error;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn forward_next(&self, out: &mut impl Write) -> Result<(), ListenError> {
        // A receive while the target is down would use up the hook's attempts.
        let host = match &self.target.host {
            ankusa_config::UrlHost::Name(name) => name.clone(),
            ankusa_config::UrlHost::Ip(ip) => ip.to_string(),
        };
        let probe = tokio::net::TcpStream::connect((host, self.target.port));
        if !matches!(timeout(CONNECT_TIMEOUT, probe).await, Ok(Ok(_))) {
            return Err(ListenError::TargetDown(self.target.origin()));
        }
        let input = json!({ "WaitTimeSeconds": 20, "VisibilityTimeout": LEASE.as_secs() });
        let received = self.call("ReceiveMessage", input).await?;
        let Some(message) = received["Messages"].get(0) else {
            return Ok(());
        };
        let hook: Value = serde_json::from_str(text(&message["Body"])).unwrap_or_default();
        let body = hook["body_base64"]
            .as_str()
            .and_then(|body| BASE64_STANDARD.decode(body).ok());
        let (body, started) = (body.ok_or(ListenError::NotAHook)?, Instant::now());
        let headers = self.headers(
            &hook,
            &body,
            text(&message["Attributes"]["ApproximateReceiveCount"]),
        );
        let request = self
            .client
            .request(method_of(&hook), self.url_of(&hook))
            .headers(headers)
            .body(body);
        let receipt = &message["ReceiptHandle"];
        let extend = async {
            loop {
                sleep(LEASE / 3).await;
                let input =
                    json!({ "ReceiptHandle": receipt, "VisibilityTimeout": LEASE.as_secs() });
                if let Err(error) = self.call("ChangeMessageVisibility", input).await {
                    eprintln!("ankusa: cannot extend the lease: {error}");
                }
            }
        };
        let result = futures_lite::future::or(send(request.timeout(self.timeout)), extend).await;
        let (took_ms, timed_out) = (
            started.elapsed().as_millis(),
            result.as_ref().is_err_and(reqwest::Error::is_timeout),
        );
        let (status, reason) = result.unwrap_or_else(|error| (0, http_client::cause(&error)));
        let mut input = json!({
            "ReceiptHandle": receipt,
            "HandlerResponse": { "Status": status, "Text": reason, "TimedOut": timed_out },
        });
        let action = if (200..300).contains(&status) {
            "DeleteMessage"
        } else {
            input["VisibilityTimeout"] = 0.into();
            "ChangeMessageVisibility"
        };
        if let Err(error) = self.call(action, input).await {
            eprintln!("ankusa: the hook will be sent again: {error}");
        }
        let (result, body) = match status {
            0 => (reason, String::new()),
            _ => (
                status.to_string(),
                Vec::from_iter(reason.split_whitespace()).join(" "),
            ),
        };
        let line = format!(
            "{}  {}  {}  {result}  {took_ms} ms  {body}",
            jiff::Timestamp::now().strftime("%H:%M:%SZ"),
            text(&hook["id"]),
            hook["event_type"].as_str().unwrap_or("-"),
        );
        writeln!(out, "{}", escape::text(line.trim_end(), &[]))?;
        Ok(out.flush()?)
    }

    fn headers(&self, hook: &Value, body: &[u8], attempt: &str) -> HeaderMap {
        // The node has put the signature of a provider into the message.
        let key = self
            .signing_key
            .as_ref()
            .filter(|_| hook["request"]["sign_as"] != "provider");
        let mut headers = HeaderMap::new();
        let mut set = |name: &str, value: &str| {
            if let (Ok(name), Ok(value)) =
                (HeaderName::try_from(name), HeaderValue::try_from(value))
            {
                let _ = headers.try_insert(name, value);
            }
        };
        for (name, value) in hook["headers"].as_object().into_iter().flatten() {
            // Some libraries would verify these in place of the new signature.
            if key.is_none()
                || !["svix-id", "svix-timestamp", "svix-signature"].contains(&name.as_str())
            {
                set(name, text(value));
            }
        }
        if let Some(accepted) = hook["headers"][ACCEPT_ENCODING].as_str() {
            let readable = encodings::readable(accepted.as_bytes());
            set(ACCEPT_ENCODING, &String::from_utf8_lossy(&readable));
        }
        set("content-type", "application/octet-stream");
        for (name, field) in HEADERS {
            match &hook[field] {
                Value::Null => {}
                Value::String(value) => set(name, value),
                number => set(name, &number.to_string()),
            }
        }
        let verification = match text(&hook["verification"]["status"]) {
            "ok" => "verified",
            "failed" => "flagged",
            _ => "none",
        };
        set("x-ankusa-verification", verification);
        if verification == "flagged" {
            set("x-ankusa-verification-flagged", "true");
        }
        set("x-ankusa-attempt", attempt);
        let hops = hook["hops"].as_u64().unwrap_or(0).saturating_add(1);
        set(ankusa_syntax::hops::HEADER, &hops.to_string());
        let Some(key) = key else {
            return headers;
        };
        let (id, now_s) = (text(&hook["id"]), jiff::Timestamp::now().as_second());
        let tag = hmac::sign(key, &[format!("{id}.{now_s}.").as_bytes(), body].concat());
        set("webhook-id", id);
        set("webhook-timestamp", &now_s.to_string());
        set(
            "webhook-signature",
            &format!("v1,{}", BASE64_STANDARD.encode(tag)),
        );
        headers
    }

    fn url_of(&self, hook: &Value) -> String {
        let [path, query] = ["path", "query"].map(|part| text(&hook["request"][part]));
        ankusa_syntax::target::join(&whole(&self.target), path, query)
    }

    async fn call(&self, action: &str, mut input: Value) -> Result<Value, ListenError> {
        input["QueueUrl"] = whole(&self.queue).into();
        let now_ms = jiff::Timestamp::now().as_millisecond() as u64;
        let (head, body) = signed(action, &input, self.secret.expose_str(), now_ms).into_parts();
        let request = self.client.post(self.queue.origin()).headers(head.headers);
        match http_client::json(request.body(body)).await? {
            (200, reply) if reply.is_object() => Ok(reply),
            (status, reply) => {
                let message = reply["message"]
                    .as_str()
                    .filter(|_| reply["__type"].is_string());
                Err(ListenError::Refused(
                    status,
                    escape::text(message.unwrap_or("This is not a pull port."), &[]),
                ))
            }
        }
    }
}

fn method_of(hook: &Value) -> http::Method {
    text(&hook["request"]["method"])
        .parse()
        .unwrap_or(http::Method::POST)
}

/// The status of the response, and the start of its body.
async fn send(request: reqwest::RequestBuilder) -> reqwest::Result<(u16, String)> {
    let (mut response, mut body) = (request.send().await?, Vec::new());
    // The status decides the attempt, also if the body never ends.
    let read = async {
        while body.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
    };
    let _ = timeout(Duration::from_secs(1), read).await;
    let coding = response.headers().get(http::header::CONTENT_ENCODING);
    let coding = coding.map_or(&b""[..], HeaderValue::as_bytes);
    let body = encodings::start_of(&body, coding, RESPONSE_BYTES_MAX);
    Ok((
        response.status().as_u16(),
        String::from_utf8_lossy(&body).into_owned(),
    ))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
