//! Blanks the erased hooks in one frame of an archive object.
//!
//! The new frame has the size of the old one, and as many lines. The object's index, the search index and the position
//! of a running replay therefore stay valid, and a reader may get either version of the frame.
//!
//! A *frame* is a zstd frame with one line of JSON for each hook. A *blank* line keeps the hook's id, source and
//! method, but none of the request's own values. This file does no I/O.

use std::io;
use std::net::SocketAddr;

use ankusa_wal::HookId;
use zstd::bulk::Compressor;
use zstd::zstd_safe::CParameter;

use super::line::{Line, Text};
use super::object::SKIPPABLE_MAGIC;

/// The compression levels that are tried in turn. Removing a small hook may save nothing at the first.
const LEVELS: [i32; 3] = [1, 9, 19];
const NO_CLIENT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 0);

#[derive(Debug, PartialEq)]
pub(super) enum Blanked {
    /// The frame has no content of an erased hook.
    Unchanged,
    Frame(Vec<u8>),
    /// The frame would grow, which can happen if its hooks differ in only a few bytes.
    TooLarge,
}

/// Makes a frame of `size` bytes from `lines`, without the content of the erased hooks.
pub(super) fn frame_without(
    lines: &[Line<'_>],
    size: usize,
    is_erased: impl Fn(HookId) -> bool,
) -> io::Result<Blanked> {
    let others = Vec::from_iter(lines.iter().filter(|line| !is_erased(line.id)));
    let mut erased = lines.iter().filter(|line| is_erased(line.id));
    if erased.all(|line| blank(line, &others) == *line) {
        return Ok(Blanked::Unchanged);
    }
    // The first round blanks the erased lines completely. That can make the frame larger, because an empty value can
    // compress worse than one that repeats another line's. The second round therefore keeps each value that a remaining
    // line has too, since it stays in the frame in any case. It also copies the time and the port from a neighbouring
    // line.
    for sharing in [&[][..], &others] {
        let mut text = Vec::new();
        let mut neighbour = sharing.first().copied();
        for line in lines {
            if is_erased(line.id) {
                let mut blank = blank(line, sharing);
                if let Some(neighbour) = neighbour {
                    blank.received_at = neighbour.received_at;
                    if blank.client != NO_CLIENT {
                        blank.client.set_port(neighbour.client.port());
                    }
                }
                blank.write(&mut text)?;
            } else {
                neighbour = neighbour.and(Some(line));
                line.write(&mut text)?;
            }
            text.push(b'\n');
        }
        for level in LEVELS {
            let mut compressor = Compressor::new(level)?;
            compressor.set_parameter(CParameter::ChecksumFlag(true))?;
            let frame = compressor.compress(&text)?;
            if frame.len() <= size {
                return Ok(Blanked::Frame(padded(frame, size)));
            }
        }
    }
    Ok(Blanked::TooLarge)
}

/// The line without the request's values, except for those that one of `sharing` has too.
fn blank<'a>(line: &'a Line<'_>, sharing: &[&Line<'_>]) -> Line<'a> {
    let copy = |text: &'a Text<'_>| Text(text.0[..].into());
    let shared = |field: for<'l> fn(&'l Line<'_>) -> &'l [u8]| {
        let is_shared = sharing.iter().any(|other| field(other) == field(line));
        Text(if is_shared { field(line) } else { b"" }.into())
    };
    let shares_client = sharing
        .iter()
        .any(|other| other.client.ip() == line.client.ip());
    let is_shared_header = |(name, value): &&(Text<'_>, Text<'_>)| {
        let mut headers = sharing.iter().flat_map(|other| &other.headers);
        headers.any(|other| other.0.0 == name.0 && other.1.0 == value.0)
    };
    let headers = line.headers.iter().filter(is_shared_header);
    Line {
        id: line.id,
        received_at: line.received_at,
        tenant: copy(&line.tenant),
        source: copy(&line.source),
        method: copy(&line.method),
        target: shared(|line| &line.target.0),
        content_type: shared(|line| &line.content_type.0),
        dedupe_key: line.dedupe_key.as_ref().map(|_| Text(b""[..].into())),
        verification: line.verification,
        client: if shares_client {
            line.client
        } else {
            NO_CLIENT
        },
        headers: headers
            .map(|(name, value)| (copy(name), copy(value)))
            .collect(),
        body: shared(|line| &line.body.0),
    }
}

