//! Whole members with their threads and their files, joined in memory.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_discovery::{
    BoxFuture, Carrier, Discovery, DiscoveryConfig, DiscoveryError, GreetError, MdnsState, Member, Pace,
    Standing,
};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{LoadReport, MemberState, NodeId};
use tokio::time::{Instant, timeout};

use crate::test_cluster::{CLUSTER, Start, TestCluster, address, content, node, state};

const BY_FIRST: Start<'_> = Start { cluster: None, seeds: &[1], mdns: false, copy_of: None };

#[tokio::test]
async fn a_cluster_forms_by_one_seed_and_remembers_itself() {
    let fixture = TestCluster::new();
    let members = [1, 2, 3].map(|n| fixture.start(n, BY_FIRST));
    for member in &members {
        member.sees_usable(3).await;
    }
    assert_eq!(members[1].discovery.counters().mdns, MdnsState::Off);

    // All go; the next time nobody is given a seed.
    for member in members {
        member.kill().await;
    }
    let list = fixture.state_dir(3).join("members");
    eventually("the seed is saved", async || content(&list).contains(&address(1).to_string())).await;
    let members = [1, 2, 3].map(|n| fixture.start(n, Start::default()));
    for member in &members {
        member.sees_usable(3).await;
    }
}

/// Blocks the next write of a member's list: opening a pipe for writing waits for a reader, and there is none.
fn hang_disk(fixture: &TestCluster, member: u8) {
    std::fs::create_dir_all(fixture.state_dir(member)).unwrap();
    let unfinished = fixture.state_dir(member).join(".members.tmp");
    assert!(std::process::Command::new("mkfifo").arg(&unfinished).status().unwrap().success());
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn members_meet_by_a_seed_and_leave_within_seconds() {
    let fixture = TestCluster::new();
    hang_disk(&fixture, 2);
    let begin = Instant::now();
    let [last, hanging, healthy] = [1, 2, 3].map(|n| fixture.start(n, BY_FIRST));
    for member in [&last, &hanging, &healthy] {
        member.sees_usable(3).await;
    }
    assert!(begin.elapsed() < Duration::from_secs(3), "{:?}", begin.elapsed());
    for (member, seconds) in [(healthy, 2), (hanging, 3), (last, 2)] {
        let begin = Instant::now();
        member.leave().await;
        assert!(begin.elapsed() < Duration::from_secs(seconds), "{:?}", begin.elapsed());
    }
}

#[tokio::test]
async fn a_member_whose_disk_hangs_is_heard_all_the_same_and_leaves() {
    let fixture = TestCluster::new();
    hang_disk(&fixture, 2);
    let [first, second] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    first.sees_usable(2).await;
    // Long enough to be declared down in.
    let watched = Instant::now() + Duration::from_secs(6);
    while Instant::now() < watched {
        let is_there = first.discovery.view().borrow().member(node(2)).is_some_and(|row| row.is_usable());
        assert!(is_there, "it is silent");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    second.leave().await;
    first.sees_standing(2, Standing::Left).await;
}

#[tokio::test]
async fn a_seed_that_starts_late_is_found() {
    let fixture = TestCluster::new();
    let early = fixture.start(2, BY_FIRST);
    early.counts("the seed was tried in vain", |counters| counters.dials_failed >= 2).await;
    let late = fixture.start(1, Start::default());
    early.sees_usable(2).await;
    late.sees_usable(2).await;
}

#[tokio::test]
async fn a_list_of_seeds_that_all_share_may_name_oneself() {
    let fixture = TestCluster::new();
    let everybody = Start { seeds: &[1, 2, 3], ..Start::default() };
    let members = [1, 2, 3].map(|n| fixture.start(n, everybody));
    for member in &members {
        member.sees_usable(3).await;
    }
}

#[tokio::test]
async fn who_says_goodbye_has_left_and_who_does_not_is_down() {
    let fixture = TestCluster::new();
    let [first, second, third] = [1, 2, 3].map(|n| fixture.start(n, BY_FIRST));
    for member in [&first, &second, &third] {
        member.sees_usable(3).await;
    }
    third.leave().await;
    first.sees_standing(3, Standing::Left).await;
    second.sees_standing(3, Standing::Left).await;

    second.kill().await;
    first.sees_standing(2, Standing::Down).await;
}

#[tokio::test]
async fn a_restarted_member_counts_one_more_and_keeps_its_row() {
    let fixture = TestCluster::new();
    let [first, second] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    first.sees_usable(2).await;
    let before = second.epoch;
    second.kill().await;
    let second = fixture.start(2, BY_FIRST);
    assert_eq!(second.epoch, before + 1);
    first
        .sees("the next epoch of machine 2", |view| {
            view.member(node(2)).is_some_and(|member| before < member.epoch && member.is_usable())
        })
        .await;
    assert_eq!(first.discovery.view().borrow().members.len(), 2);
}

#[tokio::test]
async fn a_member_whose_count_was_lost_goes_past_its_earlier_epochs() {
    let fixture = TestCluster::new();
    fixture.write(2, "epoch", "epoch 40\n");
    let first = fixture.start(1, Start::default());
    let second = fixture.start(2, BY_FIRST);
    assert_eq!(second.epoch, 41);
    first.sees_usable(2).await;
    second.kill().await;

    std::fs::remove_file(fixture.state_dir(2).join("epoch")).unwrap();
    let second = fixture.start(2, BY_FIRST);
    assert_eq!(second.epoch, 1);
    second
        .sees("an epoch past the forgotten one", |view| view.member(node(2)).is_some_and(|m| m.epoch > 41))
        .await;
    first
        .sees("that epoch", |view| view.member(node(2)).is_some_and(|m| m.epoch > 41 && m.is_usable()))
        .await;
    let epoch = second.discovery.epoch();
    assert!(41 < epoch);
    second.kill().await;
    assert!(epoch < fixture.start(2, BY_FIRST).epoch);
}

/// Far below what is promised: half a minute.
const DOUBLE_WITHIN: Duration = Duration::from_secs(20);

#[tokio::test]
async fn two_copies_of_a_disk_that_share_a_seed_are_named_by_all_three() {
    let fixture = TestCluster::new();
    let [first, original] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    original.sees_usable(2).await;
    let begin = Instant::now();
    // The count of its starts was copied too.
    fixture.write(9, "epoch", &content(&fixture.state_dir(2).join("epoch")));
    let copy = fixture.start(9, Start { copy_of: Some(2), ..BY_FIRST });
    original.sees_double(2, Some(9)).await;
    copy.sees_double(2, Some(2)).await;
    first
        .sees("a double of machine 2", |view| view.member(node(2)).is_some_and(|m| m.double.is_some()))
        .await;
    assert!(begin.elapsed() < DOUBLE_WITHIN, "{:?}", begin.elapsed());
    for member in [&original, &copy] {
        // A turn publishes its view before its counters.
        member.counts("the double was met", |counters| 0 < counters.gossip.doubles_met).await;
    }
    assert_eq!(first.discovery.counters().gossip.doubles_met, 0);
}

#[tokio::test]
async fn two_copies_of_a_disk_alone_are_named_by_a_seed() {
    let fixture = TestCluster::new();
    let original = fixture.start(2, Start { seeds: &[9], ..Start::default() });
    original.counts("the seed was tried in vain", |counters| counters.dials_failed >= 1).await;
    let begin = Instant::now();
    let copy = fixture.start(9, Start { seeds: &[2], copy_of: Some(2), ..Start::default() });
    original.sees_double(2, Some(9)).await;
    copy.sees_double(2, Some(2)).await;
    assert!(begin.elapsed() < DOUBLE_WITHIN, "{:?}", begin.elapsed());
    // It is not counted as anything that a dial may come to otherwise.
    let counters = copy.discovery.counters();
    assert_eq!((counters.dials_good, counters.dials_wrong_identity, counters.dials_no_member), (0, 0, 0));
}

#[tokio::test]
async fn a_damaged_list_of_members_stops_nobody() {
    let fixture = TestCluster::new();
    fixture.write(2, "members", "lineside members 1\nwho knows\n");
    let [first, second] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    first.sees_usable(2).await;
    second.sees_usable(2).await;
    second.kill().await;
    let list = fixture.state_dir(2).join("members");
    eventually("the list is replaced", async || content(&list).contains(&node(1).to_string())).await;
}

#[tokio::test]
async fn a_member_whose_count_of_starts_is_damaged_is_believed_at_once_in_its_next_epoch() {
    let fixture = TestCluster::new();
    let [first, second] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    first.sees_usable(2).await;
    second.kill().await;
    fixture.write(2, "epoch", "epoch seven\n");
    let second = fixture.start(2, BY_FIRST);
    let epoch = second.discovery.epoch();
    assert!(1_700_000_000 < epoch, "far above whatever it had before");
    second.sees_usable(2).await;
    let takes_part = |member: &Member| member.epoch == epoch && member.is_usable();
    first.sees("the next epoch", |view| view.member(node(2)).is_some_and(|member| takes_part(member))).await;
    assert_eq!(second.discovery.epoch(), epoch, "nobody had to tell it of a later epoch");
}

#[test]
fn a_state_directory_that_cannot_be_made_is_named() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("file"), "").unwrap();
    let config = DiscoveryConfig {
        cluster: CLUSTER,
        pace: Pace::LAN,
        seeds: vec![],
        mdns: None,
        state_dir: home.path().join("file").join("state"),
    };
    let error = Discovery::open(config).unwrap_err();
    assert!(error.to_string().contains("state"), "{error}");
}

