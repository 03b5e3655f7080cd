//! The hosts of a PostgreSQL URL: a list before the database, or the parameters `host` and `port`. Pure.

use super::parameters::ParameterError;

pub(super) const HOSTS_MAX: usize = 8;

/// One URL for each host, in order. A malformed URL is left for the parser to refuse.
pub(in crate::sink_types) fn split(url: &str) -> Result<Vec<String>, ParameterError> {
    let Some((scheme, rest)) = url.split_once("://") else {
        return Ok(vec![url.into()]);
    };
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (login, listed) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let (mut hosts, mut ports): (Vec<&str>, Vec<&str>) = listed
        .split(',')
        .map(|host| {
            host.rsplit_once(':')
                .filter(|_| !host.ends_with(']'))
                .unwrap_or((host, ""))
        })
        .unzip();
    let query = rest.split_once('?').unwrap_or_default().1;
    let pairs = Vec::from_iter(form_urlencoded::parse(query.as_bytes()));
    for (name, value) in &pairs {
        match &**name {
            "host" | "port" if value.contains(['/', '@', '?', '#']) => {
                return Err(ParameterError::Hosts);
            }
            "host" => hosts = value.split(',').collect(),
            "port" => ports = value.split(',').collect(),
            _ => {}
        }
    }
    if hosts.len() > HOSTS_MAX || ![1, hosts.len()].contains(&ports.len()) {
        return Err(ParameterError::Hosts);
    }
    let urls = hosts.iter().zip(ports.iter().cycle()).map(|(host, port)| {
        match host.contains(':') && !host.starts_with('[') {
            true => format!("{scheme}://{login}[{host}]:{port}{rest}"),
            false => format!("{scheme}://{login}{host}:{port}{rest}"),
        }
    });
    Ok(urls.collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_host_is_an_address_of_the_sink() {
        for (url, expected) in [
            ("u:p,w@a,b:1,[::1]/d", "a:5432 b:1 [::1]:5432"),
            ("u@a:1,[::1]:2", "a:1 [::1]:2"),
            ("/d?user=u&host=a,::1&port=7", "a:7 [::1]:7"),
            ("u@x/d?host=a%2Cb&port=1,2", "a:1 b:2"),
        ] {
            let config = crate::testing::for_test(&format!(
                "sources: {{ s: {{ verify: {{ type: none }}, sinks: [{{ type: postgres, url: 'postgres://{url}' }}] }} }}"
            ));
            let addresses = config.sources[0].sinks[0]
                .broker()
                .map(|broker| broker.addresses().join(" "));
            assert_eq!(addresses.as_deref(), Some(expected));
            assert!(!config.to_yaml().contains("p,w"));
        }
        for url in [
            "u@a,b,c?port=1,2",
            "u@/d?host=/run/postgresql",
            "u@a,a,a,a,a,a,a,a,a",
        ] {
            assert!(super::split(&format!("postgres://{url}")).is_err(), "{url}");
        }
    }
}
