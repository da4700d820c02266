//! How machines become members, how their certificates change under load, and how they are shown the gateway.

use std::{fs, net::UdpSocket, time::Duration};

use lineside_certs::Token;
use lineside_mesh::DialError;
use lineside_tests::{Http, Outsider, Plan, TestCluster, eventually, within};
use lineside_wire::{Empty, MemberRow, MembersResult, ModelState, Role, method, wall_clock};
use tokio::time::Instant;

/// Revocation reaches every member within this.
const REVOKED_WITHIN: Duration = Duration::from_secs(5);

/// A life of certificates in which a story can see several: they are renewed after some 8 to 10 s.
const SHORT_LIFE: &str = "20s";

fn founder() -> Plan {
    Plan::up("office")
}

#[tokio::test]
async fn the_printed_line_is_all_that_a_second_machine_needs() {
    let mut cluster = TestCluster::founded(&["add"], founder().on_terminal(1)).await;
    let token = cluster.member("office").printed_token().await;
    // No seed and no mDNS: what the line says is where the cluster is.
    cluster.start(Plan::node("weld").set("member.seeds", "").joining(&token)).await;
    cluster.formed().await;

    let again = cluster.fails(Plan::node("paint").set("member.seeds", "").joining(&token)).await;
    assert_ne!(again.code, Some(0), "a token was used twice");
    assert!(again.stderr.contains("lineside token create"), "{}", again.stderr);
    assert!(!cluster.path("paint").join("identity").exists(), "a refused machine has an identity");
    // The flag may stay, in a service's unit say: the machine is a member already.
    cluster.member_mut("weld").kill();
    cluster.restart("weld").await;
    cluster.formed().await;
}

#[tokio::test]
async fn tokens_outlive_the_holder_of_the_key_and_fit_one_role() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    let token = cluster.token("office", Role::Gateway, &[]).await;
    assert!(!cluster.member("office").log().contains("ls1."), "a log has a token");
    cluster.member_mut("office").kill();
    cluster.restart("office").await;

    let wrong = cluster.fails(Plan::node("weld").joining(&token)).await;
    assert!(wrong.stderr.contains("role"), "{}", wrong.stderr);
    cluster.start(Plan::gateway("gateway").joining(&token)).await;
    cluster.formed().await;
}

#[tokio::test]
async fn a_token_of_another_cluster_is_refused_by_the_joiner_itself() {
    let cluster = TestCluster::founded(&["add"], founder()).await;
    let other = lineside_certs::Authority::create(&cluster.path("other"), "other", wall_clock()).unwrap();
    let order = lineside_certs::TokenOrder {
        role: Role::Node,
        name: None,
        lifetime: lineside_certs::TOKEN_LIFETIME,
        policy: None,
    };
    let token = other.create_token(&order, wall_clock()).unwrap();
    let token = token.at(vec![cluster.member("office").address().to_string()]).to_string();

    let refused = cluster.fails(Plan::node("weld").joining(&token)).await;
    assert!(refused.stderr.contains("fingerprint"), "{}", refused.stderr);
    let audit = fs::read_to_string(cluster.member("office").data().join("ca/audit.jsonl")).unwrap();
    assert!(!audit.contains("token_refused"), "the joiner sent something: {audit}");
}

#[tokio::test]
async fn a_line_whose_first_address_is_dead_leads_to_the_second() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    let token: Token = cluster.token("office", Role::Node, &[]).await.parse().unwrap();
    // Somebody has the port, and says nothing.
    let dead = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addresses = [dead.local_addr().unwrap(), cluster.member("office").address()];
    let token = token.at(addresses.map(|address| address.to_string()).into());
    cluster.start(Plan::node("weld").set("member.seeds", "").joining(&token.to_string())).await;
    cluster.formed().await;
}

#[tokio::test]
async fn an_admin_of_a_day_may_change_models_and_a_program_may_not() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    cluster.formed().await;
    let [admin, program] = ["admin", "program"].map(|name| cluster.path(name).display().to_string());
    let made = cluster.lineside("office", &["certs", "admin", "--out", &admin]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    let issue = ["certs", "issue", "--role", "client", "--name", "camera", "--out", &program];
    let made = cluster.lineside("office", &issue).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);

    let unload =
        async |who: &str| cluster.lineside("office", &["models", "unload", "add", "--identity", who]).await;
    unload(&program).await.assert_failed(1, &["the role client may not call models.unload"]);
    let unloaded = unload(&admin).await;
    assert_eq!(unloaded.code, Some(0), "{unloaded:?}");
    let is_unloaded = |row: &MemberRow| {
        row.member
            .as_ref()
            .is_some_and(|state| state.models.iter().all(|model| model.state != ModelState::Ready))
    };
    cluster.sees("office", "office", "has unloaded its model", is_unloaded).await;
}

