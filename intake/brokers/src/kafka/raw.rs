//! An event-driven wrapper of one librdkafka producer and its main queue. It publishes without copying
//! payloads, and wakes a task when *delivery reports*, the results of its records, are ready. The
//! intake log uses it.
//!
//! Invariants: the caller keeps a payload alive until its report is drained, the queue callback
//! only wakes the task, and every object from the library is returned to it. Error codes are read
//! as integers, because a broker may send one that the bindings do not list.
//!
//! [`RawClient::produce`] and [`RawClient::drain`] never block and run on a core.
//! [`RawClient::flush`], [`RawClient::refresh`] and dropping the client block, and belong on a
//! background thread.
#![expect(
    unsafe_code,
    reason = "the library's queue and event calls have no safe wrapper"
)]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ankusa_intake::record::HEADERS;
use atomic_waker::AtomicWaker;
use rdkafka::bindings as sys;

use super::settings::{KafkaSettings, LINGER_MS};
use super::{bootstrap, token};

/// The code of a fatal client error. The event for such an error has the code of its cause and a
/// flag.
pub(super) const FATAL: i32 = -150;

/// One delivery report.
pub(super) struct Report {
    /// The number that the caller has passed to `produce` for this record.
    pub(super) opaque: u64,
    /// 0 for a success.
    pub(super) code: i32,
    /// The record's offset, or `None` if the broker reported none.
    pub(super) position: Option<u64>,
}

/// A client event other than a delivery report.
pub(super) enum ClientEvent {
    /// A client-level error, with its code.
    Error(i32),
    /// The client needs a new OAUTHBEARER token from [`RawClient::give_token`].
    WantsToken,
}

pub(super) struct RawClient {
    rk: *mut sys::rd_kafka_t,
    queue: *mut sys::rd_kafka_queue_t,
    topic: *mut sys::rd_kafka_topic_t,
    /// Kept alive until the client is destroyed: the callback points at it.
    _wake: Arc<AtomicWaker>,
    /// The longest quota delay not yet taken. The client's opaque pointer refers to it.
    throttle_ms: Arc<AtomicU32>,
}

// SAFETY: librdkafka's handles may be used from any thread, also concurrently.
unsafe impl Send for RawClient {}
// SAFETY: librdkafka's handles may be used from several threads concurrently.
unsafe impl Sync for RawClient {}

/// The header names as C strings, in the order of [`ankusa_intake::record::NAMES`], and then the two optional
/// ones: the hook's sinks, and padding that limits the record's compression.
const C_NAMES: [&CStr; HEADERS + 2] = [
    c"ankusa_intake_v",
    c"ankusa_intake_kind",
    c"ankusa_intake_node",
    c"ankusa_intake_shard",
    c"ankusa_intake_seq",
    c"ankusa_intake_id",
    c"ankusa_intake_incarnation",
    c"ankusa_intake_tenant",
    c"ankusa_intake_source",
    c"ankusa_intake_sinks",
    c"ankusa_intake_padding",
];

/// Wakes the task. It runs on a library thread under the queue's lock, so it must do nothing else.
unsafe extern "C" fn wake_task(_: *mut sys::rd_kafka_t, wake: *mut c_void) {
    // SAFETY: `wake` is the AtomicWaker that the client keeps alive while its queue exists.
    unsafe { &*wake.cast::<AtomicWaker>() }.wake();
}

/// Records the throttle time of a response. Runs inside [`RawClient::drain`].
unsafe extern "C" fn on_throttle(
    _: *mut sys::rd_kafka_t,
    _broker_name: *const c_char,
    _broker_id: i32,
    ms: c_int,
    longest: *mut c_void,
) {
    // SAFETY: `longest` is the client's `throttle_ms`, which outlives the library's handle.
    unsafe { &*longest.cast::<AtomicU32>() }.fetch_max(ms.max(0) as u32, Ordering::Relaxed);
}

