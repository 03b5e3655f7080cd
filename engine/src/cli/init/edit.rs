//! Inserts text into a YAML file, and keeps its comments and layout. Pure. The caller validates the result.

use super::InitError;

/// A line without its comment.
struct Line<'a> {
    /// The offsets of `text` and of the next line.
    start: usize,
    end: usize,
    indent: usize,
    text: &'a str,
}

/// The lines of a top-level key that are not empty, starting with its own.
fn section<'a>(yaml: &'a str, key: &str) -> Vec<Line<'a>> {
    let mut lines = Vec::new();
    let mut end = 0;
    for raw in yaml.split_inclusive('\n') {
        let indent = raw.len() - raw.trim_start().len();
        let start = end + indent;
        end += raw.len();
        let text = raw.split('#').next().unwrap_or_default().trim();
        match (lines.is_empty(), indent) {
            _ if text.is_empty() => continue,
            (false, 0) => break,
            (true, _) if !raw.starts_with(&format!("{key}:")) => continue,
            _ => lines.push(Line {
                start,
                end,
                indent,
                text,
            }),
        }
    }
    lines
}

fn splice(yaml: &str, at: usize, text: &str) -> String {
    [&yaml[..at], text, &yaml[at..]].concat()
}

/// Makes `entry`, whose lines are indented by two spaces, the first entry of a top-level key.
pub(super) fn insert(yaml: &str, key: &'static str, entry: &str) -> Result<String, InitError> {
    let yaml = format!("{}\n", yaml.strip_suffix('\n').unwrap_or(yaml));
    match &section(&yaml, key)[..] {
        [] => Ok(format!("{yaml}{key}:\n{entry}")),
        [head, rest @ ..] if head.text.ends_with(':') => {
            let indent = " ".repeat(rest.first().map_or(2, |line| line.indent));
            let lines = entry
                .split_inclusive('\n')
                .map(|line| line.replacen("  ", &indent, 1));
            Ok(splice(&yaml, head.end, &String::from_iter(lines)))
        }
        _ => Err(InitError::Layout(key)),
    }
}

/// Adds a quoted host to `egress.allow`.
pub(super) fn allow(yaml: &str, host: &str) -> Result<String, InitError> {
    let lines = section(yaml, "egress");
    let Some(index) = lines
        .iter()
        .position(|line| line.text.starts_with("allow:"))
    else {
        return insert(yaml, "egress", &format!("  allow: [{host}]\n"));
    };
    let line = &lines[index];
    match (line.text.find('['), lines.get(index + 1)) {
        _ if line.text.contains(host) => Ok(yaml.into()),
        (Some(at), _) => Ok(splice(yaml, line.start + at + 1, &format!("{host}, "))),
        (None, Some(item)) if item.text.starts_with('-') => Ok(splice(
            yaml,
            line.end,
            &format!("{}- {host}\n", " ".repeat(item.indent)),
        )),
        _ => Err(InitError::Layout("egress")),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_host_is_added_in_the_layout_of_the_file() {
        // The text between the bars is inserted.
        for case in [
            "a: 1|\negress:\n  allow: [H]\n|",
            "egress: # é\n|    allow: [H]\n|\n  # allow: [a]\n    managed_allow: []\nb:\n  allow: []\n",
            "egress:\r\n  allow: [|H, |a] # H\r\n",
            "egress:\n  allow:\n|  - H\n|  - a\n",
            "egress:\n  allow: [a, H]\n",
        ] {
            let before = String::from_iter(case.split('|').step_by(2));
            assert_eq!(super::allow(&before, "H").ok(), Some(case.replace('|', "")));
        }
        assert!(super::allow("egress: { allow: [] }", "H").is_err());
    }
}