#[tokio::test]
async fn a_machine_that_no_network_reaches_joins_by_files() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    let data = cluster.path("weld");
    let [request, answer] =
        ["request.pem", "answer.pem"].map(|name| cluster.path(name).display().to_string());
    let asked = cluster.lineside_in(&data, &["certs", "request", "--name", "weld", "--out", &request]).await;
    assert_eq!(asked.code, Some(0), "{}", asked.stderr);
    let sign = ["certs", "sign", &request, "--role", "node", "--name", "weld", "--out", &answer];
    let signed = cluster.lineside("office", &sign).await;
    assert_eq!(signed.code, Some(0), "{}", signed.stderr);
    for file in [&request, &answer] {
        assert!(!fs::read_to_string(file).unwrap().contains("PRIVATE KEY"), "a key is on the stick");
    }
    let installed = cluster.lineside_in(&data, &["certs", "install", &answer]).await;
    assert_eq!(installed.code, Some(0), "{}", installed.stderr);

    cluster.start(Plan::node("weld").in_directory(data)).await;
    cluster.formed().await;
}

#[tokio::test]
async fn a_revoked_node_is_out_within_five_seconds_and_nothing_is_lost() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    cluster.join_all("office", [Plan::node("weld"), Plan::node("paint"), Plan::gateway("gateway")]).await;
    let load = cluster.load(4, 4).await;
    let weld = cluster.member("weld").node();
    load.answers_of(weld, 20).await;
    // What paint writes has to wait: as on a disk that hangs.
    let hangs = fs::File::open(cluster.member("paint").data().join("identity")).unwrap();
    hangs.lock().unwrap();

    let revoked = cluster.lineside("office", &["certs", "revoke", "weld"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    for name in ["office", "paint", "gateway"] {
        let what = format!("{name} has closed its connection with weld");
        let closed = eventually(&what, async || {
            let log = cluster.member(name).log();
            let closed = log.lines().any(|line| line.contains("revoked") && line.contains(&weld.to_string()));
            if closed { Ok(()) } else { Err("not yet".to_owned()) }
        });
        within(REVOKED_WITHIN, closed).await;
    }
    drop(hangs);
    // The gateway has a connection for each of its threads, and what was answered on the last one may still be on its way.
    let closed = Instant::now();
    eventually("a hundred answers come from others", async || {
        let before = load.tally().by(weld);
        load.answers(100).await;
        match load.tally().by(weld) - before {
            0 => Ok(()),
            more if closed.elapsed() < REVOKED_WITHIN => Err(format!("{more} came from the revoked node")),
            more => panic!("{more} still came from the revoked node"),
        }
    })
    .await;
    load.end().await.assert_nothing_lost();

    // Not by coming back either.
    cluster.member_mut("weld").kill();
    cluster.restart("weld").await;
    cluster.member("weld").logs(&["revoked"]).await;
    cluster.sees("paint", "weld", "was revoked", |row| row.state == "revoked").await;
    let told = cluster.lineside("office", &["status"]).await;
    assert_eq!(told.code, Some(0), "whoever was shut out is missed: {told:?}");
    let pinged = cluster.lineside("office", &["ping", "--count", "1"]).await;
    assert!(pinged.stdout.contains("paint") && !pinged.stdout.contains("weld"), "{pinged:?}");
}

#[tokio::test]
async fn what_is_revoked_while_the_holder_of_the_key_is_off_is_out_when_it_starts() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    cluster.join_all("office", [Plan::node("weld"), Plan::gateway("gateway")]).await;
    cluster.member_mut("office").kill();
    let revoked = cluster.lineside("office", &["certs", "revoke", "weld"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);

    cluster.restart("office").await;
    for name in ["office", "gateway"] {
        cluster.sees(name, "weld", "takes no part", |row| row.state != "alive").await;
    }
    let mut http = cluster.http("gateway");
    let number = "lineside_trust_list_number";
    eventually("the gateway goes by the newest list", async || match metric(&mut http, number).await? {
        2.0.. => Ok(()),
        old => Err(format!("list {old}")),
    })
    .await;
}

#[tokio::test]
async fn a_second_holder_of_the_key_does_all_that_the_first_did_and_the_first_learns_of_it() {
    let office = founder().set("certs.member_lifetime", SHORT_LIFE);
    let mut cluster = TestCluster::founded(&["add"], office).await;
    let spare = Plan::node("spare").set("certs.member_lifetime", SHORT_LIFE);
    cluster.join_all("office", [spare, Plan::node("weld"), Plan::gateway("gateway")]).await;
    cluster.member_mut("spare").kill();
    copy(&cluster.member("office").data().join("ca"), &cluster.member("spare").data().join("ca"));
    cluster.restart("spare").await;
    cluster.sees("gateway", "spare", "holds the key", holds_key).await;

    cluster.member_mut("office").kill();
    let first = expiry(&cluster, "gateway").await;
    renewed_after(&cluster, "gateway", first).await;
    let token = cluster.token("spare", Role::Node, &[]).await;
    cluster.start(Plan::node("lathe").joining(&token)).await;
    let revoked = cluster.lineside("spare", &["certs", "revoke", "weld"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    cluster.sees("gateway", "weld", "takes no part", |row| row.state != "alive").await;

    // What the first one signs next is not less than that.
    cluster.restart("office").await;
    let audit = cluster.member("office").data().join("ca/audit.jsonl");
    eventually("the first holder has taken in what the second did", async || {
        let audit = fs::read_to_string(&audit).unwrap();
        if audit.contains("trust_merged") { Ok(()) } else { Err(audit) }
    })
    .await;
    let last = expiry(&cluster, "gateway").await;
    renewed_after(&cluster, "gateway", last).await;
    cluster.sees("office", "weld", "takes no part", |row| row.state != "alive").await;
}

#[tokio::test]
async fn a_live_connection_of_a_revoked_program_is_closed_and_none_is_made_again() {
    let mut cluster = TestCluster::founded(&["add"], founder()).await;
    let identity = cluster.identity(Role::Client);
    let program = Outsider::new(std::sync::Arc::clone(&identity));
    let office = cluster.member("office").address();
    let _: Empty = program.call(office, method::PING, &Empty {}).await.unwrap();

    let revoked = cluster.lineside("office", &["certs", "revoke", &identity.holder().serial]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    let refused = eventually("the program is shut out", async || {
        match program.call::<_, Empty>(office, method::PING, &Empty {}).await {
            Ok(_) => Err("it is still served".to_owned()),
            Err(error) => Ok(error),
        }
    });
    within(REVOKED_WITHIN, refused).await;
    let refused = eventually("the refusal names its reason", async || match program.greet(office).await {
        Err(DialError::Backoff { .. }) => Err("it has to wait before it may dial again".to_owned()),
        Err(error) => Ok(error.to_string()),
        Ok(_) => panic!("a revoked program came in again"),
    })
    .await;
    assert!(refused.contains("revoked"), "{refused}");
}

#[tokio::test]
async fn certificates_renew_under_load_also_after_a_rest_of_the_authority() {
    let mut cluster =
        TestCluster::founded(&["add"], founder().set("certs.member_lifetime", SHORT_LIFE)).await;
    cluster.join_all("office", [Plan::node("weld"), Plan::node("paint"), Plan::gateway("gateway")]).await;
    let load = cluster.load(50, 50).await;
    let first = expiry(&cluster, "weld").await;
    let second = renewed_after(&cluster, "weld", first).await;
    renewed_after(&cluster, "weld", second).await;

    cluster.member_mut("office").kill();
    let mut http = cluster.http("gateway");
    eventually("two renewals have failed", async || {
        let failed = metric(&mut http, "lineside_certificate_renewals_total{result=\"failed\"}").await?;
        if failed >= 2.0 { Ok(()) } else { Err(format!("{failed} failed")) }
    })
    .await;
    load.answers(50).await;
    cluster.restart("office").await;
    let last = expiry(&cluster, "weld").await;
    renewed_after(&cluster, "weld", last).await;
    load.answers(50).await;
    load.end().await.assert_nothing_lost();
}

#[tokio::test]
async fn the_authority_is_rotated_under_load_and_a_machine_that_was_off_follows() {
    let mut cluster = TestCluster::founded(&["add"], founder().set("certs.member_lifetime", "120s")).await;
    cluster.join_all("office", [Plan::node("weld"), Plan::node("paint"), Plan::gateway("gateway")]).await;
    let load = cluster.load(4, 4).await;
    load.answers(20).await;
    cluster.member_mut("paint").kill();

    let started = cluster.lineside("office", &["certs", "rotate-ca", "start"]).await;
    assert_eq!(started.code, Some(0), "{}", started.stderr);
    for name in ["office", "weld", "gateway"] {
        cluster.sees("gateway", name, "is of the second generation", |row| generation(row) == 2).await;
    }
    let early = cluster.lineside("office", &["certs", "rotate-ca", "finish"]).await;
    early.assert_failed(1, &["paint", "--force"]);

    cluster.restart("paint").await;
    cluster.sees("gateway", "paint", "is of the second generation", |row| generation(row) == 2).await;
    load.answers_of(cluster.member("paint").node(), 20).await;
    load.end().await.assert_nothing_lost();

    // By force: those who watch and call for this test have certificates of the first generation, which nobody renews.
    let finished = cluster.lineside("office", &["certs", "rotate-ca", "finish", "--force"]).await;
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
    // The identities of this test are of the first generation, too: from here on the office itself is asked.
    let token = cluster.token("office", Role::Node, &[]).await;
    cluster.start(Plan::node("lathe").joining(&token)).await;
    eventually("all five are alive, of the second generation", async || {
        let told = cluster.lineside("office", &["members", "-o", "json"]).await;
        let list: MembersResult =
            serde_json::from_str(&told.stdout).map_err(|error| format!("{error}: {told:?}"))?;
        let good = |row: &&MemberRow| row.state == "alive" && generation(row) == 2;
        match list.members.iter().filter(good).count() {
            5 => Ok(()),
            _ => Err(format!("{:?}", list.members)),
        }
    })
    .await;
}

#[tokio::test]
async fn members_that_start_again_in_the_middle_of_a_rotation_come_out_of_it() {
    let mut cluster = TestCluster::founded(&["add"], founder().set("certs.member_lifetime", "60s")).await;
    cluster.join_all("office", [Plan::node("weld"), Plan::gateway("gateway")]).await;
    let started = cluster.lineside("office", &["certs", "rotate-ca", "start"]).await;
    assert_eq!(started.code, Some(0), "{}", started.stderr);
    // The list is on its way, some have it, nobody needs to have renewed.
    for name in ["weld", "office"] {
        cluster.member_mut(name).kill();
        cluster.restart(name).await;
    }
    for name in ["office", "weld", "gateway"] {
        cluster.sees("gateway", name, "is of the second generation", |row| generation(row) == 2).await;
    }
    // And again with a certificate of the second, while the first is still trusted.
    cluster.member_mut("weld").kill();
    cluster.restart("weld").await;
    cluster.formed().await;
}

fn holds_key(row: &MemberRow) -> bool {
    row.member.as_ref().is_some_and(|member| member.authority)
}

/// Copies a directory, as a person would.
fn copy(from: &std::path::Path, to: &std::path::Path) {
    // Each renewal renames a temporary file, and `cp` fails on one that it has listed and cannot find.
    let copied = || {
        drop(fs::remove_dir_all(to));
        std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success()
    };
    assert!((0..20).any(|_| copied()), "cannot copy {}", from.display());
}

fn generation(row: &MemberRow) -> u32 {
    row.member.as_ref().map_or(0, |member| member.certificate_generation)
}

/// When a member's certificate ends, as the office sees it.
async fn expiry(cluster: &TestCluster, name: &str) -> u64 {
    let row =
        cluster.sees("gateway", name, "says when its certificate ends", |row| row.member.is_some()).await;
    row.member.map_or(0, |member| member.certificate_expires)
}

/// Waits for a later certificate of a member.
async fn renewed_after(cluster: &TestCluster, name: &str, before: u64) -> u64 {
    let later =
        |row: &MemberRow| row.member.as_ref().is_some_and(|member| before < member.certificate_expires);
    cluster.sees("gateway", name, "has a new certificate", later).await;
    expiry(cluster, name).await
}

/// One value of a gateway's metrics.
async fn metric(http: &mut Http, name: &str) -> Result<f64, String> {
    let text = http.get("/metrics").await.map_err(|error| error.to_string())?.text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).ok_or(format!("no {name} in {text}"))?;
    line.trim().parse().map_err(|error| format!("{line}: {error}"))
}
