//! Finds the ports that a stored configuration binds to the address of another host. Pure.

use std::net::IpAddr;

use ankusa_config::Config;

/// The variables that must move a port of `config` to `own`, the address of this host. `author` is the address of the
/// host that has stored the configuration, and `is_local` says whether this host can listen on an address.
///
/// A port keeps a wildcard address, the loopback address of a local proxy, and a floating address that this host can use.
pub(super) fn of_other_hosts(
    config: &Config,
    author: IpAddr,
    own: IpAddr,
    is_local: impl Fn(IpAddr) -> bool,
) -> Vec<&'static str> {
    // The admin port of a node without a fleet is on loopback, which does not identify its host.
    let is_author = |ip| ip == author && config.sharing.is_shared;
    let is_foreign =
        |ip: IpAddr| ip != own && !ip.is_unspecified() && (is_author(ip) || !is_local(ip));
    let pull_ip = config.pull_port().map(|port| port.address.ip());
    [
        ("ANKUSA_HTTP_IP", Some(config.http.ip)),
        ("ANKUSA_PULL_IP", pull_ip),
    ]
    .into_iter()
    .filter_map(|(name, ip)| is_foreign(ip?).then_some(name))
    .collect()
}

#[cfg(test)]
mod tests {
    use ankusa_config::{Env, load_bytes};

    use super::*;

    #[test]
    fn only_the_address_of_another_host_is_replaced() -> Result<(), Box<dyn std::error::Error>> {
        let (author, own) = ("10.0.0.2".parse()?, "10.0.0.3".parse()?);
        let floating: IpAddr = "192.0.2.10".parse()?;
        let both = ["ANKUSA_HTTP_IP", "ANKUSA_PULL_IP"];
        // With `ip_nonlocal_bind`, a host can listen on every address.
        for (http, pull, binds_any, expected) in [
            ("10.0.0.2", "127.0.0.1", false, &both[..1]),
            ("10.0.0.2", "10.0.0.2", true, &both),
            // The second host has stored the file, which still has the address of the first.
            ("10.0.0.1", "10.0.0.1", false, &both),
            ("10.0.0.3", "0.0.0.0", false, &[]),
            ("127.0.0.1", "127.0.0.1", false, &[]),
            ("::", "192.0.2.10", false, &[]),
        ] {
            let yaml = format!("http: {{ ip: '{http}' }}\npull: {{ port: 4003, ip: '{pull}' }}");
            let mut config =
                load_bytes(yaml.as_bytes(), "ankusa.yml".as_ref(), &Env::of(&[]))?.config;
            config.sharing.is_shared = true;
            let is_local =
                |ip: IpAddr| binds_any || ip.is_loopback() || [own, floating].contains(&ip);
            let found = of_other_hosts(&config, author, own, is_local);
            assert_eq!(found, expected, "{http} {pull}");
        }
        Ok(())
    }
}
