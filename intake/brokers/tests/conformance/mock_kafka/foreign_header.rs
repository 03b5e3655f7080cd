//! A record of another program whose header name is not UTF-8. Brokers do not check that.

use ankusa_brokers::kafka::KafkaLog;
use ankusa_intake::{From, wait_for};
use rdkafka::bindings as sys;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};

use super::Recording;
use crate::driver::{Driver, NODE, WAIT_TIMEOUT, read_back};
use crate::with_kafka::settings;

const TOPIC: &str = "foreign";

#[test]
#[expect(unsafe_code, reason = "the safe wrapper accepts only UTF-8")]
fn a_replay_skips_it() {
    let mock = Recording::new(1);
    mock.cluster().create_topic(TOPIC, 1, 1).unwrap();
    let headers = OwnedHeaders::new().insert(Header {
        key: "empty",
        value: None::<&str>,
    });
    // SAFETY: a reference to borrowed headers is the library's pointer. The name is copied.
    unsafe {
        let native = std::ptr::from_ref(headers.as_borrowed()).cast_mut().cast();
        sys::rd_kafka_header_add(native, c"caf\xe9".as_ptr(), -1, std::ptr::null(), 0);
    }
    let record = BaseRecord::<(), _>::to(TOPIC).payload("x").headers(headers);
    mock.0.send(record).map_err(|(error, _)| error).unwrap();
    mock.0.flush(WAIT_TIMEOUT).unwrap();

    let mut settings = settings(TOPIC, NODE);
    settings.brokers = vec![mock.cluster().bootstrap_servers()];
    let log = KafkaLog::open(settings).unwrap();
    Driver::new(wait_for(log.publisher(0, 0)).unwrap()).commit_one(1, b"hook");
    let (chunks, _) = read_back(&log, NODE, 0, From::Earliest).unwrap();
    let records = chunks.iter().flat_map(|chunk| &chunk.records);
    assert_eq!(Vec::from_iter(records.map(|own| own.position)), [1]);
}
