//! Tests of each kind of configuration error: its exact message, line and column.

use super::*;

#[test]
fn all_problems_are_reported_at_once_in_the_order_of_the_file() {
    check(
        "http:\n  prot: 4000\n  port: 70000\nwal: { groups_inflight: 5, sync: fsync }\nlog: loud\n",
        &[
            "f:2:3: http.prot: unknown key; did you mean port?",
            "f:3:9: http.port: 70000 is out of range; allowed: 1 to 65535",
            "f:4:25: wal.groups_inflight: 5 is out of range; allowed: 1 to 4 groups",
            "f:4:34: wal.sync: \"fsync\" is not one of fdatasync, dsync; use fdatasync",
            "f:5:6: log: must be a map of keys, not a single value",
        ],
    );
}

#[test]
fn ranges_are_told_with_their_units() {
    check(
        "wal: { segment_bytes: 1, stall_ms: 1 }",
        &[
            "f:1:23: wal.segment_bytes: 1 is out of range; allowed: 1048576 to 4294967296 bytes (1 MiB to 4 GiB)",
            "f:1:36: wal.stall_ms: 1 is out of range; allowed: 100 to 600000 ms (100 ms to 10 m)",
        ],
    );
    check(
        "http: { max_body_bytes: 8 mx }",
        &[
            "f:1:25: http.max_body_bytes: \"8 mx\" is not a whole number of bytes (units: B, KiB, MiB, GiB, TiB, kB, MB, GB, TB)",
        ],
    );
    check(
        "http: { limits: { idle_timeout_ms: 5 moments } }",
        &[
            "f:1:36: http.limits.idle_timeout_ms: \"5 moments\" is not a whole number of milliseconds (units: ms, s, m, h, d)",
        ],
    );
    check(
        "node: { shards: 0 }",
        &["f:1:17: node.shards: 0 is out of range; allowed: 1 to 1024 shards"],
    );
}

#[test]
fn no_more_attempts_are_allowed_than_the_store_counts() {
    check(
        "dispatch: { retry: { max_attempts: 4096 } }",
        &["f:1:36: dispatch.retry.max_attempts: 4096 is out of range; allowed: 1 to 4095 attempts"],
    );
}

#[test]
fn unknown_keys_get_the_nearest_known_one_or_the_name_it_has_here() {
    check(
        "wal: { segmnt_bytes: 1 }",
        &["f:1:8: wal.segmnt_bytes: unknown key; did you mean segment_bytes?"],
    );
    check(
        "wal: { max_body_bytes: 1 }",
        &["f:1:8: wal.max_body_bytes: unknown key; did you mean http.max_body_bytes?"],
    );
    check(
        "queue: { zzz: 1 }",
        &["f:1:10: queue.zzz: unknown key; valid keys: max_records, max_bytes"],
    );
    check(
        "node: { roles: [edge] }",
        &["f:1:9: node.roles: unknown key; every node has all roles; remove it"],
    );
    check(
        "sources: { a: { verifier: x, verify: { type: none }, sinks: [ { type: log } ] } }",
        &["f:1:17: sources.a.verifier: unknown key; use sources.<name>.verify"],
    );
    check("? [a]\n: b\n", &["f:1:3: a key must be a string"]);
}

#[test]
fn a_colon_without_a_space_is_told() {
    check(
        "sources:\n  a: { verify: { type:none }, sinks: [ { type: log } ] }\n",
        &[
            "f:2:16: sources.a.verify.type: is required: one of none, stripe, github, standard_webhooks, shopify, slack, hmac, ed25519, ecdsa, rsa, bearer, basic, jwt",
            "f:2:18: sources.a.verify.type:none: unknown key; add a space after the colon",
        ],
    );
}

#[test]
fn duplicate_keys_name_both_lines() {
    check(
        "http: { port: 1 }\nqueue: {}\nhttp: { port: 2 }\n",
        &["f:3:1: http: duplicate key; first defined on line 1"],
    );
    check(
        "sources:\n  a: { verify: { type: none }, sinks: [ { type: log } ] }\n  a: {}\n",
        &["f:3:3: sources.a: duplicate key; first defined on line 2"],
    );
    check(
        "sources:\n  a:\n    verify: { type: none, type: stripe }\n    sinks: [ { type: log } ]\n",
        &["f:3:27: sources.a.verify.type: duplicate key; first defined on line 3"],
    );
}

