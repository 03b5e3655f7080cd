//! Validation rules for string values, one for each kind of string.
//!
//! A rule has a description, a check, and a setting for how much of the value may be shown.

use std::net::IpAddr;

use ankusa_syntax::{JsonPath, PathError, decode_base64, may_be_set, same_name};

use super::areas::{Cidr, EgressRule, SinkUrl, UrlHost};
use super::secret::REDACTED;

/// How much of a value is shown when the configuration is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Show {
    /// All of it.
    Whole,
    /// Scheme, host and port of a URL.
    Origin,
}

/// A validation rule for strings.
pub(super) struct Rule {
    /// A description of valid values. It completes the message "… is not".
    pub want: &'static str,
    /// A regular expression for the JSON Schema, or empty.
    pub pattern: &'static str,
    /// Validates a value. The error adds detail to `want`, or is empty.
    pub check: fn(&str) -> Result<(), &'static str>,
    pub show: Show,
}

impl std::fmt::Debug for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.want)
    }
}

pub(super) const fn rule(
    want: &'static str,
    pattern: &'static str,
    check: fn(&str) -> Result<(), &'static str>,
) -> Rule {
    Rule {
        want,
        pattern,
        check,
        show: Show::Whole,
    }
}

fn when(good: bool) -> Result<(), &'static str> {
    if good { Ok(()) } else { Err("") }
}

fn all(text: &str, len_max: usize, more: &str) -> bool {
    !text.is_empty()
        && text.len() <= len_max
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || more.as_bytes().contains(&b))
}