/// Extends a zstd frame to `size` bytes without changing its content. See RFC 8878, section 3.1.
fn padded(mut frame: Vec<u8>, size: usize) -> Vec<u8> {
    const DESCRIPTOR_AT: usize = 4;
    const SKIPPABLE_HEADER_BYTES: usize = 8;
    const EMPTY_BLOCK_BYTES: usize = 3;
    let missing = size - frame.len();
    if let Some(content) = missing.checked_sub(SKIPPABLE_HEADER_BYTES) {
        frame.extend(SKIPPABLE_MAGIC.to_le_bytes());
        frame.extend((content as u32).to_le_bytes());
        frame.resize(size, 0);
        return frame;
    }
    // Fewer bytes are missing than the header of a skippable frame takes. Zeros are inserted into the frame instead:
    // three for each empty block, and the remaining one or two as a dictionary ID of 0, which means no dictionary.
    let descriptor = frame[DESCRIPTOR_AT];
    assert_eq!(descriptor & 3, 0, "the frame has no dictionary ID");
    let is_single_segment = descriptor & 0x20 != 0;
    let content_size_bytes =
        [usize::from(is_single_segment), 2, 4, 8][usize::from(descriptor >> 6)];
    let id_at = DESCRIPTOR_AT + 1 + usize::from(!is_single_segment);
    let (blocks_at, id_bytes) = (id_at + content_size_bytes, missing % EMPTY_BLOCK_BYTES);
    frame.splice(blocks_at..blocks_at, vec![0; missing - id_bytes]);
    frame.splice(id_at..id_at, vec![0; id_bytes]);
    frame[DESCRIPTOR_AT] |= id_bytes as u8;
    assert_eq!(frame.len(), size);
    frame
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::object::compressor;
    use super::super::tests::hook;
    use super::*;

    #[test]
    fn a_frame_can_be_padded_by_any_number_of_bytes() {
        for text in [vec![b'a'; 10], vec![b'b'; 300], vec![b'c'; 3 << 20]] {
            let frame = compressor().unwrap().compress(&text).unwrap();
            for more in 0..12 {
                let padded = padded(frame.clone(), frame.len() + more);
                assert_eq!(padded.len(), frame.len() + more);
                assert_eq!(zstd::bulk::decompress(&padded, text.len()).unwrap(), text);
                assert_eq!(zstd::decode_all(&padded[..]).unwrap(), text);
            }
        }
    }

    /// Hooks that differ in only a few bytes leave the least room.
    #[test]
    fn small_hooks_that_are_erased_one_by_one_leave_the_others_unchanged() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut rewritten = 0;
        for round in 0..300 {
            let mut lines = Vec::from_iter((0..random.u64(1..8)).map(|n| {
                let mut line = hook(1_798_761_600_000 + n * (round % 3), 0);
                line.id.0[13..].copy_from_slice(&[n as u8, random.u8(..), random.u8(..)]);
                line.client.set_port(40_000 + n as u16 * (round % 2) as u16);
                line.body = Text(format!("{{\"n\":{n}}}").into_bytes().into());
                line.dedupe_key.take_if(|_| round % 5 > 0);
                line.headers.truncate(round as usize % 7);
                line
            }));
            let mut text = Vec::new();
            for line in &lines {
                line.write(&mut text).unwrap();
                text.push(b'\n');
            }
            let size = compressor().unwrap().compress(&text).unwrap().len();
            let mut ids = Vec::from_iter(lines.iter().map(|line| line.id));
            random.shuffle(&mut ids);
            for count in 1..=ids.len() {
                let is_erased = |id| ids[..count].contains(&id);
                let frame = match frame_without(&lines, size, is_erased).unwrap() {
                    Blanked::Frame(frame) => frame,
                    Blanked::TooLarge => break,
                    Blanked::Unchanged => panic!("the erased body is still there"),
                };
                rewritten += 1;
                let rest = zstd::bulk::decompress(&frame, text.len()).unwrap();
                let rest = serde_json::Deserializer::from_slice(&rest).into_iter();
                let rest: Vec<Line<'static>> = rest.map(Result::unwrap).collect();
                assert_eq!((frame.len(), rest.len()), (size, lines.len()));
                for (new, old) in rest.iter().zip(&lines) {
                    assert!(if is_erased(old.id) {
                        new.body.0.is_empty()
                    } else {
                        new == old
                    });
                }
                assert_eq!(
                    frame_without(&rest, size, is_erased).unwrap(),
                    Blanked::Unchanged
                );
                lines = rest;
            }
        }
        assert!(rewritten > 300, "{rewritten}");
    }
}
