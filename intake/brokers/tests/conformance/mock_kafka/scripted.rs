//! Brokers for the responses that neither Apache Kafka nor librdkafka's mock cluster sends.
//!
//! They have one topic with one partition. Every nullable field of a response is null, and a test can
//! replace any response. Each request is served in one version, the highest in [`VERSIONS`].

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ankusa_brokers::kafka::KafkaSettings;
use bytes::{Buf, BufMut, Bytes};

use crate::driver::NODE;
use crate::with_kafka::settings;

pub const TOPIC: &str = "t";
/// The topic's ID, whose bytes are 1 to 16.
pub const TOPIC_ID: &str = "AQIDBAUGBwgJCgsMDQ4PEA";

pub const PRODUCE: i16 = 0;
pub const FETCH: i16 = 1;
pub const LIST_OFFSETS: i16 = 2;
pub const METADATA: i16 = 3;
pub const FIND_COORDINATOR: i16 = 10;
pub const LIST_GROUPS: i16 = 16;
pub const SASL_HANDSHAKE: i16 = 17;
pub const API_VERSIONS: i16 = 18;
pub const INIT_PRODUCER_ID: i16 = 22;
pub const DESCRIBE_CONFIGS: i16 = 32;
pub const SASL_AUTHENTICATE: i16 = 36;
pub const GET_TELEMETRY: i16 = 71;

const VERSIONS: [(i16, i16); 12] = [
    (PRODUCE, 8),
    (FETCH, 11),
    (LIST_OFFSETS, 1),
    (METADATA, 13),
    (FIND_COORDINATOR, 1),
    (LIST_GROUPS, 2),
    (SASL_HANDSHAKE, 1),
    (API_VERSIONS, 3),
    (INIT_PRODUCER_ID, 1),
    (DESCRIBE_CONFIGS, 1),
    (SASL_AUTHENTICATE, 1),
    (GET_TELEMETRY, 0),
];

/// The encoding of the fields, each given with its width as in `1i16`.
macro_rules! fields {
    ($($field:expr),* $(,)?) => { [$(&$field.to_be_bytes()[..]),*].concat() };
}
pub(super) use fields;

pub struct Request {
    pub api: i16,
    pub body: Bytes,
}

impl Request {
    /// The record batch of a produce request.
    fn batch(&self) -> Bytes {
        self.body.slice(26 + TOPIC.len()..)
    }

    /// Whether the batch of a produce request has a producer ID.
    pub fn is_idempotent(&self) -> bool {
        self.batch().slice(43..).get_i64() >= 0
    }

    fn fetch_offset(&self) -> i64 {
        self.body.slice(43 + TOPIC.len()..).get_i64()
    }

    /// The size limit of a fetch.
    pub fn fetch_bytes(&self) -> usize {
        self.body.slice(59 + TOPIC.len()..).get_i32() as usize
    }
}

/// Returns the body of a response that replaces the usual one.
type Rule = Box<dyn FnMut(&Request) -> Option<Vec<u8>> + Send>;

struct Batch {
    end: i64,
    bytes: Vec<u8>,
}

pub struct State {
    ports: Vec<u16>,
    /// The brokers with a lower ID have left the cluster.
    pub leader: i32,
    /// The brokers up to this ID close every new connection.
    pub removed: i32,
    /// This broker reads requests, and answers none.
    pub silent: Option<i32>,
    /// The brokers close every connection.
    pub is_cut_off: bool,
    /// The brokers do not offer this request.
    pub missing_api: Option<i16>,
    pub batches_per_fetch: usize,
    rule: Rule,
    batches: Vec<Batch>,
    requests: Vec<i16>,
    connections: Vec<TcpStream>,
}

#[derive(Clone)]
pub struct Scripted(Arc<Mutex<State>>);