/// A carrier with a defect.
struct BrokenCarrier {
    at_once: bool,
}

impl Carrier for BrokenCarrier {
    fn send(&self, _: NodeId, _: SocketAddr, _: Bytes) {}

    fn greet(
        &self,
        _: SocketAddr,
        _: Option<NodeId>,
    ) -> BoxFuture<'static, Result<Option<MemberState>, GreetError>> {
        assert!(!self.at_once, "the carrier breaks on the gossip thread itself");
        Box::pin(async { panic!("the carrier breaks in a task") })
    }

    fn fetch(&self, _: NodeId, _: SocketAddr) -> BoxFuture<'static, io::Result<MemberState>> {
        Box::pin(std::future::pending())
    }
}

#[test]
fn an_address_that_nobody_can_dial_is_refused() {
    let fixture = TestCluster::new();
    let unspecified = MemberState { address: "0.0.0.0:7443".parse().unwrap(), ..state(1, 1) };
    let opened = Discovery::open(fixture.config(1, Start::default())).unwrap();
    let error = opened.start(unspecified, Arc::new(BrokenCarrier { at_once: false })).unwrap_err();
    assert!(matches!(error, DiscoveryError::Address { .. }));
}

#[tokio::test]
async fn a_dial_that_panics_is_a_dial_that_failed() {
    let fixture = TestCluster::new();
    let opened = Discovery::open(fixture.config(1, Start { seeds: &[2], ..Start::default() })).unwrap();
    let discovery = opened.start(state(1, 1), Arc::new(BrokenCarrier { at_once: false })).unwrap();
    let member = fixture.holding(1, discovery);
    // It is tried again: the dial that panicked did not keep its place.
    member.counts("two dials failed", |counters| counters.dials_failed >= 2).await;
}

