//! Scenario tests of whole clusters in virtual time.

mod duplicates;
mod health;
mod rejoin;
mod star;

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use foca::{Header, Member, Message, State};
use lineside_wire::{LoadReport, NodeId, TrustStamp};

use crate::{
    MEMBERS_MAX, Pace, Standing,
    codec::{Codec, Packet},
    gossip::Input,
    identity::{ClusterTag, Identity},
    summary::MemberSummary,
    test_support::{CLUSTER, Machine, TestCluster, model, node, state_of},
};

const SEEDS: std::ops::Range<u64> = 0..8;

fn identity(n: u8, epoch: u64) -> Identity {
    Identity::new(ClusterTag::of(CLUSTER), node(n), state_of(n, epoch).address, epoch)
}

fn packet(
    from: &Identity,
    to: &Identity,
    message: Message<Identity>,
    members: Vec<Member<Identity>>,
) -> Bytes {
    let header = Header { src: from.clone(), src_incarnation: 0, dst: to.clone(), message };
    let codec = Codec::new(ClusterTag::of(CLUSTER));
    Packet { header, members, tail: &[] }.write(codec).expect("a packet fits").into()
}

#[test]
fn a_cluster_forms_around_one_member() {
    for (count, seed) in SEEDS.flat_map(|seed| [(3, seed), (10, seed)]) {
        let mut cluster = TestCluster::with_machines(count, seed, 0.0);
        let took = cluster.until(3, "everybody sees everybody", |cluster| cluster.all_see(count));
        assert!(took < Duration::from_secs(3), "seed {seed}: {count} machines took {took:?}");
    }
}

#[test]
fn a_cluster_forms_while_packets_get_lost() {
    for (count, seed) in SEEDS.flat_map(|seed| [(3, seed), (10, seed)]) {
        TestCluster::with_machines(count, seed, 0.3)
            .until(60, "everybody sees everybody", |f| f.all_see(count));
    }
}

#[test]
fn a_killed_member_is_down_for_all_in_time() {
    // Four seconds are the suspicion's. Until somebody's turn comes to probe the dead one, a few more periods can
    // pass among ten: nine members choose by lot. Of these seeds the unluckiest needs 9.7 s.
    for (pace, loss, count, seconds) in [
        (Pace::LAN, 0.0, 3, 8),
        (Pace::LAN, 0.0, 10, 10),
        (Pace::LAN, 0.05, 10, 10),
        (Pace::FAST, 0.0, 10, 6),
    ] {
        for seed in SEEDS {
            let mut cluster = TestCluster::new(seed, loss);
            cluster.pace = pace;
            for n in 1..=count {
                cluster.start(n, 1);
                cluster.greet(n, 1);
            }
            cluster.until(30, "the cluster forms", |cluster| cluster.all_see(count));
            cluster.pass(Duration::from_millis(seed * 130));
            cluster.kill(2);
            let took = cluster.until(20, "all see the dead one down", |cluster| {
                cluster
                    .running()
                    .all(|m| m.view.member(node(2)).is_some_and(|m| m.standing == Standing::Down))
            });
            assert!(
                took < Duration::from_secs(seconds),
                "seed {seed}: {pace:?}, {count} machines took {took:?}"
            );
        }
    }
}

#[test]
fn nobody_is_declared_down_while_all_live() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(10, seed, 0.05);
        cluster.pass(Duration::from_secs(60));
        assert!(
            cluster.running().all(|machine| machine.renewals == 0),
            "seed {seed}: somebody had to rejoin"
        );
    }
}

#[test]
fn an_idle_member_sends_no_more_in_a_large_cluster_than_in_a_small_one() {
    let packets = |count: u8| {
        let mut cluster = TestCluster::with_machines(count, 1, 0.0);
        cluster.pass(Duration::from_secs(30));
        assert!(cluster.all_see(count), "{count} machines");
        let before = cluster.link_faults.sent;
        cluster.pass(Duration::from_secs(10));
        (cluster.link_faults.sent - before) / 10 / u64::from(count)
    };
    // Among 255 machines it is the same, and takes minutes to simulate.
    for count in [4, 40] {
        // Each is acknowledged once at most, and signs of life on 255 connections come every 45 seconds: 40 datagrams.
        let packets = packets(count);
        assert!((1..=17).contains(&packets), "{packets} packets per second among {count}");
    }
}

