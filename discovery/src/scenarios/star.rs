//! Clusters in which only the hubs reach every member.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::SEEDS;
use crate::{
    Standing,
    test_support::{TestCluster, node, state_of},
};

/// Starts `count` machines. Each reaches the first `hubs` in at least one direction, and the others at random.
fn star(seed: u64, hubs: u8, count: u8, relays: bool) -> TestCluster {
    let (mut cluster, mut rng) = (TestCluster::new(seed, 0.02), StdRng::seed_from_u64(seed));
    cluster.link_faults.relays = relays;
    let open_share = [0.0, 0.0, 0.1, 0.4][rng.random_range(0..4)];
    for (a, b) in (1..=count).flat_map(|a| (a + 1..=count).map(move |b| (a, b))) {
        let mut is_open = [(); 2].map(|()| rng.random_bool(open_share));
        is_open[usize::from(rng.random_bool(0.8))] |= a <= hubs;
        let blocked = [(a, b), (b, a)].into_iter().zip(is_open).filter(|(_, is_open)| !is_open);
        cluster.link_faults.blocked.extend(blocked.map(|(dial, _)| dial));
    }
    for n in 1..=count {
        let seeds = Vec::from_iter(1..=if n <= hubs { count } else { hubs });
        cluster.start_with(n, state_of(n, 1), &seeds);
    }
    cluster
}

fn false_downs(cluster: &TestCluster, dead: &[u8]) -> usize {
    let declared = cluster.running().flat_map(|machine| &machine.declared_down);
    declared.filter(|down| dead.iter().all(|n| node(*n) != **down)).count()
}

fn kill(cluster: &mut TestCluster, n: u8) {
    cluster.kill(n);
    cluster.until(30, "all see it down", |cluster| {
        cluster
            .running()
            .all(|machine| machine.view.member(node(n)).is_some_and(|it| it.standing == Standing::Down))
    });
}

/// `SEEDS=0..500` runs further clusters.
#[test]
fn around_a_hub_no_live_member_is_declared_down_and_a_dead_one_is() {
    let wanted = std::env::var("SEEDS").ok().and_then(|text| {
        let (first, end) = text.split_once("..")?;
        Some(first.parse().ok()?..end.parse().ok()?)
    });
    for seed in wanted.unwrap_or(SEEDS) {
        let (hubs, count) = (1 + u8::from(seed % 2 == 1), 5 + (seed % 11) as u8);
        let mut cluster = star(seed, hubs, count, true);
        cluster.until(30, "the star forms", |cluster| cluster.all_see(count));
        cluster.pass(Duration::from_secs(40));
        kill(&mut cluster, count);
        let mut dead = vec![count];
        if hubs == 2 {
            dead.push(1 + u8::from(seed % 4 == 1));
            kill(&mut cluster, dead[1]);
        }

        cluster.change(3, |own| own.name = "renamed".to_owned());
        cluster.pass(Duration::from_secs(20));
        assert_eq!(false_downs(&cluster, &dead), 0, "seed {seed}");
        assert!(cluster.all_see(count - hubs), "seed {seed}");
        for machine in cluster.running() {
            let state = machine.view.member(node(3)).and_then(|member| member.state.as_ref());
            assert_eq!(state.map(|state| state.name.as_str()), Some("renamed"), "seed {seed}");
        }
    }
}

#[test]
fn without_relays_a_star_never_agrees() {
    let mut cluster = star(0, 1, 10, false);
    cluster.pass(Duration::from_secs(60));
    assert!(!cluster.all_see(10));
}
