//! Which certificate URLs are requested, and how often. No test here opens a socket.

use futures_util::future::join_all;

use super::*;

#[test]
fn only_files_in_the_providers_directories_are_requested() {
    for (name, from, to, is_allowed) in [
        ("sns", "sns.us-east-1.", "sns.us-gov-west-1.", true),
        (
            "sns",
            "us-east-1.amazonaws.com",
            "cn-north-1.amazonaws.com.cn",
            true,
        ),
        ("sns", "sns.us-east-1.", "sns.s3-us-west-2.", false),
        ("sns", "sns.us-east-1.", "sns.s3.us-east-1.", false),
        ("sns", "sns.us-east-1.", "sns.example/us-east-1.", false),
        ("sns", ".com/", ".com.example/", false),
        ("sns", ".com/", ".com@other.example/", false),
        ("sns", ".com/", ".com:8443/", false),
        ("sns", "https", "http", false),
        ("sns", ".pem", "?Action=x.pem", false),
        ("paypal", "api.", "api.sandbox.", true),
        ("paypal", "api.", "www.", false),
        ("paypal", "CERT-1", "../other", false),
        ("paypal", "CERT-1", "x%2f..", false),
    ] {
        let vector = edited(&vector(name), from, to);
        let receiver = Receiver::new(&vector);
        let outcome = block_on(receiver.screen(&vector, signed_at()));
        let expected = if is_allowed {
            ("Verified", 1)
        } else {
            ("bad_scheme", 0)
        };
        assert_eq!(
            (&*outcome, receiver.fetched.borrow().len()),
            expected,
            "{to}"
        );
    }
}

#[test]
fn downloads_are_shared_limited_and_cached_until_the_certificate_expires() {
    let vector = vector("paypal");
    let receiver = Receiver::new(&vector);
    let concurrently = |numbers: &[u32]| {
        let requests: Vec<_> = numbers
            .iter()
            .map(|n| edited(&vector, "CERT-1", &format!("CERT-{n}")))
            .collect();
        let outcomes = block_on(join_all(
            requests.iter().map(|r| receiver.screen(r, signed_at())),
        ));
        let verified = outcomes
            .iter()
            .filter(|outcome| *outcome == "Verified")
            .count();
        (verified, receiver.fetched.take().len())
    };
    assert_eq!(concurrently(&[1; 8]), (8, 1));
    assert_eq!(concurrently(&[2, 3, 4, 5, 6, 1]), (5, 4));
    for n in 10..80 {
        assert_eq!(
            concurrently(&[n, 1]),
            (2, 1),
            "the certificate in use stays cached"
        );
    }
    assert_eq!(concurrently(&[2]), (1, 1), "an unused one is evicted");
    assert_eq!(
        block_on(receiver.screen(&vector, 5_000_000_000)),
        "bad_secret"
    );
}

#[test]
fn only_a_verified_subscription_of_the_configured_topic_is_confirmed() {
    let confirmations = |vector: &Value| {
        let receiver = Receiver::new(vector);
        block_on(receiver.screen(vector, signed_at()));
        let urls = receiver.fetched.take();
        urls.iter()
            .filter(|url| url.contains("/?Action=ConfirmSubscription"))
            .count()
    };
    let mut vector = vector("sns_subscription");
    assert_eq!(confirmations(&vector), 1);
    assert_eq!(confirmations(&edited(&vector, "Token=t", "Token=u")), 0);
    vector["source"]["topic_arn"] = "other".into();
    assert_eq!(confirmations(&vector), 0);
}