/// For `just bench members`, which cannot start so many processes on a small machine.
#[test]
#[ignore = "a measurement"]
fn large_clusters_in_virtual_time() {
    for count in [8, 32, 128] {
        let mut cluster = TestCluster::with_machines(count, 1, 0.0);
        let formed = cluster.until(120, "the cluster forms", |cluster| cluster.all_see(count));
        cluster.pass(Duration::from_secs(15));
        let before = cluster.link_faults.sent;
        cluster.pass(Duration::from_secs(5));
        let packets = (cluster.link_faults.sent - before) / 5 / u64::from(count);
        cluster.change(2, |own| own.draining = true);
        let spread = cluster.until(60, "all hear of the change", |cluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|m| m.draining))
        });
        cluster.kill(2);
        let noticed = cluster.until(60, "all see the dead one down", |cluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|m| m.standing == Standing::Down))
        });
        println!(
            "{count} members: formed {formed:.1?}, down {noticed:.1?}, news {spread:.1?}, {packets} packets/s"
        );
    }
}

#[test]
fn a_restarted_member_keeps_one_row() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(3, seed, 0.0);
        cluster.kill(2);
        cluster.pass(Duration::from_millis(200));
        cluster.start(2, 2);
        cluster.greet(2, 1);
        let took = cluster.until(3, "the new epoch is seen by all", |cluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|m| m.epoch == 2 && m.is_usable()))
        });
        assert!(took < Duration::from_secs(3));
        assert!(cluster.running().all(|machine| machine.view.members.len() == 3));
    }
}

#[test]
fn a_member_that_was_down_for_long_comes_back() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    cluster.kill(2);
    cluster.pass(Duration::from_secs(60));
    assert_eq!(cluster.standing(2, 1), Some(Standing::Down));
    cluster.start(2, 2);
    cluster.greet(2, 3);
    cluster.until(3, "it is back", |cluster| cluster.all_see(3));
}

#[test]
fn a_member_with_a_forgotten_epoch_gets_past_its_earlier_epochs() {
    for seed in SEEDS {
        let mut cluster = TestCluster::new(seed, 0.0);
        for n in 1..=3 {
            cluster.start(n, 5 * 1024);
            cluster.greet(n, 1);
        }
        cluster.until(10, "the cluster forms", |cluster| cluster.all_see(3));
        cluster.kill(2);
        cluster.pass(Duration::from_secs(20));
        cluster.start(2, 1);
        cluster.greet(2, 1);
        cluster.until(60, "it is back", |cluster| cluster.all_see(3));
        assert!(cluster.machine(2).own.epoch > 5 * 1024);
        assert!(cluster.machine(2).renewals < 20, "it took {} renewals", cluster.machine(2).renewals);
    }
}

#[test]
fn a_member_that_lost_its_state_and_its_address_gets_past_its_earlier_epochs() {
    // Of two identities of one epoch the larger address is believed: the smaller one needs a later epoch, however early
    // it comes back and whoever it meets first, also one that lost its state itself.
    let moved = "9.0.0.2:7443".parse().unwrap();
    for (seed, epoch, dead_for) in
        SEEDS.flat_map(|seed| [(seed, 1, 0), (seed, 1, 60), (seed, 7, 0), (seed, 5 * 1024, 20)])
    {
        let mut cluster = TestCluster::new(seed, 0.05);
        for n in 1..=4 {
            cluster.start(n, epoch);
            cluster.greet(n, 1);
        }
        cluster.until(10, "the cluster forms", |cluster| cluster.all_see(4));
        cluster.kill(2);
        cluster.pass(Duration::from_secs(dead_for));
        cluster.start_at(2, 1, moved);
        cluster.greet(2, 3);
        cluster.until(15, "it is back, at its new address", |cluster| {
            let there = |m: &Machine| m.view.member(node(2)).is_some_and(|row| row.address == moved);
            cluster.all_see(4) && cluster.running().all(there)
        });
        let renewals = cluster.machine(2).renewals;
        assert!(renewals <= 4, "seed {seed}, epoch {epoch}: it took {renewals} renewals");
        cluster.pass(Duration::from_secs(30));
        let others = cluster.running().filter(|machine| machine.own.node != node(2));
        assert!(
            others.map(|machine| machine.renewals).sum::<u32>() == 0,
            "seed {seed}, epoch {epoch}: others paid"
        );
        assert!(cluster.all_see(4), "seed {seed}, epoch {epoch}: it did not stay");
        assert!(
            cluster.running().all(|m| m.duplicates.is_empty()),
            "seed {seed}, epoch {epoch}: taken for a double"
        );
    }
}

