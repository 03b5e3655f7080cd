//! Publishes a batch on one channel and waits for its confirms.
//!
//! The broker also confirms a message that no queue takes, after returning it. A returned message
//! therefore stays failed. Heartbeats are off: TCP keepalive detects a dead host, and an idle connection is closed.

mod frame;

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ankusa_brokers::producer::{Destination, Message, SendError};
use ankusa_config::Secret;
use ankusa_config::sink_types::header;
use ankusa_config::sink_types::rabbitmq::RabbitMq;
use bytes::{Buf, Bytes};
use futures_util::future::try_join;
use tokio::io::{AsyncRead, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};

use self::frame::{Method, field, long, short};
use super::batch::{Protocol, Results};
use super::slot::Slot;
use super::stream::{Stream, secure};
use crate::sinks::clients::{Failure, Sent, Stored};

/// Content type, headers, delivery mode and message ID.
const PROPERTY_FLAGS: u16 = 0x8000 | 0x2000 | 0x1000 | 0x0080;
const PERSISTENT: u8 = 2;
const MANDATORY: u8 = 1;
const PASSIVE: u8 = 1;
const DURABLE: u8 = 2;
const REPLY_SUCCESS: u16 = 200;
const REFUSED_KEYS_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
enum AmqpError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a frame is too short")]
    Short(#[from] bytes::TryGetError),
    #[error("{0}")]
    ChannelClosed(String),
}

pub(super) struct Connection {
    reader: BufReader<ReadHalf<Box<dyn Stream>>>,
    writer: WriteHalf<Box<dyn Stream>>,
    frame_bytes: usize,
    /// The delivery tag of the next message.
    next_tag: u64,
    /// The routing keys that a topic permission has refused.
    refused_keys: HashSet<Vec<u8>>,
    slot: Arc<Slot>,
}

/// A message, and its result once that is known.
type Entry<'a> = (&'a Message<'static>, Option<Sent>);

impl Protocol for RabbitMq {
    type Connection = Connection;
    const NO_ANSWER: &str = "no confirmation in time; check the broker for a memory or disk alarm";

    async fn connect(
        &self,
        slot: &Arc<Slot>,
        exchange: &str,
        _: Duration,
    ) -> Result<Connection, SendError> {
        let stream = secure(&self.server, slot.connect(&self.server).await?).await?;
        let (reader, writer) = tokio::io::split(stream);
        let mut connection = Connection {
            reader: BufReader::new(reader),
            writer,
            frame_bytes: frame::BYTES_MAX,
            next_tag: 1,
            refused_keys: HashSet::new(),
            slot: Arc::clone(slot),
        };
        connection
            .open(self, exchange)
            .await
            .map_err(|error| failed(self, error))?;
        Ok(connection)
    }

    async fn write(
        &self,
        connection: &mut Connection,
        batch: &[Message<'static>],
    ) -> Result<Results, SendError> {
        let too_long =
            || Err(SendError::Invalid("the routing key is longer than 255 bytes".into()).into());
        let mut entries = Vec::new();
        for message in batch {
            entries.push((
                message,
                (routing_key(message).len() > ankusa_config::sink_types::rabbitmq::SHORT_BYTES_MAX)
                    .then(too_long),
            ));
        }
        connection
            .publish_all(&mut entries)
            .await
            .map_err(|error| failed(self, error))?;
        Ok(entries
            .into_iter()
            .map_while(|(_, result)| result)
            .collect())
    }

    async fn check(&self, _: &mut Connection, _: &str) -> Result<Destination, SendError> {
        Ok(Destination::Found(
            "the exchange exists; its bindings were not checked, nor whether its queues are durable".into(),
        ))
    }

    async fn close(mut connection: Connection) {
        let arguments: [&[u8]; 3] = [&REPLY_SUCCESS.to_be_bytes(), &short(""), &[0; 4]];
        drop(connection.call(frame::CLOSE, &arguments).await);
    }
}

fn failed(sink: &RabbitMq, error: AmqpError) -> SendError {
    match error {
        AmqpError::ChannelClosed(text) => SendError::Broker(text),
        error => sink.server.failed(error),
    }
}

/// The limit in "message size 20 is larger than configured max size 10".
fn size_limit(text: &str) -> Option<usize> {
    text.rsplit_once(" max size ")?.1.parse().ok()
}

fn group_by_key<'a, 'b>(entries: Vec<&'a mut Entry<'b>>) -> Vec<Vec<&'a mut Entry<'b>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        groups.entry(routing_key(entry.0)).or_default().push(entry);
    }
    groups.into_values().collect()
}