impl RawClient {
    pub(super) fn new(
        settings: &KafkaSettings,
        role: &str,
        wake: Arc<AtomicWaker>,
    ) -> Result<RawClient, String> {
        let config = settings.producer(role, settings.compression);
        let topic = CString::new(settings.topic.as_str()).map_err(|e| e.to_string())?;
        let native = config.create_native_config().map_err(|e| e.to_string())?;
        let throttle_ms = Arc::new(AtomicU32::new(0));
        let mut text = [0 as c_char; 512];
        // SAFETY: the configuration is valid. This function owns its duplicate until `rd_kafka_new`
        // takes it, which happens only on success. All pointers outlive the calls.
        unsafe {
            let conf = sys::rd_kafka_conf_dup(native.ptr());
            let events = sys::RD_KAFKA_EVENT_DR
                | sys::RD_KAFKA_EVENT_ERROR
                | sys::RD_KAFKA_EVENT_OAUTHBEARER_TOKEN_REFRESH;
            sys::rd_kafka_conf_set_events(conf, events);
            sys::rd_kafka_conf_set_log_cb(conf, None);
            sys::rd_kafka_conf_set_opaque(conf, Arc::as_ptr(&throttle_ms).cast_mut().cast());
            sys::rd_kafka_conf_set_throttle_cb(conf, Some(on_throttle));
            let rk = sys::rd_kafka_new(
                sys::rd_kafka_type_t::RD_KAFKA_PRODUCER,
                conf,
                text.as_mut_ptr(),
                text.len(),
            );
            if rk.is_null() {
                sys::rd_kafka_conf_destroy(conf);
                let text = CStr::from_ptr(text.as_ptr());
                return Err(text.to_string_lossy().into_owned());
            }
            let handle = sys::rd_kafka_topic_new(rk, topic.as_ptr(), std::ptr::null_mut());
            if handle.is_null() {
                sys::rd_kafka_destroy(rk);
                return Err("the topic name is invalid".to_owned());
            }
            // A missing token is not fatal, because the client requests one again.
            let _ = token::give(rk, settings);
            bootstrap::add_brokers(rk, settings);
            let queue = sys::rd_kafka_queue_get_main(rk);
            sys::rd_kafka_queue_cb_event_enable(
                queue,
                Some(wake_task),
                Arc::as_ptr(&wake).cast_mut().cast(),
            );
            Ok(RawClient {
                rk,
                queue,
                topic: handle,
                _wake: wake,
                throttle_ms,
            })
        }
    }

    /// Queues one record without copying `payload`. `headers` has the values of all header names,
    /// or of a prefix of them. An optional header with an empty value is left out.
    ///
    /// # Safety
    /// After `Ok`, `payload` must stay valid and unchanged until the report for `opaque` is
    /// drained. After `Err`, which holds the error code, there is no report.
    pub(super) unsafe fn produce(
        &self,
        partition: i32,
        key: &[u8],
        headers: &[&[u8]],
        payload: &[u8],
        opaque: u64,
    ) -> Result<(), i32> {
        use sys::rd_kafka_vtype_t as V;
        let memory = |bytes: &[u8]| sys::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_1 {
            ptr: bytes.as_ptr().cast_mut().cast(),
            size: bytes.len(),
        };
        type Union = sys::rd_kafka_vu_s__bindgen_ty_1;
        let entry = |vtype, u| sys::rd_kafka_vu_t { vtype, u };
        let header = |at: usize| {
            let value = headers.get(at).copied().unwrap_or_default();
            let header = sys::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_2 {
                name: C_NAMES[at].as_ptr(),
                val: value.as_ptr().cast(),
                size: value.len() as isize,
            };
            entry(V::RD_KAFKA_VTYPE_HEADER, Union { header })
        };
        let mut present = (0..headers.len()).filter(|at| *at < HEADERS || !headers[*at].is_empty());
        let given = 6 + present.clone().count().min(C_NAMES.len());
        let args: [sys::rd_kafka_vu_t; 6 + C_NAMES.len()] = std::array::from_fn(|at| match at {
            0 => entry(V::RD_KAFKA_VTYPE_RKT, Union { rkt: self.topic }),
            1 => entry(V::RD_KAFKA_VTYPE_PARTITION, Union { i32_: partition }),
            2 => entry(
                V::RD_KAFKA_VTYPE_VALUE,
                Union {
                    mem: memory(payload),
                },
            ),
            3 => entry(V::RD_KAFKA_VTYPE_KEY, Union { mem: memory(key) }),
            4 => entry(
                V::RD_KAFKA_VTYPE_OPAQUE,
                Union {
                    ptr: std::ptr::without_provenance_mut(opaque as usize),
                },
            ),
            // No flags: the library neither copies nor frees the payload.
            5 => entry(V::RD_KAFKA_VTYPE_MSGFLAGS, Union { i: 0 }),
            _ => header(present.next().unwrap_or(0)),
        });
        // SAFETY: the arguments are valid for the call, which copies all of them except the
        // payload. The caller guarantees the payload's lifetime.
        unsafe {
            let error = sys::rd_kafka_produceva(self.rk, args.as_ptr(), given);
            if error.is_null() {
                return Ok(());
            }
            let code = sys::rd_kafka_error_code(error) as i32;
            sys::rd_kafka_error_destroy(error);
            Err(code)
        }
    }

