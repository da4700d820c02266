//! Tracks the machine's interfaces and the paths to its peers.
//!
//! Handles a new DHCP address, an interface that comes up late, and an announced address that no peer can reach. Peers
//! and local commands are updated without a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use lineside_discovery::Discovery;
use lineside_disk::FileWorker;
use lineside_mesh::{AddressBook, Destination, Mesh};
use lineside_wire::{MemberState, NodeId};
use tokio::time::{Instant, sleep};

use super::{
    address::{
        AddressFile, Sockets,
        choice::{Choice, Interface, PeerCounts, preferred},
        saved::{self, SavedAddresses},
        system,
    },
    local_member::LocalMember,
};
use crate::data_dir::DataDirLock;

/// Short, because a poll takes only a few system calls, and peers wait for a member whose address has changed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between probes of an address that would be better than the one in use.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);

/// Maximum number of probes per poll. Each may take a handshake.
const PROBES_MAX: usize = 32;

/// The state of this member's address selection.
pub struct OwnAddresses {
    choice: Choice,
    book: AddressBook,
    path: PathBuf,
    /// The file's current contents.
    saved: SavedAddresses,
}

impl OwnAddresses {
    /// Loads the known-good addresses of the previous run.
    pub fn open(state_directory: &std::path::Path) -> Self {
        let path = state_directory.join(saved::FILE);
        let saved = SavedAddresses::read(&path);
        let book = AddressBook::default();
        book.import(saved.members.clone());
        Self { choice: Choice::new(saved.own), book, path, saved }
    }

    /// The address book for all endpoints of this member.
    pub const fn book(&self) -> &AddressBook {
        &self.book
    }

    /// Writes the first addresses into the member's state, and returns those for a join token.
    pub fn begin(&mut self, local: &LocalMember, sockets: Sockets, seeds: &[SocketAddr]) -> Vec<SocketAddr> {
        let interfaces = sockets.interfaces();
        // On a first run, the routes to the seeds are the only evidence. Each counts once, because a token lists
        // several addresses of one member.
        let seeds = seeds.iter().filter(|_| self.choice.proven().is_none());
        let peers = seeds.filter_map(|seed| Some((path_to(seed.ip(), None)?, 1))).collect();
        let offered = self.choice.update(&interfaces, &peers);
        if sockets.announced(&offered).is_none() {
            tracing::warn!(
                "no network interface has an address: other machines cannot reach this member until one has"
            );
        }
        local.change(|state| sockets.describe(state, &offered));
        self.book.set_own(&local.state());
        sockets.reachable(&offered)
    }
}

/// Keeps the addresses in this member's state, in its files and in its address book up to date.
pub struct AddressWatch {
    pub own: OwnAddresses,
    pub sockets: Sockets,
    pub local: Arc<LocalMember>,
    pub mesh: Mesh,
    pub discovery: Discovery,
    /// Weak, so that this task does not keep the directory locked after shutdown.
    pub data_dir: Weak<DataDirLock>,
    /// The address file as last written.
    pub published: AddressFile,
}

impl AddressWatch {
    /// Polls until it is aborted.
    pub async fn follow(mut self) -> &'static str {
        let files = FileWorker::default();
        let mut tested = BTreeMap::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let interfaces = self.sockets.interfaces();
            self.test_addresses(&interfaces, &mut tested).await;
            let offered = self.own.choice.update(&interfaces, &self.peer_counts(&interfaces));
            // Without a network, keep the previous announcement.
            if !offered.is_empty() {
                self.announce(&offered);
            }
            self.update_address_file(&files, &offered).await;
            self.save(&files, interfaces.len() > 1).await;
        }
    }

    /// Dials addresses that would be better than those in use. A connection affects both ends' address selection.
    async fn test_addresses(
        &self,
        interfaces: &[Interface],
        tested: &mut BTreeMap<(NodeId, SocketAddr), Instant>,
    ) {
        let view = Arc::clone(&self.discovery.view().borrow());
        let is_second_best = self.sockets.is_automatic() && self.own.choice.is_second_best(interfaces);
        let better = preferred(interfaces).filter(|_| is_second_best).map(|interface| interface.ip);
        let now = Instant::now();
        tested.retain(|_, at| now < *at + PROBE_INTERVAL);
        let mut due = Vec::new();
        let peers = view.active().filter(|member| member.node != view.own);
        // State from an earlier epoch would overwrite the addresses learned from a greeting.
        for peer in peers.filter_map(|peer| peer.state.as_ref().filter(|state| state.epoch == peer.epoch)) {
            self.own.book.learn(peer);
            let is_wanted = |address: &SocketAddr| {
                (*address == peer.address && self.own.book.is_reached_elsewhere(peer.node))
                    || (better.is_some() && path_to(address.ip(), None) == better)
            };
            let untested =
                peer.all_addresses().filter(|address| !tested.contains_key(&(peer.node, *address)));
            due.extend(untested.filter(is_wanted).map(|address| Destination { node: peer.node, address }));
        }
        due.truncate(PROBES_MAX);
        tested.extend(due.iter().map(|to| ((to.node, to.address), now)));
        join_all(due.into_iter().map(|to| self.mesh.test_address(to))).await;
    }

    fn peer_counts(&self, interfaces: &[Interface]) -> PeerCounts {
        let mut counts = PeerCounts::new();
        if interfaces.is_empty() || !self.sockets.is_automatic() {
            return counts;
        }
        let paths = self.mesh.paths().into_iter();
        let used: BTreeSet<_> =
            paths.filter_map(|path| Some((path_to(path.remote, path.local)?, path.node))).collect();
        for (own, _) in used {
            *counts.entry(own).or_default() += 1;
        }
        counts
    }

    fn announce(&self, offered: &[IpAddr]) {
        let was = self.local.state();
        let mut addresses = MemberState::new(was.node, was.role, was.address);
        self.sockets.describe(&mut addresses, offered);
        let MemberState { address, addresses, http, .. } = addresses;
        // Fast path: an update would clone the whole state.
        if (address, &addresses, http) == (was.address, &was.addresses, was.http) {
            return;
        }
        if address != was.address {
            tracing::info!(
                was = %was.address,
                is = %address,
                "this machine's address changed; notifying other members"
            );
        }
        if let Some(state) = self.local.change(|state| self.sockets.describe(state, offered)) {
            self.own.book.set_own(&state);
            self.discovery.own(state);
        }
    }

    /// Updates the address file, so that new join tokens carry the current addresses.
    async fn update_address_file(&mut self, files: &FileWorker, offered: &[IpAddr]) {
        let reachable = self.sockets.reachable(offered);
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

    async fn save(&mut self, files: &FileWorker, has_several: bool) {
        let OwnAddresses { choice, book, path, saved } = &mut self.own;
        let own = if has_several { choice.proven() } else { saved.own };
        let addresses = SavedAddresses { own, members: book.export() };
        if addresses == *saved {
            return;
        }
        saved.clone_from(&addresses);
        let path = path.clone();
        if let Err(reason) =
            files.run(move || addresses.write(&path).map_err(|error| error.to_string())).await
        {
            tracing::warn!(%reason, "the addresses that work cannot be saved: free disk space");
        }
    }
}

/// Returns the local address on the path to a peer, or `None` for a peer on this machine, which reaches all of them.
/// `local` is where the peer's packets arrive, if known.
fn path_to(peer: IpAddr, local: Option<IpAddr>) -> Option<IpAddr> {
    let source = system::source_for(peer);
    if source == Some(peer) || peer.is_loopback() { None } else { local.or(source) }
}