fn routing_key<'a>(message: &'a Message<'_>) -> &'a [u8] {
    message.key.as_deref().unwrap_or_default()
}

fn message_id<'a>(message: &'a Message<'_>) -> &'a [u8] {
    header(message, "ankusa_id").unwrap_or_default()
}

impl Connection {
    async fn open(&mut self, settings: &RabbitMq, exchange: &str) -> Result<(), AmqpError> {
        let server = &settings.server;
        write(&mut self.writer, b"AMQP\0\0\x09\x01").await?;
        self.expect(frame::START).await?;
        // Without these, the broker gives no reason for a refused login or for a blocked connection.
        let capabilities = ["authentication_failure_close", "connection.blocked"]
            .map(|name| [&short(name)[..], b"t\x01"].concat());
        let properties = [
            field("product", b'S', b"ankusa"),
            field("capabilities", b'F', &capabilities.concat()),
        ];
        let password = server.password.as_ref().map_or("", Secret::expose_str);
        let login = match server.user.as_str() {
            "" => "\0guest\0guest".into(),
            user => format!("\0{user}\0{password}"),
        };
        let arguments = [
            long(&properties.concat()),
            short("PLAIN"),
            long(login.as_bytes()),
            short("en_US"),
        ];
        self.send(frame::START_OK, &[&arguments.concat()]).await?;
        let mut tune = self.expect(frame::TUNE).await?;
        if let (_, size @ 4096..) = (tune.try_get_u16()?, tune.try_get_u32()?) {
            self.frame_bytes = self.frame_bytes.min(size as usize);
        }
        let (channels, size, heartbeat) = ([0, 1], (self.frame_bytes as u32).to_be_bytes(), [0, 0]);
        self.send(frame::TUNE_OK, &[&channels, &size, &heartbeat])
            .await?;
        let host = if server.path.is_empty() {
            "/"
        } else {
            &server.path
        };
        self.call(frame::OPEN, &[&short(host), &[0, 0]]).await?;
        self.open_channel().await?;
        if exchange.is_empty() {
            return Ok(());
        }
        let (kind, flags) =
            (settings.exchange_type.as_deref()).map_or(("", PASSIVE), |kind| (kind, DURABLE));
        self.call(
            frame::EXCHANGE_DECLARE,
            &[
                &[0, 0],
                &short(exchange),
                &short(kind),
                &[flags],
                &long(b""),
            ],
        )
        .await
    }

    async fn open_channel(&mut self) -> Result<(), AmqpError> {
        self.next_tag = 1;
        self.call(frame::CHANNEL_OPEN, &[&[0]]).await?;
        self.call(frame::CONFIRM_SELECT, &[&[0]]).await
    }

    async fn reopen_channel(&mut self) -> Result<(), AmqpError> {
        self.send(frame::CHANNEL_CLOSE_OK, &[]).await?;
        self.open_channel().await
    }

    async fn send(&mut self, method: Method, arguments: &[&[u8]]) -> Result<(), AmqpError> {
        let mut out = Vec::new();
        frame::put_method(&mut out, method, arguments);
        write(&mut self.writer, &out).await
    }

    /// Sends a method and waits for its reply, which has the next number.
    async fn call(&mut self, method: Method, arguments: &[&[u8]]) -> Result<(), AmqpError> {
        self.send(method, arguments).await?;
        self.expect((method.0, method.1 + 1)).await.map(drop)
    }

    async fn expect(&mut self, expected: Method) -> Result<Bytes, AmqpError> {
        match read_method(&mut self.reader, &self.slot).await? {
            (method, arguments) if method == expected => Ok(arguments),
            _ => Err(frame::malformed().into()),
        }
    }