    /// Processes queued events until the queue is empty or at least `most` reports were taken. An
    /// event is always processed completely. Returns true if more may be queued.
    pub(super) fn drain(
        &self,
        most: usize,
        mut report: impl FnMut(Report),
        mut on_event: impl FnMut(ClientEvent),
    ) -> bool {
        let mut taken = 0;
        while taken < most {
            // SAFETY: this client owns the queue. The event is destroyed below, after its last use.
            let event = unsafe { sys::rd_kafka_queue_poll(self.queue, 0) };
            if event.is_null() {
                return false;
            }
            // SAFETY: the event is valid.
            match unsafe { sys::rd_kafka_event_type(event) } {
                sys::RD_KAFKA_EVENT_DR => loop {
                    // SAFETY: the message belongs to the event and is read before it is destroyed.
                    // The code is read as an integer: it need not be in the bindings' list.
                    let one = unsafe {
                        let message = sys::rd_kafka_event_message_next(event);
                        if message.is_null() {
                            break;
                        }
                        Report {
                            opaque: (*message)._private as usize as u64,
                            code: (&raw const (*message).err).cast::<i32>().read(),
                            position: u64::try_from((*message).offset).ok(),
                        }
                    };
                    taken += 1;
                    report(one);
                },
                sys::RD_KAFKA_EVENT_ERROR => {
                    // SAFETY: the event is valid; the code is one of the library's own.
                    let (code, is_fatal) = unsafe {
                        let code = sys::rd_kafka_event_error(event) as i32;
                        (code, sys::rd_kafka_event_error_is_fatal(event) != 0)
                    };
                    on_event(ClientEvent::Error(if is_fatal { FATAL } else { code }));
                }
                sys::RD_KAFKA_EVENT_OAUTHBEARER_TOKEN_REFRESH => on_event(ClientEvent::WantsToken),
                _ => {}
            }
            // SAFETY: this function owns the event and does not use it again.
            unsafe { sys::rd_kafka_event_destroy(event) };
        }
        true
    }

    /// The longest quota delay drained since the previous call, in milliseconds.
    pub(super) fn take_throttle_ms(&self) -> u32 {
        self.throttle_ms.swap(0, Ordering::Relaxed)
    }

    /// Makes the client send its queued records without waiting for more (`linger.ms`). Blocks until
    /// all reports are drained, or for the linger time, after which the records are sent in any case.
    pub(super) fn flush(&self) {
        // SAFETY: the handle is valid. Reports are events, so the call does not take them.
        let _ = unsafe { sys::rd_kafka_flush(self.rk, LINGER_MS) };
    }

    /// Requests the topic's metadata, so that the client learns of a new leader. Blocking. The
    /// error is the Kafka error code.
    pub(super) fn refresh(&self, timeout: Duration) -> Result<(), i32> {
        let mut metadata: *const sys::rd_kafka_metadata = std::ptr::null();
        // SAFETY: handles are valid; the metadata is destroyed once, when there is one.
        let code = unsafe {
            let code = sys::rd_kafka_metadata(
                self.rk,
                0,
                self.topic,
                &mut metadata,
                timeout.as_millis() as i32,
            ) as i32;
            if !metadata.is_null() {
                sys::rd_kafka_metadata_destroy(metadata);
            }
            code
        };
        if code == 0 { Ok(()) } else { Err(code) }
    }

    /// See [`bootstrap::add_brokers`].
    pub(super) fn add_bootstrap_brokers(&self, settings: &KafkaSettings) {
        // SAFETY: the handle is valid.
        unsafe { bootstrap::add_brokers(self.rk, settings) }
    }

    /// Gives the client a new token. Reads a file, so it must run on a background thread.
    pub(super) fn give_token(&self, settings: &KafkaSettings) -> Result<(), String> {
        // SAFETY: the handle is valid.
        unsafe { token::give(self.rk, settings) }
    }

    /// Raises a fatal error in the client, as an idempotent producer would.
    #[cfg(test)]
    pub(super) fn raise_fatal_error(&self) {
        let code = sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_UNKNOWN;
        // SAFETY: the handle is valid, and the text is copied.
        unsafe { sys::rd_kafka_test_fatal_error(self.rk, code, c"a test".as_ptr()) };
    }

    /// Makes the client report all records that it still holds as failed. Does not wait.
    pub(super) fn purge(&self) {
        // SAFETY: the handle is valid.
        let _ = unsafe {
            sys::rd_kafka_purge(
                self.rk,
                sys::RD_KAFKA_PURGE_F_QUEUE
                    | sys::RD_KAFKA_PURGE_F_INFLIGHT
                    | sys::RD_KAFKA_PURGE_F_NON_BLOCKING,
            )
        };
    }
}

impl Drop for RawClient {
    fn drop(&mut self) {
        // SAFETY: each handle is destroyed once, and the client last. The callback is disabled
        // before the waker that it points to is dropped.
        unsafe {
            sys::rd_kafka_queue_cb_event_enable(self.queue, None, std::ptr::null_mut());
            sys::rd_kafka_queue_destroy(self.queue);
            sys::rd_kafka_topic_destroy(self.topic);
            sys::rd_kafka_destroy(self.rk);
        }
    }
}

#[cfg(test)]
mod tests {
    //! Checks that the C header names match those of the record format.
    use super::C_NAMES;
    use ankusa_intake::record::{NAMES, sinks};

    #[test]
    fn the_names_are_those_of_the_record() {
        for (c, name) in C_NAMES.iter().zip(NAMES.into_iter().chain([sinks::NAME])) {
            assert_eq!(c.to_bytes(), name.as_bytes());
        }
    }
}
