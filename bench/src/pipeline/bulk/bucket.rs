//! An S3 bucket in memory, with the delays of a distant one. It checks no signature.
//!
//! A real server on the same host would take the node's CPU time, and could not list at a stated speed.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::io::{self, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::ops::Bound;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ankusa_harness::http::Message;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use reqwest::Url;

const REQUEST_TIME: Duration = Duration::from_millis(25);
/// A full page takes 0.2 seconds.
const NAME_TIME: Duration = Duration::from_micros(200);
const PAGE_NAMES: usize = 1_000;

type Query = HashMap<String, String>;

/// The bucket `bench`. Its objects last until it is dropped.
pub(super) struct Bucket {
    pub(super) endpoint: String,
    store: Arc<Mutex<Store>>,
}

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Object>,
    /// The parts of unfinished uploads, by object and number.
    uploads: HashMap<String, BTreeMap<u32, Vec<u8>>>,
    writes: u64,
}

struct Object {
    bytes: Bytes,
    tag: String,
    written: jiff::Timestamp,
}

#[derive(Default)]
struct Response {
    status: u16,
    headers: String,
    body: Bytes,
    listed_names: u32,
}

impl Response {
    fn new(status: u16, body: impl Into<Bytes>) -> Response {
        Response {
            status,
            body: body.into(),
            ..Response::default()
        }
    }

    fn error(status: u16, code: &str) -> Response {
        Response::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }

    fn with(mut self, name: &str, value: &str) -> Response {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

impl Bucket {
    pub(super) fn start(megabytes_per_s: u32) -> io::Result<Bucket> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let bucket = Bucket {
            endpoint: format!("http://{}", listener.local_addr()?),
            store: Arc::default(),
        };
        let store = Arc::downgrade(&bucket.store);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let store = store.clone();
                std::thread::spawn(move || serve(&client, &store, megabytes_per_s));
            }
        });
        Ok(bucket)
    }

    pub(super) fn insert(&self, name: String, bytes: Vec<u8>) {
        self.store
            .lock()
            .expect("no holder panics")
            .insert(name, bytes);
    }
}