/// Names of sources, tenants and sinks.
pub(super) static NAME: Rule = rule(
    "a name of 1 to 64 letters, digits, - and _",
    "^[A-Za-z0-9_-]{1,64}$",
    |t| when(is_name(t)),
);
/// The node's name.
pub(super) static NODE_NAME: Rule = rule(
    "a name of 1 to 253 letters, digits, ., - and _",
    "^[A-Za-z0-9._-]{1,253}$",
    |t| when(all(t, 253, "._-")),
);
/// Names used in the intake log, such as node ids.
pub(super) static LOG_NAME: Rule = rule(
    "a name of 1 to 64 lower-case letters, digits, ., - and _",
    "^[a-z0-9._-]{1,64}$",
    |t| when(all(t, 64, "._-") && !t.bytes().any(|b| b.is_ascii_uppercase())),
);
/// Names of topics, buckets and regions.
pub(super) static TOPIC: Rule = rule(
    "a name of 1 to 249 letters, digits, ., - and _",
    "^[A-Za-z0-9._-]{1,249}$",
    |t| when(all(t, 249, "._-")),
);
/// Any non-empty string.
pub(super) static ANY: Rule = rule("a non-empty string", "", |t| when(!t.is_empty()));
/// A possibly empty string that is valid in a header value.
pub(super) static FIELD: Rule = rule("a string of printable ASCII characters", "^[ -~]*$", |t| {
    when(t.bytes().all(|b| (b' '..=b'~').contains(&b)))
});
/// Files and directories.
pub(super) static PATH: Rule = rule("a path", "", |t| when(!t.is_empty() && !t.contains('\0')));
/// Addresses to bind.
pub(super) static IP: Rule = rule(
    "an IP address, such as 127.0.0.1 or ::",
    "^[0-9A-Fa-f.:]+$",
    |t| when(t.parse::<IpAddr>().is_ok()),
);
/// The URL path before the source name.
pub(super) static PREFIX: Rule = rule(
    "a path such as /webhooks, or / for none",
    "^/[A-Za-z0-9._~/-]*$",
    |t| {
        when(
            t == "/"
                || (t.starts_with('/')
                    && !t.ends_with('/')
                    && !t.contains("//")
                    && all(t, 256, "/._~-")
                    && !t.split('/').any(|p| p == "." || p == "..")),
        )
    },
);
/// Header names.
pub(super) static HEADER: Rule = rule(
    "a header name",
    "^[A-Za-z0-9!#$%&'*+.^_`|~-]{1,128}$",
    |t| when(is_header(t)),
);
/// Headers that a sink may add.
pub(super) static SINK_HEADER: Rule = rule("a header that a sink may add", "", |t| {
    let is = |other: &&str| same_name(t.as_bytes(), other.as_bytes());
    let ours = ["webhook-id", "webhook-timestamp", "webhook-signature"];
    if !is_header(t) {
        Err("a header name is letters, digits and !#$%&'*+.^_`|~-")
    } else if ours.iter().any(is) || !may_be_set(t.as_bytes()) {
        Err("ankusa sets this header on deliveries")
    } else {
        Ok(())
    }
});
/// The URL of an HTTP sink.
pub(super) static SINK_URL: Rule = Rule {
    want: "an http or https URL",
    pattern: "^([Hh][Tt][Tt][Pp][Ss]?://|.*\\$\\{)",
    check: |t| parse_url(t).map(drop),
    show: Show::Origin,
};
/// Other http or https URLs, such as an S3 endpoint.
pub(super) static ENDPOINT: Rule = Rule {
    want: "an http or https URL",
    pattern: "",
    check: |t| parse_url(t).map(drop),
    show: Show::Origin,
};
/// A JetStream server.
pub(super) static NATS_URL: Rule = Rule {
    want: "a URL such as nats://host:4222 or tls://host:4222",
    pattern: "",
    check: |t| {
        let rest = t
            .strip_prefix("nats://")
            .or_else(|| t.strip_prefix("tls://"))
            .ok_or("")?;
        if rest.contains('@') {
            return Err("credentials have keys of their own and must not be in the URL");
        }
        when(host_port(rest))
    },
    show: Show::Whole,
};
/// The servers of a NATS cluster.
pub(super) static NATS_URLS: Rule = rule(
    "a comma-separated list of URLs such as nats://host:4222 or tls://host:4222",
    "",
    |t| {
        t.split(',')
            .try_for_each(|url| (NATS_URL.check)(url.trim()))
    },
);
/// JetStream streams.
pub(super) static STREAM: Rule = rule(
    "a name of 1 to 249 letters, digits, - and _",
    "^[A-Za-z0-9_-]{1,249}$",
    |t| when(all(t, 249, "_-")),
);
/// Names of SASL extensions (RFC 7628).
pub(super) static SASL_EXTENSION: Rule = rule(
    "a name of 1 to 64 letters other than `auth`",
    "^[A-Za-z]{1,64}$",
    |t| when(all(t, 64, "") && !t.contains(char::is_numeric) && t != "auth"),
);
/// Kafka brokers.
pub(super) static BROKER: Rule = rule("host:port", "^.+:[0-9]{1,5}$", |t| {
    if t.contains("://") {
        return Err("remove the prefix, and configure TLS and SASL with the ssl and sasl keys");
    }
    when(host_port(t))
});
/// An entry of an egress list.
pub(super) static EGRESS: Rule = rule(
    "an address block such as 10.1.0.0/16, or a host name",
    "",
    |t| parse_egress(t).map(drop),
);
/// A path into a JSON body.
pub(super) static JSON_PATH: Rule = rule("a path such as data.id", "", |t| {
    ankusa_syntax::split_path(t).map_err(|error| error.hint())?;
    JsonPath::parse(t).map(drop).map_err(|error| match error {
        PathError::EmptySegment => "",
        PathError::TooLong => "the limit is 16 components and 256 bytes",
    })
});

/// Whether `text` is a valid name for a source, tenant or sink.
pub fn is_name(text: &str) -> bool {
    all(text, 64, "_-")
}

pub fn is_header(text: &str) -> bool {
    all(text, 128, "!#$%&'*+-.^_`|~")
}

fn host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        parse_host(host).is_some()
            && port.parse::<u16>().is_ok_and(|p| p > 0)
            && port.bytes().all(|b| b.is_ascii_digit())
    })
}

pub fn is_broker(text: &str) -> bool {
    (BROKER.check)(text).is_ok()
}

pub fn is_topic(text: &str) -> bool {
    (TOPIC.check)(text).is_ok()
}

