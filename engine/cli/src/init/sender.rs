//! `--verify`: describes a sender that has no preset.

use std::ffi::OsStr;

use ankusa_config::{is_header, providers};
use ankusa_syntax::JsonPath;
use clap::builder::{PossibleValue, PossibleValuesParser, StyledStr, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Args, Command, ValueEnum};
use serde_json::Value;

use super::InitError;
use super::file::{Lines, quoted};

/// Takes the place of a preset's name, as in the default name of the source and in `SENDER_SECRET`.
pub(super) const NAME: &str = "sender";
const HEADING: &str = "Sender without a preset";

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Scheme {
    #[value(alias = "bearer")]
    Token,
    Basic,
    Hmac,
    None,
}

#[derive(Debug, Default, Args)]
#[group(conflicts_with = "provider", requires = "verify")]
pub(super) struct SenderArgs {
    /// How requests are verified. The token, password or key comes from $SENDER_SECRET
    #[arg(long, value_name = "SCHEME", help_heading = HEADING)]
    pub(super) verify: Option<Scheme>,
    /// The header with the HMAC of the body, or with the bare token [default for a token: Authorization: Bearer]
    #[arg(long, value_name = "NAME", value_parser = header, required_if_eq("verify", "hmac"), help_heading = HEADING)]
    header: Option<String>,
    /// The user name for basic authentication
    #[arg(long, value_name = "NAME", value_parser = username, required_if_eq("verify", "basic"), help_heading = HEADING)]
    username: Option<String>,
    /// The text before the HMAC, such as sha256=
    #[arg(long, value_name = "TEXT", value_parser = printable, help_heading = HEADING)]
    hmac_prefix: Option<String>,
    /// The hash function of the HMAC [default: sha256]
    #[arg(long, value_name = "NAME", value_parser = ["sha256", "sha512", "sha1"], help_heading = HEADING)]
    hmac_hash: Option<String>,
    /// The encoding of the HMAC [default: hex]
    #[arg(long, value_name = "NAME", value_parser = ["hex", "base64"], help_heading = HEADING)]
    hmac_encoding: Option<String>,
    /// Deduplicate by the event's unique ID: json:PATH, header:NAME or form:NAME [default: deliver every request]
    #[arg(long, value_name = "FIELD", value_parser = event_id, help_heading = HEADING)]
    event_id: Option<EventId>,
}

#[derive(Clone, Debug)]
struct EventId {
    /// The key in `dedupe`.
    location: String,
    name: String,
}

fn header(text: &str) -> Result<String, &'static str> {
    is_header(text)
        .then(|| text.into())
        .ok_or("expected only the name of a header, such as X-Signature")
}

fn printable(text: &str) -> Result<String, &'static str> {
    let is_valid = text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    is_valid
        .then(|| text.into())
        .ok_or("expected printable ASCII")
}

fn username(text: &str) -> Result<String, &'static str> {
    match text.is_empty() || text.contains(':') {
        true => Err("expected a name without a colon; the password comes from SENDER_SECRET"),
        false => printable(text),
    }
}

fn event_id(text: &str) -> Result<EventId, &'static str> {
    let (location, name) = text.split_once(':').unwrap_or_default();
    let is_valid = match location {
        "json" => JsonPath::parse(name).is_ok(),
        "header" => is_header(name),
        "form" => !name.is_empty(),
        _ => false,
    };
    is_valid
        .then(|| EventId {
            location: location.into(),
            name: name.into(),
        })
        .ok_or("expected json:PATH, header:NAME or form:NAME, such as json:data.id")
}

/// The YAML value for `text`, in which no variable is expanded.
fn literal(text: &str) -> String {
    quoted(&text.replace("${", "$${"))
}

impl SenderArgs {
    /// What a new sink needs to know about an existing source.
    pub(super) fn of(source: &Value) -> SenderArgs {
        let verify = &source["verify"];
        let scheme = verify["type"]
            .as_str()
            .or(verify.as_str())
            .filter(|_| source["provider"].is_null());
        SenderArgs {
            verify: scheme.and_then(|scheme| Scheme::from_str(scheme, true).ok()),
            header: verify["header"]
                .as_str()
                .or(verify["from"].as_str())
                .map(String::from),
            ..SenderArgs::default()
        }
    }

