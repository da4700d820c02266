//! Connects to the servers, checks their version and health, and maintains the stream's replication factor.

use std::{sync::Arc, time::Duration};

use async_nats::{
    Auth, AuthError, Client, ConnectOptions, ServerAddr, ServerInfo,
    connection::State,
    jetstream::{
        Context, ContextBuilder, ErrorCode,
        context::GetStreamErrorKind,
        stream::{Config, Info, StorageType, Stream},
    },
};
use lineside_certs::{outside_client_config, system_roots};
use tokio::time::{Instant, sleep};

use super::{Handle, Nats, timeouts::REQUEST_TIMEOUT};
use crate::replication::{
    Replica, ReplicaState, ReplicationError,
    address::{Address, NatsConfig, Password},
};

/// The interval between health checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Long enough to leave the decision to [`super::Timeouts`].
const LIBRARY_TIMEOUT: Duration = Duration::from_mins(10);

/// How long a replica may lag before that is reported. Brief lag is normal on a busy machine.
const LAG_TOLERANCE: Duration = Duration::from_secs(10);

/// How long health checks may fail before reconnecting, since the server may be partitioned from the majority.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

/// Limits reconnection attempts, since a dropped client would otherwise keep trying until it finds a server.
const RECONNECTS_MAX: usize = 20;

/// How long the servers deduplicate a retried message.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(120);

/// The oldest NATS release with all required features. Older ones silently ignore some settings.
const VERSION_MIN: (u32, u32) = (2, 12);

/// A connection, and the configuration that it was opened with.
struct Connected {
    config: Arc<NatsConfig>,
    client: Client,
    context: Context,
    cut_off: CutOff,
}

/// Tracks since when a connection's health checks have been failing.
#[derive(Default)]
struct CutOff(Option<Instant>);

impl CutOff {
    /// Records a health check, and returns whether it is time to try another server.
    fn is_due(&mut self, is_healthy: bool, now: Instant) -> bool {
        self.0 = if is_healthy { None } else { Some(self.0.unwrap_or(now)) };
        self.0.is_some_and(|since| since + CUT_OFF_AFTER <= now)
    }
}

/// The result of a successful health check.
struct Health {
    handle: Handle,
    copies: u8,
    replicas: Vec<Replica>,
    /// A problem that degrades replication without stopping it.
    problem: Option<String>,
}

