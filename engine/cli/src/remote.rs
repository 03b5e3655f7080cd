//! `--url` and `--token`: lets a command call a node without that node's configuration file.

use std::io;
use std::path::PathBuf;

use ankusa_config::client::{COMMANDS, Client, TOKEN_VARIABLE, URL_VARIABLE};
use ankusa_config::{Env, Secret, parse_url};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

const URL: &str = "admin_url";
const TOKEN: &str = "client_token";

/// No text has the value, which may be secret.
#[derive(Debug, thiserror::Error)]
enum InvalidOption {
    #[error("--url or {URL_VARIABLE} must be the http or https URL of the admin port: {0}")]
    Url(&'static str),
    #[error("--token or {TOKEN_VARIABLE} must be printable ASCII and not empty")]
    Token,
    #[error("cannot read the file of --token: {0}")]
    File(#[from] io::Error),
}

pub(super) fn add_options(parser: Command) -> Command {
    let add = |command: Command| {
        let url = format!(
            "The URL of the node's admin port, in place of a configuration file [default: ${URL_VARIABLE}, unless --config is given]"
        );
        let token =
            format!("The bearer token, or @FILE [default: ${TOKEN_VARIABLE}, then admin.token]");
        command
            .arg(
                Arg::new(URL)
                    .long("url")
                    .value_name("URL")
                    .global(true)
                    .help(url),
            )
            .arg(
                Arg::new(TOKEN)
                    .long("token")
                    .value_name("TOKEN")
                    .global(true)
                    .help(token),
            )
    };
    COMMANDS
        .into_iter()
        .fold(parser, |parser, name| match name.split_once(' ') {
            Some((group, name)) => {
                parser.mut_subcommand(group, |group| group.mut_subcommand(name, add))
            }
            None => parser.mut_subcommand(name, add),
        })
}

/// The environment in which the command loads its configuration.
pub(super) fn environment(matches: &ArgMatches) -> Result<Env, clap::Error> {
    let mut env = Env::process();
    if matches.subcommand_name() != Some("serve") {
        env.client = client(matches)
            .map_err(|error| clap::Error::raw(ErrorKind::InvalidValue, format!("{error}\n")))?;
    }
    Ok(env)
}

fn client(matches: &ArgMatches) -> Result<Client, InvalidOption> {
    let own = COMMANDS.iter().find_map(|name| {
        name.split(' ')
            .try_fold(matches, |outer, word| outer.subcommand_matches(word))
    });
    let flag = |id: &str| own?.get_one::<String>(id).cloned();
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let reads_url = own.is_some() && matches.get_one::<PathBuf>("config").is_none();
    let url = flag(URL).or(variable(URL_VARIABLE).filter(|_| reads_url));
    let url = url.map(|text| match text.contains('?') {
        true => Err("it has a query"),
        false => parse_url(&text),
    });
    let token = match flag(TOKEN) {
        Some(text) => Some(super::send::read(&text)?),
        None => variable(TOKEN_VARIABLE).map(String::into_bytes),
    };
    let token = token.as_deref().map(<[u8]>::trim_ascii);
    if token.is_some_and(|token| {
        token.is_empty() || !token.iter().all(|byte| (b' '..=b'~').contains(byte))
    }) {
        return Err(InvalidOption::Token);
    }
    Ok(Client {
        has_sudo: variable("SUDO_USER").is_some(),
        finds_local_file: url.is_none()
            && variable(URL_VARIABLE)
                .or(variable(ankusa_config::FILE_VARIABLE))
                .is_none(),
        url: url.transpose().map_err(InvalidOption::Url)?,
        token: token.map(|token| Secret::new(token.to_vec())),
    })
}
