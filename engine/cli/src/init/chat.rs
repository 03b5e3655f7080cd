//! The lifecycle sink that `init --notify` writes. Each chat needs another body. Pure.

use ankusa_config::{SinkUrl, UrlHost};

const DISCORD_DOMAINS: [&str; 2] = ["discord.com", "discordapp.com"];
/// The older and the current domain of a workflow in Teams.
const TEAMS_DOMAINS: [&str; 2] = ["logic.azure.com", "api.powerplatform.com"];

const SINK: &str = "  sinks:
    - name: chat
      type: http
      allow_unsigned: true
      events: [io.ankusa.problem.*]
      when: not body.data.redundant # omits what follows from another open problem";

const MESSAGE: &str = r#"(body.data.severity ~ " on " ~ body.data.node ~ ": " ~ body.data.message ~ "\n" ~ (body.data.advice or "Next step: " ~ body.data.next_step)
                  if event == "io.ankusa.problem.raised"
                  else "cleared on " ~ body.data.node ~ ": " ~ (body.data.summary or body.data.message))"#;

/// Slack reads `<` as the start of a link or a mention.
const SLACK: &str = r#"
      transform: |
        {"text": MESSAGE | replace("<", "&lt;")}"#;

/// Discord refuses a longer message, and its `Retry-After` can be in milliseconds.
const DISCORD: &str = r#"
      max_retry_after_ms: 1m
      transform: |
        {"allowed_mentions": {"parse": []},
         "content": MESSAGE[:2000]}"#;

/// A workflow responds with 202 to any body, but posts only a card.
const TEAMS: &str = r#"
      transform: |
        {"type": "message", "attachments": [{
         "contentType": "application/vnd.microsoft.card.adaptive",
         "content": {"type": "AdaptiveCard", "version": "1.2", "body": [{"type": "TextBlock", "wrap": true,
         "text": MESSAGE}]}}]}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Chat {
    /// Also every chat that takes Slack's body.
    Slack,
    Discord,
    Teams,
}

impl Chat {
    pub(super) fn of(url: &SinkUrl) -> Chat {
        let UrlHost::Name(host) = &url.host else {
            return Chat::Slack;
        };
        let is_within = |domain: &&str| host == domain || host.ends_with(&format!(".{domain}"));
        let path = url.path_and_query.split('?').next().unwrap_or_default();
        if DISCORD_DOMAINS.iter().any(is_within) && !path.ends_with("/slack") {
            Chat::Discord
        } else if TEAMS_DOMAINS.iter().any(is_within) {
            Chat::Teams
        } else {
            Chat::Slack
        }
    }

    /// The text of `lifecycle.sinks`, without the URL.
    pub(super) fn sinks(self) -> String {
        let settings = match self {
            Chat::Slack => SLACK,
            Chat::Discord => DISCORD,
            Chat::Teams => TEAMS,
        };
        format!("{SINK}{}", settings.replace("MESSAGE", MESSAGE))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ankusa_config::parse_url;

    use super::*;

    #[test]
    fn the_host_selects_the_chat() {
        for (url, chat) in [
            ("hooks.slack.com/services/a", Chat::Slack),
            ("discord.com/api/webhooks/1/a", Chat::Discord),
            ("ptb.Discordapp.com/api/webhooks/1/a", Chat::Discord),
            ("discord.com/api/webhooks/1/a/slack?wait=true", Chat::Slack),
            ("notdiscord.com/a", Chat::Slack),
            ("prod-1.westus.logic.azure.com:443/workflows/a", Chat::Teams),
            ("a.environment.api.powerplatform.com/a", Chat::Teams),
            ("192.0.2.1/discord.com", Chat::Slack),
        ] {
            let parsed = parse_url(&format!("https://{url}")).unwrap();
            assert_eq!(Chat::of(&parsed), chat, "{url}");
        }
    }
}
