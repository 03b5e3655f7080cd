//! The recipes of the manual, with the messages that the page shows.

use super::*;

#[test]
fn each_recipe_sends_the_message_that_the_manual_shows() {
    let pages = ["docs/guides/routing.md", "docs/examples/chat-recipes.md"]
        .map(ankusa_harness::manual::page);
    let blocks = |section: &'static str, language: &str| {
        let fence = format!("```{language}\n");
        let blocks = section.split(&fence).skip(1);
        Vec::from_iter(blocks.map(|block| block.split("```").next().unwrap().to_owned()))
    };
    let recipes = Vec::from_iter(
        pages
            .into_iter()
            .flat_map(|page| page.split("\n### "))
            .filter(|section| section.contains("```json")),
    );
    assert_eq!(recipes.len(), 4);
    let dir = tempfile::tempdir().unwrap();
    for recipe in recipes {
        let [hook, message] = <[String; 2]>::try_from(blocks(recipe, "json")).unwrap();
        let file = format!("{ARCHIVE}{}", blocks(recipe, "yaml")[0]);
        let source = file
            .split("sources:\n")
            .nth(1)
            .unwrap()
            .split(':')
            .next()
            .unwrap()
            .trim();
        std::fs::write(dir.path().join("a.yml"), &file).unwrap();
        let mut command = binary();
        command
            .current_dir(dir.path())
            .env("CHAT_URL", "https://chat.example/hook");
        command.args([
            "sink",
            "test",
            "--config",
            "a.yml",
            "--json",
            "-H",
            "X-GitHub-Event: pull_request",
        ]);
        let output = command
            .args(["--source", source, "--data", &hook])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let result: Value = serde_json::from_slice(&output.stdout).unwrap();
        let sink = &result["hooks"][0]["sinks"][0];
        let body = base64::Engine::decode(
            &base64::prelude::BASE64_STANDARD,
            sink["body_base64"].as_str().unwrap(),
        );
        let [sent, shown] = [&body.unwrap(), message.as_bytes()]
            .map(|json| serde_json::from_slice::<Value>(json).unwrap());
        assert_eq!((&sink["matches"], sent), (&json!(true), shown));
    }
}

#[test]
fn text_that_looks_like_a_template_or_a_negation_gets_a_warning() {
    for (keys, expected) in [
        (
            r#"transform: '{"text":"{{ body.id }}"}'"#,
            "is not replaced",
        ),
        (r#"events: ["!invoice.paid"]"#, "does not negate"),
        (r#"events: ["invoice.paid "]"#, "ends with a space"),
    ] {
        let sink = format!("{{ type: file, path: out, {keys} }}");
        let file = format!("{ARCHIVE}sources:\n{}", source("", &[sink]));
        let loaded = ankusa_config::load_bytes(file.as_bytes(), "f".as_ref(), &Default::default());
        let lines = loaded.unwrap().warning_lines();
        assert!(
            lines.iter().any(|line| line.contains(expected)),
            "{lines:?}"
        );
    }
}