#[tokio::test]
async fn a_panic_of_the_thread_ends_the_view() {
    let fixture = TestCluster::new();
    let opened = Discovery::open(fixture.config(1, Start { seeds: &[2], ..Start::default() })).unwrap();
    let discovery = opened.start(state(1, 1), Arc::new(BrokenCarrier { at_once: true })).unwrap();
    let mut views = discovery.view();
    let ended = async { while views.changed().await.is_ok() {} };
    timeout(PATIENCE, ended).await.expect("nobody waits for a thread that is gone");
    discovery.leave().await;
}

#[tokio::test]
async fn who_lost_everybody_finds_them_again_by_memory() {
    let fixture = TestCluster::new();
    let [first, second] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    first.sees_usable(2).await;
    second.sees_usable(2).await;
    let plug_in = fixture.network.cut(address(2));
    first.sees_standing(2, Standing::Down).await;
    second.sees_standing(1, Standing::Down).await;
    plug_in();
    first.sees_usable(2).await;
    second.sees_usable(2).await;
}

#[tokio::test]
async fn load_and_draining_reach_the_others_and_the_newest_state_wins() {
    let fixture = TestCluster::new();
    let [first, second] = [1, 2].map(|n| fixture.start(n, BY_FIRST));
    first.sees_usable(2).await;
    for running in 1..=100 {
        let load = LoadReport { running, queued: 0, slots: 4, limit: 0, call_us: 0 };
        second.discovery.own(MemberState { revision: running.into(), load, ..state(2, 0) });
    }
    first.sees("the last load", |view| view.member(node(2)).is_some_and(|m| m.load.running == 100)).await;
    second.discovery.own(MemberState { revision: 101, draining: true, ..state(2, 0) });
    first.sees("machine 2 takes no more work", |view| view.member(node(2)).is_some_and(|m| m.draining)).await;
}