#[test]
fn a_parted_cluster_heals() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(6, seed, 0.0);
        cluster.cut_off([4, 5, 6]);
        cluster.until(20, "both halves count the other out", |cluster| cluster.all_see(3));
        cluster.pass(Duration::from_secs(40));
        cluster.cut_off([]);
        cluster.until(15, "the halves are one again", |cluster| cluster.all_see(6));
    }
}

#[test]
fn a_member_that_lost_everybody_is_taken_back_by_one_greeting() {
    let mut cluster = TestCluster::formed(3, 3, 0.0);
    cluster.cut_off([3]);
    cluster.until(20, "the lonely one is alone", |cluster| cluster.machines[&3].gossip.is_alone());
    cluster.cut_off([]);
    cluster.greet(3, 1);
    cluster.until(5, "it is back", |cluster| cluster.all_see(3));
}

#[test]
fn a_packet_in_another_members_name_changes_nothing() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    let down = Member::new(identity(2, 1), 9, State::Down);
    let forged = packet(&identity(3, 1), &identity(1, 1), Message::Gossip, vec![down]);
    let before = cluster.machine(1).gossip.counters().src_mismatch;
    // The connection is the one with machine 2; the packet says that it comes from machine 3.
    cluster.handle(1, Input::Packet { from: node(2), bytes: forged });
    assert_eq!(cluster.machine(1).gossip.counters().src_mismatch, before + 1);
    assert_eq!(cluster.standing(2, 1), Some(Standing::Alive));
}

#[test]
fn a_packet_in_our_own_name_changes_nothing() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    let forged = packet(&identity(1, 7), &identity(1, 1), Message::Gossip, vec![]);
    cluster.handle(1, Input::Packet { from: node(1), bytes: forged });
    assert_eq!(cluster.machine(1).gossip.counters().src_mismatch, 1);
}

#[test]
fn a_packet_of_another_cluster_changes_nothing() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    let tag = ClusterTag(7);
    let foreign = |n| Identity::new(tag, node(n), state_of(n, 1).address, 1);
    let header = Header { src: foreign(9), src_incarnation: 0, dst: foreign(1), message: Message::Announce };
    let bytes = Packet { header, members: vec![], tail: &[] }.write(Codec::new(tag)).unwrap();
    cluster.handle(1, Input::Packet { from: node(9), bytes: bytes.into() });
    assert_eq!(cluster.machine(1).gossip.counters().foreign_cluster, 1);
    assert_eq!(cluster.standing(9, 1), None);
}

#[test]
fn invented_members_cannot_make_the_list_longer_than_its_limit() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    let tag = ClusterTag::of(CLUSTER);
    for batch in 0..100_u16 {
        let invent = |n: u16| {
            let id = u128::from(batch * 10 + n + 1000).to_be_bytes();
            let address = "10.1.0.1:7443".parse().unwrap();
            Member::alive(Identity::new(tag, NodeId::from_bytes(id), address, 1))
        };
        let bytes = packet(&identity(3, 1), &identity(1, 1), Message::Gossip, (0..10).map(invent).collect());
        cluster.handle(1, Input::Packet { from: node(3), bytes });
    }
    cluster.pass(Duration::from_secs(1));
    let machine = cluster.machine(1);
    assert!(machine.gossip.counters().over_limit > 0);
    assert_eq!(machine.view.members.len(), MEMBERS_MAX);
    // None of them gets any work, because none can prove who it is.
    assert_eq!(machine.view.members.values().filter(|member| member.is_usable()).count(), 3);
}

#[test]
fn load_reaches_everybody_and_late_joiners_too() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(5, seed, 0.0);
        let busy = LoadReport { running: 4, queued: 7, slots: 4, limit: 0, call_us: 0 };
        cluster.change(2, |own| own.load = busy);
        let knows = |cluster: &TestCluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|member| member.load == busy))
        };
        cluster.until(3, "all know the load", knows);

        cluster.start(6, 1);
        cluster.greet(6, 3);
        cluster.until(4, "the late one knows it too", |cluster| cluster.all_see(6) && knows(cluster));
    }
}

