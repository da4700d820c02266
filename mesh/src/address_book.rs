//! Tracks the addresses of multihomed members, and which of them is reachable. Takes `now`, and does no I/O.
//!
//! A member's *announced* address is its primary one, [`MemberState::address`]. An address is only a hint: a peer is
//! always authenticated by its certificate.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use lineside_wire::{MEMBER_ADDRESSES_MAX, MemberState, NodeId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{Destination, link::Links, path_state::Paths};

/// Capacity of the address map and of the failure map: twice a full cluster. The oldest entry is evicted first.
pub(crate) const MEMBERS_MAX: usize = 512;

/// For how long a member that is too old is reported after its last attempt to connect.
const OUTDATED_FOR: Duration = Duration::from_secs(600);

/// The known addresses of peers. Clones share their state, so all endpoints of a process see the same results.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    book: Arc<Mutex<Book>>,
    links: Arc<Links>,
    paths: Arc<AssertUnwindSafe<Paths>>,
}

#[derive(Debug, Default)]
struct Book {
    /// This member's node id and addresses.
    own: Option<(NodeId, Vec<SocketAddr>)>,
    /// Each member's addresses, with the sequence number of their last update.
    members: BTreeMap<NodeId, (u64, PeerAddresses)>,
    /// The last sequence number assigned in `members`.
    updates: u64,
    failures: BTreeMap<NodeId, FailedDial>,
    /// The members that were rejected for their release: when last, and with which message.
    outdated: BTreeMap<NodeId, (Instant, String)>,
}

/// The addresses of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerAddresses {
    announced: SocketAddr,
    /// The additional addresses that the member advertises.
    #[serde(default)]
    offered: Vec<SocketAddr>,
    /// The observed source IP with the announced port. This is the only usable address of a member that announces
    /// the wrong interface.
    #[serde(default)]
    source: Option<SocketAddr>,
    /// The address of the last successful dial, unless that is the announced one.
    #[serde(default)]
    working: Option<SocketAddr>,
    /// Whether the last test of the announced address failed.
    #[serde(default)]
    is_announced_unreachable: bool,
}

/// A dial that failed at every address. The member's next greeting clears it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedDial {
    /// The addresses that were tried.
    pub tried: Vec<SocketAddr>,
    /// When the dial failed.
    pub at: Instant,
}

impl PeerAddresses {
    const fn new(announced: SocketAddr) -> Self {
        Self { announced, offered: Vec::new(), source: None, working: None, is_announced_unreachable: false }
    }

    /// Returns the addresses in dial order, possibly with duplicates.
    fn all(&self) -> impl Iterator<Item = SocketAddr> {
        let first = [self.working, Some(self.announced), self.source].into_iter().flatten();
        first.chain(self.offered.iter().copied().take(MEMBER_ADDRESSES_MAX - 1))
    }
}

impl AddressBook {
    /// Returns the links to members, which the endpoints with this book share.
    #[must_use]
    pub const fn links(&self) -> &Arc<Links> {
        &self.links
    }

    pub(crate) fn paths(&self) -> &Paths {
        &self.paths
    }

    /// Sets this member's own addresses, which are skipped when dialling peers: machines often use the same address on
    /// their separate camera networks.
    pub fn set_own(&self, own: &MemberState) {
        self.book().own = Some((own.node, own.all_addresses().collect()));
    }

    /// Records the addresses that a member advertises.
    pub fn learn(&self, member: &MemberState) {
        self.book().learn(member);
    }

    /// Returns a message for each member that was recently rejected for its release, and has not been upgraded since.
    #[must_use]
    pub fn outdated(&self, now: Instant) -> Vec<String> {
        let mut book = self.book();
        book.outdated.retain(|_, (at, _)| now < *at + OUTDATED_FOR);
        book.outdated.values().map(|(_, message)| message.clone()).collect()
    }

    pub(crate) fn is_outdated(&self, node: NodeId) -> bool {
        self.book().outdated.contains_key(&node)
    }

    pub(crate) fn record_outdated(&self, node: NodeId, message: &str, now: Instant) {
        let outdated = &mut self.book().outdated;
        if outdated.insert(node, (now, message.to_owned())).is_none() {
            tracing::warn!(%node, reason = message, "a member is rejected");
        }
        evict_oldest(outdated, |(at, _)| *at);
    }

    /// Returns the working fallback address, if the announced address is unreachable.
    #[must_use]
    pub fn detour(&self, announced: Destination) -> Option<SocketAddr> {
        let book = self.book();
        let known = book.get(announced.node).filter(|known| known.announced == announced.address)?;
        known.working.filter(|_| known.is_announced_unreachable || book.is_own(announced))
    }

    /// Returns whether a member was last reached at an address other than the announced one.
    #[must_use]
    pub fn is_reached_elsewhere(&self, node: NodeId) -> bool {
        self.book().get(node).is_some_and(|known| known.working.is_some())
    }