    /// Publishes the messages without a result. On success, all have one.
    ///
    /// An oversized message or a forbidden routing key closes the channel. The unconfirmed messages
    /// are then published again, which can duplicate them, so a key that was refused before goes alone.
    async fn publish_all(&mut self, entries: &mut [Entry<'_>]) -> Result<(), AmqpError> {
        // Headers cannot span frames, and an oversized frame would close the connection.
        for entry in entries.iter_mut() {
            if header_frame_bytes(entry.0) > self.frame_bytes {
                let error = SendError::TooLarge("the broker's frame_max is exceeded".into());
                entry.1 = Some(Err(error.into()));
            }
        }
        let (suspect, others): (Vec<_>, Vec<_>) = entries
            .iter_mut()
            .partition(|entry| self.refused_keys.contains(routing_key(entry.0)));
        let mut parts = group_by_key(suspect);
        parts.push(others);
        while let Some(mut part) = parts.pop() {
            part.retain(|entry| entry.1.is_none());
            let text = match self.publish(&mut part).await {
                Ok(()) => continue,
                Err(AmqpError::ChannelClosed(text)) => text,
                Err(error) => return Err(error),
            };
            part.retain(|entry| entry.1.is_none());
            if text.starts_with("ACCESS_REFUSED") && text.contains("access to topic") {
                let mut groups = group_by_key(part);
                if let [refused] = &mut groups[..] {
                    if self.refused_keys.len() < REFUSED_KEYS_MAX {
                        self.refused_keys.insert(routing_key(refused[0].0).into());
                    }
                    for entry in refused {
                        entry.1 = Some(Err(Failure::Refused(text.clone())));
                    }
                } else {
                    parts.extend(groups);
                }
            } else if let Some(limit) = size_limit(&text)
                && part.iter().any(|entry| entry.0.value.len() > limit)
            {
                let text = format!("the broker's max_message_size of {limit} bytes is exceeded");
                for entry in part.iter_mut().filter(|entry| entry.0.value.len() > limit) {
                    entry.1 = Some(Err(SendError::TooLarge(text.clone()).into()));
                }
                parts.push(part);
            } else {
                return Err(AmqpError::ChannelClosed(text));
            }
            self.reopen_channel().await?;
        }
        Ok(())
    }

    async fn publish(&mut self, open: &mut [&mut Entry<'_>]) -> Result<(), AmqpError> {
        let (mut out, first_tag) = (Vec::new(), self.next_tag);
        for (message, _) in open.iter().map(|entry| &**entry) {
            encode(&mut out, message, self.frame_bytes);
        }
        self.next_tag += open.len() as u64;
        // Returned messages must be read during the write, or both sides could fill their buffers.
        let confirms = async {
            match read_confirms(&mut self.reader, &self.slot, first_tag, open).await {
                // The connection is used again, so the write must complete.
                closed @ Err(AmqpError::ChannelClosed(_)) => Ok(closed),
                other => other.map(Ok),
            }
        };
        try_join(confirms, write(&mut self.writer, &out)).await?.0
    }
}

async fn write(to: &mut WriteHalf<Box<dyn Stream>>, bytes: &[u8]) -> Result<(), AmqpError> {
    to.write_all(bytes).await?;
    Ok(to.flush().await?)
}

async fn read_method(
    from: &mut (impl AsyncRead + Unpin),
    slot: &Slot,
) -> Result<(Method, Bytes), AmqpError> {
    loop {
        let mut payload = frame::read(from, frame::METHOD).await?;
        match (payload.try_get_u16()?, payload.try_get_u16()?) {
            frame::BLOCKED => {
                let reason = frame::take_short(&mut payload)?;
                slot.block(format!(
                    "the broker blocks publishers: {}",
                    reason.escape_ascii()
                ));
            }
            frame::UNBLOCKED => slot.unblock(),
            frame::CLOSE => return Err(io::Error::other(frame::take_reply(&mut payload)?).into()),
            frame::CHANNEL_CLOSE => {
                return Err(AmqpError::ChannelClosed(frame::take_reply(&mut payload)?));
            }
            method => return Ok((method, payload)),
        }
    }
}

async fn read_confirms(
    from: &mut (impl AsyncRead + Unpin),
    slot: &Slot,
    first_tag: u64,
    entries: &mut [&mut Entry<'_>],
) -> Result<(), AmqpError> {
    let mut is_confirmed = vec![false; entries.len()];
    while is_confirmed.contains(&false) {
        let (method, mut arguments) = read_method(from, slot).await?;
        let result = match method {
            frame::ACK => Ok(Stored::New),
            frame::NACK => Err(Failure::Refused(
                "the broker refused the message; a queue may be full or unavailable".into(),
            )),
            frame::RETURN => {
                mark_returned(arguments, &frame::read(from, frame::HEADER).await?, entries)?;
                continue;
            }
            _ => return Err(frame::malformed().into()),
        };
        let last = arguments.try_get_u64()?.wrapping_sub(first_tag) as usize;
        let is_multiple = arguments.try_get_u8()? & 1 == 1;
        let range = if is_multiple { 0..=last } else { last..=last };
        for entry in entries
            .get_mut(range.clone())
            .ok_or_else(frame::malformed)?
        {
            entry.1.get_or_insert_with(|| result.clone());
        }
        is_confirmed[range].fill(true);
    }
    Ok(())
}

/// A return has no delivery tag, so the message is found by its ID and routing key.
fn mark_returned(
    mut arguments: Bytes,
    properties: &[u8],
    entries: &mut [&mut Entry<'_>],
) -> io::Result<()> {
    let (reason, _exchange) = (
        frame::take_reply(&mut arguments)?,
        frame::take_short(&mut arguments)?,
    );
    let (key, mut is_found) = (frame::take_short(&mut arguments)?, false);
    for (message, result) in entries.iter_mut().map(|entry| &mut **entry) {
        let id = message_id(message);
        let has_id = || (0..properties.len()).any(|at| properties[at..].starts_with(id));
        if routing_key(message) == key && has_id() {
            let text = format!(
                "no queue is bound for the routing key {} ({reason})",
                key.escape_ascii()
            );
            (*result, is_found) = (Some(Err(Failure::Refused(text))), true);
        }
    }
    is_found.then_some(()).ok_or_else(frame::malformed)
}

/// An upper limit for the size of the frame with a message's properties.
fn header_frame_bytes(message: &Message<'_>) -> usize {
    /// The lengths of a header's name and value, and its type.
    const FIELD_BYTES: usize = 6;
    /// The content type, the message ID and the fields of fixed size.
    const PROPERTY_BYTES: usize = 384;
    let fields = message
        .headers()
        .map(|(name, value)| FIELD_BYTES + name.len() + value.len());
    frame::OVERHEAD + PROPERTY_BYTES + fields.sum::<usize>()
}

fn encode(out: &mut Vec<u8>, message: &Message<'_>, frame_bytes: usize) {
    let (exchange, key) = (short(&*message.destination), short(routing_key(message)));
    frame::put_method(
        out,
        frame::PUBLISH,
        &[&[0, 0], &exchange, &key, &[MANDATORY]],
    );
    let headers = message
        .headers()
        .map(|(name, value)| field(name, b'S', value));
    let content_type = header(message, "content_type")
        .filter(|value| {
            value.len() <= ankusa_config::sink_types::rabbitmq::SHORT_BYTES_MAX && value.is_ascii()
        })
        .unwrap_or(b"application/octet-stream");
    let properties: [&[u8]; 8] = [
        &frame::PUBLISH.0.to_be_bytes(),
        &[0, 0],
        &(message.value.len() as u64).to_be_bytes(),
        &PROPERTY_FLAGS.to_be_bytes(),
        &short(content_type),
        &long(&Vec::from_iter(headers).concat()),
        &[PERSISTENT],
        &short(message_id(message)),
    ];
    frame::put(out, frame::HEADER, 1, &properties);
    for part in message.value.chunks(frame_bytes - frame::OVERHEAD) {
        frame::put(out, frame::BODY, 1, &[part]);
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;

    /// Whether each of the messages with the tags 5, 6 and 7 counts as delivered after these frames.
    fn delivered(mut frames: &[u8]) -> [bool; 3] {
        let messages = ["id-a", "id-b", "id-c"].map(|id| Message {
            destination: "e".into(),
            key: Some(b"k".into()),
            key_if_compacted: None,
            headers: vec![("ankusa_id".into(), id.as_bytes().into())],
            value: Bytes::new(),
        });
        let mut entries = messages.each_ref().map(|message| (message, None));
        drop(block_on(read_confirms(
            &mut frames,
            &Slot::default(),
            5,
            &mut entries.each_mut(),
        )));
        entries.map(|(_, result)| result == Some(Ok(Stored::New)))
    }

    #[test]
    fn a_multiple_ack_covers_no_returned_or_refused_message_and_damage_never_panics() {
        let mut frames = Vec::new();
        frame::put_method(
            &mut frames,
            frame::RETURN,
            &[&[1, 56], &short("NO_ROUTE"), &short("e"), &short("k")],
        );
        frame::put(&mut frames, frame::HEADER, 1, &[&short("id-a")]);
        frame::put(&mut frames, frame::BODY, 1, &[b"{}"]);
        frame::put_method(&mut frames, frame::NACK, &[&6u64.to_be_bytes(), &[0]]);
        frame::put_method(&mut frames, frame::ACK, &[&7u64.to_be_bytes(), &[1]]);
        assert_eq!(delivered(&frames), [false, false, true]);
        for at in 0..frames.len() {
            assert_eq!(delivered(&frames[..at]), [false; 3]);
            for byte in [0, 4, 0xff] {
                delivered(&[&frames[..at], &[byte], &frames[at + 1..]].concat());
            }
        }
    }
}
