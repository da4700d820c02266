//! A real gateway on an ephemeral port, backed by a fake cluster.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use lineside_gateway::{GatewayConfig, GatewayError, GatewayServer, Services, Shared};
use lineside_testing::{PATIENCE, hold_clock};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{self, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{caller::Caller, line::Line};

/// Settings for loopback. The timeouts exceed [`PATIENCE`], so no test passes by waiting one out.
/// For clients that come through a proxy without a key.
pub(crate) fn keyless() -> GatewayConfig {
    GatewayConfig { keys: lineside_gateway::KeysMode::Optional, ..config() }
}

pub(crate) fn config() -> GatewayConfig {
    let long = 2 * PATIENCE;
    GatewayConfig {
        http: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        notice: Duration::ZERO,
        deadline: long,
        deadline_max: 2 * long,
        keep_alive: long,
        first_byte_max: long,
        head_max: long,
        body_idle_max: long,
        write_idle_max: long,
        drain_max: long,
        ..GatewayConfig::default()
    }
}

/// The timeout of [`with_short_timeouts`]. It also applies to well-behaved clients, so it needs [`Gate::paused`].
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

/// The step of [`Gate::ticking`], well below every timeout.
const TICK: Duration = Duration::from_millis(10);

/// Sets the first byte, head and keep-alive timeouts to [`SHORT_TIMEOUT`].
pub(crate) fn with_short_timeouts(config: GatewayConfig) -> GatewayConfig {
    GatewayConfig {
        first_byte_max: SHORT_TIMEOUT,
        head_max: SHORT_TIMEOUT,
        keep_alive: SHORT_TIMEOUT,
        ..config
    }
}

pub(crate) struct Gate {
    pub(crate) address: SocketAddr,
    pub(crate) grpc_address: Option<SocketAddr>,
    pub(crate) line: Arc<Line>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) services: Arc<Services>,
    pub(crate) shutdown: CancellationToken,
    clock_steps: watch::Sender<Duration>,
    clock_moved: watch::Sender<()>,
    serving: JoinSet<Result<(), GatewayError>>,
}

impl Gate {
    pub(crate) fn open() -> Self {
        Self::with(config())
    }

    pub(crate) fn with(config: GatewayConfig) -> Self {
        Self::on(Shared::new(config))
    }

    pub(crate) fn on(shared: Arc<Shared>) -> Self {
        Self::serving(Services::new(shared))
    }

    /// A gateway whose clock stands still: no timeout expires and no quota refills until the test moves it.
    pub(crate) fn paused(config: GatewayConfig) -> Self {
        Self::paused_on(Shared::new(config))
    }

    pub(crate) fn paused_on(shared: Arc<Shared>) -> Self {
        Self::start(Services::new(shared), true)
    }

    pub(crate) fn serving(services: Arc<Services>) -> Self {
        Self::start(services, false)
    }

    fn start(services: Arc<Services>, is_paused: bool) -> Self {
        let (clock_steps, steps) = watch::channel(Duration::ZERO);
        let clock_moved = watch::Sender::new(());
        let moved = clock_moved.clone();
        let shared = Arc::clone(&services.shared);
        let line = Arc::new(Line::default());
        let behind = Arc::clone(&line);
        let server = GatewayServer::bind_shared(Arc::clone(&services), move |shard| {
            if is_paused {
                pause_shard(steps.clone(), moved.clone());
            }
            behind.shards.lock().unwrap().push(shard);
            Ok(Arc::clone(&behind))
        });
        let server = server.unwrap();
        let grpc_address = server.grpc_address();
        let address = server.address();
        let shutdown = CancellationToken::new();
        let mut serving = JoinSet::new();
        serving.spawn(server.serve(shutdown.clone()));
        Self { address, grpc_address, line, shared, services, shutdown, clock_steps, clock_moved, serving }
    }

    /// Moves a paused clock. It replaces a step that is still pending, so that a starved shard sees no jump.
    pub(crate) fn advance(&self, step: Duration) {
        self.clock_steps.send_replace(step);
    }

    /// Moves a paused clock, and returns when it has moved.
    pub(crate) async fn wait(&self, step: Duration) {
        let mut moved = self.clock_moved.subscribe();
        self.advance(step);
        timeout(PATIENCE, moved.changed()).await.expect("the clock moves").unwrap();
    }

    /// Runs a paused clock until `future` ends: never faster than real time, and without a jump after a freeze.
    pub(crate) async fn ticking<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = Box::pin(future);
        loop {
            match timeout(TICK, &mut future).await {
                Ok(output) => return output,
                Err(_) => self.advance(TICK),
            }
        }
    }

    pub(crate) async fn caller(&self) -> Caller {
        Caller::connect(self.address).await
    }

    /// Connects a caller with a small receive buffer.
    pub(crate) async fn lazy_caller(&self) -> Caller {
        Caller::connect_lazily(self.address).await
    }

    /// Waits for the server to stop, and returns its result.
    pub(crate) async fn closed(mut self) -> Result<(), GatewayError> {
        let mut serving = std::mem::take(&mut self.serving);
        self.ticking(timeout(PATIENCE, serving.join_next()))
            .await
            .expect("the gateway closes")
            .unwrap()
            .unwrap()
    }

    /// Returns the value of a metric, or 0 if it is absent.
    pub(crate) async fn metric(&self, name: &str) -> f64 {
        let text = self.caller().await.get("/metrics").await.text();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map_or(0.0, |value| value.parse().unwrap())
    }
}

/// Pauses the clock of the calling shard's runtime, and advances it by `steps` until the gate is dropped.
#[expect(clippy::disallowed_methods, reason = "the task ends with the gate or with the shard's runtime")]
fn pause_shard(mut steps: watch::Receiver<Duration>, moved: watch::Sender<()>) {
    time::pause();
    let hold = hold_clock();
    tokio::spawn(async move {
        while steps.changed().await.is_ok() {
            let step = *steps.borrow_and_update();
            time::advance(step).await;
            moved.send_replace(());
        }
        time::resume();
        drop(hold);
    });
}