    /// Returns the last dial of a member, if it failed.
    #[must_use]
    pub fn failure(&self, node: NodeId) -> Option<FailedDial> {
        self.book().failures.get(&node).cloned()
    }

    /// Returns the entries worth persisting across a restart: those with more than one address.
    #[must_use]
    pub fn export(&self) -> BTreeMap<NodeId, PeerAddresses> {
        let book = self.book();
        let members = book.members.iter().map(|(node, (_, known))| (*node, known));
        let multihomed = members.filter(|(_, known)| known.all().any(|address| address != known.announced));
        multihomed.map(|(node, known)| (node, known.clone())).collect()
    }

    /// Replaces the entries with those that an earlier run exported.
    pub fn import(&self, members: BTreeMap<NodeId, PeerAddresses>) {
        self.book().members =
            members.into_iter().take(MEMBERS_MAX).map(|(n, known)| (n, (0, known))).collect();
    }

    /// Returns the addresses to dial for a destination, in order. There is none if all are this member's own, as in
    /// cells with the same inner subnet.
    pub(crate) fn candidates(&self, to: Destination) -> Vec<SocketAddr> {
        let book = self.book();
        let unknown = PeerAddresses::new(to.address);
        let known = book.get(to.node).unwrap_or(&unknown);
        // An unknown address goes first, because the member may have moved there.
        let hint = known.all().all(|address| address != to.address).then_some(to.address);
        let mut candidates = Vec::new();
        for address in hint.into_iter().chain(known.all()) {
            if !candidates.contains(&address) && !book.is_own(Destination { address, ..to }) {
                candidates.push(address);
            }
        }
        candidates
    }

    /// Records a member's greeting. `source` is the remote address of an incoming connection.
    pub(crate) fn record_greeting(&self, member: &MemberState, source: Option<SocketAddr>) {
        let mut book = self.book();
        book.failures.remove(&member.node);
        book.outdated.remove(&member.node);
        let known = book.learn(member);
        if let Some(source) = source {
            // The source port is useless: a gateway's shards dial from ephemeral ports.
            let source = SocketAddr::new(source.ip(), member.address.port());
            known.source = (source != member.address).then_some(source);
        }
    }

    /// Records a successful dial.
    pub(crate) fn record_success(&self, to: Destination) {
        if let Some((_, known)) = self.book().members.get_mut(&to.node) {
            known.working = (to.address != known.announced).then_some(to.address);
            known.is_announced_unreachable &= known.working.is_some();
        }
    }

    /// Records the result of a reachability test. Only a test of the announced address changes the dial order.
    pub(crate) fn record_test(&self, to: Destination, is_reached: bool) {
        let mut book = self.book();
        let Some((_, known)) = book.members.get_mut(&to.node) else { return };
        if known.announced == to.address {
            known.is_announced_unreachable = !is_reached;
            known.working = known.working.filter(|_| !is_reached);
            if is_reached {
                drop(self.paths.preferred.send((to.node, to.address)));
            }
        }
    }

    /// Records that a dial failed at every address in `tried`.
    pub(crate) fn record_failure(&self, node: NodeId, tried: Vec<SocketAddr>, now: Instant) {
        let failures = &mut self.book().failures;
        failures.insert(node, FailedDial { tried, at: now });
        // The map needs a bound, because any host on the LAN can announce node ids over mDNS.
        evict_oldest(failures, |failure| failure.at);
    }

    pub(crate) fn own_node(&self) -> Option<NodeId> {
        self.book().own.as_ref().map(|(node, _)| *node)
    }

    /// Returns whether a dial would reach this member itself instead of the peer.
    pub(crate) fn is_own(&self, to: Destination) -> bool {
        self.book().is_own(to)
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock()
    }
}

impl Book {
    fn get(&self, node: NodeId) -> Option<&PeerAddresses> {
        self.members.get(&node).map(|(_, known)| known)
    }

    fn is_own(&self, to: Destination) -> bool {
        self.own.as_ref().is_some_and(|(node, addresses)| *node != to.node && addresses.contains(&to.address))
    }

    fn learn(&mut self, member: &MemberState) -> &mut PeerAddresses {
        evict_oldest(&mut self.members, |(update, _)| *update);
        self.updates += 1;
        let is_local = self.own.as_ref().is_some_and(|(_, own)| {
            let is_neighbour = |own: &SocketAddr| own.ip() == member.address.ip() && *own != member.address;
            !member.address.ip().is_loopback() && own.iter().any(is_neighbour)
        });
        let new = || PeerAddresses::new(member.address);
        let (update, known) = self.members.entry(member.node).or_insert_with(|| (0, new()));
        *update = self.updates;
        if known.announced != member.address {
            // The member has moved, so earlier results are stale.
            *known = new();
        }
        // Members of one machine keep each other when it loses its address.
        let loopback = is_local.then_some((Ipv4Addr::LOCALHOST, member.address.port()).into());
        known.offered = loopback.into_iter().chain(member.all_addresses().skip(1)).collect();
        known
    }
}