#[test]
fn new_models_are_asked_for_and_draining_is_seen() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(4, seed, 0.05);
        cluster.change(2, |own| own.models = vec![model("add")]);
        cluster.until(5, "all know the model", |cluster| {
            cluster.running().all(|m| {
                let state = m.view.member(node(2)).and_then(|member| member.state.as_ref());
                state.is_some_and(|state| state.models.len() == 1)
            })
        });
        cluster.change(2, |own| own.draining = true);
        cluster.until(3, "nobody sends work there", |cluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|member| !member.is_usable()))
        });
    }
}

#[test]
fn a_new_trust_list_is_heard_of_within_a_second_and_by_late_joiners_too() {
    for (seed, loss) in SEEDS.flat_map(|seed| [(seed, 0.0), (seed, 0.05)]) {
        let mut cluster = TestCluster::formed(10, seed, loss);
        cluster.pass(Duration::from_secs(5));
        let stamp = TrustStamp { number: 2, hash: 7 };
        cluster.change(2, |own| own.trust = stamp);
        let knows = |cluster: &TestCluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|member| member.trust == stamp))
        };
        let took = cluster.until(5, "all know of the list", knows);
        assert!(took <= Duration::from_secs(1), "seed {seed}, loss {loss}: it took {took:?}");

        cluster.start(11, 1);
        cluster.greet(11, 3);
        cluster.until(10, "the late one knows it too", |cluster| cluster.all_see(11) && knows(cluster));
    }
}

#[test]
fn a_renewed_certificate_is_asked_for() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(4, seed, 0.05);
        cluster.change(2, |own| (own.certificate_expires, own.certificate_generation) = (99, 2));
        cluster.until(5, "all know the certificate", |cluster| {
            cluster.running().all(|m| {
                let state = m.view.member(node(2)).and_then(|member| member.state.as_ref());
                state.is_some_and(|s| (s.certificate_expires, s.certificate_generation) == (99, 2))
            })
        });
    }
}

#[test]
fn a_forged_summary_lives_until_its_owners_next_word() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    let forged = |sequence| MemberSummary {
        node: node(2),
        epoch: 1,
        sequence,
        revision: u64::MAX,
        draining: true,
        cordoned: true,
        leaving: false,
        gateway: false,
        load: LoadReport::default(),
        digest: 1,
        shared: 0,
        extensions: 0,
        trust: TrustStamp { number: 9, hash: 9 },
    };
    let codec = Codec::new(ClusterTag::of(CLUSTER));
    let packet = |sequence| {
        let bytes = forged(sequence).encode();
        let mut tail = u16::try_from(bytes.len()).unwrap().to_be_bytes().to_vec();
        tail.extend(bytes);
        let src = identity(3, 1);
        let dst = identity(1, 1);
        let header = Header { src, src_incarnation: 0, dst, message: Message::Broadcast };
        let bytes = Packet { header, members: vec![], tail: &tail }.write(codec).unwrap();
        Input::Packet { from: node(3), bytes: bytes.into() }
    };
    cluster.handle(1, packet(1 << 31));
    assert!(!cluster.machine(1).view.member(node(2)).unwrap().is_usable());
    cluster.until(5, "all believe the owner again", |cluster| cluster.all_see(3));
    cluster.pass(Duration::from_secs(5));
    assert!(cluster.all_see(3));
    // A number that leaves the owner none above it is not even believed until then.
    cluster.handle(1, packet(u64::MAX));
    assert!(cluster.all_see(3));
}

#[test]
fn a_member_that_says_goodbye_has_left() {
    for (count, seed) in SEEDS.flat_map(|seed| [(3, seed), (10, seed)]) {
        let mut cluster = TestCluster::formed(count, seed, 0.0);
        cluster.handle(2, Input::Leave);
        let took = cluster.until(2, "the goodbye is said", |cluster| cluster.machines[&2].left);
        assert!(took < Duration::from_secs(1));
        cluster.kill(2);
        cluster.until(3, "all know that it left", |cluster| {
            cluster.running().all(|m| m.view.member(node(2)).is_some_and(|m| m.standing == Standing::Left))
        });
        cluster.start(2, 2);
        cluster.greet(2, 1);
        cluster.until(5, "it is back", |cluster| cluster.all_see(count));
    }
}

