//! Keeps a connection to each broker, however often and long it is gone.

use std::{sync::Arc, time::Duration};

use futures_util::future::{LocalBoxFuture, join, join_all};
use lineside_jobs::{JobStore, Owner};
use lineside_wire::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    BrokerConfig, BrokerStatus, Kind, folder,
    session::{self, Connection, Desk, Link, Lost, SizeLimit},
    standing::Standing,
};

/// The first pause before another try to connect; it doubles.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The longest: so soon a broker is noticed that was gone for an hour.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// How long a member that stops waits for its last messages to reach their brokers.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// What the ways need to know of the cluster's models.
pub trait Models: Sync {
    /// Whether the model may take plain text or a table.
    fn takes_text(&self, model: &str) -> bool;

    /// The version that serves a request without one, as responses name it in `model_version`; `None` while unknown.
    fn version(&self, model: &str) -> Option<String>;

    /// What identifies that version's files and settings; `None` if nothing does, so that no stored result is reused.
    fn identity(&self, model: &str) -> Option<String>;
}

/// The header of a stored response that has the [`Models::identity`] of the model that ran.
pub const MODEL_IDENTITY: &str = "lineside-model-identity";

/// The ways in and out of one member.
#[derive(Debug)]
pub struct Brokers {
    all: Vec<(BrokerConfig, Arc<Standing>)>,
    member: Member,
    bytes_max: usize,
    /// Cancelled by [`Self::close`], and once the last messages are sent.
    closing: CancellationToken,
    closed: CancellationToken,
}

/// As what brokers know this member.
#[derive(Clone, Debug)]
pub struct Member {
    /// No other has it: by this, brokers keep messages for it.
    pub id: NodeId,
    /// For people.
    pub name: String,
}

impl Brokers {
    /// Those of the settings. `bytes_max` is the longest message that becomes a job.
    #[must_use]
    pub fn new(configs: Vec<BrokerConfig>, member: Member, bytes_max: usize) -> Self {
        let all = configs.into_iter().map(|config| (config, Arc::default())).collect();
        Self { all, member, bytes_max, closing: CancellationToken::new(), closed: CancellationToken::new() }
    }

    /// How it stands with each.
    #[must_use]
    pub fn status(&self) -> Vec<BrokerStatus> {
        self.all.iter().map(|(config, standing)| standing.status(config)).collect()
    }

    /// Carries messages and answers until it is dropped, which loses none. From `leaving` on, no further message is taken.
    pub fn run<'a>(
        &'a self,
        store: &'a Arc<dyn JobStore>,
        models: &'a dyn Models,
        leaving: &'a CancellationToken,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let owner = Owner::Certificate(self.member.id);
            #[cfg(feature = "mqtt")]
            let edge_nodes = crate::mqtt::sparkplug::EdgeNodes::of(self.all.iter().map(|(config, _)| config));
            let bytes_max = self.bytes_max;
            let desk = |(config, standing)| Desk {
                config,
                standing,
                store,
                owner,
                bytes_max,
                models,
                leaving,
                size_limit: SizeLimit::default(),
                #[cfg(feature = "mqtt")]
                results: edge_nodes.results(config),
            };
            let desks: Vec<_> = self.all.iter().map(|(config, standing)| desk((config, standing))).collect();
            let kept = desks.iter().map(|desk| async move {
                let config = desk.config;
                match config.kind {
                    Kind::Folder => {
                        let workers = folder::Workers::default();
                        keep(desk, async || {
                            folder::connect(config, &self.member, desk.standing, &workers, bytes_max).await
                        })
                        .await;
                    }
                    #[cfg(feature = "mqtt")]
                    Kind::Mqtt => {
                        keep(desk, async || {
                            crate::mqtt::v5::connect(config, &self.member, desk.standing).await
                        })
                        .await;
                    }
                    #[cfg(feature = "mqtt")]
                    Kind::Mqtt3 => {
                        keep(desk, async || {
                            crate::mqtt::v3::connect(config, &self.member, desk.standing).await
                        })
                        .await;
                    }
                    #[cfg(feature = "rabbitmq")]
                    Kind::RabbitMq => {
                        keep(desk, async || crate::rabbitmq::connect(config, desk.standing).await).await;
                    }
                    #[cfg(feature = "kafka")]
                    Kind::Kafka => {
                        keep(desk, async || crate::kafka::connect(config, &self.member).await).await;
                    }
                    #[cfg(feature = "redis")]
                    Kind::Redis => {
                        keep(desk, async || crate::redis::connect(config, &self.member).await).await;
                    }
                    #[allow(unreachable_patterns, reason = "with all features every kind has its arm")]
                    _ => desk.standing.lost(config.kind.missing_feature()),
                }
            });
            let shown = async {
                #[cfg(feature = "mqtt")]
                edge_nodes.run(&desks, &self.member, &self.closing).await;
                self.closed.cancel();
            };
            join(shown, join_all(kept)).await;
            // There are none.
            std::future::pending::<()>().await;
        })
    }

    /// Sends what is due before a deliberate disconnect: Sparkplug's NDEATH. [`Self::run`] must still be running.
    pub async fn close(&self) {
        self.closing.cancel();
        let _the_last_will_stands_in = timeout(CLOSE_WITHIN, self.closed.cancelled()).await;
    }
}

/// Connects, and connects again.
async fn keep<L: Link>(desk: &Desk<'_>, connect: impl AsyncFn() -> Result<Connection<L>, Lost>) {
    let name = &desk.config.name;
    let mut pauses = Pauses::default();
    loop {
        let lost = match connect().await {
            Ok(connection) => {
                desk.standing.connected();
                tracing::info!(broker = name, url = desk.config.url, "messages come from this broker");
                let since = Instant::now();
                let lost = session::run(connection, desk).await;
                pauses.after(since.elapsed());
                lost
            }
            Err(lost) => lost,
        };
        tracing::warn!(broker = name, url = desk.config.url, why = %lost, "the broker does not respond: retrying");
        desk.standing.lost(lost.0);
        pauses.wait().await;
    }
}

/// The pauses between tries to connect: each is twice as long as the one before.
pub(crate) struct Pauses(Duration);

impl Default for Pauses {
    fn default() -> Self {
        Self(PAUSE_MIN)
    }
}

impl Pauses {
    /// They begin anew after a connection that lasted for a while.
    pub(crate) fn after(&mut self, connection: Duration) {
        if connection > PAUSE_MAX {
            *self = Self::default();
        }
    }

    pub(crate) async fn wait(&mut self) {
        // Not all members at once, when their broker is back.
        sleep(self.0.mul_f64(rand::random_range(0.5..1.0))).await;
        self.0 = (self.0 * 2).min(PAUSE_MAX);
    }
}