#[test]
fn a_source_needs_a_verifier_and_a_sink() {
    check(
        "sources:\n  a: {}\n  b: { verify: { type: none }, sinks: [] }\n  c: { verify: {}, sinks: [ {} ] }\n",
        &[
            "f:2:6: sources.a.verify: is required: a map with a type, one of none, stripe, github, standard_webhooks, shopify, slack, hmac, ed25519, ecdsa, rsa, bearer, basic, jwt",
            "f:2:6: sources.a.sinks: is required: a list",
            "f:3:39: sources.b.sinks: is empty; add a sink or enable the archive",
            "f:4:16: sources.c.verify.type: is required: one of none, stripe, github, standard_webhooks, shopify, slack, hmac, ed25519, ecdsa, rsa, bearer, basic, jwt",
            "f:4:29: sources.c.sinks[0].type: is required: one of http, file, log, kafka, jetstream, nats, postgres, sqs, rabbitmq, redis, google_pubsub, pull",
        ],
    );
}

#[test]
fn names_and_sinks_of_a_source_are_unique_and_well_formed() {
    check(
        "sources:\n  'a b': { verify: { type: strip, secret: x }, sinks: [] }\n  a.b: { sinks: [ {} ] }\n  a: { verify: { type: none }, sinks: [ { type: log }, { type: log }, { type: log, name: ü } ] }\n",
        &[
            "f:2:3: sources.a b: \"a b\" is not a name of 1 to 64 letters, digits, - and _",
            "f:2:28: sources.a b.verify.type: \"strip\" is not one of none, stripe, github, standard_webhooks, shopify, slack, hmac, ed25519, ecdsa, rsa, bearer, basic, jwt; did you mean stripe?",
            "f:2:55: sources.a b.sinks: is empty; add a sink or enable the archive",
            "f:3:3: sources.a.b: \"a.b\" is not a name of 1 to 64 letters, digits, - and _",
            "f:3:8: sources.\"a.b\".verify: is required: a map with a type, one of none, stripe, github, standard_webhooks, shopify, slack, hmac, ed25519, ecdsa, rsa, bearer, basic, jwt",
            "f:3:19: sources.\"a.b\".sinks[0].type: is required: one of http, file, log, kafka, jetstream, nats, postgres, sqs, rabbitmq, redis, google_pubsub, pull",
            "f:4:56: sources.a.sinks[1].name: the name log is already used by sinks[0]; sink names must be unique within a source",
            "f:4:90: sources.a.sinks[2].name: \"ü\" is not a name of 1 to 64 letters, digits, - and _",
        ],
    );
}

#[test]
fn an_unknown_verifier_is_an_error_and_never_accept_all() {
    check(
        "sources: { a: { verify: { type: strip, secret: x }, sinks: [ { type: log } ] } }",
        &[
            "f:1:33: sources.a.verify.type: \"strip\" is not one of none, stripe, github, standard_webhooks, shopify, slack, hmac, ed25519, ecdsa, rsa, bearer, basic, jwt; did you mean stripe?",
        ],
    );
    check(
        "sources: { a: { verify: { type: none, secret: x }, sinks: [ { type: log } ] } }",
        &["f:1:39: sources.a.verify.secret: does not apply to type none, which takes type"],
    );
}

#[test]
fn a_word_where_a_map_with_that_type_is_wanted_gets_the_map() {
    check(
        "sources: { a: { verify: none, sinks: [ log, x ] }, b: { verify: x, sinks: [ { type: log } ] } }",
        &[
            "f:1:40: sources.a.sinks[0]: \"log\" is not a map; did you mean { type: log }?",
            "f:1:45: sources.a.sinks[1]: must be a map of keys, not a single value",
            "f:1:65: sources.b.verify: \"x\" is not a map",
        ],
    );
}

