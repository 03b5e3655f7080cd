//! An envelope parser for the oracle. It follows the documented layout and shares no code with the store.

/// The envelope fields that the oracle checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read<'a> {
    /// The hook's seq in its shard.
    pub seq: u64,
    /// The hook's id.
    pub id: [u8; 16],
    /// The tenant.
    pub tenant: &'a [u8],
    /// The source.
    pub source: &'a [u8],
    /// The method.
    pub method: &'a [u8],
    /// Path and query.
    pub target: &'a [u8],
    /// The content type.
    pub content_type: &'a [u8],
    /// The dedupe key.
    pub key: Option<&'a [u8]>,
    /// The header names and values, in order.
    pub headers: Vec<(&'a [u8], &'a [u8])>,
    /// The body.
    pub body: &'a [u8],
}

const FIXED_BYTES: usize = 96;

/// Parses a version 1 envelope. Returns `None` if it is malformed or has trailing bytes.
pub fn read(bytes: &[u8]) -> Option<Read<'_>> {
    if bytes.get(..2)? != [1, 0] {
        return None;
    }
    let mut at = FIXED_BYTES;
    // Tenant, source, method, target, content type, dedupe key, headers, body.
    let mut parts = [&bytes[..0]; 8];
    for (part, length_at) in parts.iter_mut().zip((60..92).step_by(4)) {
        let length = length(bytes, length_at)?;
        *part = bytes.get(at..at + length)?;
        at += length;
    }
    if at != bytes.len() {
        return None;
    }
    let headers = headers(parts[6])?;
    let count = u16::from_le_bytes(bytes.get(58..60)?.try_into().ok()?);
    if headers.len() != usize::from(count) {
        return None;
    }
    Some(Read {
        seq: u64::from_le_bytes(bytes.get(8..16)?.try_into().ok()?),
        id: bytes.get(16..32)?.try_into().ok()?,
        tenant: parts[0],
        source: parts[1],
        method: parts[2],
        target: parts[3],
        content_type: parts[4],
        key: (bytes[3] & 1 == 1).then_some(parts[5]),
        headers,
        body: parts[7],
    })
}

fn length(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?) as usize)
}

/// Parses the header block. Each entry is the name length, value length, name and value.
fn headers(block: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let (mut all, mut at) = (Vec::new(), 0);
    while at < block.len() {
        let (name, value) = (length(block, at)?, length(block, at + 4)?);
        let name_end = at + 8 + name;
        all.push((
            block.get(at + 8..name_end)?,
            block.get(name_end..name_end + value)?,
        ));
        at = name_end + value;
    }
    Some(all)
}
