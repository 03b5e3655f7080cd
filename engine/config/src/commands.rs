//! Names and commands in messages. A suggested command can be pasted into a shell. Pure.
//!
//! A message has its commands in backticks (`ankusa recover`). The code that writes it may not know
//! the configuration file, so `--config` is added here.

use std::path::Path;

use ankusa_runtime::names::option;

use super::{Config, DEFAULT_FILE, Origin};

impl Config {
    /// Adds `--config FILE` and `--url URL` to each command in `text` that would otherwise concern another node.
    pub fn in_commands(&self, text: &str) -> String {
        let with_url = self
            .client()
            .base()
            .map(|url| with_option(text, "url", &url, super::client::calls_node));
        let text = with_url.as_deref().unwrap_or(text);
        match &self.origin {
            Origin::File(file) if super::inline::is_named_by(file) => text.to_owned(),
            Origin::File(file)
                if self.client().finds_local_file && file == Path::new(super::load::LOCAL_FILE) =>
            {
                text.to_owned()
            }
            Origin::File(file) if file != Path::new(DEFAULT_FILE) => with_file(text, file),
            // Other users cannot read the file of the service.
            Origin::File(_) if self.client().has_sudo => text.replace("`ankusa ", "`sudo ankusa "),
            Origin::File(_) | Origin::Tryout => text.to_owned(),
        }
    }
}

fn with_file(text: &str, file: &Path) -> String {
    with_option(text, "config", &file.display().to_string(), |_| true)
}

fn with_option(text: &str, name: &str, value: &str, applies: fn(&str) -> bool) -> String {
    let mut parts = text.split('`');
    let mut out = parts.next().unwrap_or_default().to_owned();
    // Every other part is between two backticks.
    for (at, part) in parts.enumerate() {
        out.push('`');
        out.push_str(part);
        let is_command = at % 2 == 0 && part.strip_prefix("ankusa ").is_some_and(applies);
        if is_command && !part.contains(&format!("--{name}")) {
            out.push(' ');
            out.push_str(&option(name, value));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use ankusa_runtime::names::{full_name, name_options};

    use super::*;

    #[test]
    fn commands_get_the_file_and_nothing_else_does() {
        let file = Path::new("dual.yml");
        let text = "node `a`: `ankusa recover --allow-gap`, or `ankusa restore`";
        let told = "node `a`: `ankusa recover --allow-gap --config dual.yml`, or `ankusa restore \
                    --config dual.yml`";
        assert_eq!(with_file(text, file), told);
        assert_eq!(with_file(told, file), told);
        assert_eq!(with_file("no command", file), "no command");
        let spaced = with_file("`ankusa restore`", Path::new("a b.yml"));
        assert_eq!(spaced, "`ankusa restore --config 'a b.yml'`");
        let quoted = with_file("`ankusa restore`", Path::new("it's(1).yml"));
        assert_eq!(quoted, r"`ankusa restore --config 'it'\''s(1).yml'`");
    }

    #[test]
    fn options_name_the_tenant_and_are_valid_shell() {
        assert_eq!(
            name_options(&["default", "-pay", "(no source)"]),
            "--tenant default --source=-pay --sink '(no source)'"
        );
        assert_eq!(full_name(&["default", "pay", "app"]), "pay/app");
        assert_eq!(full_name(&["acme", "default"]), "acme/default");
    }
}
