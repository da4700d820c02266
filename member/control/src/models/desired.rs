//! The desired state of models on this member: its file, and its exchange with the other members.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    time::Duration,
};

use lineside_balancer::Roster;
use lineside_disk::{self as disk, SECRET_MODE};
use lineside_distribution::{DESIRED_MODELS_MAX, DesiredState, LocalFiles};
use lineside_mesh::{Destination, Mesh, Outbound};
use lineside_wire::{
    ContentHash, DesiredModel, DesiredParams, DesiredResult, MemberRow, NodeId, Standing, decode_part, method,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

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
    pub(super) async fn fetch(&mut self, roster: &Roster) -> Vec<DesiredModel> {
        self.failed.retain(|(_, at)| at.elapsed() < RETRY_AFTER);
        let Some((row, digest)) = self.next(roster) else { return Vec::new() };
        let to = Destination { node: row.node, address: row.address };
        match timeout(FETCH_TIMEOUT, self.pages(to)).await.unwrap_or_else(|_| Err("timeout".to_owned())) {
            Ok(models) => {
                self.mark_merged(digest);
                models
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

    async fn pages(&self, to: Destination) -> Result<Vec<DesiredModel>, String> {
        let mut models: Vec<DesiredModel> = Vec::new();
        while models.len() < DESIRED_MODELS_MAX {
            let params = DesiredParams { model: None, after: models.last().map(|model| model.name.clone()) };
            let call = self.mesh.call(to, Outbound::new(method::MODELS_DESIRED, params));
            let reply = call.await.map_err(|error| error.to_string())?;
            let page: DesiredResult = decode_part(&reply.result).map_err(|fault| fault.message)?;
            let is_last = !page.more || page.models.is_empty();
            models.extend(page.models);
            if is_last {
                break;
            }
        }
        Ok(models)
    }
}
