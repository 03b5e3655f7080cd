use serde_json::json;

use super::{Action, Edit};

/// In a case, `«old→new»` marks the only bytes that change.
#[track_caller]
fn check(at: &str, action: Action, cases: &[&str]) {
    let edit = Edit::new(at, action);
    for case in cases {
        for case in [
            case.to_string(),
            format!("\u{feff}# é\n{case}").replace('\n', "\r\n"),
        ] {
            let parts = Vec::from_iter(case.split(['«', '→', '»']));
            let [before, after] = [1, 2].map(|at| [parts[0], parts[at], parts[3]].concat());
            assert_eq!(edit.apply_to_yaml(&before), Some(after), "{case}");
        }
    }
}

#[test]
fn a_value_is_set_in_place() {
    let cases = [
        "a:\n  b: «old→new»   # why\n  c: x\n",
        "a:\n  'b': «\"o # ld\"→new» # why\n",
        "a: { b: «'old'→new» , c: x } # why",
        "x: &x old\na: { b: «*x→new» }\n",
        "a:\n    c: |\n      text«→\n    b: new»\n\n# next\nd: x\n",
        "a:«→ { b: new }» # why\nd: x\n",
        "d: [x] # why«→\na: { b: new }»",
    ];
    check("/a/b", Action::Set("new".into()), &cases);
}

#[test]
fn an_item_is_added_in_the_style_of_its_list() {
    let cases = [
        "a: «${OLD}→[\"${OLD}\", new]» # why\n",
        "a: [«→new»] # why\n",
        "a: [ x«→, new», # why\n  ]\n",
        "a:\n- x # why«→\n- new»\nb: x\n",
        "b:«→\na: [new]»\n# a: [x]\n",
    ];
    check("/a", Action::Append("new".into()), &cases);
    let cases = [
        "a:\n  - # a-b\n    k: { x: x } # why«→\n  - k: v\n    l: [w]»\n",
        "a: [{ k: x }«→, { k: v, l: [w] }»]\n",
    ];
    check(
        "/a",
        Action::Append(json!({ "k": "v", "l": ["w"] })),
        &cases,
    );
}

#[test]
fn a_removal_keeps_the_comments_of_other_entries() {
    let cases = [
        "a:\n  - x # stays\n«  - k: x # goes\n    l: |\n      text\n→»  # stays\n  - z\n",
        "a: [x, «{ k: x }, →»z]\n",
        "a: [x«, z→»] # stays\n",
        "a: [x, # stays,\n  «z→»]\n",
        "a: # stays\n«  '1':\n    k:\n→»b: x\n",
    ];
    check("/a/1", Action::Remove, &cases);
}

#[test]
fn a_value_that_an_alias_shares_is_not_edited() {
    for yaml in [
        "a: &x { b: old }\nc: *x\n",
        "c: &x { b: old }\na: *x\n",
        "a: { b: &x old }\nc: *x\n",
    ] {
        for action in [
            Action::Set("new".into()),
            Action::Append("new".into()),
            Action::Remove,
        ] {
            assert_eq!(
                Edit::new("/a/b", action).apply_to_yaml(yaml),
                None,
                "{yaml}"
            );
        }
    }
}

#[test]
fn an_entry_is_added_in_the_layout_of_the_file() {
    // The text between the bars is inserted.
    for case in [
        "a: 1|\nk:\n  b: c|",
        "k: # é\r\n|    b: c\r\n|    d: e\r\n",
        "k: {|b: c|} # why\n",
        "k:\n|  b: c\n|a: 1\n",
        "\u{feff}k:\n|  b: c\n|  d: e\n",
        "\"k\":\n|  b: c\n|  'd': e\n",
        "{\n\"k\": {\"d\": \"e\"|, b: c|}\n}\n",
        "# empty\n|\nk:\n  b: c\n|",
    ] {
        let before = String::from_iter(case.split('|').step_by(2));
        assert_eq!(
            super::insert(&before, "k", "  b: c\n"),
            Some(case.replace('|', ""))
        );
    }
}