impl Scripted {
    /// Starts brokers with the IDs from 1 on. They run until the process ends.
    pub fn start(brokers: usize) -> Scripted {
        let listeners = (0..brokers).map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let listeners = Vec::from_iter(listeners);
        let ports = listeners.iter().map(|own| own.local_addr().unwrap().port());
        let cluster = Scripted(Arc::new(Mutex::new(State {
            ports: ports.collect(),
            leader: 1,
            removed: 0,
            silent: None,
            is_cut_off: false,
            missing_api: None,
            batches_per_fetch: usize::MAX,
            rule: Box::new(|_| None),
            batches: Vec::new(),
            requests: Vec::new(),
            connections: Vec::new(),
        })));
        for (broker, listener) in (1..).zip(listeners) {
            let cluster = cluster.clone();
            std::thread::spawn(move || {
                for client in listener.incoming().flatten() {
                    let cluster = cluster.clone();
                    std::thread::spawn(move || cluster.serve(broker, client));
                }
            });
        }
        cluster
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub fn settings(&self) -> KafkaSettings {
        let address = |port| format!("127.0.0.1:{port}");
        KafkaSettings {
            brokers: self.state().ports.iter().map(address).collect(),
            ..settings(TOPIC, NODE)
        }
    }

    pub fn set_rule(&self, rule: impl FnMut(&Request) -> Option<Vec<u8>> + Send + 'static) {
        self.state().rule = Box::new(rule);
    }

    /// How many requests of one type the brokers have answered.
    pub fn count(&self, api: i16) -> usize {
        let state = self.state();
        state.requests.iter().filter(|own| **own == api).count()
    }

    /// How many of the stored batches contain this text.
    pub fn batches_with(&self, text: &str) -> usize {
        let has_text = |batch: &&Batch| String::from_utf8_lossy(&batch.bytes).contains(text);
        self.state().batches.iter().filter(has_text).count()
    }

    pub fn disconnect(&self) {
        for connection in self.state().connections.drain(..) {
            // The client may have closed it.
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn serve(&self, broker: i32, mut client: TcpStream) -> io::Result<()> {
        let mut state = self.state();
        if state.is_cut_off || broker <= state.removed {
            return Ok(());
        }
        state.connections.push(client.try_clone()?);
        drop(state);
        client.set_nodelay(true)?;
        loop {
            let mut length = [0; 4];
            client.read_exact(&mut length)?;
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            client.read_exact(&mut frame)?;
            let mut body = Bytes::from(frame);
            let api = body.get_i16();
            let _version = body.get_i16();
            let mut response = fields![body.get_i32()];
            let client_id_bytes = body.get_i16().max(0);
            body.advance(client_id_bytes as usize);
            // The headers of these end with an empty list of tags.
            if matches!(api, METADATA | GET_TELEMETRY) {
                body.advance(1);
                response.push(0);
            }
            if api == FETCH {
                // A client repeats an empty fetch at once.
                std::thread::sleep(Duration::from_millis(10));
            }
            let mut state = self.state();
            if state.silent == Some(broker) {
                continue;
            }
            response.extend(state.respond(&Request { api, body }));
            drop(state);
            client.write_all(&sized(&response))?;
        }
    }
}

impl State {
    fn respond(&mut self, request: &Request) -> Vec<u8> {
        self.requests.push(request.api);
        if let Some(response) = (self.rule)(request) {
            return response;
        }
        match request.api {
            PRODUCE => produced(0, self.append(&request.batch())),
            FETCH => fetched(self.end(), &sized(&self.read(request))),
            LIST_OFFSETS => {
                let is_latest = request.body.ends_with(&fields![-1i64]);
                let offset = if is_latest { self.end() } else { 0 };
                [partition(0), fields![-1i64, offset]].concat()
            }
            METADATA => self.metadata(request.body[0] > 1),
            // COORDINATOR_NOT_AVAILABLE.
            FIND_COORDINATOR => fields![0i32, 15i16, -1i16, -1i32, 0i16, -1i32],
            LIST_GROUPS => fields![0i32, 0i16, 0i32],
            SASL_HANDSHAKE => fields![0i16, 0i32],
            API_VERSIONS => self.versions(),
            INIT_PRODUCER_ID => fields![0i32, 0i16, self.requests.len() as i64, 0i16],
            DESCRIBE_CONFIGS => {
                let entry = [string("retention.ms"), fields![-1i16, 0u8, 1u8, 0u8, 0i32]];
                configs(&[fields![1i32], entry.concat()].concat())
            }
            SASL_AUTHENTICATE => fields![0i16, -1i16, 0i32, 0i64],
            // No codecs and no metrics.
            GET_TELEMETRY => fields![
                0i32, 0i16, 1u128, 1i32, 1u8, 60_000i32, 1_000i32, 0u8, 1u8, 0u8
            ],
            other => panic!("request {other} is not offered"),
        }
    }

    fn end(&self) -> i64 {
        self.batches.last().map_or(0, |batch| batch.end)
    }

    /// Returns the offset of the batch's first record.
    fn append(&mut self, batch: &[u8]) -> i64 {
        let first = self.end();
        let last_delta = (&batch[23..]).get_i32();
        self.batches.push(Batch {
            end: first + i64::from(last_delta) + 1,
            bytes: [&fields![first], &batch[8..]].concat(),
        });
        first
    }

    /// Whole batches up to the size of the fetch, and at least one.
    fn read(&self, fetch: &Request) -> Vec<u8> {
        let mut records = Vec::new();
        let batches = self.batches.iter();
        let unread = batches.filter(|batch| batch.end > fetch.fetch_offset());
        for batch in unread.take(self.batches_per_fetch) {
            if !records.is_empty() && records.len() + batch.bytes.len() > fetch.fetch_bytes() {
                break;
            }
            records.extend(&batch.bytes);
        }
        records
    }

    fn versions(&self) -> Vec<u8> {
        let offered = VERSIONS.iter();
        let offered = offered.filter(|(api, _)| Some(*api) != self.missing_api);
        let mut response = fields![0i16, offered.clone().count() as u8 + 1];
        for (api, version) in offered {
            response.extend(fields![api, 0i16, version, 0u8]);
        }
        [response, fields![0i32, 0u8]].concat()
    }

    /// It has no racks, no cluster ID and no replicas.
    fn metadata(&self, with_topic: bool) -> Vec<u8> {
        let brokers = Vec::from_iter((1i32..).zip(&self.ports).skip(self.leader as usize - 1));
        let mut response = fields![0i32, brokers.len() as u8 + 1];
        for (id, port) in brokers {
            response.put_i32(id);
            response.extend(compact_string("127.0.0.1"));
            response.extend(fields![i32::from(*port), 0u8, 0u8]);
        }
        response.extend(fields![0u8, self.leader, u8::from(with_topic) + 1]);
        if with_topic {
            let epoch = self.leader;
            let partition = fields![0i16, 0i32, self.leader, epoch, 1u8, 1u8, 1u8, 0u8];
            response.extend(topic_metadata(&[vec![2], partition].concat()));
        }
        [response, fields![0i16, 0u8]].concat()
    }
}

pub fn string(text: &str) -> Vec<u8> {
    [&fields![text.len() as i16], text.as_bytes()].concat()
}

pub fn compact_string(text: &str) -> Vec<u8> {
    [&[text.len() as u8 + 1], text.as_bytes()].concat()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&fields![bytes.len() as i32], bytes].concat()
}

/// The start of a list with the one topic and partition, up to the partition's error code.
fn partition(code: i16) -> Vec<u8> {
    [fields![1i32], string(TOPIC), fields![1i32, 0i32, code]].concat()
}

/// The topic's entry in a Metadata response, with this list of partitions.
pub fn topic_metadata(partitions: &[u8]) -> Vec<u8> {
    let id = Vec::from_iter(1..=16);
    let head = [fields![0i16], compact_string(TOPIC), id, vec![0]].concat();
    [&head, partitions, &fields![0i32, 0u8]].concat()
}

pub fn produced(code: i16, offset: i64) -> Vec<u8> {
    let result = fields![offset, -1i64, 0i64, 0i32, -1i16, 0i32];
    [partition(code), result].concat()
}

/// `records` begins with its length.
pub fn fetched(end: i64, records: &[u8]) -> Vec<u8> {
    let head = [fields![0i32, 0i16, 0i32], partition(0)].concat();
    [&head, &fields![end, end, 0i64, -1i32, -1i32], records].concat()
}

/// A DescribeConfigs response with this list of settings.
pub fn configs(entries: &[u8]) -> Vec<u8> {
    let head = fields![0i32, 1i32, 0i16, -1i16, 2u8];
    [&head, &string(TOPIC), entries].concat()
}
