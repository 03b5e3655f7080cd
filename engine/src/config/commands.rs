//! Names and commands in messages. A suggested command can be pasted into a shell. Pure.
//!
//! A message has its commands in backticks (`ankusa recover`). The code that writes it may not know
//! the configuration file, so `--config` is added here.

use std::borrow::Cow;
use std::path::Path;

use super::{Config, DEFAULT_FILE, Origin};
use crate::platform::names::{SinkId, SourceId};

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

/// `tenant/source` or `tenant/source/sink`. The tenant `default` is omitted, as in tables and URLs.
pub(crate) fn full_name(names: &[&str]) -> String {
    names.strip_prefix(&["default"]).unwrap_or(names).join("/")
}

/// The options that select exactly this tenant, source and sink, as far as they are given. The
/// tenant `default` is included, because another tenant may have the same names.
pub(crate) fn name_options(names: &[&str]) -> String {
    let options = ["tenant", "source", "sink"].into_iter().zip(names);
    let options: Vec<_> = options.map(|(name, value)| option(name, value)).collect();
    options.join(" ")
}

impl<S: Clone + AsRef<str>> SourceId<S> {
    pub(crate) fn full_name(&self) -> String {
        full_name(&[self.tenant.as_ref(), self.source.as_ref()])
    }

    pub(crate) fn name_options(&self) -> String {
        name_options(&[self.tenant.as_ref(), self.source.as_ref()])
    }
}

impl<S: Clone + AsRef<str>> SinkId<S> {
    pub(crate) fn full_name(&self) -> String {
        full_name(&[&self.tenant, &self.source, &self.sink].map(S::as_ref))
    }

    pub(crate) fn name_options(&self) -> String {
        name_options(&[&self.tenant, &self.source, &self.sink].map(S::as_ref))
    }
}

fn option(name: &str, value: &str) -> String {
    // Without `=`, such a value would be read as another option.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", shell_word(value))
}

/// Quotes `text` as one POSIX shell word, if necessary.
pub(crate) fn shell_word(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:@+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''")).into()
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
