//! `type: sqs`: one `SendMessage` per hook, to a standard or FIFO queue.

use ankusa_brokers::producer::{Destination, Message, SendError};
use serde_json::{Map, Value, json};

use super::{
    ApiRequest, HttpApi, Outgoing, Registration, SinkType, Transport, attributes, excerpt,
    has_sibling, header, identifier,
};
use crate::areas::broker_sinks::{BrokerSinkConfig, read_endpoint};
use crate::areas::sink_auth::{AwsConfig, SinkAuth};
use crate::key::Key;
use crate::text::{self, Rule};
use crate::values::Reader;
use crate::{DispatchConfig, Secret, SinkKind, SinkUrl};

const NAMES: &[&str] = &["sqs"];
const ATTRIBUTES_MAX: usize = 10;
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The limit on a group ID or a deduplication ID.
const ID_BYTES_MAX: usize = 128;
const DEDUPLICATION_ID: &str = "MessageDeduplicationId";

static QUEUE_URL: Rule = text::rule(
    "a queue URL such as https://sqs.eu-west-1.amazonaws.com/123456789012/hooks",
    "",
    |url| match text::parse_url(url)?.path_and_query {
        path if path.ends_with('/') || path.contains('?') => {
            Err("it must end with the queue's name")
        }
        _ => Ok(()),
    },
);

#[rustfmt::skip]
pub(super) const TYPE: Registration = Registration {
    names: NAMES,
    keys: &[
        Key::text("sources.*.sinks.#.queue_url", &QUEUE_URL, "The [queue](../guides/queues.md#amazon-sqs). The node never creates it.").required().types(NAMES).live(),
        Key::text("sources.*.sinks.#.region", &text::TOPIC, "The AWS region.").or_computed("from the host of queue_url").types(NAMES).live(),
        Key::text("sources.*.sinks.#.message_group_id", &text::ANY, "The message group, or with `key_from` that of the messages that have no other. A standard queue gets groups only if this key is set.").or_computed("<tenant>/<source> for a FIFO queue").types(NAMES).live(),
        Key::secret("sources.*.sinks.#.access_key_id", "The access key. If absent, the node's [AWS credentials](../guides/sinks.md#aws-signatures) are used.").types(NAMES).live(),
        Key::secret("sources.*.sinks.#.secret_access_key", "The secret of `access_key_id`.").types(NAMES).live(),
        Key::secret("sources.*.sinks.#.session_token", "The session token of a temporary access key.").types(NAMES).live(),
    ],
    shared_keys: &["endpoint", "tls", "timeout_ms", "key_from", "max_record_bytes", "message", "forward"],
    read,
};

#[derive(Debug)]
struct Sqs {
    endpoint: SinkUrl,
    has_endpoint: bool,
    queue_url: String,
    auth: SinkAuth,
}

fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> SinkKind {
    let queue_url = r.text("queue_url");
    let name = queue_url.rsplit('/').next().unwrap_or_default().to_owned();
    let sqs = Sqs {
        endpoint: read_endpoint(r, &queue_url, "/".into()),
        has_endpoint: r.has("endpoint"),
        auth: SinkAuth::Aws(Box::new(AwsConfig::read(r, &queue_url, "sqs".into()))),
        queue_url,
    };
    let mut sink = BrokerSinkConfig::read(r, dispatch, sqs, name);
    sink.key = r.text_opt("message_group_id");
    sink.id_suffix = r.text_opt("name").filter(|_| has_sibling(r, "queue_url"));
    sink.into_kind()
}

impl SinkType for Sqs {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.auth.secrets()
    }

    fn address_key(&self) -> &'static str {
        if self.has_endpoint {
            "endpoint"
        } else {
            "queue_url"
        }
    }

    fn check_body(&self, body: &[u8]) -> Result<(), SendError> {
        let is_allowed =
            |c: &char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
        let fault = match str::from_utf8(body) {
            Ok("") => "is empty".into(),
            Ok(text) => match text.chars().find(|c| !is_allowed(c)) {
                Some(c) => format!("contains U+{:04X}", u32::from(c)),
                None => return Ok(()),
            },
            Err(_) => "is not UTF-8".into(),
        };
        Err(SendError::Invalid(format!(
            "SQS cannot carry a body that {fault}; use message: envelope or a transform"
        )))
    }

    fn complete<'a>(&self, outgoing: &Outgoing<'a>, message: &mut Message<'a>) {
        outgoing.add_key_header(message);
        let is_fifo = self.queue_url.ends_with(".fifo");
        if is_fifo {
            message
                .headers
                .push((DEDUPLICATION_ID.into(), outgoing.deduplication_id().into()));
        }
        message.key = (is_fifo || outgoing.sink.key.is_some()).then(|| outgoing.key_or_source());
    }

    fn reserves(&self, name: &str) -> bool {
        // Several uses of a period are invalid or reserved, such as in `aws.`.
        name.contains('.')
    }

    fn transport(&self) -> Transport<'_> {
        Transport::Http(self)
    }
}

