//! Reads the headers of a consumed record.
//!
//! rust-rdkafka's iterator panics on a name that is not UTF-8. Brokers do not check names, so one record of another
//! program would end the process at every recovery.
//!
//! Runs on the thread that reads the intake log back.
#![expect(unsafe_code, reason = "the safe wrapper panics")]

use std::ffi::CStr;

use rdkafka::bindings as sys;
use rdkafka::message::{BorrowedMessage, Message};

/// The names and values in the record's order. A name that is not UTF-8 is returned as empty.
pub(super) fn of<'m>(
    message: &'m BorrowedMessage<'_>,
) -> impl Iterator<Item = (&'m str, Option<&'m [u8]>)> {
    // A reference to borrowed headers is the library's pointer.
    let headers = message.headers().map(std::ptr::from_ref);
    (0..).map_while(move |index| {
        let mut name = std::ptr::null();
        let mut value = std::ptr::null();
        let mut size = 0;
        // SAFETY: the headers, their names and their values belong to the message, which is borrowed.
        unsafe {
            let headers = headers?.cast();
            let code =
                sys::rd_kafka_header_get_all(headers, index, &mut name, &mut value, &mut size);
            if code != sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
                return None;
            }
            let name = CStr::from_ptr(name).to_str().unwrap_or_default();
            let value = (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast(), size));
            Some((name, value))
        }
    })
}