#[tokio::test]
async fn what_the_thread_has_no_time_for_is_dropped_and_counted() {
    let fixture = TestCluster::new();
    let member = fixture.start(1, Start::default());
    for _ in 0..200_000 {
        member.discovery.packet(node(9), Bytes::from_static(b"nonsense"));
    }
    member.discovery.packet(node(9), Bytes::from(vec![0; 5000]));
    let counted = member
        .counts("all packets are accounted for", |counters| {
            counters.gossip.malformed + counters.dropped == 200_001
        })
        .await;
    assert!(0 < counted.dropped);
    // Afterwards it is as well as before.
    let second = fixture.start(2, BY_FIRST);
    member.sees_usable(2).await;
    second.sees_usable(2).await;
}

#[tokio::test]
async fn who_is_no_member_or_somebody_else_is_counted() {
    let fixture = TestCluster::new();
    fixture.listen_without_being_a_member(8);
    fixture.listen_in_place_of(9, 7);
    fixture.write(1, "members", &format!("lineside members 1\n{} {}\n", node(9), address(9)));
    let member = fixture.start(1, Start { seeds: &[8], ..Start::default() });
    let counters = member
        .counts("both were dialled, and the other member once more", |counters| {
            (counters.dials_no_member, counters.dials_wrong_identity) == (1, 1) && counters.dials_good > 0
        })
        .await;
    assert!(counters.last_turn.is_some());
    assert!(!member.discovery.view().borrow().members.contains_key(&node(9)));
}

#[tokio::test]
async fn a_peers_down_member_is_listed_until_it_returns() {
    let fixture = TestCluster::new();
    let first = fixture.start(1, BY_FIRST);
    first.discovery.learn_down(vec![state(2, 7)]).await;
    first.sees_standing(2, Standing::Down).await;
    let _second = fixture.start(2, BY_FIRST);
    first.sees_standing(2, Standing::Alive).await;
}

#[tokio::test]
async fn leaving_alone_and_leaving_twice_end_the_thread() {
    let fixture = TestCluster::new();
    let member = fixture.start(1, Start::default());
    member.discovery.leave().await;
    member.discovery.leave().await;
    assert!(member.discovery.view().has_changed().is_err(), "the view goes on without its thread");
    // What is said to a member that left is lost, and nobody waits for it.
    member.discovery.own(state(1, 1));
    member.discovery.packet(node(2), Bytes::new());
    member.discovery.met(state(2, 1));
}

#[test]
fn a_pace_that_nobody_can_keep_is_refused_with_the_reason() {
    let fixture = TestCluster::new();
    let pace = Pace { timeout: Duration::from_millis(300), ..Pace::FAST };
    let error = Discovery::open(DiscoveryConfig { pace, ..fixture.config(1, Start::default()) }).unwrap_err();
    assert!(error.to_string().contains("more than half of the interval"), "{error}");
}
