//! Returns a librdkafka client that reaches no broker to the brokers that are configured or were last known.
//!
//! librdkafka forgets the brokers that it has learned when all its connections are down, and tries only the configured
//! ones from then on. Those may have left the cluster long ago. After a metadata response that lists no brokers, it
//! forgets the configured ones too, and may never send another request.
//!
//! The client is repaired and not replaced, because it looks the same as one in a real outage. A new client would have
//! a new producer ID, and a broker could then store a delayed record of the old one after a newer record of its key.
#![expect(unsafe_code, reason = "the function is private to the library")]

use std::ffi::{CString, c_char, c_int};
use std::sync::{Arc, Mutex};

use ankusa_ring::lock;
use rdkafka::bindings::rd_kafka_t;
use rdkafka::metadata::Metadata;

use super::settings::KafkaSettings;

/// The limit on the brokers that are remembered. A client starts a thread for each that it is given.
const LEARNED_MAX: usize = 16;

/// The brokers in the last metadata response that listed any, as `host:port`. Clones share the list, so that all
/// clients of a cluster know what one of them has learned.
#[derive(Clone, Default)]
pub struct LearnedBrokers(Arc<Mutex<Vec<String>>>);

impl LearnedBrokers {
    pub(super) fn note(&self, metadata: &Metadata) {
        let brokers = metadata.brokers().iter();
        let addresses = brokers.filter_map(|broker| address(broker.host(), broker.port()));
        let addresses = Vec::from_iter(addresses.take(LEARNED_MAX));
        if !addresses.is_empty() {
            *lock(&self.0) = addresses;
        }
    }
}

/// `None` for a host that the library would not read as one entry of a list.
fn address(host: &str, port: i32) -> Option<String> {
    match host {
        _ if host.is_empty() || host.contains([',', ' ', '/']) => None,
        _ if host.contains(':') && !host.starts_with('[') => Some(format!("[{host}]:{port}")),
        _ => Some(format!("{host}:{port}")),
    }
}

/// The configured brokers and the learned ones.
pub(super) fn all_brokers(settings: &KafkaSettings) -> Vec<String> {
    let learned = lock(&settings.learned.0);
    let others = learned.iter().filter(|own| !settings.brokers.contains(own));
    settings.brokers.iter().chain(others).cloned().collect()
}

/// The settings of a client that serves one request. Nobody repairs such a client, so the learned brokers must be among
/// those to which it returns by itself.
pub(super) fn with_learned_brokers(settings: &KafkaSettings) -> KafkaSettings {
    KafkaSettings {
        brokers: all_brokers(settings),
        ..settings.clone()
    }
}

unsafe extern "C" {
    /// From `rdkafka_broker.h` of the version that `Cargo.toml` pins. The public `rd_kafka_brokers_add` calls this, but
    /// also keeps a copy of the list at every call, so a long outage would cost memory.
    fn rd_kafka_brokers_add0(
        client: *mut rd_kafka_t,
        brokers: *const c_char,
        resolves_names: u8,
    ) -> c_int;
}

/// Adds the configured and the learned brokers that the client lacks. It drops them again at its next metadata response. Call this for
/// a new client, and after a failed request for metadata. Call it on a background thread, whose CPU mask the threads of those brokers inherit.
///
/// # Safety
/// `client` must be valid.
pub(super) unsafe fn add_brokers(client: *mut rd_kafka_t, settings: &KafkaSettings) {
    let brokers = CString::new(all_brokers(settings).join(","));
    let brokers = brokers.expect("every address has been a C string before");
    // SAFETY: the caller guarantees the client. The library copies the list, and takes the client's lock.
    unsafe { rd_kafka_brokers_add0(client, brokers.as_ptr(), 0) };
}

#[test]
fn a_learned_host_becomes_one_entry_of_the_list() {
    let hosts = ["kafka-1", "::1", "[::1]", "", "a,b", "ssl://a"];
    let addresses = hosts.map(|host| address(host, 9092).unwrap_or_default());
    assert_eq!(
        addresses,
        ["kafka-1:9092", "[::1]:9092", "[::1]:9092", "", "", ""]
    );
}
