//! `type: google_pubsub`: one REST `publish` per hook.

use ankusa_brokers::producer::{Destination, Message, SendError};
use base64::prelude::*;
use serde_json::{Map, Value};

use super::{
    ApiRequest, HttpApi, Outgoing, Registration, SinkType, Transport, attributes, excerpt,
    identifier,
};
use crate::areas::broker_sinks::{BrokerSinkConfig, read_endpoint};
use crate::areas::sink_auth::{self, GoogleConfig, SinkAuth};
use crate::key::Key;
use crate::problem::Fault;
use crate::text::{self, Rule};
use crate::values::Reader;
use crate::{DispatchConfig, Secret, SinkKind, SinkUrl};

const NAMES: &[&str] = &["google_pubsub"];
const ATTRIBUTES_MAX: usize = 100;
const MESSAGE_BYTES_MAX: usize = 10_000_000;
const ORDERING_KEY_BYTES_MAX: usize = 1024;

static PROJECT: Rule = text::rule("a project ID", "", |id| {
    id.splitn(2, ':').try_for_each(text::TOPIC.check)
});

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::text("sources.*.sinks.#.project", &PROJECT, "The Google Cloud project of the [topic](../guides/queues.md#google-pubsub).").required().types(NAMES).live(),
        Key::text("sources.*.sinks.#.ordering_key", &text::ANY, "The ordering key, or with `key_from` that of the messages that have no other.").types(NAMES).live(),
        Key::secret("sources.*.sinks.#.token", "A fixed access token, for `auth: token`.").types(NAMES).live(),
    ],
    shared_keys: &["topic", "endpoint", "auth", "tls", "timeout_ms", "key_from", "max_record_bytes", "message", "forward"],
    read,
};

#[derive(Debug)]
struct PubSub {
    url: SinkUrl,
    topic_path: String,
    auth: Option<SinkAuth>,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let topic_path = format!(
        "/v1/projects/{}/topics/{}",
        r.text("project"),
        r.text("topic")
    );
    let pubsub = PubSub {
        url: read_endpoint(
            r,
            "https://pubsub.googleapis.com",
            format!("{topic_path}:publish"),
        ),
        topic_path,
        auth: read_auth(r),
    };
    let mut sink = BrokerSinkConfig::read(r, dispatch, pubsub, r.text("topic"));
    sink.key = r.text_opt("ordering_key");
    sink.into_kind()
}

fn read_auth(sink: &Reader<'_>) -> Option<SinkAuth> {
    let r = sink.at("auth");
    let kind = match r.present() {
        true => sink_auth::read_type(&r, &["google", "metadata", "token", "token_file", "none"])?,
        false => "metadata".into(),
    };
    if sink.has("token") != (kind == "token") {
        sink.fault(
            "token",
            Fault::Rule("token and auth: token must be set together".into()),
        );
    }
    match kind.as_str() {
        "none" => None,
        "token" => sink.secret("token").map(SinkAuth::Token),
        "token_file" => Some(SinkAuth::TokenFile(r.text("path").into())),
        _ => GoogleConfig::read(&r, r.text_opt("audience")),
    }
}

impl SinkType for PubSub {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.auth.iter().flat_map(SinkAuth::secrets).collect()
    }

    fn address_key(&self) -> &'static str {
        "endpoint"
    }

    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        message.key = outgoing.key.map(Vec::from);
    }

    fn reserves(&self, name: &str) -> bool {
        name.starts_with("goog")
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Http(self)
    }
}

impl HttpApi for PubSub {
    fn url(&self) -> &SinkUrl {
        &self.url
    }

    fn auth(&self) -> Option<&SinkAuth> {
        self.auth.as_ref()
    }

    fn publish(&self, message: &Message<'_>) -> Result<ApiRequest, SendError> {
        if message.value.len() > MESSAGE_BYTES_MAX {
            return Err(too_large());
        }
        let attributes = attributes(message)
            .take(ATTRIBUTES_MAX)
            .map(|(name, value)| (name.into(), value.into()));
        let key = message
            .key
            .as_ref()
            .map(|key| identifier(key, ORDERING_KEY_BYTES_MAX));
        let mut body = format!(
            r#"{{"messages":[{{"attributes":{},"orderingKey":{},"data":""#,
            Value::Object(Map::from_iter(attributes)),
            Value::String(key.unwrap_or_default()),
        );
        BASE64_STANDARD.encode_string(&message.value, &mut body);
        Ok(ApiRequest {
            headers: vec![("content-type", "application/json")],
            body: (body + r#""}]}"#).into_bytes(),
        })
    }

    fn published(&self, status: u16, body: &[u8]) -> Result<(), SendError> {
        parse(status, body, "/messageIds/0")
    }

    fn check(&self) -> (http::Method, &str, ApiRequest) {
        (
            http::Method::GET,
            &self.topic_path,
            ApiRequest {
                headers: Vec::new(),
                body: Vec::new(),
            },
        )
    }

    fn checked(&self, status: u16, body: &[u8]) -> Result<Destination, SendError> {
        match parse(status, body, "/name") {
            // The role of a publisher lacks pubsub.topics.get.
            Err(error) if status == 403 => Ok(Destination::Unknown(format!(
                "the topic was not checked: {error}"
            ))),
            result => result.map(|()| Destination::Found("the topic exists".into())),
        }
    }
}

fn too_large() -> SendError {
    SendError::TooLarge("the Pub/Sub limit of 10 MB is exceeded".into())
}

fn parse(status: u16, body: &[u8], expected: &str) -> Result<(), SendError> {
    let reply: Value = serde_json::from_slice(body).unwrap_or_default();
    if status == 200 && reply.pointer(expected).is_some() {
        return Ok(());
    }
    let detail = reply["error"]["message"]
        .as_str()
        .unwrap_or("not a Pub/Sub response");
    let text = excerpt(&format!("status {status}: {detail}"));
    Err(match status {
        413 => too_large(),
        400 if text.contains("too large") || text.contains("size exceeds") => too_large(),
        // Other causes of a 400, such as a disabled encryption key, concern every message.
        400 if text.contains("schema validation") => SendError::Invalid(text),
        429 => SendError::Throttled(text),
        _ => SendError::Broker(text),
    })
}
