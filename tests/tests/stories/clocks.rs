//! Machines whose clocks are wrong: boards without a battery, and jumps.

use std::time::Duration;

use lineside_tests::{Addends, Plan, SkewedClock, TestCluster, add_by_http, eventually};

const DAY: Duration = Duration::from_secs(24 * 3600);

#[tokio::test]
async fn a_board_that_starts_in_1970_takes_part_and_says_so_once() {
    let mut cluster = TestCluster::with_nodes(["press", "weld"]).await;
    let clock = SkewedClock::of_1970(&cluster.path("."));
    cluster.member_mut("weld").kill();
    cluster.restart_as("weld", |plan| clock.on(plan)).await;
    cluster.formed().await;
    cluster.member_mut("press").kill();

    let mut http = cluster.http("gateway");
    let weld = cluster.member("weld").node();
    eventually("the board answers", async || {
        let added =
            add_by_http(&mut http, Addends::new(2.0, 3.0), &[]).await.map_err(|error| error.to_string())?;
        let added = Addends::new(2.0, 3.0).read(&added)?;
        if added.is_correct && added.node == weld { Ok(()) } else { Err(format!("{added:?}")) }
    })
    .await;
    let log = cluster.member("weld").log();
    let warned = log.lines().filter(|line| line.contains("WARN") && line.contains("clock"));
    assert_eq!(warned.clone().count(), 1, "{log}");
}

#[tokio::test]
async fn a_board_that_starts_in_1970_joins_with_a_line() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office").on_terminal(1)).await;
    let clock = SkewedClock::of_1970(&cluster.path("."));
    let token = cluster.member("office").printed_token().await;
    cluster.start(clock.on(Plan::node("weld").joining(&token))).await;
    cluster.formed().await;
}

#[tokio::test]
async fn a_member_whose_clock_jumped_ahead_is_back_as_soon_as_it_is_set_right() {
    // Nobody here has the authority's key.
    let mut cluster = TestCluster::detecting(["press", "weld"]).await;
    let clock = SkewedClock::ahead(&cluster.path("."), 30 * DAY);
    cluster.member_mut("weld").kill();
    cluster.restart_as("weld", |plan| clock.on(plan)).await;
    cluster.member("weld").logs(&["WARN", "expired", "clock"]).await;
    cluster.sees("press", "weld", "takes no part", |row| row.state != "alive").await;

    clock.remove_skew();
    cluster.formed().await;
}

#[tokio::test]
async fn a_member_whose_clock_is_a_month_ahead_goes_by_the_time_of_the_authority() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office")).await;
    cluster.join_all("office", [Plan::node("weld")]).await;
    let clock = SkewedClock::ahead(&cluster.path("."), 30 * DAY);
    cluster.member_mut("weld").kill();
    cluster.restart_as("weld", |plan| clock.on(plan)).await;
    cluster.formed().await;
    cluster.member("weld").logs(&["WARN", "set the clock"]).await;
    let month = |ms: i64| ms.abs_diff(30 * 24 * 3_600_000) < 60_000;
    cluster.sees("office", "weld", "is a month ahead", |row| row.clock_ahead_ms.is_some_and(month)).await;
    let told = cluster.lineside("office", &["status"]).await;
    assert!(told.stdout.contains("clock of weld"), "{told:?}");
}

#[tokio::test]
async fn a_cluster_that_was_begun_by_a_clock_a_month_ahead_is_one_cluster() {
    let home = tempfile::tempdir().unwrap();
    let clock = SkewedClock::ahead(home.path(), 30 * DAY);
    let mut cluster = TestCluster::founded(&["add"], clock.on(Plan::up("office").on_terminal(1))).await;
    let early = cluster.member("office").printed_token().await;
    cluster.start(Plan::node("weld").joining(&early)).await;
    // A time server is heard.
    clock.remove_skew();
    cluster.join_all("office", [Plan::node("paint")]).await;

    // And all of it lasts: nobody keeps the time of then.
    cluster.restart_all_at_once().await;
    cluster.formed().await;
}

#[tokio::test]
async fn a_clock_that_differs_is_shown_and_named_once_until_it_is_set_right() {
    let mut cluster = TestCluster::with_nodes(["press", "weld"]).await;
    let clock = SkewedClock::ahead(&cluster.path("."), Duration::from_secs(1800));
    cluster.member_mut("weld").kill();
    cluster.restart_as("weld", |plan| clock.on(plan)).await;
    cluster.formed().await;

    let near = |ms: i64| (1_790_000..=1_810_000).contains(&ms);
    cluster.sees("press", "weld", "is half an hour ahead", |row| row.clock_ahead_ms.is_some_and(near)).await;
    cluster.member("press").logs(&["WARN", "clock", &cluster.member("weld").node().to_string()]).await;
    let told = cluster.lineside("press", &["status"]).await;
    assert!(told.stdout.contains("clock"), "{told:?}");

    clock.remove_skew();
    let right = |ms: i64| ms.abs() < 10_000;
    cluster.sees("press", "weld", "is right again", |row| row.clock_ahead_ms.is_some_and(right)).await;
}
