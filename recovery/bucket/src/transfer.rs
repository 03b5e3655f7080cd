//! Streams one object to or from a bucket. A transfer holds at most [`IN_FLIGHT_MAX`] + 1 chunks in
//! memory, whatever the size of the object. Blocking.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use object_store::path::Path;
use object_store::{GetOptions, MultipartUpload, ObjectMeta, ObjectStoreExt};
use tokio::task::JoinHandle;

use super::client::{CONTROL_TIMEOUT, Client};
use ankusa_recovery::backup::folder::{ReadFile, WriteFile};

/// The size of an upload part and of a read-ahead request. S3 requires parts of at least 5 MiB, and
/// some stores require all parts except the last to have the same size.
pub(super) const CHUNK_BYTES: usize = 8 << 20;
const IN_FLIGHT_MAX: usize = 4;

/// An upload. The object appears, complete, when `sync` succeeds. Dropping the upload aborts it.
pub(super) struct Upload {
    client: Arc<Client>,
    key: Path,
    chunk: Vec<u8>,
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: VecDeque<Request<()>>,
}

/// A download. The first read requests only its own range; sequential reads then read ahead.
pub(super) struct Download {
    client: Arc<Client>,
    key: Path,
    size: Option<u64>,
    chunk: Vec<u8>,
    chunk_start: u64,
    /// Requests for the chunks that follow `chunk`, in order.
    ahead: VecDeque<Request<(Vec<u8>, ObjectMeta)>>,
}

/// A request that runs on the I/O thread. Dropping it cancels it.
struct Request<T>(JoinHandle<object_store::Result<T>>);

impl Upload {
    pub(super) fn new(client: &Arc<Client>, key: Path) -> Upload {
        Upload {
            client: Arc::clone(client),
            key,
            chunk: Vec::new(),
            multipart: None,
            parts: VecDeque::new(),
        }
    }

    fn send_chunk(&mut self) -> io::Result<()> {
        self.wait_for_parts(IN_FLIGHT_MAX - 1)?;
        let client = &self.client;
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(client.run(client.data.put_multipart(&self.key))?),
        };
        let part = multipart.put_part(std::mem::take(&mut self.chunk).into());
        self.parts.push_back(Request(client.runtime.spawn(part)));
        Ok(())
    }

    fn wait_for_parts(&mut self, left_max: usize) -> io::Result<()> {
        let mut oldest = self
            .parts
            .drain(..self.parts.len().saturating_sub(left_max));
        oldest.try_for_each(|part| part.wait(&self.client))
    }
}

impl WriteFile for Upload {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.chunk.len() == CHUNK_BYTES {
                self.send_chunk()?;
                self.chunk.reserve_exact(CHUNK_BYTES);
            }
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.multipart.is_some() {
            self.send_chunk()?;
            self.wait_for_parts(0)?;
        }
        let store = self.client.for_size(self.chunk.len() as u64);
        match &mut self.multipart {
            Some(multipart) => self.client.run(multipart.complete())?,
            None => self
                .client
                .run(store.put(&self.key, std::mem::take(&mut self.chunk).into()))?,
        };
        self.multipart = None;
        self.client.empty_dirs.note_file(&self.key);
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.parts.clear();
        let Some(mut multipart) = self.multipart.take() else {
            return;
        };
        let abort = async { tokio::time::timeout(CONTROL_TIMEOUT, multipart.abort()).await };
        if !matches!(self.client.runtime.block_on(abort), Ok(Ok(()))) {
            tracing::warn!(
                key = %self.key,
                "cannot abort a multipart upload; its parts stay until a lifecycle rule removes them"
            );
        }
    }
}

impl Download {
    pub(super) fn new(client: &Arc<Client>, key: Path) -> Download {
        Download {
            client: Arc::clone(client),
            key,
            size: None,
            chunk: Vec::new(),
            chunk_start: 0,
            ahead: VecDeque::new(),
        }
    }

    /// Replaces `chunk` with the bytes from `pos` on. The chunk is empty at the end of the object.
    fn fetch(&mut self, pos: u64, wanted: u64) -> io::Result<()> {
        let is_sequential = pos == self.chunk_start + self.chunk.len() as u64;
        (self.chunk, self.chunk_start) = (Vec::new(), pos);
        // After a seek or an error, the requests that are ahead are dropped.
        let mut ahead = std::mem::take(&mut self.ahead);
        let request = |range| {
            Request(
                self.client
                    .runtime
                    .spawn(get_range(&self.client, &self.key, range)),
            )
        };
        match self.size {
            Some(size) if is_sequential => {
                let starts = (pos..size).step_by(CHUNK_BYTES).take(IN_FLIGHT_MAX);
                for start in starts.skip(ahead.len()) {
                    ahead.push_back(request(start..size.min(start + CHUNK_BYTES as u64)));
                }
            }
            _ => ahead = VecDeque::from([request(pos..pos + wanted)]),
        }
        match ahead.pop_front().map(|next| next.wait(&self.client)) {
            Some(Ok((chunk, meta))) => {
                (self.chunk, self.size, self.ahead) = (chunk, Some(meta.size), ahead)
            }
            Some(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => {}
        }
        Ok(())
    }
}

impl ReadFile for Download {
    fn read_at(&mut self, pos: u64, out: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < out.len() {
            let (at, wanted) = (pos + filled as u64, out.len() - filled);
            if !(self.chunk_start..self.chunk_start + self.chunk.len() as u64).contains(&at) {
                self.fetch(at, wanted as u64)?;
            }
            let available = &self.chunk[(at - self.chunk_start) as usize..];
            let count = available.len().min(wanted);
            if count == 0 {
                break;
            }
            out[filled..filled + count].copy_from_slice(&available[..count]);
            filled += count;
        }
        Ok(filled)
    }
}

impl<T> Request<T> {
    fn wait(mut self, client: &Client) -> io::Result<T> {
        let result = client.runtime.block_on(&mut self.0)?;
        result.map_err(|error| client.service.explain(&error))
    }
}

impl<T> Drop for Request<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Reads a range of an object. The result is shorter if the object ends within the range.
pub(super) fn get_range(
    client: &Client,
    key: &Path,
    range: Range<u64>,
) -> impl Future<Output = object_store::Result<(Vec<u8>, ObjectMeta)>> + use<> {
    let store = Arc::clone(client.for_size(range.end - range.start));
    let key = key.clone();
    async move {
        let options = GetOptions {
            range: Some(range.into()),
            ..GetOptions::default()
        };
        let response = store.get_opts(&key, options).await?;
        let meta = response.meta.clone();
        Ok((response.bytes().await?.into(), meta))
    }
}
