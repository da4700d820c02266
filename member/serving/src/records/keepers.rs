//! Updates, persists and replicates the ledger of record keepers, and reports missing records.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use lineside_certs::roles;
use lineside_diagnosis::subject;
use lineside_discovery::Discovery;
use lineside_disk::{FileWorker, SECRET_MODE, StateFile};
use lineside_member_config::Config;
use lineside_member_control::{
    cluster::{local_member::LocalMember, state::ClusterState},
    data_dir::state_directory,
};
use lineside_mesh::{Destination, Incoming, Mesh, Outbound, Served};
use lineside_wire::{
    Empty, Fault, FaultCode, MemberRow, NodeId, PayloadBuilder, decode_part, time::unix_seconds, wall_clock,
};
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

use super::{
    Recorder,
    ledger::{self, Ledger, is_present},
};

/// The file's name in the state directory.
const FILE: &str = "record-gateways.json";

/// The interval between checks. The next check sends a local change to every member.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The anti-entropy period, in checks. Each time, one member in turn is contacted anyway, to repair lost updates.
const CHECKS_PER_REPAIR: usize = 10;

/// The timeout of an exchange of ledgers.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

const DAY_S: u64 = 24 * 3600;

pub struct Keepers {
    local: Arc<LocalMember>,
    cluster_state: Arc<ClusterState>,
    mesh: Mesh,
    settings: watch::Receiver<Arc<Config>>,
    file: PathBuf,
    files: FileWorker,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    /// The number of local changes.
    changes: u64,
    /// For each member whose ledger was merged, how many of the local changes it has received.
    exchanged: BTreeMap<NodeId, u64>,
}

/// The params of `records.accept_loss`.
#[derive(Deserialize)]
struct AcceptLoss {
    member: String,
}

impl Keepers {
    /// Reads the ledger from the state directory.
    pub fn new(
        local: Arc<LocalMember>,
        cluster_state: Arc<ClusterState>,
        mesh: Mesh,
        settings: watch::Receiver<Arc<Config>>,
    ) -> Arc<Self> {
        let file = state_directory(&settings.borrow()).join(FILE);
        let ledger = read(&file).unwrap_or_else(|error| {
            tracing::warn!(%error, path = %file.display(), "cannot read who keeps records; asking the other members");
            Ledger::default()
        });
        let state = Mutex::new(State { ledger, ..State::default() });
        Arc::new(Self { local, cluster_state, mesh, settings, file, files: FileWorker::default(), state })
    }

