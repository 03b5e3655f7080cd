//! Initializes the system's OpenSSL, which librdkafka uses for TLS and SCRAM. Runs on whichever thread builds a
//! client's configuration.

/// Keeps OpenSSL from freeing its state when the process exits. Clients close on background threads, which
/// would then use freed memory. This has an effect only before the first client is created.
pub(super) fn init_without_cleanup() {
    openssl_sys::init();
}

#[cfg(test)]
#[expect(unsafe_code, reason = "only an exit handler can observe the cleanup")]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::ffi::c_int;
    use std::process::Command;

    use rdkafka::producer::BaseProducer;

    use crate::kafka::{KafkaSettings, Tls};

    const IS_CHILD: &str = "ANKUSA_TEST_OPENSSL_CHILD";
    const USABLE: &str = "OpenSSL is usable at exit";

    unsafe extern "C" {
        safe fn atexit(handler: extern "C" fn()) -> c_int;
    }

    extern "C" fn report_if_usable() {
        // SAFETY: the settings may be null. After the cleanup, the function only returns 0.
        if unsafe { openssl_sys::OPENSSL_init_ssl(0, std::ptr::null()) } == 1 {
            eprintln!("{USABLE}");
        }
    }

    #[test]
    fn openssl_outlives_the_exit_handlers() {
        if std::env::var_os(IS_CHILD).is_some() {
            // Handlers run in reverse order, so this one follows any of OpenSSL's.
            assert_eq!(atexit(report_if_usable), 0);
            let settings = KafkaSettings {
                brokers: vec!["127.0.0.1:1".into()],
                topic: "hooks".into(),
                node: "a".into(),
                publish_timeout_ms: 1_000,
                max_record_bytes: 1_000,
                tls: Some(Tls::default()),
                sasl: None,
                sasl_extensions: Vec::new(),
                compression: Default::default(),
                memory_bytes: None,
                learned: Default::default(),
            };
            let _client: BaseProducer = settings.common("test").create().unwrap();
            return;
        }
        let child = Command::new(std::env::current_exe().unwrap())
            .arg("openssl_outlives_the_exit_handlers")
            .env(IS_CHILD, "1")
            .output()
            .unwrap();
        assert!(child.status.success(), "{child:?}");
        assert!(
            String::from_utf8_lossy(&child.stderr).contains(USABLE),
            "{child:?}"
        );
    }
}
