//! A daily budget that three gateways share, with a second cluster as their upstream.

use std::{fs, time::SystemTime};

use lineside_tests::{Addends, Floor, PATIENCE, Plan, add_by_http, eventually};

const LIMIT: usize = 60;
const GATEWAYS: [&str; 3] = ["press", "weld", "paint"];

/// Sends a request for the model that only the upstream has.
async fn send(floor: &Floor, gateway: &str) -> Result<(), String> {
    let response = add_by_http(&mut floor.http(gateway), Addends::new(2.0, 3.0), &[]).await.unwrap();
    if response.status == 200 { Ok(()) } else { Err(response.text()) }
}

async fn spend(floor: &Floor, gateway: &str, requests: usize) {
    for request in 1..=requests {
        let what = format!("{gateway} admits request {request} of {requests}");
        eventually(&what, PATIENCE, async || send(floor, gateway).await).await;
    }
}

async fn assert_spent(floor: &Floor) {
    for gateway in GATEWAYS {
        eventually(&format!("{gateway} finds the budget spent"), PATIENCE, async || {
            let rejection = send(floor, gateway).await.expect_err("the budget is not exceeded");
            if rejection.contains("00:00 UTC") { Ok(()) } else { Err(rejection) }
        })
        .await;
    }
}

/// A new day in the middle of the story would bring a new budget.
async fn avoid_midnight() {
    let margin = PATIENCE * 2;
    eventually("midnight has passed", margin * 2, async || {
        let left = 86_400 - SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() % 86_400;
        if left > margin.as_secs() { Ok(()) } else { Err(format!("{left} s to go")) }
    })
    .await;
}

#[tokio::test]
async fn three_gateways_use_exactly_one_budget_through_crashes_and_restarts() {
    let mut floor = Floor::founded(&["echo"], Plan::up("press")).await;
    let mut hq = floor.second_site(&["add"]);
    hq.start_all([Plan::up("hq")]).await;
    let file = floor.path("lineside.toml");
    let settings = format!(
        "[[upstreams]]\nname = 'hq'\nurls = 'http://{}'\nprotocol = 'lineside'\nrequests_per_day = {LIMIT}\n\
         [[routes]]\nmodel = 'add'\n[[routes.targets]]\nupstream = 'hq'\nwhen = ['missing']\n",
        hq.member("hq").http_address()
    );
    fs::write(&file, settings).unwrap();
    let routed = |plan: Plan| plan.flag("--config").flag(file.to_str().unwrap());
    avoid_midnight().await;
    floor.restart_as("press", routed).await;
    spend(&floor, "press", 5).await;

    // Gateways that join borrow from the founder, which is the default holder.
    floor.join_all("press", [routed(Plan::gateway("weld")), routed(Plan::gateway("paint"))]).await;
    spend(&floor, "weld", 15).await;
    floor.member_mut("weld").kill();
    floor.restart("weld").await;

    // What was borrowed ahead outlasts the holder.
    eventually("paint has borrowed", PATIENCE, async || {
        let ledgers =
            fs::read_to_string(floor.member("paint").data().join("state/budgets")).unwrap_or_default();
        if ledgers.contains("\"borrowed\":{\"") { Ok(()) } else { Err(ledgers) }
    })
    .await;
    floor.member("press").terminate();
    floor.member_mut("press").ended(PATIENCE).await;
    spend(&floor, "paint", 3).await;
    floor.restart("press").await;

    // A limit this small is written request by request, so the crash has lost nothing.
    spend(&floor, "paint", LIMIT - 23).await;
    assert_spent(&floor).await;
    floor.restart_all_at_once().await;
    assert_spent(&floor).await;
}
