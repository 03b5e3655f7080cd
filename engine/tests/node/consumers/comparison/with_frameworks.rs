//! The comparison on Django and FastAPI, which verify with the providers' libraries. The node is set up only
//! by the commands of the guide.

use super::pair::exchange;
use super::*;
use crate::commands::expect;

const HOST: &str = "shop.example.com";

struct Site {
    command: &'static [&'static str],
    program: &'static str,
    address: SocketAddr,
}

impl Site {
    fn start(&self, node: &Node) -> Server {
        let program = self
            .program
            .replace("$port", &self.address.port().to_string())
            .replace("$secret", SECRET);
        let server = Server::start(
            self.command,
            &program,
            tempfile::tempdir().unwrap(),
            self.address,
        );
        server.until_listening(node);
        server
    }

    /// It serves the site only under its name. TLS ends before it.
    fn start_nginx(&self) -> Server {
        Server::nginx(&format!(
            "server {{ listen 127.0.0.1:PORT default_server; return 421; }} \
             server {{ listen 127.0.0.1:PORT; server_name {HOST}; \
             location / {{ proxy_pass http://{}; proxy_set_header Host $host; }} }}",
            self.address
        ))
    }
}

/// Runs the guide's commands for a source that is named after its provider.
fn follow_guide(node: &Node, provider: &str, to: SocketAddr) {
    let (_, example) = ankusa_harness::manual::page("docs/guides/consumers.md")
        .split_once("```console")
        .unwrap();
    let example = example
        .split("```")
        .next()
        .unwrap()
        .replace("\\\n", "")
        .replace("127.0.0.1:8000", &to.to_string())
        .replace("payments", provider)
        .replace("stripe", provider);
    let mut output = String::new();
    for line in example
        .lines()
        .filter_map(|line| line.trim().strip_prefix("$ sudo ankusa "))
    {
        let mut command = binary();
        command
            .args(line.split_whitespace())
            .args(["-c", "ankusa.yml"])
            .current_dir(&node.dir);
        output = stdout_of(command.env(format!("{}_SECRET", provider.to_uppercase()), SECRET));
        node.until_is("/v1/status", "/queue/waiting", 0);
    }
    assert!(output.contains("delivered"), "{output}");
}

fn send(provider: &Provider, number: usize, to: SocketAddr, host: &str, path: &str) -> Message {
    let [mut headers, body] = provider
        .event
        .map(|part| part.replace('#', &number.to_string()));
    let target = format!("{path}?order={number}");
    headers += &(provider.sign)(&format!("https://{host}{target}"), now_s(), &body);
    if host == HOST {
        headers += "x-forwarded-proto: https\r\n";
    }
    let request = Message {
        head: format!(
            "POST {target} HTTP/1.1\r\nhost: {host}\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        ),
        body: body.into(),
    };
    exchange(to, &request, "nothing")
}

fn events_in(log: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(log.lines().filter(|line| line.contains("?order=")));
    lines.sort_unstable();
    lines
}

/// Draws which provider's sink passes nginx, and the events that arrive during a restart.
fn compare_on(command: &'static [&'static str], program: &'static str, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let site = Site {
        command,
        program,
        address: free_port(),
    };
    let node = start_node(&GITHUB, site.address);
    let nginx = site.start_nginx();
    nginx.until_listening(&node);
    let mut fronts = [nginx.address, site.address];
    fronts.rotate_left(seed as usize % 2);
    for (provider, front) in [STRIPE, TWILIO].iter().zip(fronts) {
        let name = provider.name;
        let server = site.start(&node);
        let direct = Vec::from_iter(
            (0..EVENTS)
                .map(|number| send(provider, number, nginx.address, HOST, &format!("/{name}/"))),
        );
        let expected = server.log();
        assert_eq!(events_in(&expected).len(), EVENTS, "{direct:?}");

        follow_guide(&node, name, front);
        let through_node = |number| {
            let response = send(
                provider,
                number,
                node.ingest,
                "hooks.example.com",
                &format!("/webhooks/{name}"),
            );
            assert!(matches!(response.status(), Some(200..300)), "{response:?}");
            response
        };
        let before_restart = random.usize(1..EVENTS);
        for (number, direct) in direct.iter().enumerate().take(before_restart) {
            assert_eq!(
                through_node(number).body == direct.body,
                provider.reads_replies
            );
        }
        node.until_is("/v1/status", "/queue/waiting", 0);
        let mut log = server.stop().split_off(expected.len());
        for number in before_restart..EVENTS {
            through_node(number);
        }
        let server = site.start(&node);
        let back = std::time::Instant::now();
        node.until_is("/v1/status", "/queue/waiting", 0);
        println!(
            "seed {seed}, {name}, nginx: {}, resumed in {:?}",
            front == nginx.address,
            back.elapsed()
        );
        log += &server.stop();
        assert_eq!(events_in(&log), events_in(&expected));
    }
    expect(&node, "status", 0, &[]);
}

#[test]
#[ignore = "needs nginx, gunicorn, django, stripe and twilio"]
fn django_is_no_worse_off() {
    for seed in (first_seed()..).take(2) {
        compare_on(
            &["gunicorn", "--no-control-socket", "-c"],
            include_str!("django_app.py"),
            seed,
        );
    }
}

#[test]
#[ignore = "needs nginx, uvicorn, fastapi, stripe and twilio"]
fn fastapi_is_no_worse_off() {
    for seed in (first_seed()..).take(2) {
        compare_on(&["python3"], include_str!("fastapi_app.py"), seed);
    }
}