    /// Maintains the ledger forever. A member without a gateway has no `recorder`, and does not change its own entry.
    pub async fn run(self: Arc<Self>, recorder: Option<Arc<Recorder>>, discovery: Discovery) -> &'static str {
        // Separate loops, so that neither a hanging disk nor a hanging member delays a report.
        tokio::join!(self.check(recorder.as_deref(), &discovery), self.replicate(), self.persist());
        "the ledger of record keepers"
    }

    /// Serves `records.keepers` and `records.accept_loss`.
    pub fn serve(self: Arc<Self>, call: Incoming) -> Served {
        if call.method == roles::RECORDS_KEEPERS {
            match self.merge(&call.payload) {
                Ok(()) => call.reply.answer(&Empty {}, None, self.payload()),
                Err(fault) => call.reply.fail(&fault, None),
            }
            return Served::Done;
        }
        Served::Later(Box::pin(async move {
            let outcome = match decode_part::<AcceptLoss>(&call.params) {
                Ok(params) => self.accept_loss(&params.member, &call.peer.name).await,
                Err(fault) => Err(fault),
            };
            match outcome {
                Ok(result) => call.reply.answer(&result, None, PayloadBuilder::new()),
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }

    pub(super) fn ledger(&self) -> Ledger {
        self.state().ledger.clone()
    }

    /// Exchanges ledgers with the members whose ledger was never merged, and returns those that did not respond.
    pub(super) async fn catch_up(&self, deadline: Instant) -> Vec<MemberRow> {
        self.exchange_with(self.peers(|received, _| received.is_none()), deadline).await
    }

    async fn check(&self, recorder: Option<&Recorder>, discovery: &Discovery) {
        let mut reported = Vec::new();
        loop {
            let roster = self.cluster_state.roster();
            self.update(recorder, roster.rows());
            // Until the member list is complete, an absent keeper may simply not have been discovered yet.
            let rows = self.cluster_state.is_complete().then(|| roster.rows());
            let diagnostics = rows.map(|rows| self.state().ledger.diagnostics(rows)).unwrap_or_default();
            if diagnostics != reported {
                if let Some(state) = self.local.set_diagnostics(subject::MISSING_RECORDS, diagnostics.clone())
                {
                    discovery.own(state);
                }
                reported = diagnostics;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Updates the entries of this member and of its store's former owners, and drops expired entries.
    fn update(&self, recorder: Option<&Recorder>, rows: &[MemberRow]) {
        let (own, days, today) = (self.local.state(), self.days(), today());
        let mut state = self.state();
        state.ledger.expire(days, today);
        state.exchanged.retain(|node, _| rows.iter().any(|row| row.node == *node));
        let Some(recorder) = recorder else { return };
        let mut is_changed = if recorder.has_store() {
            state.ledger.open(own.node, &own.name, days, today)
        } else {
            state.ledger.close(own.node)
        };
        for owner in recorder.owners() {
            // While a former owner runs, it may have newer records than this copy.
            if *owner != own.node && !rows.iter().any(|row| row.node == *owner && is_present(row)) {
                is_changed |= state.ledger.close(*owner);
            }
        }
        state.changes += u64::from(is_changed);
    }

    async fn replicate(&self) {
        let mut checks: usize = 0;
        loop {
            checks += 1;
            let mut peers = self.peers(|received, changes| received != Some(changes));
            if checks.is_multiple_of(CHECKS_PER_REPAIR) {
                let all = self.peers(|_, _| true);
                peers.extend((checks / CHECKS_PER_REPAIR).checked_rem(all.len()).map(|at| all[at].clone()));
            }
            self.exchange_with(peers, Instant::now() + EXCHANGE_TIMEOUT).await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn persist(&self) {
        // A cluster that never recorded needs no file.
        let mut written = self.ledger();
        loop {
            sleep(CHECK_INTERVAL).await;
            let ledger = self.ledger();
            if ledger != written {
                match self.save().await {
                    Ok(()) => written = ledger,
                    Err(error) => tracing::debug!(%error, "the record keepers are not saved yet"),
                }
            }
        }
    }

    async fn save(&self) -> Result<(), String> {
        let (path, json) = (self.file.clone(), self.json());
        let write =
            move || lineside_disk::write_whole(&path, &json, SECRET_MODE).map_err(|error| error.to_string());
        self.files.run(write).await.map_err(|error| error.to_string())
    }

    async fn accept_loss(&self, name_or_id: &str, by: &str) -> Result<Value, Fault> {
        if !self.cluster_state.is_complete() {
            return Err(Fault::new(FaultCode::Unreachable, "this member is starting: try again"));
        }
        // A change that is based on an old revision would lose the merge.
        self.exchange_with(self.peers(|_, _| true), Instant::now() + EXCHANGE_TIMEOUT).await;
        let (roster, days) = (self.cluster_state.roster(), self.days());
        let outcome = self.state().ledger.accept_loss(name_or_id, roster.rows(), days, today());
        let (node, name) = outcome.map_err(|why| Fault::new(FaultCode::InvalidParams, why))?;
        self.state().changes += 1;
        tracing::warn!(%node, name, by, "the loss of a member's records was accepted");
        let exchange = self.exchange_with(self.peers(|_, _| true), Instant::now() + EXCHANGE_TIMEOUT);
        let (saved, _) = tokio::join!(self.save(), exchange);
        saved.map_err(|error| {
            Fault::new(FaultCode::Internal, format!("it applies, but is not saved yet: {error}"))
        })?;
        Ok(json!({"node": node, "name": name}))
    }

    /// Returns the other present members for which `is_due` holds. Its arguments are the number of local changes that
    /// the member has received, and the current number.
    fn peers(&self, is_due: fn(Option<u64>, u64) -> bool) -> Vec<MemberRow> {
        let (roster, own, state) = (self.cluster_state.roster(), self.local.state().node, self.state());
        let others = roster.rows().iter().filter(|row| row.node != own && is_present(row));
        others.filter(|row| is_due(state.exchanged.get(&row.node).copied(), state.changes)).cloned().collect()
    }

    /// Exchanges ledgers with `peers` concurrently, and returns those that did not respond.
    async fn exchange_with(&self, peers: Vec<MemberRow>, deadline: Instant) -> Vec<MemberRow> {
        let mut exchanges = Vec::new();
        for row in peers {
            exchanges.push(async move { (!self.exchange(&row, deadline).await).then_some(row) });
        }
        join_all(exchanges).await.into_iter().flatten().collect()
    }

    /// Sends the ledger to a member, and merges the member's ledger. Returns whether the exchange succeeded.
    async fn exchange(&self, row: &MemberRow, deadline: Instant) -> bool {
        let changes = self.state().changes;
        let call = Outbound { payload: self.payload(), ..Outbound::new(roles::RECORDS_KEEPERS, Empty {}) };
        let to = Destination::from(row);
        let is_done = match timeout_at(deadline, self.mesh.call(to, call)).await {
            Ok(Ok(reply)) => self.merge(&reply.payload).is_ok(),
            Ok(Err(_)) | Err(_) => false,
        };
        if is_done {
            self.state().exchanged.insert(row.node, changes);
        }
        is_done
    }

    fn merge(&self, json: &[u8]) -> Result<(), Fault> {
        let other =
            (json.len() as u64 <= ledger::BYTES_MAX).then(|| serde_json::from_slice::<Ledger>(json).ok());
        let invalid = || Fault::new(FaultCode::InvalidParams, "the payload is no list of record keepers");
        let (other, days) = (other.flatten().ok_or_else(invalid)?, self.days());
        let mut state = self.state();
        state.ledger.merge(other);
        state.ledger.expire(days, today());
        Ok(())
    }

    fn json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.state().ledger).expect("the ledger is JSON")
    }

    fn payload(&self) -> PayloadBuilder {
        let mut payload = PayloadBuilder::new();
        payload.push(self.json().into());
        payload
    }

    fn days(&self) -> u32 {
        self.settings.borrow().records.days_max
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Blocks. A missing file is an empty ledger.
fn read(path: &Path) -> io::Result<Ledger> {
    Ok(StateFile::new(path, ledger::BYTES_MAX).read()?.unwrap_or_default())
}

fn today() -> u64 {
    unix_seconds(wall_clock()) / DAY_S
}