fn serve(mut client: &TcpStream, store: &Weak<Mutex<Store>>, megabytes_per_s: u32) -> Result<()> {
    client.set_nodelay(true)?;
    let mut requests = BufReader::new(client);
    loop {
        let request = Message::read(&mut requests)?;
        let uploaded = request.body.len();
        let store = store.upgrade().context("the bucket is gone")?;
        let response = store.lock().expect("no holder panics").answer(request)?;
        let Response {
            status,
            headers,
            body,
            listed_names,
        } = response;
        let transfer = Duration::from_micros((uploaded + body.len()) as u64) / megabytes_per_s;
        std::thread::sleep(REQUEST_TIME + transfer + NAME_TIME * listed_names);
        let head = format!(
            "HTTP/1.1 {status} -\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        );
        client.write_all(head.as_bytes())?;
        client.write_all(&body)?;
    }
}

impl Store {
    fn answer(&mut self, request: Message) -> Result<Response> {
        let mut words = request.head.split(' ');
        let method = words.next().unwrap_or_default();
        let url = Url::parse(&format!(
            "http://bucket{}",
            words.next().unwrap_or_default()
        ))?;
        let query: Query = url.query_pairs().into_owned().collect();
        let name = url
            .path()
            .strip_prefix("/bench/")
            .unwrap_or_default()
            .replace("%3D", "=");
        let tag = self.objects.get(&name).map(|object| object.tag.as_str());
        let is_conflict = (tag.is_some() && request.header("if-none-match").is_some())
            || request
                .header("if-match")
                .is_some_and(|wanted| Some(wanted) != tag);
        let has = |parameter| query.contains_key(parameter);
        Ok(match method {
            _ if is_conflict => Response::error(412, "PreconditionFailed"),
            "GET" if has("list-type") => self.list(&query)?,
            "GET" => self.read(&name, request.header("range"))?,
            "PUT" if has("partNumber") => {
                let parts = self.uploads.entry(name).or_default();
                parts.insert(query["partNumber"].parse()?, request.body);
                Response::new(200, "").with("etag", "part")
            }
            "PUT" => Response::new(200, "").with("etag", &self.insert(name, request.body)),
            "POST" if has("uploads") => {
                Response::new(200, "<Result><UploadId>1</UploadId></Result>")
            }
            "POST" if has("uploadId") => {
                let parts = self.uploads.remove(&name).unwrap_or_default();
                let tag = self.insert(name, Vec::from_iter(parts.into_values()).concat());
                Response::new(200, format!("<Result><ETag>{tag}</ETag></Result>"))
            }
            "POST" if has("delete") => self.delete(str::from_utf8(&request.body)?)?,
            "DELETE" => {
                if self.uploads.remove(&name).is_none() {
                    self.objects.remove(&name);
                }
                Response::new(204, "")
            }
            _ => Response::error(501, "NotImplemented"),
        })
    }

    /// Returns the new tag.
    fn insert(&mut self, name: String, bytes: Vec<u8>) -> String {
        self.writes += 1;
        let tag = format!("\"{}\"", self.writes);
        let object = Object {
            bytes: bytes.into(),
            tag: tag.clone(),
            written: jiff::Timestamp::now(),
        };
        self.objects.insert(name, object);
        tag
    }

    fn delete(&mut self, request: &str) -> Result<Response> {
        let mut deleted = String::new();
        for rest in request.split("<Key>").skip(1) {
            let (name, _) = rest.split_once('<').context("a key does not end")?;
            self.objects.remove(name);
            write!(deleted, "<Deleted><Key>{name}</Key></Deleted>")?;
        }
        Ok(Response::new(
            200,
            format!("<DeleteResult>{deleted}</DeleteResult>"),
        ))
    }

    fn read(&self, name: &str, range: Option<&str>) -> Result<Response> {
        let Some(object) = self.objects.get(name) else {
            return Ok(Response::error(404, "NoSuchKey"));
        };
        let size = object.bytes.len();
        let response = match range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) {
            None => Response::new(200, object.bytes.clone()),
            Some((first, last)) => {
                let first: usize = first.parse()?;
                if first >= size {
                    return Ok(Response::error(416, "InvalidRange"));
                }
                let last = last.parse::<usize>()?.min(size - 1);
                Response::new(206, object.bytes.slice(first..=last))
                    .with("content-range", &format!("bytes {first}-{last}/{size}"))
            }
        };
        let written = object.written.strftime("%a, %d %b %Y %H:%M:%S GMT");
        Ok(response
            .with("etag", &object.tag)
            .with("last-modified", &written.to_string()))
    }

    fn list(&self, query: &Query) -> Result<Response> {
        let prefix = query.get("prefix").cloned().unwrap_or_default();
        let after = query.get("continuation-token").or(query.get("start-after"));
        let mut after = after.map_or(&prefix, |after| after.max(&prefix)).clone();
        let limit = query
            .get("max-keys")
            .map_or(Ok(PAGE_NAMES), |own| own.parse())?;
        let mut objects = String::new();
        let mut rest = String::new();
        let mut listed_names = 0;
        loop {
            let next = self
                .objects
                .range::<String, _>((Bound::Excluded(&after), Bound::Unbounded))
                .next();
            let Some((name, object)) = next.filter(|(name, _)| name.starts_with(&prefix)) else {
                break;
            };
            if listed_names as usize == limit.min(PAGE_NAMES) {
                write!(
                    rest,
                    "<NextContinuationToken>{after}</NextContinuationToken>"
                )?;
                break;
            }
            listed_names += 1;
            match name[prefix.len()..]
                .split_once('/')
                .filter(|_| query.contains_key("delimiter"))
            {
                Some((dir, _)) => {
                    write!(
                        rest,
                        "<CommonPrefixes><Prefix>{prefix}{dir}/</Prefix></CommonPrefixes>"
                    )?;
                    // No name has a higher character.
                    after = format!("{prefix}{dir}/~");
                }
                None => {
                    write!(
                        objects,
                        "<Contents><Key>{name}</Key><Size>{}</Size>",
                        object.bytes.len()
                    )?;
                    write!(
                        objects,
                        "<LastModified>{}</LastModified></Contents>",
                        object.written
                    )?;
                    after.clone_from(name);
                }
            }
        }
        let page = format!("<ListBucketResult>{objects}{rest}</ListBucketResult>");
        Ok(Response {
            listed_names,
            ..Response::new(200, page)
        })
    }
}
