//! The desired state of models on this member: its file, and its exchange with the other members.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    sync::Arc,
    time::Duration,
};

use lineside_balancer::Roster;
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_distribution::{DESIRED_MODELS_MAX, DesiredState, LocalFiles};
use lineside_mesh::{Destination, Mesh, Outbound};
use lineside_wire::{
    ContentHash, DesiredParams, MemberRow, ModelName, NodeId, Standing, decode_part, method,
    versions::DesiredPage,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::push_targets;
use crate::cluster::state::ClusterState;

/// The file name, in the replica directory.
const FILE: &str = "desired.json";

/// Enough for every model with all its versions and its whole history.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Timeout for one member's whole state. Commands wait meanwhile.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before retrying a member whose state could not be fetched.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How many merged state hashes are remembered: one per member of the largest cluster.
const MERGED_MAX: usize = 256;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Records {
    pub(super) desired: DesiredState,
    pub(super) files: LocalFiles,
}

impl Records {
    /// Reads the file. A damaged one is set aside: the other members have the desired state, too.
    pub(super) fn load(directory: &Path) -> io::Result<Self> {
        let file = directory.join(FILE);
        let Some(bytes) = disk::read(&file, FILE_BYTES_MAX)? else { return Ok(Self::default()) };
        serde_json::from_slice(&bytes).or_else(|error| {
            tracing::error!(file = %file.display(), %error, "the desired state of models is damaged: it is set aside");
            disk::set_aside(&file).map(|_| Self::default())
        })
    }

    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec(self).map_err(io::Error::other)?;
        disk::write_whole(&directory.join(FILE), &bytes, SECRET_MODE)
    }
}

/// Fetches the desired states that other members announce and this one has not merged.
pub(super) struct DesiredSync {
    own: NodeId,
    mesh: Mesh,
    /// Hashes of the states that the local state already includes.
    merged: VecDeque<ContentHash>,
    /// Members whose state could not be fetched, and when.
    failed: Vec<(NodeId, Instant)>,
    /// Live members that have not announced their desired state, and since when.
    unannounced: BTreeMap<NodeId, Instant>,
}

impl DesiredSync {
    pub(super) const fn new(own: NodeId, mesh: Mesh) -> Self {
        Self { own, mesh, merged: VecDeque::new(), failed: Vec::new(), unannounced: BTreeMap::new() }
    }

    /// Records that the local state includes the state with this hash.
    pub(super) fn mark_merged(&mut self, digest: ContentHash) {
        self.merged.retain(|merged| *merged != digest);
        self.merged.push_front(digest);
        self.merged.truncate(MERGED_MAX);
    }

    /// Fetches a single unmerged state. Merging it usually makes fetching the others unnecessary.
    pub(super) async fn fetch(&mut self, roster: &Roster) -> Vec<DesiredPage> {
        self.failed.retain(|(_, at)| at.elapsed() < RETRY_AFTER);
        let Some((row, digest)) = self.next(roster) else { return Vec::new() };
        let to = Destination { node: row.node, address: row.address };
        match timeout(FETCH_TIMEOUT, self.pages(to)).await.unwrap_or_else(|_| Err("timeout".to_owned())) {
            Ok(pages) => {
                self.mark_merged(digest);
                pages
            }
            Err(reason) => {
                tracing::debug!(node = %row.node, reason, "a member's desired state did not arrive");
                self.failed.push((row.node, Instant::now()));
                Vec::new()
            }
        }
    }

    /// Whether another state can be fetched now.
    pub(super) fn has_more(&self, roster: &Roster) -> bool {
        self.next(roster).is_some()
    }

    /// Whether the state of every responsive member has been merged.
    pub(super) fn is_complete(&mut self, roster: &Roster) -> bool {
        // A greeting that was too long has revision 0, and leaves the shared models out.
        let is_truncated = |row: &MemberRow| row.member.as_ref().is_none_or(|member| member.revision == 0);
        let since = |node| (node, self.unannounced.get(&node).copied().unwrap_or_else(Instant::now));
        self.unannounced =
            self.others(roster).filter(|row| is_truncated(row)).map(|row| since(row.node)).collect();
        // There may be no path to such a member. Like one whose fetch fails, it is merged later.
        !self.has_more(roster) && self.unannounced.values().all(|since| FETCH_TIMEOUT <= since.elapsed())
    }

    fn others<'a>(&self, roster: &'a Roster) -> impl Iterator<Item = &'a MemberRow> + use<'a> {
        let own = self.own;
        roster.rows().iter().filter(move |row| row.node != own && row.state.parse() == Ok(Standing::Alive))
    }

    fn next<'a>(&self, roster: &'a Roster) -> Option<(&'a MemberRow, ContentHash)> {
        let due = self.others(roster).filter(|row| self.failed.iter().all(|(node, _)| *node != row.node));
        let mut announced = due.filter_map(|row| Some((row, row.member.as_ref()?.shared.as_ref()?.desired?)));
        announced.find(|(_, digest)| !self.merged.contains(digest))
    }

    async fn pages(&self, to: Destination) -> Result<Vec<DesiredPage>, String> {
        let (mut pages, mut models, mut after) = (Vec::new(), 0, None);
        while models < DESIRED_MODELS_MAX {
            let page = page(&self.mesh, to, DesiredParams { model: None, after }).await?;
            after = page.models.last().filter(|_| page.more).map(|model| model.name.clone());
            models += page.models.len();
            pages.push(page);
            if after.is_none() {
                break;
            }
        }
        Ok(pages)
    }
}

async fn page(mesh: &Mesh, to: Destination, params: DesiredParams) -> Result<DesiredPage, String> {
    let reply = mesh.call(to, Outbound::new(method::MODELS_DESIRED, params)).await;
    decode_part(&reply.map_err(|error| error.to_string())?.result).map_err(|fault| fault.message)
}

/// Fetches a model's desired state from the first of the [`push_targets`] that keeps the outcomes of canaries.
pub async fn ask_desired<'a>(
    mesh: &Mesh,
    rows: &'a [MemberRow],
    name: &ModelName,
) -> Option<(&'a MemberRow, DesiredPage)> {
    for row in push_targets(rows) {
        let to = Destination { node: row.node, address: row.address };
        let params = DesiredParams { model: Some(name.clone()), after: None };
        // After a failure the caller asks the first member itself, and reports its error.
        let page = timeout(FETCH_TIMEOUT, page(mesh, to, params)).await.ok()?.ok()?;
        if page.outcomes.is_some() {
            return Some((row, page));
        }
    }
    None
}

/// Keeps a copy of the desired state for a gateway that distributes no models, until it is aborted.
pub async fn follow_desired(own: NodeId, mesh: Mesh, cluster_state: Arc<ClusterState>) -> &'static str {
    let (mut sync, mut desired) = (DesiredSync::new(own, mesh), Arc::<DesiredState>::default());
    let mut members = cluster_state.changed();
    loop {
        let pages = sync.fetch(&cluster_state.roster()).await;
        if pages.is_empty() {
            drop(timeout(RETRY_AFTER, members.changed()).await);
        } else {
            pages.iter().for_each(|page| Arc::make_mut(&mut desired).merge_page(page));
            cluster_state.set_desired(Arc::clone(&desired));
        }
    }
}