#[test]
fn a_missing_empty_or_undecodable_secret_is_an_error() {
    let verify = |v: &str| {
        problems(
            &format!("sources: {{ a: {{ verify: {{ {v} }}, sinks: [ {{ type: log }} ] }} }}"),
            &[("EMPTY", "")],
        )
    };
    let one = |v: &str| {
        verify(v)
            .pop()
            .unwrap_or_default()
            .split_once("secret: ")
            .map(|(_, t)| t.to_string())
            .unwrap_or_default()
    };
    assert_eq!(
        one("type: stripe"),
        "is required: a string, or a list of at most 8"
    );
    for list in ["[a, ~]", "[a, '']", "[a, '${EMPTY}']"] {
        assert_eq!(
            one(&format!("type: stripe, secret: {list}")),
            "entry 2 is empty"
        );
    }
    for empty in [
        "''",
        "' '",
        "~",
        "[]",
        "['${UNSET:-}', '${EMPTY:-}']",
        "'${EMPTY}'",
        "'${UNSET:-}'",
    ] {
        assert_eq!(
            one(&format!("type: stripe, secret: {empty}")),
            "is empty",
            "{empty}"
        );
    }
    let undecodable = "must be base64, with an optional whsec_ prefix";
    for bad in [
        "whsec_",
        "whsec_***",
        "'not base64'",
        "[whsec_c2VjcmV0, whsec_*]",
    ] {
        assert_eq!(
            one(&format!("type: standard_webhooks, secret: {bad}")),
            undecodable,
            "{bad}"
        );
    }
    assert_eq!(
        one("type: hmac, signature_header: x, secret_decode: whsec_base64, secret: '*'"),
        undecodable
    );
    for bare in ["$SECRET", "[a, $WHSEC_2]"] {
        assert_eq!(
            one(&format!("type: stripe, secret: {bare}")),
            "looks like a variable name; to use its value, write ${NAME} with the braces",
            "{bare}"
        );
    }
    assert_eq!(
        one("type: stripe, secret: [$, $ecret, 'A$B', '${EMPTY}$B']"),
        ""
    );
    assert_eq!(
        one("type: stripe, secret: [1,2,3,4,5,6,7,8,9]"),
        "has 9 entries; allowed: 1 to 8"
    );
    assert_eq!(
        one("type: stripe, secret: { a: b }"),
        "must be a string, or a list of at most 8, not a map"
    );
    assert_eq!(
        verify("type: stripe, secret: [1,2,3,4,5,6,7,8]"),
        Vec::<String>::new()
    );
}

#[test]
fn a_text_that_is_not_yaml_is_refused_with_its_place() {
    check(
        "",
        &["f: the file is empty; `ankusa print-config` lists the available keys"],
    );
    check(
        "# only a remark\n",
        &["f: the file is empty; `ankusa print-config` lists the available keys"],
    );
    check(
        "http:\n\tport: 1\n",
        &["f:2:1: YAML does not allow tabs for indentation; use spaces"],
    );
    check("a: [1\n", &["f:1:4: not YAML: unclosed bracket '['"]);
    check("- a\n", &["f:1:1: must be a map of keys, not a list"]);
    check(
        "http: {}\n---\nhttp: {}\n",
        &["f:2:1: a second document starts here; only one YAML document is allowed"],
    );
    check(
        "http: !mine { port: 1 }\n",
        &["f:1:13: the YAML tag !mine is not supported"],
    );
    let bytes = b"http: { port: 1 }\nlog: \xff\n";
    let error = build(bytes, Origin::File("f".into()), &Env::default()).unwrap_err();
    assert_eq!(error.lines(), ["f:2:6: invalid UTF-8"]);
}

#[test]
fn a_file_cannot_grow_beyond_its_bounds() {
    let big = format!("# {}\nhttp: {{}}\n", "x".repeat(1 << 20));
    assert_eq!(problems(&big, &[]), ["f: the file is larger than 1 MiB"]);
    // Each line doubles the one before it.
    let mut bomb = "a0: &a0 [x, x]\n".to_string();
    for i in 1..40 {
        bomb += &format!("a{i}: &a{i} [*a{0}, *a{0}]\n", i - 1);
    }
    assert!(
        problems(&bomb, &[])[0].ends_with("more than 100000 values, copies of aliases included")
    );
    assert!(
        problems(&("[".repeat(40) + &"]".repeat(40)), &[])[0]
            .contains("nested deeper than 32 levels")
    );
    assert_eq!(
        problems(&"[".repeat(100_000), &[]),
        ["f:1:256: not YAML: recursion limit exceeded"]
    );
    assert_eq!(
        problems("a: &x [*x]\n", &[]),
        ["f:1:8: an alias refers to the value that contains it"]
    );
    check(
        "http: *nothing\n",
        &["f:1:7: not YAML: while parsing node, found unknown anchor"],
    );
}