/// Removes the entry with the earliest `updated` value if the map exceeds [`MEMBERS_MAX`].
fn evict_oldest<T, Time: Ord>(members: &mut BTreeMap<NodeId, T>, updated: impl Fn(&T) -> Time) {
    if members.len() > MEMBERS_MAX
        && let Some(oldest) = members.iter().min_by_key(|(_, value)| updated(value)).map(|(node, _)| *node)
    {
        members.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::Role;

    use super::*;

    const PRESS: NodeId = NodeId::from_bytes([1; 16]);
    const WELD: NodeId = NodeId::from_bytes([2; 16]);
    const CAMERA: &str = "192.168.10.1:7443";
    const LAN: &str = "10.0.0.2:7443";
    const VPN: &str = "10.8.0.2:7443";

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn member(node: NodeId, addresses: &[&str]) -> MemberState {
        let further = addresses[1..].iter().map(|text| at(text)).collect();
        MemberState { addresses: further, ..MemberState::new(node, Role::Node, at(addresses[0])) }
    }

    fn weld(address: &str) -> Destination {
        Destination { node: WELD, address: at(address) }
    }

    #[test]
    fn the_address_that_worked_is_dialled_first_until_the_announced_one_works_again() {
        let book = AddressBook::default();
        book.learn(&member(WELD, &[LAN, CAMERA, VPN]));
        assert_eq!(book.candidates(weld(LAN)), [LAN, CAMERA, VPN].map(at));

        book.record_success(weld(VPN));
        assert_eq!(book.candidates(weld(LAN)), [VPN, LAN, CAMERA].map(at));
        assert_eq!(book.detour(weld(LAN)), None, "the announced address may only have been slower");
        book.record_test(weld(LAN), false);
        assert_eq!(book.detour(weld(LAN)), Some(at(VPN)));

        book.record_test(weld(LAN), true);
        assert_eq!(book.candidates(weld(LAN)), [LAN, CAMERA, VPN].map(at));
        assert!(book.detour(weld(LAN)).is_none() && !book.is_reached_elsewhere(WELD));
    }

    #[test]
    fn an_earlier_release_that_announces_our_own_camera_address_is_dialled_where_its_packets_came_from() {
        let book = AddressBook::default();
        book.set_own(&member(PRESS, &["10.0.0.1:7443", CAMERA]));
        book.record_greeting(&member(WELD, &[CAMERA]), Some(at("10.0.0.2:50123")));

        let restarted = AddressBook::default();
        restarted.set_own(&member(PRESS, &["10.0.0.1:7443", CAMERA]));
        restarted.import(book.export());
        assert_eq!(restarted.candidates(weld(CAMERA)), [at(LAN)]);
        restarted.record_success(weld(LAN));
        assert_eq!(restarted.detour(weld(CAMERA)), Some(at(LAN)));
        assert_eq!(restarted.candidates(Destination { node: PRESS, address: at(CAMERA) }), [at(CAMERA)]);
    }

    #[test]
    fn a_member_of_this_machine_is_also_dialled_on_loopback_and_this_member_never() {
        let book = AddressBook::default();
        book.set_own(&member(PRESS, &[LAN]));
        assert_eq!(book.candidates(weld(LAN)), []);
        book.learn(&member(WELD, &["10.0.0.2:7500"]));

        let restarted = AddressBook::default();
        restarted.import(book.export());
        assert_eq!(restarted.candidates(weld("10.0.0.2:7500")), ["10.0.0.2:7500", "127.0.0.1:7500"].map(at));
    }

    #[test]
    fn a_member_that_moved_is_looked_for_at_its_new_address() {
        let book = AddressBook::default();
        book.learn(&member(WELD, &[LAN, VPN]));
        book.record_success(weld(VPN));
        assert_eq!(book.candidates(weld("10.0.0.9:7443")), ["10.0.0.9:7443", VPN, LAN].map(at));

        book.learn(&member(WELD, &["10.0.0.9:7443"]));
        assert_eq!(book.candidates(weld("10.0.0.9:7443")), [at("10.0.0.9:7443")]);
        assert!(book.export().is_empty(), "one address is remembered by discovery");
    }

    #[test]
    fn a_greeting_ends_a_failure_and_forged_hints_take_bounded_memory() {
        let book = AddressBook::default();
        let now = Instant::now();
        book.record_failure(WELD, vec![at(LAN)], now);
        assert_eq!(book.failure(WELD), Some(FailedDial { tried: vec![at(LAN)], at: now }));
        book.record_greeting(&member(WELD, &[LAN]), None);
        assert_eq!(book.failure(WELD), None);

        for n in 0..2 * MEMBERS_MAX as u128 {
            book.record_failure(NodeId::from_bytes(n.to_be_bytes()), vec![at(LAN)], now);
        }
        assert_eq!(book.book().failures.len(), MEMBERS_MAX);
    }
}
