//! Opens connections to a single Redis server, to the primary that Sentinel names, or to a cluster.
//!
//! TLS files are read for each new connection, so renewed certificates need no restart. Runs on the
//! Redis thread.

use std::cell::Cell;
use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use ankusa_config::Secret;
use ankusa_config::fleet::{FleetConfig, RedisMode};
use ankusa_runtime::system::System;
use ankusa_wal::host::LocalFuture;
use futures_util::future::{join_all, select_ok};
use redis::aio::MultiplexedConnection;
use redis::cluster::{ClusterClient, NodeAddress};
use redis::cluster_async::ClusterConnection;
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Client, ClientTlsConfig, Cmd, ConnectionAddr, ConnectionInfo,
    FromRedisValue, RedisConnectionInfo, RedisResult, TlsCertificates,
};

use super::aliases::{self, Address, Aliases};
use super::timer::within;
use super::{FleetError, tls};

/// Connecting takes several round trips, so it gets at least this long.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A pipelined connection. Clones share it.
#[derive(Clone)]
pub(super) enum Connection {
    Single(MultiplexedConnection),
    Tls(tls::Connection),
    Cluster(ClusterConnection<tls::Connection>),
    Simulated(System),
}

impl Connection {
    pub(super) fn is_cluster(&self) -> bool {
        matches!(self, Connection::Cluster(_))
    }

    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> RedisResult<T> {
        match self.clone() {
            Connection::Single(mut single) => command.query_async(&mut single).await,
            Connection::Tls(mut tls) => command.query_async(&mut tls.commands).await,
            Connection::Cluster(mut cluster) => command.query_async(&mut cluster).await,
            Connection::Simulated(system) => {
                let server = system
                    .simulator()
                    .and_then(|own| own.redis().downcast().ok());
                let server: Box<SimulatedRedis> =
                    server.ok_or((redis::ErrorKind::Io, "there is no simulation"))?;
                Ok(redis::from_redis_value((server.0)(command.clone()).await?)?)
            }
        }
    }
}

/// The result of a command to a simulated server.
type SimulatedReply = LocalFuture<RedisResult<redis::Value>>;

/// What `Simulator::redis` returns: a function that sends a command.
pub struct SimulatedRedis(pub Box<dyn Fn(Cmd) -> SimulatedReply>);

pub(super) struct Connector {
    system: System,
    config: FleetConfig,
    /// The server of the URL, with the credentials and database of the data servers.
    url: ConnectionInfo,
    /// Index of the Sentinel to ask first.
    next_sentinel: Cell<usize>,
    pub(super) timeout: Duration,
}

impl Connector {
    pub(super) fn new(
        system: &System,
        url: &Secret,
        config: &FleetConfig,
    ) -> Result<Connector, FleetError> {
        let url: ConnectionInfo = url.expose_str().parse()?;
        let login = with_password(url.redis_settings().clone(), config.password.as_ref());
        let tcp = TcpSettings::default().set_nodelay(true);
        Ok(Connector {
            system: system.clone(),
            config: config.clone(),
            url: url.set_redis_settings(login).set_tcp_settings(tcp),
            next_sentinel: Cell::new(0),
            timeout: config.timeout.max(CONNECT_TIMEOUT_MIN),
        })
    }

    /// Returns a new connection and the address of its server.
    pub(super) async fn connect(&self) -> Result<(Connection, ConnectionAddr), FleetError> {
        // Ask a different Sentinel first on each attempt, because one that is cut off from the others keeps naming the
        // old primary.
        self.next_sentinel.set(self.next_sentinel.get() + 1);
        let server = self.primary().await?;
        let connection = match self.config.mode {
            _ if self.system.simulator().is_some() => Connection::Simulated(self.system.clone()),
            RedisMode::Cluster => self.open_cluster().await?,
            _ => self.open_member(server.clone()).await?.0,
        };
        Ok((connection, server.addr().clone()))
    }