#[test]
fn an_alias_is_a_copy() {
    let yaml = "sources:\n  a: &a { verify: { type: none }, sinks: [ { type: log } ] }\n  b: *a\n";
    assert_eq!(load_text(yaml, &[]).unwrap().config.sources[1].name, "b");
}

#[test]
fn wrong_types_say_what_is_wanted() {
    check(
        "http: { port: [1] }\negress: { allow: { a: b } }\nsources: [ a ]\nnode: { cores: [0, 0], data_dir: ~ }\n",
        &[
            "f:1:15: http.port: must be a whole number, not a list",
            "f:2:18: egress.allow: must be an address block such as 10.1.0.0/16, or a host name, not a map",
            "f:3:10: sources: must be a map of keys, not a list",
            "f:4:16: node.cores: lists CPU 0 twice",
            "f:4:34: node.data_dir: has no value; remove the line, or give it a path",
        ],
    );
}

#[test]
fn the_usual_file_is_passed_over_only_where_there_is_none() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.yml");
    assert!(!is_there(&file));
    std::fs::write(&file, "").unwrap();
    assert!(is_there(&file));
    // A path that cannot be examined counts as present, as in a directory without search permission.
    assert!(is_there(&file.join("ankusa.yml")));
}

#[test]
fn a_number_of_cores_is_written_like_any_other() {
    for (odd, shown) in [("+2", "+2"), ("02", "02"), ("2.0", "\"2.0\"")] {
        let fault =
            format!("f:1:16: node.cores: {shown} is not a number of CPUs, or a list of them");
        check(
            &format!("node: {{ cores: {odd} }}\nsources: {{}}"),
            &[&fault],
        );
    }
}

#[test]
fn a_fault_in_a_variable_names_the_variable() {
    assert_eq!(
        problems(
            "sources: {}",
            &[
                ("ANKUSA_HTTP_PORT", "0"),
                ("ANKUSA_HTTP_IP", "x"),
                ("ANKUSA_ADMIN_PORT", "tcp://10.0.0.1:4002")
            ]
        ),
        [
            "ANKUSA_ADMIN_PORT: admin.port: contains a service address set by Kubernetes; turn service links off (enableServiceLinks: false), or rename the service",
            "ANKUSA_HTTP_IP: http.ip: \"x\" is not an IP address, such as 127.0.0.1 or ::",
            "ANKUSA_HTTP_PORT: http.port: 0 is out of range; allowed: 1 to 65535",
        ]
    );
}

#[test]
fn expansion_faults_say_which_variable_or_file() {
    let port = |text: &str| {
        problems(
            &format!("http: {{ port: \"{text}\" }}"),
            &[("WORD", "abc"), ("N", "99999999")],
        )
        .join("\n")
    };
    assert_eq!(
        port("${NOPE}"),
        "f:1:15: http.port: the environment variable NOPE is not set"
    );
    assert_eq!(
        port("${WORD}"),
        "f:1:15: http.port: the value of \"${WORD}\" is not a whole number"
    );
    assert_eq!(
        port("${N}"),
        "f:1:15: http.port: the value of \"${N}\" is out of range; allowed: 1 to 65535"
    );
    assert_eq!(
        port("${file:rel}"),
        "f:1:15: http.port: the path of ${file:rel} must be absolute"
    );
    assert_eq!(
        port("${file:/does/not/exist}"),
        "f:1:15: http.port: cannot read /does/not/exist: No such file or directory (os error 2)"
    );
    assert_eq!(
        port("${4X}"),
        "f:1:15: http.port: \"${4X}\" is not one of ${VAR}, ${VAR:-default}, ${file:/absolute/path}"
    );
    assert_eq!(
        port("${N"),
        "f:1:15: http.port: ${ has no closing }; write $${ for the literal characters"
    );
    assert_eq!(port("${NOPE:-80}"), "");
}
