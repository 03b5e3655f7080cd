//! Requests that the librdkafka client of a Kafka sink sends to one chosen broker. Blocking; runs on a background
//! thread.
//!
//! [`answers`] makes the client use its connection to that broker. The client sends a metadata request on the
//! connection that it used last, so the next one goes there, and not to a leader that has stopped answering.
//!
//! Only an admin request can be directed to a given broker. The result does not matter, but the choice of request does,
//! because librdkafka can abort the process on a valid response to several of them:
//!
//! | Request | Fatal response |
//! |---|---|
//! | `DescribeCluster` | A null cluster ID, no brokers, or an error for the whole request |
//! | `DescribeTopics` | An error for the whole request, or neither brokers nor topics |
//! | `ListConsumerGroupOffsets` | `NOT_COORDINATOR` |
//!
//! `ListConsumerGroups` has no such fault, and needs no permission.
#![expect(unsafe_code, reason = "these admin requests have no safe wrapper")]

use std::ffi::{CStr, CString, c_int};
use std::ptr::null_mut;
use std::time::Duration;

use rdkafka::bindings::{self as sys, rd_kafka_admin_op_t as Operation};
use rdkafka::client::NativeClient;
use rdkafka::types::RDKafkaErrorCode as Code;

const UNSUPPORTED: i32 = Code::UnsupportedFeature as i32;
/// The errors with which every further request for a topic's settings would fail too: the client lacks the permission,
/// or the broker lacks the request.
const REFUSALS: [i32; 4] = [
    Code::TopicAuthorizationFailed as i32,
    Code::ClusterAuthorizationFailed as i32,
    Code::UnsupportedVersion as i32,
    UNSUPPORTED,
];

/// Returns whether the broker has answered. A refusal is an answer. So is a lack of `ListGroups`, which the client has
/// learned from that broker when it connected.
pub(super) fn answers(client: &NativeClient, broker: i32, timeout: Duration) -> bool {
    let operation = Operation::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS;
    is_answer(Request::new(client, operation, broker, timeout).list_groups())
}

/// The request has failed, and a later one may succeed.
pub(super) struct Unanswered;

/// The topic's `cleanup.policy`. `None` if the broker refuses the request, or has no such setting.
pub(super) fn cleanup_policy(
    client: &NativeClient,
    broker: i32,
    topic: &str,
    timeout: Duration,
) -> Result<Option<String>, Unanswered> {
    let operation = Operation::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
    let request = Request::new(client, operation, broker, timeout);
    match request.topic_setting(topic, c"cleanup.policy") {
        Ok(policy) => Ok(policy),
        Err(code) if REFUSALS.contains(&code) => Ok(None),
        Err(_) => Err(Unanswered),
    }
}

fn is_answer(code: i32) -> bool {
    // The client's own errors, such as a timeout, have codes below that of `Unknown`. The others come from the broker.
    code == UNSUPPORTED || code >= Code::Unknown as i32
}

/// Owns the library objects of one request to one broker.
struct Request<'a> {
    client: &'a NativeClient,
    timeout_ms: c_int,
    options: *mut sys::rd_kafka_AdminOptions_t,
    queue: *mut sys::rd_kafka_queue_t,
    /// Null until the result has arrived.
    result: *mut sys::rd_kafka_event_t,
}

impl Request<'_> {
    fn new(
        client: &NativeClient,
        operation: Operation,
        broker: i32,
        timeout: Duration,
    ) -> Request<'_> {
        let timeout_ms = timeout.as_millis() as c_int;
        // SAFETY: the client is borrowed, and an error text of length 0 is not written.
        unsafe {
            let options = sys::rd_kafka_AdminOptions_new(client.ptr(), operation);
            sys::rd_kafka_AdminOptions_set_broker(options, broker, null_mut(), 0);
            sys::rd_kafka_AdminOptions_set_request_timeout(options, timeout_ms, null_mut(), 0);
            Request {
                client,
                timeout_ms,
                options,
                queue: sys::rd_kafka_queue_new(client.ptr()),
                result: null_mut(),
            }
        }
    }

    /// Returns the error code, or 0. It asks only for dead groups, so that the response is short.
    fn list_groups(mut self) -> i32 {
        let dead = sys::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_DEAD;
        // SAFETY: the options are for this operation and the state is valid, so setting it returns no
        // error. The request copies the options. The errors belong to the result, which `self` owns.
        unsafe {
            sys::rd_kafka_AdminOptions_set_match_consumer_group_states(self.options, &dead, 1);
            sys::rd_kafka_ListConsumerGroups(self.client.ptr(), self.options, self.queue);
            let code = self.wait();
            if code != 0 {
                return code;
            }
            let groups = sys::rd_kafka_event_ListConsumerGroups_result(self.result);
            let mut count = 0;
            let errors = sys::rd_kafka_ListConsumerGroups_result_errors(groups, &mut count);
            match count {
                0 => 0,
                _ => sys::rd_kafka_error_code(*errors) as i32,
            }
        }
    }

    /// Returns the value of one setting of a topic, or the error code.
    fn topic_setting(mut self, topic: &str, name: &CStr) -> Result<Option<String>, i32> {
        let topic = CString::new(topic).map_err(|_| Code::InvalidTopic as i32)?;
        let kind = sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
        let checked = |code| if code == 0 { Ok(()) } else { Err(code) };
        // SAFETY: the resource copies the name, and the request copies the resource and the options. The arrays and
        // texts belong to the result, which `self` owns. Only a value can be null.
        unsafe {
            let mut asked = sys::rd_kafka_ConfigResource_new(kind, topic.as_ptr());
            if asked.is_null() {
                return Err(Code::InvalidTopic as i32);
            }
            let client = self.client.ptr();
            sys::rd_kafka_DescribeConfigs(client, &mut asked, 1, self.options, self.queue);
            sys::rd_kafka_ConfigResource_destroy(asked);
            checked(self.wait())?;
            let mut count = 0;
            let result = sys::rd_kafka_event_DescribeConfigs_result(self.result);
            let resources = sys::rd_kafka_DescribeConfigs_result_resources(result, &mut count);
            if count == 0 {
                return Err(Code::BadMessage as i32);
            }
            checked(sys::rd_kafka_ConfigResource_error(*resources) as i32)?;
            let entries = sys::rd_kafka_ConfigResource_configs(*resources, &mut count);
            let value = (0..count)
                .map(|index| *entries.add(index))
                .find(|entry| CStr::from_ptr(sys::rd_kafka_ConfigEntry_name(*entry)) == name)
                .map(|entry| sys::rd_kafka_ConfigEntry_value(entry))
                .filter(|value| !value.is_null());
            Ok(value.map(|value| CStr::from_ptr(value).to_string_lossy().into()))
        }
    }

    /// Waits for the result, and returns its error code.
    fn wait(&mut self) -> i32 {
        // SAFETY: `self` owns the queue and the result.
        unsafe {
            self.result = sys::rd_kafka_queue_poll(self.queue, 2 * self.timeout_ms);
            match self.result.is_null() {
                true => Code::OperationTimedOut as i32,
                false => sys::rd_kafka_event_error(self.result) as i32,
            }
        }
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        // SAFETY: each object is destroyed once. An unfinished request has its own reference to the queue.
        unsafe {
            if !self.result.is_null() {
                sys::rd_kafka_event_destroy(self.result);
            }
            sys::rd_kafka_AdminOptions_destroy(self.options);
            sys::rd_kafka_queue_destroy(self.queue);
        }
    }
}
