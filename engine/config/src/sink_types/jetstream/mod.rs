//! `type: jetstream`: one message per hook. The client is in the `intake` crate.

use ankusa_brokers::producer::Message;

use super::{Broker, Outgoing, Registration, SinkType, Transport, has_sibling};
use crate::areas::broker_sinks::{BrokerSinkConfig, require_address};
use crate::areas::sink_auth;
use crate::key::Key;
use crate::problem::Fault;
use crate::text::{self, Rule};
use crate::values::Reader;
use crate::{DispatchConfig, JetstreamConfig, Secret, SinkKind, TlsClientConfig};

const NAMES: &[&str] = &["jetstream", "nats"];

static SERVER: Rule = text::rule(
    "host:port, nats://host:port or tls://host:port",
    "",
    |server| (text::NATS_URL.check)(&server_url(server)),
);

static SUBJECT: Rule = text::rule(
    "a subject of letters, digits, - and _ in dot-separated parts, without wildcards",
    "",
    |subject| {
        subject
            .split('.')
            .chain([subject])
            .try_for_each(text::TOPIC.check)
    },
);

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::texts("sources.*.sinks.#.servers", &SERVER, "The NATS servers.").required().types(NAMES).live(),
        Key::text("sources.*.sinks.#.subject", &SUBJECT, "The subject. A stream must cover it; the node never creates one.").required().types(NAMES).live(),
        Key::text("sources.*.sinks.#.auth.username", &text::ANY, "The user name, for authentication by password.").live(),
        Key::secret("sources.*.sinks.#.auth.password", "The password of that user.").live(),
        Key::secret("sources.*.sinks.#.auth.token", "The token, for authentication by token.").live(),
        Key::secret("sources.*.sinks.#.auth.credentials", "For JetStream, the contents of a `.creds` file. With `auth.type: google`, the contents of a service account's JSON key; if absent, the metadata server is used.").live(),
        Key::secret("sources.*.sinks.#.auth.nkey_seed", "An NKey user seed.").live(),
        Key::secret("sources.*.sinks.#.auth.jwt", "The user JWT that belongs to `nkey_seed`.").live(),
    ],
    shared_keys: &["auth", "tls", "timeout_ms", "key_from", "max_record_bytes", "message", "forward"],
    read,
};

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let connection = read_connection(r);
    sink_auth::refuse_keys(&r.at("auth"));
    require_address(r, "servers");
    let mut sink = BrokerSinkConfig::read(r, dispatch, connection, r.text("subject"));
    // A stream deduplicates over all of its subjects.
    sink.id_suffix = has_sibling(r, "subject").then(|| r.text("subject"));
    sink.into_kind()
}

impl SinkType for JetstreamConfig {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        [&self.credentials, &self.password, &self.token]
            .into_iter()
            .flatten()
            .collect()
    }

    fn address_key(&self) -> &'static str {
        "servers"
    }

    fn addresses(&self) -> Vec<&str> {
        self.url
            .split(',')
            .filter_map(|url| url.rsplit('/').next())
            .collect()
    }

    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        outgoing.add_key_header(message);
        message
            .headers
            .push(("Nats-Msg-Id".into(), outgoing.deduplication_id().into()));
    }

    fn reserves(&self, name: &str) -> bool {
        name.starts_with("nats-") || matches!(name, "status" | "description" | "kv-operation")
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Client(Broker::Jetstream(self))
    }
}

fn read_connection(r: &Reader<'_>) -> JetstreamConfig {
    let (auth, tls) = (r.at("auth"), r.at("tls"));
    let methods = ["password", "token", "credentials", "nkey_seed"];
    let has_shape = |key: &str, part: &str| {
        auth.secret(key)
            .is_none_or(|s| s.expose_str().contains(part))
    };
    for (is_valid, why) in [
        (
            auth.has("username") == auth.has("password"),
            "username and password must be set together",
        ),
        (
            auth.has("nkey_seed") || !auth.has("jwt"),
            "jwt requires nkey_seed",
        ),
        (
            methods.iter().filter(|key| auth.has(key)).count() <= 1,
            "set only one of password, token, credentials and nkey_seed",
        ),
        (
            has_shape("credentials", "NKEY SEED"),
            "credentials must be the contents of a .creds file, such as \"${file:/path/user.creds}\"",
        ),
        (
            has_shape("nkey_seed", "SU"),
            "nkey_seed must be a user seed, which starts with SU",
        ),
    ] {
        if !is_valid && !r.values.faulty(&auth.path) {
            auth.fault("", Fault::Rule(why.into()));
        }
    }
    let block = |name: &str, text: &Secret| {
        format!(
            "-----BEGIN {name}-----\n{}\n------END {name}------\n",
            text.expose_str().trim()
        )
    };
    let credentials = match (auth.secret("jwt"), auth.secret("nkey_seed")) {
        (Some(jwt), Some(seed)) => {
            let file = block("NATS USER JWT", &jwt) + &block("USER NKEY SEED", &seed);
            Some(Secret::new(file.into_bytes()))
        }
        (_, seed) => seed.or_else(|| auth.secret("credentials")),
    };
    let servers = r.texts("servers").unwrap_or_default();
    let urls: Vec<String> = servers.iter().map(|server| server_url(server)).collect();
    JetstreamConfig {
        url: urls.join(","),
        stream: String::new(),
        credentials,
        username: auth.text_opt("username"),
        password: auth.secret("password"),
        token: auth.secret("token"),
        tls: TlsClientConfig::read(&tls).filter(|_| tls.boolean("enabled")),
    }
}

fn server_url(server: &str) -> String {
    let scheme = if server.contains("://") {
        ""
    } else {
        "nats://"
    };
    format!("{scheme}{server}")
}
