//! Reads a topic's ID from an ordinary metadata response. A changed ID shows that the topic was recreated, and so has
//! lost its records. Blocking; runs on the background thread that owns the `Admin` client.
//!
//! The library's public call for the ID, `DescribeTopics`, aborts the process if a broker answers with
//! an error for the whole request, such as `REBOOTSTRAP_REQUIRED`. `rd_kafka_metadata` handles that
//! response, but has the ID only in the private part of its result. This module repeats that part's
//! layout, so `Cargo.toml` pins the library's version.
#![expect(unsafe_code, reason = "the layout is private to the library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::time::Duration;

use ankusa_intake::log::AskError;
use ankusa_intake::verify::is_known_identity;
use rdkafka_sys::bindings as sys;

use super::admin::Admin;

/// librdkafka 2.16.0. Before changing it, compare the structs below with `rdkafka_metadata.h`.
const LIBRARY_VERSION: c_int = 0x0210_00ff;

/// The start of `rd_kafka_metadata_internal_t`.
#[repr(C)]
struct Metadata {
    public: sys::rd_kafka_metadata,
    brokers_sorted: *const c_void,
    brokers: *const c_void,
    /// In the order of `public.topics`.
    topics: *const Topic,
}

/// The start of `rd_kafka_metadata_topic_internal_t`.
#[repr(C)]
struct Topic {
    partitions: *const c_void,
    id_high: i64,
    id_low: i64,
}

/// The topic's ID, or an empty string if the brokers have no topic IDs.
pub(super) fn read(admin: &Admin, timeout: Duration) -> Result<String, AskError> {
    let missing = || AskError::NotFound(admin.topic().to_owned());
    let name = CString::new(admin.topic()).map_err(|_| missing())?;
    let timeout_ms = timeout.as_millis() as c_int;
    // SAFETY: the client lives as long as `admin`. The topic's handle and the response are destroyed
    // once, after their last use. A successful request returns a `Metadata` in this version.
    let id = unsafe {
        assert_eq!(sys::rd_kafka_version(), LIBRARY_VERSION, "another layout");
        let topic = sys::rd_kafka_topic_new(admin.native(), name.as_ptr(), std::ptr::null_mut());
        if topic.is_null() {
            return Err(missing());
        }
        let mut response = std::ptr::null();
        let code = sys::rd_kafka_metadata(admin.native(), 0, topic, &mut response, timeout_ms);
        sys::rd_kafka_topic_destroy(topic);
        if code as i32 != 0 {
            return Err(admin.error(code as i32));
        }
        let id = id_in(&*response.cast::<Metadata>());
        sys::rd_kafka_metadata_destroy(response);
        id.map_err(|code| admin.error(code))?
    };
    Ok(Some(id)
        .filter(|id| is_known_identity(id))
        .unwrap_or_default())
}

/// The ID of the one topic in a response, or an error code.
///
/// # Safety
/// `response` must come from `rd_kafka_metadata`.
unsafe fn id_in(response: &Metadata) -> Result<String, i32> {
    if response.public.topic_cnt != 1 {
        return Err(sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR__BAD_MSG as i32);
    }
    // SAFETY: both arrays have one element. The code is read as an integer, because it need not be in
    // the bindings' list. The text belongs to `id`, and is copied before that is destroyed.
    unsafe {
        let code = (&raw const (*response.public.topics).err)
            .cast::<i32>()
            .read();
        if code != 0 {
            return Err(code);
        }
        let topic = &*response.topics;
        let id = sys::rd_kafka_Uuid_new(topic.id_high, topic.id_low);
        let base64: *const c_char = sys::rd_kafka_Uuid_base64str(id);
        let text = (!base64.is_null()).then(|| CStr::from_ptr(base64).to_string_lossy().into());
        sys::rd_kafka_Uuid_destroy(id);
        Ok(text.unwrap_or_default())
    }
}