    /// The current primary according to Sentinel. In other modes, the server of the URL.
    pub(super) async fn primary(&self) -> Result<ConnectionInfo, FleetError> {
        let RedisMode::Sentinel {
            master,
            username,
            password,
        } = &self.config.mode
        else {
            return Ok(self.url.clone());
        };
        let mut login = with_password(RedisConnectionInfo::default(), password.as_ref());
        if let Some(username) = username {
            login = login.set_username(username);
        }
        let sentinels = self.seeds();
        let last = self.next_sentinel.get() + sentinels.len() - 1;
        loop {
            let index = self.next_sentinel.get();
            let sentinel = sentinels[index % sentinels.len()].clone();
            match self
                .ask_sentinel(sentinel.set_redis_settings(login.clone()), master)
                .await
            {
                Err(_) if index < last => self.next_sentinel.set(index + 1),
                Err(FleetError::Credentials(error) | FleetError::Permission(error)) => {
                    return Err(FleetError::SentinelCredentials(error));
                }
                result => return result,
            }
        }
    }

    async fn ask_sentinel(
        &self,
        sentinel: ConnectionInfo,
        master: &str,
    ) -> Result<ConnectionInfo, FleetError> {
        let (connection, _) = self.open_member(sentinel).await?;
        let mut command = redis::cmd("SENTINEL");
        command.arg("GET-MASTER-ADDR-BY-NAME").arg(master);
        let address: Option<(String, u16)> =
            within(&self.system, self.timeout, connection.query(&command)).await?;
        let address = address.ok_or_else(|| FleetError::UnknownMaster(master.into()))?;
        Ok(self.server_at(address))
    }

    /// Connects to a server whose certificate is valid for its own address or for the host of the
    /// URL. Also returns whether it needed the latter.
    async fn open_member(&self, server: ConnectionInfo) -> Result<(Connection, bool), FleetError> {
        let (address, (host, _)) = (address_of(&server), address_of(&self.url));
        match self.open(server.clone(), Aliases::default()).await {
            Err(FleetError::Tls(error)) if address.0 != host => {
                let (mut aliases, name) = (Aliases::default(), server.addr().to_string());
                let alias = self.server_at(aliases.add(&host, address, &[]));
                match self
                    .open(server.set_addr(alias.addr().clone()), aliases)
                    .await
                {
                    Err(FleetError::Tls(_)) => Err(FleetError::MemberTls(name, error)),
                    result => Ok((result?, true)),
                }
            }
            result => Ok((result?, false)),
        }
    }

    async fn open(
        &self,
        server: ConnectionInfo,
        aliases: Aliases,
    ) -> Result<Connection, FleetError> {
        let config = AsyncConnectionConfig::new()
            .set_dns_resolver(aliases.clone())
            .set_connection_timeout(None)
            .set_response_timeout(None);
        let certificates = self.certificates()?;
        let connection = if matches!(server.addr(), ConnectionAddr::TcpTls { .. }) {
            let connecting = tls::connect(
                address_of(&server),
                &aliases,
                certificates,
                server.redis_settings(),
                config,
            );
            Connection::Tls(within(&self.system, self.timeout, connecting).await?)
        } else {
            let client = Client::open(server)?;
            let connecting = client.get_multiplexed_async_connection_with_config(&config);
            Connection::Single(within(&self.system, self.timeout, connecting).await?)
        };
        // Test the connection with a short command. A server that requires a password reports that for `PING`, but
        // answers a large batch with a protocol error that hides the cause.
        let ping = redis::cmd("PING");
        match within(&self.system, self.timeout, connection.query::<()>(&ping)).await {
            Ok(()) | Err(FleetError::Permission(_)) => Ok(connection),
            Err(error) => Err(error),
        }
    }

    async fn open_cluster(&self) -> Result<Connection, FleetError> {
        // The retries let a command follow a key that moves to another cluster member. The waits between them are
        // shortened, because the library's defaults are longer than a claim's timeout.
        let mut builder = ClusterClient::builder(self.seeds())
            .tcp_settings(self.url.tcp_settings().clone())
            .connection_timeout(self.timeout)
            .response_timeout(self.timeout)
            .retries(4)
            .min_retry_wait(5)
            .max_retry_wait(50);
        if matches!(self.url.addr(), ConnectionAddr::TcpTls { .. }) {
            let (map, aliases) = self.member_aliases().await?;
            tls::MEMBERS.set(tls::Members {
                aliases: aliases.clone(),
                certificates: self.certificates()?,
                timeout: self.timeout,
            });
            builder = builder.node_address_map(map).async_dns_resolver(aliases);
        }
        let client = builder.build()?;
        // The timeout is longer here, because the client may first wait for unreachable servers of the configuration,
        // and then for unreachable members that it has discovered.
        let connection = within(
            &self.system,
            self.timeout * 4,
            client.get_async_generic_connection::<tls::Connection>(),
        );
        Ok(Connection::Cluster(connection.await?))
    }

