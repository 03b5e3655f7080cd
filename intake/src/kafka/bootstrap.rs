//! Returns a librdkafka client that reaches no broker to the bootstrap brokers.
//!
//! After a metadata response that lists no brokers, librdkafka 2.12.1 forgets all its brokers. It can also cancel its
//! own return to the bootstrap brokers, because that response was a success. It then never sends another request.
//!
//! The client is repaired and not replaced, because it looks the same as one in a real outage. A new client would have
//! a new producer ID, and a broker could then store a delayed record of the old one after a newer record of its key.
#![expect(unsafe_code, reason = "the function is private to the library")]

use std::ffi::{CString, c_char, c_int};

use rdkafka::bindings::rd_kafka_t;

use super::settings::KafkaSettings;

unsafe extern "C" {
    /// From `rdkafka_broker.h` of the version that `Cargo.toml` pins. The public `rd_kafka_brokers_add` calls this, but
    /// also keeps a copy of the list at every call, so a long outage would cost memory.
    fn rd_kafka_brokers_add0(
        client: *mut rd_kafka_t,
        brokers: *const c_char,
        resolves_names: u8,
    ) -> c_int;
}

/// Adds the bootstrap brokers that the client lacks. It drops them again at its next metadata response. Call this after
/// a failed request for metadata, on a background thread, whose CPU mask the threads of those brokers inherit.
///
/// # Safety
/// `client` must be valid.
pub(super) unsafe fn add_brokers(client: *mut rd_kafka_t, settings: &KafkaSettings) {
    let brokers = CString::new(settings.brokers.join(","));
    let brokers = brokers.expect("the client was created with this list");
    // SAFETY: the caller guarantees the client. The library copies the list, and takes the client's lock.
    unsafe { rd_kafka_brokers_add0(client, brokers.as_ptr(), 0) };
}