/// Parses a host name, which it converts to lower case, or an IP address. IPv6 needs brackets.
fn parse_host(text: &str) -> Option<UrlHost> {
    if let Some(v6) = text.strip_prefix('[') {
        return Some(UrlHost::Ip(IpAddr::V6(v6.strip_suffix(']')?.parse().ok()?)));
    }
    // Some resolvers read a name with a numeric last label as an IPv4 address. Accept only the four-part
    // decimal form, and reject the others.
    let last = text
        .trim_end_matches('.')
        .rsplit('.')
        .next()
        .unwrap_or_default();
    let numeric = !last.is_empty()
        && (last.bytes().all(|b| b.is_ascii_digit())
            || last.to_ascii_lowercase().starts_with("0x"));
    if numeric {
        return text.parse().ok().map(|v4| UrlHost::Ip(IpAddr::V4(v4)));
    }
    let label = |l: &str| all(l, 63, "-_") && !l.starts_with('-') && !l.ends_with('-');
    (text.len() <= 253 && text.trim_end_matches('.').split('.').all(label))
        .then(|| UrlHost::Name(text.trim_end_matches('.').to_ascii_lowercase()))
}

/// Parses the URL of a sink.
///
/// # Errors
/// A description of the problem that does not contain the URL.
pub fn parse_url(text: &str) -> Result<SinkUrl, &'static str> {
    let (scheme, rest) = text.split_once("://").ok_or("it has no scheme")?;
    let https = match scheme.to_ascii_lowercase().as_str() {
        "https" => true,
        "http" => false,
        _ => return Err("the scheme must be http or https"),
    };
    if !rest
        .bytes()
        .all(|b| (b'!'..=b'~').contains(&b) && !b"\"<>\\^`{|}".contains(&b))
    {
        return Err("it contains a space, or a character that must be percent-encoded");
    }
    if rest.contains('#') {
        return Err("it has a fragment, which is never sent");
    }
    if rest.contains(REDACTED) {
        return Err("print-config shows a placeholder for its path; replace it with the real path");
    }
    const BAD_HOST: &str = "the host is not a name, an IPv4 address or an IPv6 address in brackets";
    let uri: http::Uri = text.parse().map_err(|_| BAD_HOST)?;
    let authority = uri.authority().ok_or(BAD_HOST)?;
    if authority.as_str().contains('@') {
        return Err("it contains a user or password; put credentials in headers");
    }
    let host = parse_host(authority.host()).ok_or(BAD_HOST)?;
    // `Uri` reports an invalid port as an absent one.
    let port = match authority.port_u16() {
        None if authority.as_str() == authority.host() => {
            if https {
                443
            } else {
                80
            }
        }
        Some(port) if host_port(authority.as_str()) => port,
        _ => return Err("the port must be 1 to 65535"),
    };
    let path_and_query = match uri.query() {
        Some(query) => format!("{}?{query}", uri.path()),
        None => uri.path().to_string(),
    };
    Ok(SinkUrl {
        https,
        host,
        port,
        path_and_query,
    })
}

/// A URL without the parts that can hold a secret.
pub(crate) fn shown_url(text: &str) -> String {
    let of_http = parse_url(text).ok().map(|url| format!("{url:?}"));
    (of_http.or_else(|| crate::sink_types::server::shown_url(text)))
        .unwrap_or_else(|| REDACTED.into())
}

/// Parses an entry of `egress.allow`.
///
/// # Errors
/// A description of the problem, which may be empty.
pub(crate) fn parse_egress(text: &str) -> Result<EgressRule, &'static str> {
    if let Some((ip, len)) = text.split_once('/') {
        let network: IpAddr = ip.parse().map_err(|_| "")?;
        let prefix_len: u8 = len.parse().map_err(|_| "")?;
        let block = ipnet::IpNet::new(network, prefix_len)
            .map_err(|_| "the prefix length is longer than the address")?;
        if block != block.trunc() {
            return Err("the address has bits set beyond the prefix length");
        }
        return Ok(EgressRule::Cidr(Cidr {
            network,
            prefix_len,
        }));
    }
    if let Ok(network) = text
        .trim_start_matches('[')
        .trim_end_matches(']')
        .parse::<IpAddr>()
    {
        return Ok(EgressRule::Cidr(Cidr {
            network,
            prefix_len: if network.is_ipv4() { 32 } else { 128 },
        }));
    }
    match parse_host(text) {
        Some(UrlHost::Name(name)) => Ok(EgressRule::Host(name)),
        _ => Err(""),
    }
}

/// Decodes a Standard Webhooks secret: base64 with an optional `whsec_` prefix.
pub fn parse_whsec(text: &str) -> Option<Vec<u8>> {
    let text = text.strip_prefix("whsec_").unwrap_or(text);
    decode_base64(text.as_bytes()).filter(|key| !key.is_empty())
}
