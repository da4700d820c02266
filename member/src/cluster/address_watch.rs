//! A machine that gets another address, as by DHCP: the others are told, and so are the commands on this machine, and
//! nobody starts anything anew.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use lineside_discovery::Discovery;
use lineside_disk::FileWorker;
use lineside_mesh::Mesh;
use tokio::time::sleep;

use super::{
    address::{AddressFile, moved, reachable_at},
    local_member::LocalMember,
};
use crate::lifecycle::data_dir::DataDirLock;

/// How often the interfaces are looked at: one call to the system, and others wait for a member that moved.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Follows the machine's addresses.
///
/// An address that was set, and one that a socket is bound to, stay what they are. Where the machine still has the
/// address that is told, that one stays too: a second interface that comes up first in the list is no move.
pub(crate) struct AddressWatch {
    /// What is set to be told.
    pub(crate) advertise: Option<SocketAddr>,
    /// What the gateway's listener is bound to.
    pub(crate) http: Option<SocketAddr>,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) mesh: Mesh,
    pub(crate) discovery: Discovery,
    /// Weak: its end is the member's end, and not this one's.
    pub(crate) data_dir: Weak<DataDirLock>,
    /// What was written there last.
    pub(crate) published: AddressFile,
}

impl AddressWatch {
    /// Looks until it is aborted.
    pub(crate) async fn follow(mut self) -> &'static str {
        let bound = self.mesh.local_addr();
        let files = FileWorker::default();
        loop {
            sleep(LOOK_EVERY).await;
            self.tell_others(bound);
            self.tell_commands(&files, bound).await;
        }
    }

    fn tell_others(&self, bound: SocketAddr) {
        let told = self.local.state();
        let address = moved(Some(told.address), self.advertise, bound);
        let http = self.http.and_then(|bound| moved(told.http, None, bound));
        if address.is_none() && http.is_none() {
            return;
        }
        let is = address.unwrap_or(told.address);
        tracing::info!(was = %told.address, %is, "this machine has another address: the others are told");
        let changed = self.local.change(|state| {
            state.address = is;
            state.http = http.or(state.http);
        });
        if let Some(state) = changed {
            self.discovery.own(state);
        }
    }

    /// A token that is made here from now on leads here.
    async fn tell_commands(&mut self, files: &FileWorker, bound: SocketAddr) {
        let reachable = reachable_at(Some(self.local.state().address), bound);
        let Some(data_dir) = self.data_dir.upgrade() else { return };
        if reachable == self.published.reachable {
            return;
        }
        self.published.reachable = reachable;
        let file = self.published.clone();
        let publish = move || data_dir.publish(&file).map_err(|error| error.to_string());
        if let Err(reason) = files.run(publish).await {
            tracing::warn!(%reason, "this member's new address cannot be saved for commands on this machine: \
                                     free disk space");
        }
    }
}