impl Nats {
    /// Maintains the connection and checks the servers' health. Never returns.
    pub(in crate::replication) async fn run(&self) {
        let mut connected = None;
        loop {
            let config = self.link().config.clone();
            if let Some(config) = config {
                let health = self.check_health(&config, &mut connected).await;
                self.update_status(&config, health);
            } else {
                connected = None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn update_status(&self, config: &Arc<NatsConfig>, health: Result<Health, ReplicationError>) {
        let mut link = self.link_mut();
        if !link.config.as_ref().is_some_and(|now| Arc::ptr_eq(now, config)) {
            // The configuration changed during the check.
            return;
        }
        let before = link.status.clone();
        match health {
            Ok(Health { handle, copies, replicas, problem }) => {
                link.handle = Some(handle);
                link.down_since = None;
                link.status.is_up = true;
                link.status.copies = copies;
                link.status.replicas = replicas;
                let now = Instant::now();
                let since = problem.as_ref().map(|_| link.behind_since.unwrap_or(now));
                link.behind_since = since;
                link.status.problem =
                    problem.filter(|_| since.is_some_and(|since| since + LAG_TOLERANCE <= now));
            }
            Err(why) => {
                link.down_since.get_or_insert_with(Instant::now);
                link.status.is_up = false;
                link.status.replicas.clear();
                link.status.problem = Some(why.to_string());
            }
        }
        let (now, setting) = (link.status.clone(), config.setting());
        drop(link);
        if (now.is_up, now.copies, &now.problem) == (before.is_up, before.copies, &before.problem) {
            return;
        }
        match &now.problem {
            Some(problem) => tracing::warn!(problem, is_up = now.is_up, "job replication"),
            None => tracing::info!(copies = now.copies, "jobs are replicated to the servers of {setting}"),
        }
    }

    async fn check_health(
        &self,
        config: &Arc<NatsConfig>,
        connected: &mut Option<Connected>,
    ) -> Result<Health, ReplicationError> {
        let current = match connected.take().filter(|before| Arc::ptr_eq(&before.config, config)) {
            Some(same) => connected.insert(same),
            None => connected.insert(Connected::new(config).await?),
        };
        let health = if current.client.connection_state() == State::Connected {
            self.probe(current).await
        } else {
            Err(format!(
                "none of the servers in {} responds ({}): start them, or repair the network",
                config.setting(),
                config.names().join(", ")
            ))
            .map_err(ReplicationError::Unavailable)
        };
        // The server may be partitioned, or the client may have given up reconnecting.
        if current.cut_off.is_due(health.is_ok(), Instant::now()) {
            *connected = None;
        }
        health
    }

    /// Queries the connected server for the state of the stream.
    async fn probe(
        &self,
        Connected { config, client, context, .. }: &Connected,
    ) -> Result<Health, ReplicationError> {
        let server = client.server_info();
        check_version(&server)?;
        let Some(stream) = self.timeouts.run(0, self.open(context, &server, config)).await else {
            // A failed machine does not close its connections. Pings would also close one that is only slow.
            drop(client.force_reconnect().await);
            return Err(ReplicationError::Unavailable(format!(
                "the servers in {} do not respond in time: they have no majority, or the link is below 1 Mbit/s",
                config.setting()
            )));
        };
        assess(Handle { context: context.clone(), stream: stream? }, config)
    }

    /// Opens this cluster's job stream, creating it if necessary.
    async fn open(
        &self,
        context: &Context,
        server: &ServerInfo,
        config: &NatsConfig,
    ) -> Result<Stream, ReplicationError> {
        let (wanted, setting) = (config.copies(), config.setting());
        let stream = match context.get_stream(&self.name).await {
            Ok(stream) => stream,
            Err(error) => match error.kind() {
                GetStreamErrorKind::JetStream(error) if error.error_code() == ErrorCode::STREAM_NOT_FOUND => {
                    let created = context.create_stream(self.stream_config(wanted)).await;
                    created.map_err(|error| {
                        ReplicationError::Unavailable(format!(
                            "the servers in {setting} cannot create a stream with {wanted} replicas: {error}"
                        ))
                    })?
                }
                _ if !server.jetstream => {
                    return Err(ReplicationError::Unavailable(format!(
                        "{} runs without JetStream: add `jetstream {{ store_dir: … }}` to its configuration",
                        server.server_name
                    )));
                }
                _ => {
                    return Err(ReplicationError::Unavailable(format!(
                        "too few of the servers in {setting} are available: a majority must be running ({error})"
                    )));
                }
            },
        };
        if stream.cached_info().config.num_replicas < wanted {
            let config = Config { num_replicas: wanted, ..stream.cached_info().config.clone() };
            context.update_stream(config).await.map_err(|error| {
                ReplicationError::Unavailable(format!(
                    "the servers in {setting} do not keep {wanted} replicas of their data: {error}"
                ))
            })?;
        }
        Ok(stream)
    }

    fn stream_config(&self, copies: usize) -> Config {
        Config {
            name: self.name.clone(),
            description: Some("Jobs of a Lineside cluster that outlive their machine".to_owned()),
            subjects: vec![format!("{}.>", self.prefix)],
            max_messages_per_subject: 1,
            max_messages: -1,
            max_bytes: -1,
            storage: StorageType::File,
            num_replicas: copies,
            duplicate_window: DUPLICATE_WINDOW,
            allow_direct: true,
            allow_message_ttl: true,
            ..Config::default()
        }
    }
}

impl Connected {
    async fn new(config: &Arc<NatsConfig>) -> Result<Self, ReplicationError> {
        let client = connect(config).await?;
        let context = ContextBuilder::new().timeout(LIBRARY_TIMEOUT).build(client.clone());
        Ok(Self { config: Arc::clone(config), client, context, cut_off: CutOff::default() })
    }
}

async fn connect(config: &NatsConfig) -> Result<Client, ReplicationError> {
    let setting = config.setting();
    let servers = config
        .servers
        .iter()
        .map(|url| Address::of(url))
        .collect::<Result<Vec<_>, _>>()
        .map_err(ReplicationError::Unavailable)?;
    let first = servers.first().ok_or_else(|| {
        ReplicationError::Unavailable(format!("the connection to the servers in {setting} is not open yet"))
    })?;
    let mut options = match first.user.map(ToOwned::to_owned) {
        Some(user) => {
            let from = config.password.clone();
            // The password is read at each connection, so changing it needs no restart.
            ConnectOptions::with_auth_callback(move |_| {
                let auth = password(from.as_ref()).map(|password| {
                    let mut auth = Auth::new();
                    auth.username = Some(user.clone());
                    auth.password = password;
                    auth
                });
                std::future::ready(auth.map_err(AuthError::new))
            })
        }
        None => ConnectOptions::new(),
    };
    if first.is_secure {
        let roots = config.ca_file.clone().or_else(system_roots).ok_or_else(|| {
            ReplicationError::Unavailable(
                "this machine has no trusted CAs: install ca-certificates, or set jobs.nats_ca".to_owned(),
            )
        })?;
        let tls = outside_client_config(&roots)
            .map_err(|error| ReplicationError::Unavailable(format!("{}: {error}", roots.display())))?;
        options = options.require_tls(true).tls_client_config((*tls).clone());
    }
    let scheme = if first.is_secure { "tls" } else { "nats" };
    let addresses = servers.iter().map(|server| format!("{scheme}://{}", server.host).parse());
    let addresses = addresses
        .collect::<Result<Vec<ServerAddr>, _>>()
        .map_err(|error| ReplicationError::Unavailable(error.to_string()))?;
    let options = options
        .name("lineside")
        // Use only the configured servers.
        .ignore_discovered_servers()
        .max_reconnects(RECONNECTS_MAX)
        .connection_timeout(REQUEST_TIMEOUT)
        .request_timeout(Some(LIBRARY_TIMEOUT))
        .reconnect_delay_callback(|tries| {
            POLL_INTERVAL.min(Duration::from_millis(100) * u32::try_from(tries).unwrap_or(10))
        });
    let connected = options.connect(addresses).await;
    connected.map_err(|error| {
        ReplicationError::Unavailable(format!(
            "none of the servers in {setting} accepts this gateway's connection: {error}"
        ))
    })
}

/// Derives the health of replication from the stream's state.
fn assess(handle: Handle, config: &NatsConfig) -> Result<Health, ReplicationError> {
    let Info { config: stream, cluster, .. } = handle.stream.cached_info();
    let copies = u8::try_from(stream.num_replicas).unwrap_or(u8::MAX);
    let cluster = cluster.clone().unwrap_or_default();
    if copies > 1 && cluster.leader.is_none() {
        let setting = config.setting();
        return Err(ReplicationError::Unavailable(format!(
            "the servers in {setting} have no majority, or are electing a leader"
        )));
    }
    let replica = |name: &str, state| Replica { name: config.name_of(name).to_owned(), state };
    let leader = cluster.leader.iter().map(|leader| replica(leader, ReplicaState::Current));
    let others = cluster.replicas.iter().map(|peer| {
        let state = match (peer.offline, peer.current) {
            (true, _) => ReplicaState::Off,
            (false, false) => ReplicaState::Behind,
            (false, true) => ReplicaState::Current,
        };
        replica(&peer.name, state)
    });
    let mut replicas: Vec<_> = leader.chain(others).collect();
    if replicas.is_empty() {
        // A standalone server has no leader.
        replicas.extend(config.names().iter().map(|name| replica(name, ReplicaState::Current)));
    }
    replicas.sort_by(|one, other| one.name.cmp(&other.name));
    let off = replicas.iter().filter(|replica| replica.state != ReplicaState::Current);
    let off: Vec<_> = off.map(|replica| &*replica.name).collect();
    let problem = if config.members.is_empty() || stream.num_replicas <= config.copies() {
        (!off.is_empty()).then(|| {
            format!("{} of {copies} job replication servers is off or behind: {}", off.len(), off.join(", "))
        })
    } else {
        // Removed servers still count towards the quorum, so one more failure can lose the majority.
        Some(format!(
            "jobs.engine names {} members, but {copies} had replicas before, and a majority of those must be \
             running: to start over, run `lineside jobs engine remove`, then `add`",
            config.members.len()
        ))
    };
    Ok(Health { copies, replicas, problem, handle })
}

fn check_version(server: &ServerInfo) -> Result<(), ReplicationError> {
    let mut numbers = server.version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    let version = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    if version >= VERSION_MIN {
        return Ok(());
    }
    let (major, minor) = VERSION_MIN;
    Err(ReplicationError::Unavailable(format!(
        "{} is NATS {}, but job replication needs at least {major}.{minor}: install a newer one",
        server.server_name, server.version
    )))
}

/// Returns the password, without the trailing newline if it comes from a file.
fn password(from: Option<&Password>) -> Result<Option<String>, ReplicationError> {
    let file = match from {
        None => return Ok(None),
        Some(Password::Value(secret)) => return Ok(Some(secret.as_str().to_owned())),
        Some(Password::File(file)) => file,
    };
    lineside_disk::secret::read(file).map(Some).map_err(|why| {
        ReplicationError::Unavailable(format!("jobs.nats_password_file {} {why}", file.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_cut_off_from_the_others_is_left_after_a_while() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut cut_off = CutOff::default();
        assert!(!cut_off.is_due(false, at(0)) && !cut_off.is_due(false, at(9)));
        // An election.
        assert!(!cut_off.is_due(true, at(10)));
        assert!(
            !cut_off.is_due(false, at(11)) && !cut_off.is_due(false, at(20)) && cut_off.is_due(false, at(21))
        );
    }

    #[test]
    fn servers_that_are_too_old_are_refused_with_the_reason() {
        let server = |version: &str| ServerInfo {
            server_name: "nats-1".to_owned(),
            version: version.to_owned(),
            ..ServerInfo::default()
        };
        for version in ["2.12.0", "2.12.0-RC.1", "2.15.1", "3.0.0"] {
            assert_eq!(check_version(&server(version)), Ok(()), "{version}");
        }
        for version in ["2.9.10", "2.11.99", "1.4", ""] {
            assert!(
                check_version(&server(version)).is_err_and(|why| why.to_string().contains("newer")),
                "{version}"
            );
        }
    }
}
