//! The intake log has all that `forward` and `sign_as` need.

use super::*;

#[test]
fn a_recovered_hook_keeps_its_method_and_target_and_is_signed() {
    let sink = Sink::start(200);
    let source = format!(
        "sources:\n  s: {{ provider: azure_event_grid, secret: of-the-source, methods: [PUT], sub_paths: true, sinks: [{{ type: http, \
         url: 'http://{}/in', paused: true, forward: [method, sub_path, query], sign_as: provider, secret: of-the-sink }}] }}\n",
        sink.address
    );
    let mut dual = Dual::start_in(&sink, MEMORY, 1, |dir| {
        let file = dir.join("ankusa.yml");
        fs::write(
            &file,
            fs::read_to_string(&file)
                .unwrap()
                .replace("sources:\n", &source),
        )
        .unwrap();
    });
    let node = &mut dual.0;
    node.ask(&["backup", "now"]);
    let (status, answer) = node.call(
        node.ingest,
        "PUT",
        "/webhooks/s/7?token=of-the-source&a=1",
        Some(&1.into()),
    );
    assert_eq!(status, 200, "{answer}");
    for (input, request) in [
        (["--last", "1"], "PUT URL/7?a=1&"),
        (["--data", "1"], "POST URL?"),
    ] {
        let preview = node.ask(&["sink", "test", "--source", "s", input[0], input[1]]);
        assert_eq!(
            preview["hooks"][0]["sinks"][0]["request"],
            format!("{request}token=%5BREDACTED%5D")
        );
    }
    node.lose_disk();
    crate::reload::edit(node, "paused: true", "paused: false");
    dual.restart();
    let (head, _) = dual
        .0
        .until_some("the delivery", || sink.seen.lock().unwrap().pop());
    assert!(
        head.starts_with("PUT /in/7?a=1&token=of-the-sink "),
        "{head}"
    );
}
