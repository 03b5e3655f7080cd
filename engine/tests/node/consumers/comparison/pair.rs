//! Two equal handlers, of which one is behind the file of `init`. Each does what the header `x-do` says.

use std::io::{BufReader, Write};
use std::net::TcpListener;

use super::super::handler::serve_on;
use super::*;

/// Valid as text, hexadecimal and base64.
pub(super) const KEY: &str = "00112233445566778899aabbccddeeff";
/// The presets that have decisions and with which the node can sign.
const DECIDING: &str = "fusionauth okta openai sentry slack stripe telegram twilio workos";
const REPLY_HEADERS: &str = "content-type: text/xml\r\nstripe-version: 2025-01-27\r\n\
    location: https://app.example/next\r\nretry-after: 3600\r\n";

/// What stands in front of a handler.
#[derive(Default)]
struct Front {
    /// Its status while the handler is down.
    status: Option<u16>,
    failures: usize,
}

pub(super) struct Handler {
    front: Arc<Mutex<Front>>,
    address: SocketAddr,
    pub(super) requests: Arc<Mutex<Vec<Message>>>,
}

impl Handler {
    pub(super) fn start(address: SocketAddr) -> Handler {
        let requests = Arc::<Mutex<Vec<Message>>>::default();
        let shared = Arc::clone(&requests);
        let front = Arc::<Mutex<Front>>::default();
        let own_front = Arc::clone(&front);
        serve_on(TcpListener::bind(address).unwrap(), move |request| {
            let mut front = own_front.lock().unwrap();
            if let Some(status) = front.status {
                front.failures += 1;
                return (status, "", String::new());
            }
            drop(front);
            let action = request.header("x-do").unwrap_or("200").to_owned();
            shared.lock().unwrap().push(request);
            match action.as_str() {
                "slow" => std::thread::sleep(Duration::from_millis(200)),
                "hang" => std::thread::sleep(WAIT_TIMEOUT),
                "unmatched" => return (404, "", r#"{"error":"no handler found"}"#.into()),
                "unhandled" => return (404, "", r#"{"error": "unhandled request"}"#.into()),
                "maintenance" => return (503, "retry-after: 600\r\n", action),
                _ => {}
            }
            let status = action.parse().unwrap_or(200);
            (
                status,
                if status < 500 { REPLY_HEADERS } else { "" },
                action,
            )
        });
        Handler {
            front,
            address,
            requests,
        }
    }

    /// What distinguishes each request, sorted.
    fn seen(&self) -> Vec<String> {
        let describe = |request: &Message| {
            let line = request
                .head
                .lines()
                .next()
                .unwrap()
                .replace("/webhooks/app", "/hooks");
            format!("{line} {:?} {}", request.header("x-do"), request.body.len())
        };
        let mut seen = Vec::from_iter(self.requests.lock().unwrap().iter().map(describe));
        seen.sort();
        seen
    }
}

pub(super) struct Pair {
    pub(super) node: Node,
    direct: Handler,
    pub(super) adopted: Handler,
}

impl Pair {
    pub(super) fn start(provider: &str) -> Pair {
        Pair::start_with(provider, |text| text)
    }

    /// No retry comes during a test, nor is a reply late because of a busy host. So a hook
    /// that another one delays never arrives.
    pub(super) fn start_with(provider: &str, edit: impl Fn(String) -> String) -> Pair {
        let [direct, adopted] = [free_port(), free_port()].map(Handler::start);
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let options = format!("--provider {provider} --source app --sign-as provider");
        let decides = DECIDING.split(' ').any(|name| name == provider);
        let change = |line: &str| match line.trim_start().split_once(':') {
            Some(("node", _)) => "node: { cores: 1 }\n".into(),
            Some(("dispatch", _)) => {
                "dispatch:\n  breaker_open_ms: 5m\n  retry: { outage_ms: 4d }\n".into()
            }
            Some(("sinks", _)) => {
                "    retry: { base_ms: 10m, max_ms: 10m, max_attempts: 880 }\n    sinks:\n".into()
            }
            Some(("sign_as", _)) if decides => {
                format!("{line}\n        decisions: provider\n        reply_timeout_ms: 50s\n")
            }
            Some(("reply_timeout_ms", _)) => "        reply_timeout_ms: 50s\n".into(),
            Some((key, value)) if value.contains("${") => format!("    {key}: '{KEY}'\n"),
            _ => format!("{line}\n"),
        };
        let node = Node::from_init(dir, adopted.address, &options, |text| {
            let text = edit(text.lines().map(change).collect());
            // Only its test sends a large body.
            match provider == "postmark" {
                true => text,
                false => text.replace("segment_bytes: 32MiB", "segment_bytes: 8MiB"),
            }
        });
        node.until_ready();
        Pair {
            node,
            direct,
            adopted,
        }
    }

    /// The request that `ankusa send` makes with these options, but from another user agent.
    pub(super) fn signed(&self, options: &[&str]) -> Message {
        let mut command = binary();
        command
            .args(["send", "-c", "ankusa.yml", "--source", "app"])
            .args(["-H", "user-agent: provider"])
            .args(options);
        command.env("ANKUSA_HTTP_PORT", self.direct.address.port().to_string());
        let output = command.current_dir(&self.node.dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        self.direct.requests.lock().unwrap().pop().unwrap()
    }

    /// Returns the direct response and that of the node, once both handlers have seen the same.
    pub(super) fn send(&self, request: &Message, action: &str) -> [Message; 2] {
        let responses =
            [self.direct.address, self.node.ingest].map(|to| exchange(to, request, action));
        let expected = self.direct.seen();
        self.node.until(&request.head, || {
            self.adopted.seen().len() >= expected.len()
        });
        assert_eq!(self.adopted.seen(), expected);
        self.node.until_is("/v1/status", "/queue/in_flight", 0);
        responses
    }

    /// Events arrive during a restart, in which the front responds with `status`. The direct handler gets them from
    /// the provider's retries, and the other one when a later event has succeeded.
    pub(super) fn restart(&self, status: u16, events: usize) {
        let requests = Vec::from_iter((0..events).map(|_| self.signed(&[])));
        let front = || self.adopted.front.lock().unwrap();
        *front() = Front {
            status: Some(status),
            failures: 0,
        };
        let send = |request: &Message| {
            for to in [self.direct.address, self.node.ingest] {
                assert!(matches!(
                    exchange(to, request, "200").status(),
                    Some(200..300)
                ));
            }
        };
        requests.iter().for_each(send);
        self.node
            .until("two failed hooks", || front().failures >= 2);
        self.node.until_is("/v1/status", "/queue/in_flight", 0);
        front().status = None;
        send(&self.signed(&[]));
        self.until_queue(0, 0);
        assert_eq!(self.adopted.seen(), self.direct.seen());
    }

    /// The provider must get a success, whatever the handler does.
    pub(super) fn event(&self, request: &Message, action: &str) {
        let [_, response] = self.send(request, action);
        assert!(matches!(response.status(), Some(200..300)), "{response:?}");
    }

    /// The provider must get the handler's answer.
    pub(super) fn decision(&self, request: &Message, action: &str) -> Message {
        let [direct, relayed] = self.send(request, action);
        assert_eq!(
            (relayed.status(), text(&relayed)),
            (direct.status(), text(&direct)),
            "{}",
            text(request)
        );
        relayed
    }

    pub(super) fn of_type(&self, event_type: &str) -> Message {
        self.signed(&["--type", event_type])
    }

    pub(super) fn until_queue(&self, waiting: usize, dead: usize) {
        self.node.until_is("/v1/status", "/queue/waiting", waiting);
        self.node.until_is("/v1/status", "/queue/dead", dead);
    }
}

pub(super) fn exchange(to: SocketAddr, request: &Message, action: &str) -> Message {
    let head = request
        .head
        .replacen("\r\n", &format!("\r\nx-do: {action}\r\n"), 1);
    let mut stream = connect(to);
    stream
        .write_all(&[head.as_bytes(), &request.body].concat())
        .unwrap();
    Message::read(&mut BufReader::new(stream)).unwrap()
}

/// The same request with a sub-path or a query.
pub(super) fn at(request: &Message, suffix: &str) -> Message {
    Message {
        head: request
            .head
            .replacen(" HTTP/", &format!("{suffix} HTTP/"), 1),
        body: request.body.clone(),
    }
}

pub(super) fn with_probes(text: String) -> String {
    text.replace("  breaker_open_ms: 5m\n", "")
}
