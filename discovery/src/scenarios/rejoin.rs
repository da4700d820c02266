//! Members rejoin after restarts and lost state.

use std::time::Duration;

use super::SEEDS;
use crate::{
    Standing,
    test_support::{TestCluster, node},
};

#[test]
fn all_that_start_again_at_once_find_together_by_memory_alone() {
    for (seed, loss) in SEEDS.flat_map(|seed| [(seed, 0.0), (seed, 0.1)]) {
        let mut cluster = TestCluster::formed(6, seed, loss);
        // Views are shown a little later than they are true.
        cluster.pass(Duration::from_secs(2));
        (1..=6).for_each(|n| cluster.kill(n));
        cluster.pass(Duration::from_secs(3));
        (1..=6).for_each(|n| cluster.start_by_memory(n));
        let took = cluster.until(20, "everybody sees everybody", |cluster| cluster.all_see(6));
        assert!(took < Duration::from_secs(15), "seed {seed}, loss {loss}: {took:?}");
        for machine in cluster.running() {
            assert_eq!(machine.view.members.len(), 6, "seed {seed}: a row was doubled");
        }
    }
}

#[test]
fn all_that_start_again_one_after_the_other_find_together_by_memory_alone() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(5, seed, 0.0);
        cluster.pass(Duration::from_secs(2));
        (1..=5).for_each(|n| cluster.kill(n));
        for n in 1..=5 {
            cluster.pass(Duration::from_secs(7));
            cluster.start_by_memory(n);
        }
        cluster.until(20, "everybody sees everybody", |cluster| cluster.all_see(5));
    }
}

#[test]
fn two_that_start_again_while_the_others_live_are_back_in_a_moment() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(5, seed, 0.05);
        cluster.pass(Duration::from_secs(2));
        [2, 3].into_iter().for_each(|n| cluster.kill(n));
        cluster.pass(Duration::from_millis(200));
        [2, 3].into_iter().for_each(|n| cluster.start_by_memory(n));
        let took = cluster.until(20, "everybody sees everybody", |cluster| {
            let new = |n| {
                move |m: &crate::test_support::Machine| m.view.member(node(n)).is_some_and(|m| m.epoch == 2)
            };
            cluster.all_see(5) && [2, 3].into_iter().all(|n| cluster.running().all(new(n)))
        });
        assert!(took < Duration::from_secs(6), "seed {seed}: {took:?}");
    }
}

/// Whoever is on the far side is called every ten seconds although it counts as down: nobody dials anew here.
#[test]
fn halves_that_took_each_other_for_dead_find_together_within_a_round_of_calls_to_the_dead() {
    for seed in SEEDS {
        let mut cluster = TestCluster::formed(6, seed, 0.0);
        cluster.cut_off([4, 5, 6]);
        cluster.until(60, "each half sees the other dead", |cluster| {
            let dead = |of: u8, by: u8| cluster.standing(of, by) == Some(Standing::Down);
            (1..=3).all(|a| (4..=6).all(|b| dead(a, b) && dead(b, a)))
        });
        cluster.pass(Duration::from_secs(60));
        cluster.cut_off([]);
        let took = cluster.until(30, "everybody sees everybody", |cluster| cluster.all_see(6));
        assert!(took < Duration::from_secs(15), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_machine_that_does_not_come_back_after_a_power_cut_is_down_until_it_speaks_and_for_a_day_at_most() {
    // Each even seed simulates a whole day, so all seeds run only in a long run, such as `just simulate`.
    let count = if std::env::var_os("LINESIDE_SIM_SEEDS").is_some() { usize::MAX } else { 2 };
    for seed in SEEDS.take(count) {
        let mut cluster = TestCluster::formed(4, seed, 0.0);
        cluster.pass(Duration::from_secs(2));
        cluster.leave(4);
        cluster.pass(Duration::from_secs(5));
        (1..=4).for_each(|n| cluster.kill(n));
        cluster.pass(Duration::from_secs(3600));
        [1, 2].into_iter().for_each(|n| cluster.start_by_memory(n));
        let is_down = |cluster: &TestCluster| {
            [1, 2].into_iter().all(|by| cluster.standing(3, by) == Some(Standing::Down))
        };
        cluster.until(15, "the lost one is missed", is_down);
        assert_eq!(cluster.standing(4, 1), None, "it left in good order");
        let row = cluster.machine(1).view.member(node(3)).cloned().expect("it is listed");
        assert_eq!(row.state.as_ref().map(|state| state.name.as_str()), Some("machine-3"));
        assert_eq!((row.epoch, cluster.machine(2).renewals), (0, 0), "nobody was told that anybody is dead");

        if seed % 2 == 0 {
            cluster.pass(Duration::from_secs(23 * 3600));
            assert!(is_down(&cluster));
            cluster.pass(Duration::from_secs(3600));
            assert_eq!(cluster.standing(3, 1), None, "after a day it is forgotten");
        } else {
            cluster.start_by_memory(3);
            cluster.until(20, "all three see each other", |cluster| cluster.all_see(3));
            assert_eq!(cluster.machine(3).renewals, 0);
        }
    }
}

#[test]
fn halves_that_have_forgotten_each_other_find_together() {
    let mut cluster = TestCluster::formed(4, 1, 0.0);
    cluster.cut_off([3, 4]);
    cluster.pass(Duration::from_secs(900));
    // A day passes faster while nobody gossips.
    for _ in 0..25 {
        (1..=4).for_each(|n| cluster.pause(n));
        cluster.pass(Duration::from_secs(3600));
        (1..=4).for_each(|n| cluster.resume(n));
        cluster.pass(Duration::from_secs(5));
    }
    assert!(cluster.running().all(|machine| machine.view.members.len() == 2), "gossip has forgotten them");
    cluster.cut_off([]);
    cluster.until(90, "everybody sees everybody", |cluster| cluster.all_see(4));
}
