//! The frames of AMQP 0-9-1 that a publisher needs.
//!
//! No client library is used: `amqprs` panics when a call is cancelled, which would abort the node,
//! and `lapin` adds over 30 crates to the build.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The largest frame that this client sends or accepts, including [`OVERHEAD`].
pub(super) const BYTES_MAX: usize = 128 << 10;
pub(super) const OVERHEAD: usize = 8;

pub(super) const METHOD: u8 = 1;
pub(super) const HEADER: u8 = 2;
pub(super) const BODY: u8 = 3;
const END: u8 = 0xce;

/// A class and a method number.
pub(super) type Method = (u16, u16);
pub(super) const START: Method = (10, 10);
pub(super) const START_OK: Method = (10, 11);
pub(super) const TUNE: Method = (10, 30);
pub(super) const TUNE_OK: Method = (10, 31);
pub(super) const OPEN: Method = (10, 40);
pub(super) const CLOSE: Method = (10, 50);
pub(super) const BLOCKED: Method = (10, 60);
pub(super) const UNBLOCKED: Method = (10, 61);
pub(super) const CHANNEL_OPEN: Method = (20, 10);
pub(super) const CHANNEL_CLOSE: Method = (20, 40);
pub(super) const CHANNEL_CLOSE_OK: Method = (20, 41);
pub(super) const EXCHANGE_DECLARE: Method = (40, 10);
pub(super) const PUBLISH: Method = (60, 40);
pub(super) const RETURN: Method = (60, 50);
pub(super) const ACK: Method = (60, 80);
pub(super) const NACK: Method = (60, 120);
pub(super) const CONFIRM_SELECT: Method = (85, 10);

/// A string with a length of one byte. The caller has checked the length.
pub(super) fn short(text: impl AsRef<[u8]>) -> Vec<u8> {
    [&[text.as_ref().len() as u8], text.as_ref()].concat()
}

/// A string or a table with a length of four bytes.
pub(super) fn long(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// An entry of a table. `kind` is `S` for a string and `F` for a table.
pub(super) fn field(name: &str, kind: u8, value: &[u8]) -> Vec<u8> {
    [short(name), vec![kind], long(value)].concat()
}

pub(super) fn put(out: &mut Vec<u8>, kind: u8, channel: u16, parts: &[&[u8]]) {
    out.put_u8(kind);
    out.put_u16(channel);
    out.put_u32(parts.iter().map(|part| part.len() as u32).sum());
    parts.iter().for_each(|part| out.put_slice(part));
    out.put_u8(END);
}

/// The methods of the connection use channel 0, and all others channel 1.
pub(super) fn put_method(out: &mut Vec<u8>, (class, method): Method, arguments: &[&[u8]]) {
    let parts: [&[u8]; 3] = [
        &class.to_be_bytes(),
        &method.to_be_bytes(),
        &arguments.concat(),
    ];
    put(out, METHOD, u16::from(class != START.0), &parts);
}

pub(super) fn malformed() -> io::Error {
    io::Error::other("the response is not AMQP 0-9-1; check the port, and whether it needs amqps")
}

/// Returns the payload of the next frame of this kind, and skips the others.
pub(super) async fn read(from: &mut (impl AsyncRead + Unpin), kind: u8) -> io::Result<Bytes> {
    loop {
        let (found, _channel) = (from.read_u8().await?, from.read_u16().await?);
        let size = from.read_u32().await? as usize;
        if size > BYTES_MAX {
            return Err(malformed());
        }
        let mut payload = vec![0; size + 1];
        from.read_exact(&mut payload).await?;
        if payload.pop() != Some(END) {
            return Err(malformed());
        }
        if found == kind {
            return Ok(payload.into());
        }
    }
}

pub(super) fn take_short(from: &mut Bytes) -> io::Result<Bytes> {
    let size = usize::from(from.try_get_u8()?);
    (size <= from.len())
        .then(|| from.split_to(size))
        .ok_or_else(malformed)
}

/// The text of a close or a return, which follows its reply code.
pub(super) fn take_reply(from: &mut Bytes) -> io::Result<String> {
    from.try_get_u16()?;
    Ok(String::from_utf8_lossy(&take_short(from)?).into_owned())
}
