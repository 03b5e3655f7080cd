#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::library::Names;
use super::*;
use crate::field_scan::{FieldScan, FieldSet};

const BODY: &str = r#"{"n": 15, "price": 10.5, "s": "Abc def", "digits": "15", "nothing": null,
    "id": 9007199254740993, "long": 123456789012345678901234567890123456789012345678901234567890,
    "exact": 19.90, "fine": 1.234567890123456789, "zero": 0.00, "list": [1.50, null, true],
    "inner": "{\"state\":\"ALARM\",\"n\":1.10}", "data": "eyJhIjoiPz8_In0",
    "items": [{"sku": "a", "n": 2}, {"sku": "b", "n": 3}]}"#;

/// Evaluates `text` over `body`, and returns the result as JSON.
fn run(text: &str, body: &str) -> Result<String, EvalError> {
    let expression = Expression::compile(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    let fields = FieldSet::new(expression.body_paths());
    let mut scan = FieldScan::whole(&fields);
    while !scan.step(body.as_bytes()).unwrap() {}
    to_json(
        &expression.evaluate(|input, budget| match scan.find(&input.path) {
            (span, []) => from_json(body[span].as_bytes(), budget),
            _ => Ok(Value::UNDEFINED),
        })?,
    )
}

#[test]
fn operators_and_filters_have_their_jinja_meaning() {
    for (text, expected) in [
        ("body.n >= 10 and not body.price < 10", "true"),
        ("10 < body.n <= 15", "true"),
        ("10 < body.n < 15", "false"),
        ("1 + 2 * 3 - 4 // 2 % 3 + -2 ** 2", "9"),
        ("1 - (2 - 3)", "2"),
        ("body.n / 2", "7.5"),
        (
            "[1e21, 1.5e-7, 0x10, 'a\\n\\u0001\"' 'b']",
            r#"[1e+21,1.5e-7,16,"a\n\u0001\"b"]"#,
        ),
        ("body.a.b.c is defined", "false"),
        ("body.missing >= 0 or body.nothing > 0", "false"),
        ("body.missing | default('x') ~ body.missing ~ 1", "\"x1\""),
        (
            "'a' if body.n < 5 else 'b' if body.n < 20 else 'c'",
            "\"b\"",
        ),
        ("('a' if false else 'b') if false else 'c'", "\"c\""),
        ("(true or false) and false", "false"),
        ("body.s is startingwith 'Ab' and 'x' not in body.s", "true"),
        ("body.n in (1, 15) and body.digits != 15", "true"),
        ("body.digits | int > 10", "true"),
        ("body.items[-1].sku ~ body.items.0['sku']", "\"ba\""),
        (
            "body.items | map(attribute='sku') | map('upper') | join('-')",
            "\"A-B\"",
        ),
        ("body.items | selectattr('n', '>', 2) | length", "1"),
        (
            "[body.items | sum(attribute='n'), [3, 9] | max, [] | min]",
            "[5,9,null]",
        ),
        (
            "body.s[1:3] ~ body.s[::-1] | lower | replace(' ', '')",
            "\"bcfedcba\"",
        ),
        ("(body.items[1:] + [1])[1]", "1"),
        ("body.s | split | last", "\"def\""),
        ("'a,b,c' | split(',', 1)", r#"["a","b,c"]"#),
        ("(body.price / 4) | round(1)", "2.6"),
        (
            "{'z': body.missing, 1: body.nothing, 'a': {}}",
            r#"{"z":null,"1":null,"a":{}}"#,
        ),
        (
            "dict(body.items[0], n=7) | tojson",
            r#""{\"sku\":\"a\",\"n\":7}""#,
        ),
        ("{'q': body.s} | urlencode", "\"q=Abc%20def\""),
        (
            "[body.id, body.id + 1]",
            "[9007199254740993,9007199254740994]",
        ),
        (
            "body.long",
            "123456789012345678901234567890123456789012345678901234567890",
        ),
    ] {
        assert_eq!(run(text, BODY).as_deref(), Ok(expected), "{text}");
    }
}

fn check(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(run(text, BODY).as_deref(), Ok(*expected), "{text}");
    }
}

#[test]
fn regular_expressions_are_checked_when_compiled_and_charged_when_used() {
    check(&[
        (
            r"['v1.2.3', 'v1x2.3', 'v1.2.3\n', 'av1.2.3'] | select('matching', '^v\\d+\\.\\d+\\.\\d+$')",
            r#"["v1.2.3"]"#,
        ),
        (
            r"body.s is matching '(?i)\bDEF' and body.n is matching('^[\\w-]{2,64}$') and 'é' is matching('^.$')",
            "true",
        ),
        (
            "body.missing is matching('') or body.nothing is matching('')",
            "false",
        ),
        (
            "body.items | rejectattr('sku', 'matching', 'a') | each(item.sku is matching('b'))",
            "[true]",
        ),
    ]);
    for (pattern, why) in [
        ("'('", "unclosed group"),
        ("'(?=a)'", "look-around"),
        ("body.s", "constant"),
        ("", "constant"),
        ("'(a{999}){999}'", "size limit"),
    ] {
        let error = Expression::compile(&format!("body.s is matching({pattern})")).unwrap_err();
        assert!(error.message.contains(why), "{error}");
    }
    let body = format!(r#""{}!""#, "a".repeat(20_000));
    assert_eq!(run("body is matching('^(a+)+$')", &body).unwrap(), "false");
    assert_eq!(
        run("body is matching('a[ab]{500}c')", &body),
        Err(EvalError::OutOfFuel)
    );
}

#[test]
fn null_behaves_like_a_missing_field_and_is_never_text() {
    let filters = Names::Filters.all().filter(|name| *name != "tojson");
    let others = "'/deploy' in X|X in 'None'|X[:500]|'a' ~ X ~ X[1:]|X is startingwith 'N'|X < 1";
    let texts = filters.map(|name| format!("X | {name}"));
    for text in texts.chain(others.split('|').map(String::from)) {
        let [null, missing] =
            ["body.nothing", "body.missing"].map(|x| run(&text.replace('X', x), BODY));
        assert_eq!(null, missing, "{text}");
    }
    check(&[
        ("'/deploy' in body.nothing", "false"),
        ("[body.nothing[:5], body.items[:0]]", "[null,[]]"),
        (
            "'Text: ' ~ (body.nothing | default('empty'))",
            r#""Text: empty""#,
        ),
        ("body.nothing | trim ~ body.nothing | lower ~ none", r#""""#),
        ("'a' | replace('a', body.nothing)", r#""""#),
        ("[body.nothing | length, body.nothing | first]", "[0,null]"),
        (
            "body.list | join('/') ~ body.list",
            r#""1.50//True[1.50,null,true]""#,
        ),
        (
            "[body.nothing is none, body.nothing == none, body.nothing in [none]]",
            "[true,true,true]",
        ),
    ]);
}

#[test]
fn a_copied_number_keeps_its_digits_and_is_still_a_number() {
    check(&[
        (
            "dict({'a': body.fine}, b=body.exact | default(0))",
            r#"{"a":1.234567890123456789,"b":19.90}"#,
        ),
        (
            "[body.exact, 3] | max ~ '' ~ (body.list + [])[0]",
            r#""19.901.50""#,
        ),
        (
            "body.exact == 19.9 and body.exact > 19 and body.exact in [19.9] and 1.5 in body.list",
            "true",
        ),
        (
            "body.exact is number and body.exact is float and not body.zero and body.zero == 0",
            "true",
        ),
        (
            "body.list == [1.5, none, true] and body.list | select('eq', 1.5) | length == 1",
            "true",
        ),
        (
            "[-body.exact, body.exact * 2, body.exact + 1, body.exact / 2]",
            "[-19.9,39.8,20.9,9.95]",
        ),
        (
            "[body.exact | int, body.exact | round, [body.exact] | sum]",
            "[19,20.0,19.9]",
        ),
    ]);
}

#[test]
fn envelopes_dates_amounts_and_lists_can_be_converted() {
    check(&[
        ("(body.inner | fromjson).state == 'ALARM'", "true"),
        ("body.inner | fromjson", r#"{"state":"ALARM","n":1.10}"#),
        ("(body.data | b64decode | fromjson).a", r#""???""#),
        (
            "[(body.missing | b64decode | fromjson).a, 'é' | b64encode]",
            r#"[null,"w6k="]"#,
        ),
        (
            "{'paid': true, 'tags': ['a', 'b c'], 'x': none} | urlencode",
            r#""paid=true&tags=a&tags=b%20c""#,
        ),
        (
            "[1767225600, 1767225600500] | map('date')",
            r#"["2026-01-01T00:00:00Z","2026-01-01T00:00:00.5Z"]"#,
        ),
        (
            "'2026-01-01T00:30:00.000+0100' | date('%d.%m.%Y %H:%M', offset='-05:00')",
            r#""31.12.2025 18:30""#,
        ),
        (
            "['2026-01-01', 'Thu, 01 Jan 2026 00:00:00 GMT'] | map('date', '%s') | unique",
            r#"["1767225600"]"#,
        ),
        (
            "[1990 | money, -5 | money('EUR'), '1990' | money('jpy'), 1990 | money(3)]",
            r#"["19.90","-0.05","1990","1.990"]"#,
        ),
        ("[19.9 | fixed, '2' | fixed(1)]", r#"["19.90","2.0"]"#),
        (
            "body.items | each({'id': item.sku | upper, 'sum': item.n * body.n})",
            r#"[{"id":"A","sum":30},{"id":"B","sum":45}]"#,
        ),
        ("body.items | each(item.sku if item.n > 2)", r#"["b"]"#),
        (
            "[[1, 2], [3]] | each(item | each(item + 1) + [item[0]])",
            "[[2,3,1],[4,3]]",
        ),
        ("body.nothing | each(item)", "[]"),
    ]);
}

#[test]
fn an_operation_on_the_wrong_type_is_an_error() {
    for (text, expected) in [
        ("body.digits > 100", "cannot compare string with number"),
        ("body.long > 1", "a number is too large to compare"),
        ("1 <= body.long", "a number is too large to compare"),
        ("body.long * 2", "a number is too large to multiply"),
        ("body.digits * 2", "* needs numbers, not string"),
        ("[body] * 100000000", "* needs numbers"),
        ("body.n / 0", "unable to calculate"),
        ("9 ** 9999999999", "unable to calculate"),
        ("1e308 * 10", "infinity"),
        ("['a'] | sum(start='')", "start"),
        (
            "[1,\n body.s | float]",
            "invalid float literal (line 2, column 11 of the expression)",
        ),
        (
            "'x' ~ (body.items | each(item.sku | float))",
            "(line 1, column 37 ",
        ),
        ("[0, 1 + body.s]", "(line 1, column 5 "),
        ("body.s | fromjson", "fromjson needs a string of JSON"),
        ("'%' | b64decode", "not base64"),
        ("body.price | money", "use fixed"),
        ("body.s | date", "needs a Unix time"),
        ("0 | date('%!')", "invalid date format"),
        ("body.s | each(item)", "each needs a list, not string"),
    ] {
        let error = run(text, BODY).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn an_invalid_expression_is_refused_with_its_position() {
    for (text, expected) in [
        ("body.n >= >", "line 1, column 11: unexpected"),
        (
            "body.n and\n  bdy.n",
            "line 2, column 3: unknown variable bdy",
        ),
        ("'é' ~ 'x", "line 1, column 9: unexpected end of string"),
        ("body | sort", "column 8: unknown filter sort"),
        ("body | _factor", "unknown filter"),
        ("body | map('lowr')", "column 12: unknown filter lowr"),
        ("body is nice", "unknown test nice"),
        ("body.s.startswith('a')", "there are no methods"),
        ("range(1000000000)", "the only function is dict"),
        ("debug()", "the only function is dict"),
        ("v0", "unknown variable"),
        ("status", "unknown variable"),
        ("[1] | each(scope)", "unknown variable"),
        ("item", "only inside each"),
        (
            "[] | each([] | each([] | each([] | each(1))))",
            "more than 3 nested",
        ),
        ("body.n == null", "write none"),
        ("'${HOME}'", "column 2: ${…} is not allowed"),
        ("{{ body.n }}", "without {{ }}"),
        ("body[::-9223372036854775808]", "small constant"),
        ("dict(**body)", "unpacked"),
        ("1e999", "too large"),
        ("", "unexpected end"),
    ] {
        let error = Expression::compile(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

/// Threads of the node have 2 MiB of stack, and this is an unoptimized build.
#[test]
fn the_deepest_expressions_fit_in_half_of_a_stack() {
    let shapes = [
        ("(", ")"),
        ("[", "]"),
        ("{'a':", "}"),
        ("not ", ""),
        ("-", ""),
        ("1 if body.x else ", ""),
        ("1|default(", ")"),
        ("body.n ~ ", ""),
        ("body.n + ", ""),
        ("", "|list"),
        ("", ".a"),
        ("", "[0:]"),
        ("body[", ":]"),
        ("not not not not (", ")"),
    ];
    let test = move || {
        let loops = "[1] | each([[2]] | each(item | each([[[[[[[[item]]]]]]]] | tojson)))";
        assert!(run(loops, "{}").is_ok());
        for (before, after) in shapes {
            let text = |n: usize| format!("{}body{}", before.repeat(n), after.repeat(n));
            let deepest = (1..200).take_while(|n| Expression::compile(&text(*n)).is_ok());
            let deepest = deepest.last().unwrap();
            assert!((5..=100).contains(&deepest), "{before}{after}: {deepest}");
            let _ = run(
                &text(deepest),
                &format!("{}{}", "[".repeat(128), "]".repeat(128)),
            );
            for n in [250, 500, 1000, 2000, 100_000] {
                assert!(Expression::compile(&text(n)).is_err());
            }
        }
    };
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(test);
    thread.unwrap().join().unwrap();
}

#[test]
fn work_and_sizes_are_limited() {
    let body =
        serde_json::json!({ "s": "a".repeat(500_000), "list": vec![""; 10_000] }).to_string();
    let doubled = format!("'aa'{}", "|replace('a', 'aaaaaaaaaaaaaaaa')".repeat(20));
    for text in [
        "body.list | map('default', body.s, true) | string",
        "body.list | map(attribute='x', default=body.s) ~ ''",
        "body.list | selectattr(body.s)",
        "body.list | select('in', body.list[9990:] + body.list)",
        "body.list | join(body.s)",
        "body.s | replace('a', body.s)",
        "body.s | split('')",
        "body.s | list",
        "body.s | trim(body.s)",
        "body.list | map('length') | map('round', -1)",
        "body.list | each(body.s == item)",
        "body.list | each(body.list | each(1) | length)",
        "{body.s: body.list} | urlencode",
        &doubled,
    ] {
        assert_eq!(run(text, &body), Err(EvalError::OutOfFuel), "{text}");
    }
    let repeated = format!("[{}]", "body.s,".repeat(5));
    assert_eq!(run(&repeated, &body), Err(EvalError::InputTooLarge));
    let escaped = run("body.s | replace('a', '\\u0001')", &body);
    assert_eq!(escaped, Err(EvalError::ResultTooLarge));
}

#[test]
fn the_manual_lists_every_filter_and_test() {
    let page = ankusa_harness::manual::page("docs/reference/expressions.md");
    for name in Names::Filters.all().chain(Names::Tests.all()) {
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}

fn any_expression() -> impl Strategy<Value = String> {
    let select = |names: Vec<&'static str>| prop::sample::select(names);
    let leaves = "body body.items body.s body.long body.x body.price body.exact body.list 0 -1 2 '' 'é' 'upper' 'in' none \
        true [] {} 0.0 1e308 (1e308*10-1e308*10) 2147483647 -2147483648 9223372036854775807 \
        -9223372036854775808 340282366920938463463374607431768211455 \
        -170141183460469231731687303715884105728";
    let leaf = select(leaves.split(' ').collect()).prop_map(String::from);
    leaf.prop_recursive(3, 12, 3, move |inner| {
        let operators = "+ - * / // % ** ~ == != < >= in and or".split(' ').collect();
        let filters = Names::Filters.all().collect();
        let tests = Names::Tests.all().filter(|name| name.starts_with(char::is_alphabetic));
        let args = prop::collection::vec(inner.clone(), 0..3).prop_map(|args| args.join(","));
        let two = (inner.clone(), inner.clone());
        prop_oneof![
            2 => (two.clone(), select(operators)).prop_map(|((a, b), op)| format!("({a}) {op} ({b})")),
            4 => (inner.clone(), select(filters), args.clone())
                .prop_map(|(a, name, args)| format!("({a})|{name}({args})")),
            1 => (inner.clone(), select(tests.collect()), args.clone())
                .prop_map(|(a, name, args)| format!("({a}) is {name}({args})")),
            1 => two.clone().prop_map(|(a, b)| format!("({a})[{b}]")),
            1 => two.clone().prop_map(|(a, b)| format!("({a})|each([item, {b}])")),
            1 => (inner, two.clone(), -2..3).prop_map(|(a, (b, c), step)| format!("({a})[{b}:{c}:{step}]")),
            1 => two.prop_map(|(a, b)| format!("{{ ({a}): -({b}) }}")),
            1 => args.prop_map(|items| format!("[{items}]")),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases * 8, ..Default::default() })]

    #[test]
    fn every_result_is_json_or_an_error(text in any_expression()) {
        if Expression::compile(&text).is_ok() && let Ok(json) = run(&text, BODY) {
            prop_assert!(serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok(), "{json}");
        }
    }

    #[test]
    fn every_text_compiles_or_has_a_position(text in r#"(body|0x|1e|is |if |[-.|~*(){}\[\],:'"\\é_1 \n]){0,12}"#) {
        if let Err(error) = Expression::compile(&text) {
            prop_assert!(error.column <= text.chars().count() + 1);
        }
    }
}

proptest! {
    /// The containers in an array are built, and those in an object are copied.
    #[test]
    fn a_copied_subtree_equals_a_built_one(
        members in r#"("([a-e]|\\u0061|n{64})": (-0|0|07|9{1,45}|1\.50|1e|null|true|\[ \{\}\]|"(x{40}|é|\\/|\\x|\t){0,3}"),){0,4}"#,
    ) {
        let tree = format!(r#"{{{members} "z": [1]}}"#);
        let body = format!(r#"{{"built": [{tree}], "copied": {{"x": {tree}}}}}"#);
        for operation in ["", ".a", " | items", " | length", " | urlencode"] {
            let built = run(&format!("(body.built | d)[0]{operation}"), &body);
            let copied = run(&format!("(body.copied | d).x{operation}"), &body);
            prop_assert_eq!(copied, built);
        }
    }
}

#[test]
fn text_that_cannot_be_read_after_a_string_is_not_dropped() {
    for (rest, message) in [
        ("&& body.b", "write `and` in place of `&&`"),
        ("& body.b", "unexpected character"),
        ("? 1 : 2", "unexpected character"),
        ("; body.b", "unexpected character"),
        ("'open", "unexpected end of string"),
    ] {
        let text = format!("body.a == 'x' {rest}");
        let error = Expression::compile(&text).unwrap_err();
        assert!(error.to_string().contains(message), "{text}: {error}");
        assert!(error.is_missed_by_parser(), "{text}");
        let result = Expression::failing(&text, &error).evaluate(|_, _| Ok(Value::UNDEFINED));
        assert_eq!(result, Err(EvalError::InvalidExpression(error.to_string())));
    }
    let error = Expression::compile("body.a && body.b").unwrap_err();
    assert!(!error.is_missed_by_parser());
}