#[test]
fn a_member_that_leaves_while_it_waits_for_an_answer_leaves_in_time() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    // Machine 9 greets and is never heard of again: announcements to it are due all the while.
    cluster.handle(2, Input::Greeting(Box::new(state_of(9, 1))));
    cluster.handle(2, Input::Leave);
    cluster.until(2, "the goodbye is said", |cluster| {
        let now = cluster.now;
        let machine = &cluster.machines[&2];
        assert!(
            machine.left || machine.gossip.next_wake(now).is_none_or(|wake| now < wake),
            "it turns without rest"
        );
        machine.left
    });
}

#[test]
fn a_change_after_the_goodbye_does_not_take_it_back() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    cluster.handle(2, Input::Leave);
    cluster.change(2, |own| own.load.running = 3);
    cluster.pass(Duration::from_millis(50));
    assert!(cluster.machine(1).view.member(node(2)).is_some_and(|member| member.draining));
    cluster.until(2, "the goodbye is said", |cluster| cluster.machines[&2].left);
    assert_eq!(cluster.standing(2, 2), Some(Standing::Left));
}

#[test]
fn a_peer_that_gives_an_address_nobody_can_dial_is_not_taken_in() {
    let mut cluster = TestCluster::formed(2, 1, 0.0);
    let mut state = state_of(9, 1);
    state.address = "0.0.0.0:7443".parse().unwrap();
    cluster.handle(1, Input::Greeting(Box::new(state)));
    assert_eq!(cluster.machine(1).gossip.counters().malformed, 1);
}

#[test]
fn a_member_that_moved_is_the_same_member() {
    let mut cluster = TestCluster::formed(3, 5, 0.0);
    let moved = "10.0.0.77:7443".parse().unwrap();
    cluster.change(2, |own| own.address = moved);
    cluster.until(5, "all know the new address", |cluster| {
        cluster.running().all(|m| m.view.member(node(2)).is_some_and(|m| m.address == moved && m.is_usable()))
    });
    assert!(cluster.running().all(|machine| machine.view.members.len() == 3));
}

#[test]
fn two_processes_with_one_node_id_do_not_fight_at_the_speed_of_the_network() {
    // Somebody keeps declaring machine 2 dead, as its double would, or suspects it in a way that nothing refutes.
    for (incarnation, state) in [(0, State::Down), (u16::MAX, State::Suspect)] {
        let mut cluster = TestCluster::formed(3, 1, 0.0);
        let begin = cluster.elapsed();
        while cluster.elapsed() < begin + Duration::from_secs(10) {
            let epoch = cluster.machine(2).own.epoch;
            let doubted = Member::new(identity(2, epoch), incarnation, state);
            let bytes = packet(&identity(3, 1), &identity(2, epoch), Message::Gossip, vec![doubted]);
            cluster.handle(2, Input::Packet { from: node(3), bytes });
            cluster.pass(Duration::from_millis(50));
        }
        let machine = cluster.machine(2);
        assert!(machine.has_epoch_conflict, "{state:?}");
        assert!(machine.renewals <= 2 * 8, "{state:?}: {} renewals", machine.renewals);
    }
}

#[test]
fn no_packet_uses_up_the_epochs_of_a_member() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    for last in [u64::MAX, u64::MAX - 1, 1 << 40] {
        let bytes = packet(&identity(3, 1), &identity(2, last), Message::Gossip, vec![]);
        cluster.handle(2, Input::Packet { from: node(3), bytes });
    }
    cluster.pass(Duration::from_secs(5));
    assert_eq!((cluster.machine(2).own.epoch, cluster.machine(2).gossip.counters().malformed), (1, 3));
    assert!(cluster.all_see(3));
}

#[test]
fn two_processes_with_one_node_id_are_told_of_by_whoever_hears_both() {
    let mut cluster = TestCluster::formed(3, 1, 0.0);
    let double = Identity { address: "9.0.0.99:7443".parse().unwrap(), ..identity(2, 1) };
    let bytes = packet(&double, &identity(1, 1), Message::Gossip, vec![]);
    for _ in 0..60 {
        cluster.handle(1, Input::Packet { from: node(2), bytes: bytes.clone() });
        cluster.pass(Duration::from_millis(100));
    }
    assert_eq!(cluster.machine(1).duplicate_of(2), Some(double.address));
    assert!(cluster.machine(3).duplicates.is_empty(), "it has heard one of them only");
}