impl HttpApi for Sqs {
    fn url(&self) -> &SinkUrl {
        &self.endpoint
    }

    fn auth(&self) -> Option<&SinkAuth> {
        Some(&self.auth)
    }

    fn publish(&self, message: &Message<'_>) -> Result<ApiRequest, SendError> {
        if message.value.len() > MESSAGE_BYTES_MAX {
            return Err(SendError::TooLarge(
                "the SQS limit of 1 MiB is exceeded".into(),
            ));
        }
        // SQS refuses these two characters, which JSON allows.
        let body = String::from_utf8_lossy(&message.value);
        let body = body
            .replace('\u{fffe}', r"\ufffe")
            .replace('\u{ffff}', r"\uffff");
        // The headers that identify the hook come first, and always fit.
        let attributes = attributes(message)
            .filter(|(name, _)| *name != DEDUPLICATION_ID)
            .take(ATTRIBUTES_MAX)
            .map(|(name, value)| {
                (
                    name.into(),
                    json!({ "DataType": "String", "StringValue": value }),
                )
            });
        let mut fields = json!({ "MessageAttributes": Map::from_iter(attributes) });
        fields["MessageBody"] = body.into();
        if let Some(group) = &message.key {
            fields["MessageGroupId"] = identifier(group, ID_BYTES_MAX).into();
        }
        if let Some(id) = header(message, DEDUPLICATION_ID) {
            fields[DEDUPLICATION_ID] = identifier(id, ID_BYTES_MAX).into();
        }
        Ok(self.request("AmazonSQS.SendMessage", fields))
    }

    fn published(&self, status: u16, body: &[u8]) -> Result<(), SendError> {
        parse(status, body, "MessageId")
    }

    fn check(&self) -> (http::Method, &str, ApiRequest) {
        let fields = json!({ "AttributeNames": ["QueueArn"] });
        (
            http::Method::POST,
            "/",
            self.request("AmazonSQS.GetQueueAttributes", fields),
        )
    }

    fn checked(&self, status: u16, body: &[u8]) -> Result<Destination, SendError> {
        match parse(status, body, "Attributes") {
            Err(SendError::Broker(text)) if text.contains("AccessDenied") => Ok(Destination::Unknown(
                "the credentials work, but lack sqs:GetQueueAttributes, so the queue was not checked".into(),
            )),
            result => result.map(|()| Destination::Found("the queue exists".into())),
        }
    }
}

impl Sqs {
    fn request(&self, action: &'static str, mut fields: Value) -> ApiRequest {
        fields["QueueUrl"] = self.queue_url.as_str().into();
        ApiRequest {
            headers: vec![
                ("content-type", "application/x-amz-json-1.0"),
                ("x-amz-target", action),
            ],
            body: fields.to_string().into_bytes(),
        }
    }
}

/// SQS uses 400 for a missing queue and for throttling too, so the status never makes a dead letter.
fn parse(status: u16, body: &[u8], expected: &str) -> Result<(), SendError> {
    let reply: Value = serde_json::from_slice(body).unwrap_or_default();
    if status == 200 && !reply[expected].is_null() {
        return Ok(());
    }
    let raw = String::from_utf8_lossy(body);
    let xml = |tag: &str| raw.split_once(tag)?.1.split('<').next();
    let code = reply["__type"]
        .as_str()
        .and_then(|name| name.rsplit('#').next());
    let code = code
        .or_else(|| xml("<Code>"))
        .unwrap_or("not an SQS response");
    let detail =
        (reply["message"].as_str().or(reply["Message"].as_str())).or_else(|| xml("<Message>"));
    // The further lines of a signature error quote the session token.
    let detail = detail
        .and_then(|text| text.lines().next())
        .unwrap_or_default();
    let text = excerpt(&format!("status {status}, {code}: {detail}"));
    Err(
        if status == 413 || text.contains("must be shorter than") || text.contains("MessageTooLong")
        {
            SendError::TooLarge("the queue's MaximumMessageSize is exceeded".into())
        } else if code == "InvalidMessageContents" {
            SendError::Invalid(text)
        } else if status == 429 || code.contains("Throttl") {
            SendError::Throttled(text)
        } else {
            SendError::Broker(text)
        },
    )
}