    /// Refuses an option that the scheme would ignore.
    fn check(&self, scheme: Scheme) -> Result<(), InitError> {
        let is_hmac = scheme == Scheme::Hmac;
        for (option, value, applies) in [
            ("header", &self.header, is_hmac || scheme == Scheme::Token),
            ("username", &self.username, scheme == Scheme::Basic),
            ("hmac-prefix", &self.hmac_prefix, is_hmac),
            ("hmac-hash", &self.hmac_hash, is_hmac),
            ("hmac-encoding", &self.hmac_encoding, is_hmac),
        ] {
            if value.is_some() && !applies {
                return Err(InitError::OtherScheme(option));
            }
        }
        Ok(())
    }

    /// The key in `verify` that holds the secret.
    pub(super) fn secret_key(&self) -> Option<&'static str> {
        match self.verify? {
            Scheme::Token | Scheme::Hmac => Some("secret"),
            Scheme::Basic => Some("password"),
            Scheme::None => None,
        }
    }

    pub(super) fn uses_authorization(&self) -> bool {
        self.secret_key().is_some()
            && match &self.header {
                Some(name) => name.eq_ignore_ascii_case("authorization"),
                None => self.verify != Some(Scheme::Hmac),
            }
    }

    /// Writes `dedupe` and `verify`. The caller adds the secret, which is the last member of `verify`.
    pub(super) fn write_source(&self, scheme: Scheme, lines: &mut Lines) -> Result<(), InitError> {
        self.check(scheme)?;
        if let Some(EventId { location, name }) = &self.event_id {
            lines.add(
                &format!("    dedupe: {{ {location}: {} }}", literal(name)),
                "the event's unique ID",
            );
        }
        let header = self.header.as_deref();
        let (kind, members) = match scheme {
            Scheme::None => ("none", Vec::new()),
            Scheme::Token => (
                "bearer",
                vec![("header", header), ("scheme", header.map(|_| ""))],
            ),
            Scheme::Basic => ("basic", vec![("username", self.username.as_deref())]),
            Scheme::Hmac => (
                "hmac",
                vec![
                    ("signature_header", header),
                    ("sig_prefix", self.hmac_prefix.as_deref()),
                    ("hash", self.hmac_hash.as_deref()),
                    ("encoding", self.hmac_encoding.as_deref()),
                ],
            ),
        };
        lines.fixed("    verify:");
        lines.add(&format!("      type: {kind}"), "");
        for (key, value) in members {
            if let Some(value) = value {
                lines.add(&format!("      {key}: {}", literal(value)), "");
            }
        }
        Ok(())
    }

    /// What to enter at the sender.
    pub(super) fn notes(&self) -> String {
        let Some(scheme) = self.verify else {
            return String::new();
        };
        let header = self.header.as_deref().unwrap_or_default();
        let credential = match scheme {
            Scheme::None => "Requests are not verified: anyone who can reach this URL can send hooks.".into(),
            Scheme::Token if header.is_empty() => {
                "The sender must send `Authorization: Bearer TOKEN`, where TOKEN is your SENDER_SECRET.".into()
            }
            Scheme::Token => {
                format!("The sender must send `{header}: TOKEN`, where TOKEN is your SENDER_SECRET.")
            }
            Scheme::Basic => format!(
                "The sender must use basic authentication as {}, with your SENDER_SECRET as the password.",
                self.username.as_deref().unwrap_or_default()
            ),
            Scheme::Hmac => format!(
                "The sender must send `{header}: {}SIGNATURE`, where SIGNATURE is the HMAC-{} of the body\nin {}, with your SENDER_SECRET as the key.",
                self.hmac_prefix.as_deref().unwrap_or_default(),
                self.hmac_hash.as_deref().unwrap_or("sha256").to_uppercase(),
                self.hmac_encoding.as_deref().unwrap_or("hex")
            ),
        };
        let repeats = match self.event_id {
            Some(_) => {
                "A request with the ID of an earlier one is not delivered, so no two events may share an ID."
            }
            None => "Without --event-id, a request that the sender repeats is delivered again.",
        };
        format!("{credential}\n{repeats}\n")
    }
}

/// Parses `--provider`. Its error points to `--verify`.
#[derive(Clone)]
pub(super) struct PresetParser;

impl TypedValueParser for PresetParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        const TIP: &str = "for a sender without a preset, replace --provider with --verify token, basic, hmac or none";
        let presets = PossibleValuesParser::new(providers::NAMES.iter().copied());
        presets.parse_ref(command, arg, value).map_err(|mut error| {
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![StyledStr::from(TIP)]),
            );
            error
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(
            providers::NAMES.iter().copied().map(PossibleValue::new),
        ))
    }
}