    /// Tries a TLS handshake with every cluster member, because the cluster client does not report why it cannot use
    /// one. Returns aliases for the members whose certificate is valid only for the URL's host. An alias is that host
    /// name with an unused port number, and resolves to the member's real address.
    async fn member_aliases(
        &self,
    ) -> Result<(HashMap<NodeAddress, NodeAddress>, Aliases), FleetError> {
        let discover = async |seed: ConnectionInfo| {
            let (host, _) = address_of(&seed);
            let (connection, _) = self.open_member(seed).await?;
            let mut command = redis::cmd("CLUSTER");
            let slots = connection.query::<Vec<Vec<redis::Value>>>(command.arg("SLOTS"));
            let slots = within(&self.system, self.timeout, slots).await?;
            Ok::<_, FleetError>(aliases::members(&slots, &host))
        };
        let seeds = self.seeds();
        let (mut members, _) =
            select_ok(seeds.iter().map(|seed| Box::pin(discover(seed.clone())))).await?;
        for seed in &seeds {
            members.entry(address_of(seed)).or_default();
        }
        let real: Vec<Address> = members.keys().cloned().collect();
        let results = join_all(
            real.iter()
                .map(|member| self.open_member(self.server_at(member.clone()))),
        )
        .await;
        let is_needed_by_any = results.iter().any(|result| matches!(result, Ok((_, true))));
        let (host, _) = address_of(&self.url);
        let (mut map, mut aliases) = (HashMap::new(), Aliases::default());
        for ((member, is_primary), result) in members.into_iter().zip(results) {
            let needs_alias = match result {
                Ok((_, needs_alias)) => needs_alias,
                Err(error @ (FleetError::Tls(_) | FleetError::MemberTls(..))) if is_primary => {
                    return Err(error);
                }
                // A member that is down probably has a certificate like the others.
                Err(_) => is_needed_by_any,
            };
            if needs_alias {
                let from = NodeAddress::new(member.0.as_str(), member.1);
                let (host, port) = aliases.add(&host, member, &real);
                map.insert(from, NodeAddress::new(host, port));
            }
        }
        Ok((map, aliases))
    }

    /// The server of the URL, followed by `fleet.nodes`.
    fn seeds(&self) -> Vec<ConnectionInfo> {
        let others = self
            .config
            .nodes
            .iter()
            .map(|node| self.server_at(node.clone()));
        std::iter::once(self.url.clone()).chain(others).collect()
    }

    /// Another server, with the scheme and credentials of the URL.
    fn server_at(&self, other: (String, u16)) -> ConnectionInfo {
        let mut address = self.url.addr().clone();
        if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } =
            &mut address
        {
            (*host, *port) = other;
        }
        self.url.clone().set_addr(address)
    }

    fn certificates(&self) -> Result<Option<TlsCertificates>, FleetError> {
        let Some(tls) = &self.config.tls else {
            return Ok(None);
        };
        let read = |file: &Option<PathBuf>| {
            let read =
                |path: &PathBuf| std::fs::read(path).map_err(|e| FleetError::File(path.clone(), e));
            file.as_ref().map(read).transpose()
        };
        let identity = read(&tls.cert)?.zip(read(&tls.key)?);
        Ok(Some(TlsCertificates {
            client_tls: identity.map(|(client_cert, client_key)| ClientTlsConfig {
                client_cert,
                client_key,
            }),
            root_cert: read(&tls.ca)?,
        }))
    }
}

fn address_of(server: &ConnectionInfo) -> Address {
    match server.addr() {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            (host.clone(), *port)
        }
        other => (other.to_string(), 0),
    }
}

fn with_password(login: RedisConnectionInfo, password: Option<&Secret>) -> RedisConnectionInfo {
    match password {
        Some(password) => login.set_password(password.expose_str()),
        None => login,
    }
}
