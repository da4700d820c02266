//! Becoming a client, staying one, and trusting the right members.

use std::{fs, future::IntoFuture as _, path::Path, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use lineside_certs::{Identity, Lifetimes};
use lineside_client::{Client, ClientIdentity, ConnectError, EnrolFailure, JoinFailure, TokenFate};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{NodeId, Role, TrustStamp, wall_clock};
use tokio::time::{Instant, timeout};

use super::test_cluster::TestCluster;

/// So short that half of it can be waited for.
const SHORT: Duration = Duration::from_secs(8);

fn short_lived_clients() -> Lifetimes {
    Lifetimes { client: SHORT, ..Lifetimes::default() }
}

async fn adds(client: &Client) -> NodeId {
    let call = client.infer("add").input("a", &[1], &[1.0_f32]).input("b", &[1], &[2.0_f32]);
    let answer = call.deadline(PATIENCE).send().await.unwrap();
    assert_eq!(answer.output("sum").unwrap().to_vec::<f32>().unwrap(), [3.0]);
    answer.node
}

/// Waits until the client goes by another identity or trust list that is as wanted.
async fn becomes(client: &Client, wanted: impl Fn(&Identity) -> bool) -> Arc<Identity> {
    eventually("the identity changes", async || {
        let identity = client.credentials().identity();
        wanted(&identity).then_some(identity)
    })
    .await
}

#[tokio::test]
async fn a_program_with_one_token_becomes_a_client() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let token = cluster.token(Role::Client, &[&press]).to_string();
    let client = Client::join(token).name("camera-4").await.unwrap();
    let identity = client.credentials().identity();
    assert_eq!((identity.role(), identity.name()), (Role::Client, "camera-4"));
    assert_eq!(adds(&client).await, press.identity.node());
}

#[tokio::test]
async fn a_program_that_keeps_its_identity_starts_again_with_the_same_line_and_the_same_token() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let token = cluster.token(Role::Client, &[&press]).to_string();
    let directory = cluster.home.path().join("camera/identity");
    let first = Client::join(&token).name("camera-4").keep_in(&directory).await.unwrap();
    let node = first.node();
    first.close().await;
    let again = Client::join(&token).name("camera-4").keep_in(&directory).await.unwrap();
    assert_eq!(again.node(), node);
    adds(&again).await;
}

#[tokio::test]
async fn a_program_starts_again_while_the_member_in_its_token_is_off() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let token = cluster.token(Role::Client, &[&press]);
    let directory = cluster.home.path().join("camera");
    let join = async || Client::join(&token).keep_in(&directory).await.unwrap();
    let cache = directory.join("members.json");
    join().await.close().await;
    assert!(cache.exists());

    // A damaged cache is rewritten, and follows the members that join later.
    fs::write(&cache, "[\"127.").unwrap();
    let running = join().await;
    let weld = cluster.node("weld");
    let address = weld.mesh.local_addr().to_string();
    eventually("weld is cached", async || {
        fs::read_to_string(&cache).unwrap().contains(&address).then_some(())
    })
    .await;
    running.close().await;

    press.mesh.shutdown().await;
    join().await.ping(weld.identity.node()).await.unwrap();
}

#[tokio::test]
async fn a_token_that_was_used_is_refused_and_the_text_says_what_to_do() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let token = cluster.token(Role::Client, &[&press]).to_string();
    Client::join(&token).await.unwrap().close().await;
    let failure = Client::join(&token).await.unwrap_err();
    let text = failure.to_string();
    assert!(
        matches!(&failure, JoinFailure::Enrol(EnrolFailure::Refused { fate: TokenFate::Spent, .. })),
        "{failure:?}"
    );
    assert!(text.contains(&press.address.to_string()) && text.contains("lineside token create"), "{text}");

    let for_a_node = cluster.token(Role::Node, &[&press]);
    let failure = Client::join(for_a_node).await.unwrap_err();
    assert!(matches!(failure, JoinFailure::Enrol(EnrolFailure::Refused { .. })), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn addresses_that_lead_nowhere_cost_the_token_nothing() {
    let cluster = TestCluster::on_paused_clock();
    let press = cluster.holder("press");
    let weld = cluster.node("weld");
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = silent.local_addr().unwrap().to_string();
    let weld = weld.address.to_string();
    let token = cluster.token(Role::Client, &[&press]);
    let nobody = token.clone().at(vec!["no.such.host.invalid:7443".to_owned(), weld.clone()]);
    let failure = Client::join(nobody).await.unwrap_err();
    let JoinFailure::Enrol(enrol) = &failure else { panic!("{failure}") };
    assert!(matches!(enrol, EnrolFailure::NoAnswer { tries, .. } if tries.len() == 2), "{failure}");
    assert_eq!(enrol.fate(), TokenFate::Usable);
    let text = failure.to_string();
    assert!(text.contains("no.such.host.invalid:7443") && text.contains(&weld), "{text}");

    let found = token.at(vec![dead, weld, press.address.to_string()]);
    let client = Client::join(found).await.unwrap();
    adds(&client).await;
}

#[tokio::test(start_paused = true)]
async fn who_is_told_when_to_come_again_waits_for_its_turn() {
    // Longer than anybody is waited for who does not answer.
    const TURN: Duration = Duration::from_secs(31);
    let cluster = TestCluster::on_paused_clock();
    let press = cluster.holder_after("press", Some(TURN));
    let begun = Instant::now();
    let client = Client::join(cluster.token(Role::Client, &[&press])).await.unwrap();
    assert!(TURN <= begun.elapsed());
    adds(&client).await;
}

#[tokio::test]
async fn a_text_that_is_no_token_and_a_directory_that_cannot_be_written_are_told_before_anybody_is_asked() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    assert!(matches!(Client::join("hello").await, Err(JoinFailure::Token(_))));
    let file = cluster.home.path().join("file");
    fs::write(&file, "x").unwrap();
    let token = cluster.token(Role::Client, &[&press]);
    let failure = Client::join(&token).keep_in(file.join("identity")).await.unwrap_err();
    assert!(failure.to_string().contains("token was not used"), "{failure}");
    Client::join(&token).await.expect("the token is as good as before");
}

#[tokio::test]
async fn a_directory_of_another_cluster_is_named_and_not_replaced() {
    let cluster = TestCluster::new();
    let neighbour = TestCluster::new();
    let press = cluster.holder("press");
    let other = neighbour.holder("other");
    let directory = cluster.home.path().join("camera");
    let token = cluster.token(Role::Client, &[&press]);
    let node = Client::join(token).keep_in(&directory).await.unwrap().node();

    let token = neighbour.token(Role::Client, &[&other]);
    let failure = Client::join(&token).keep_in(&directory).await.unwrap_err();
    assert!(matches!(failure, JoinFailure::Known { .. }), "{failure:?}");
    let text = failure.to_string();
    assert!(text.contains(&*directory.to_string_lossy()) && text.contains("another cluster"), "{text}");
    assert_eq!(Identity::load(&directory).unwrap().node(), node);
    Client::join(&token).await.expect("the token was not used");
}

#[tokio::test]
async fn a_client_learns_of_a_revoked_node_and_stops_calling_it() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let weld = cluster.node("weld");
    let client = cluster.client(&[&press, &weld]).await;
    client.ping(weld.identity.node()).await.unwrap();
    let program = client.node();

    cluster.revoke(weld.identity.node(), &[&press]);
    becomes(&client, |identity| identity.trust().stamp() == press.credentials.identity().trust().stamp())
        .await;
    weld.work.loses(program).await;
    for _ in 0..6 {
        assert_eq!(adds(&client).await, press.identity.node());
    }
    // Between two dials it only says that it is too early.
    let error = eventually("the reason is told", async || {
        let error = client.ping(weld.identity.node()).await.unwrap_err().to_string();
        if error.contains("revoked") { Ok(error) } else { Err(error) }
    })
    .await;
    assert!(error.contains("is not accepted here"), "{error}");
}

#[tokio::test]
async fn a_trust_list_that_the_authority_did_not_sign_changes_nothing() {
    let cluster = TestCluster::new();
    let neighbour = TestCluster::new();
    let press = cluster.node("press");
    let weld = cluster.node("weld");
    let foreign = neighbour.node("foreign");
    let stranger = NodeId::from_bytes([9; 16]);
    neighbour.revoke(stranger, &[&foreign]);
    let lie = foreign.credentials.identity().trust().signed().cloned();
    *weld.work.false_trust.lock().unwrap() = lie;
    let client = cluster.client(&[&press]).await;
    let known = client.credentials().identity().trust().stamp();
    cluster.claim(&weld, TrustStamp { number: known.number + 50, hash: 1 });
    weld.work.trust_asked(1).await;

    // The next true one is still taken.
    cluster.revoke(stranger, &[&press]);
    let identity = becomes(&client, |identity| identity.trust().stamp() != known).await;
    assert_eq!(identity.trust().stamp(), press.credentials.identity().trust().stamp());
    adds(&client).await;
}

#[tokio::test]
async fn a_client_that_was_revoked_hears_so_in_one_sentence() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let weld = cluster.node("weld");
    let identity = cluster.identity(Role::Client, "program");
    cluster.revoke(identity.node(), &[&press, &weld]);
    let error = Client::connect(identity, [press.address, weld.address]).await.unwrap_err();
    assert!(matches!(error, ConnectError::NoMember { .. }), "{error:?}");
    let text = error.to_string();
    assert_eq!(text.matches("rejected your certificate").count(), 1, "{text}");
    assert_eq!(text.matches("the certificate was revoked").count(), 1, "{text}");
    assert!(text.contains(&weld.address.to_string()), "{text}");
}

#[tokio::test]
async fn a_client_renews_its_certificate_and_its_directory() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let first = cluster.due_identity("program");
    let directory = cluster.home.path().join("program");
    let client = Client::connect(&directory, [press.address]).await.unwrap();
    let renewed = renewed(&client, &first).await;
    adds(&client).await;
    let kept = || Identity::load(&directory).unwrap().holder().serial.clone();
    eventually("the renewed identity is kept", async || kept() == renewed.holder().serial).await;
    // The one that is kept is good for the next start.
    client.close().await;
    let again = Client::connect(&directory, [press.address]).await.unwrap();
    adds(&again).await;
}

#[tokio::test]
async fn sixteen_programs_with_one_identity_renew_it_a_few_times_and_all_go_on() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let first = cluster.due_identity("program");
    let directory = cluster.home.path().join("program");
    let mut early: Vec<_> = (0..16).map(|_| ClientIdentity::in_directory(&directory).unwrap()).collect();
    let late = early.split_off(4);
    let kept = || Identity::load(&directory).map(|kept| kept.not_after());
    let mut clients = Vec::new();
    for wave in [early, late] {
        let connecting = wave.into_iter().map(|identity| Client::connect(identity, [press.address]));
        clients.extend(try_join_all(connecting).await.unwrap());
        for client in &clients {
            renewed(client, &first).await;
            adds(client).await;
        }
        eventually("a renewed identity is kept", async || kept().is_ok_and(|ends| first.not_after() < ends))
            .await;
    }
    // Each of the first four may renew; the others take what is kept.
    let made = cluster.certificates_of(first.node());
    assert!((2..=5).contains(&made), "{made} certificates for 16 programs");
}

#[tokio::test]
async fn clients_that_share_credentials_never_take_back_what_another_heard() {
    let cluster = TestCluster::with_lifetimes(short_lived_clients());
    let press = cluster.holder("press");
    let first = cluster.identity(Role::Client, "program");
    let credentials = lineside_certs::Credentials::from(Arc::clone(&first));
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(Client::connect(credentials.clone(), [press.address]).await.unwrap());
    }
    let mut changes = credentials.changes();
    let mut ends = first.not_after();
    let mut number = first.trust().stamp().number;
    for n in 1..=3 {
        cluster.revoke(NodeId::from_bytes([n; 16]), &[&press]);
        let heard = async {
            while credentials.identity().trust().stamp().number <= number {
                changes.changed().await.unwrap();
                let now = credentials.identity();
                assert!(ends <= now.not_after() && number <= now.trust().stamp().number, "taken back");
                ends = now.not_after();
            }
        };
        timeout(PATIENCE, heard).await.expect("the list is heard of");
        number = credentials.identity().trust().stamp().number;
    }
    renewed(&clients[0], &first).await;
    assert!(number <= credentials.identity().trust().stamp().number);
}

#[tokio::test]
async fn a_join_that_is_given_up_leaves_nothing_behind_and_the_token_is_as_good_as_before() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let token = cluster.token(Role::Client, &[&press]);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let nobody = token.clone().at(vec![silent.local_addr().unwrap().to_string()]);
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    let directory = cluster.home.path().join("camera");
    let join = Client::join(nobody).keep_in(&directory).into_future();
    timeout(Duration::from_millis(100), join).await.expect_err("nobody answers");
    eventually("its tasks end", async || tasks() <= before).await;
    adds(&Client::join(token).keep_in(&directory).await.unwrap()).await;
}

#[tokio::test]
async fn a_rotation_of_the_authority_reaches_a_client_and_its_directory_and_no_call_is_lost() {
    let cluster = TestCluster::with_lifetimes(short_lived_clients());
    let press = cluster.holder("press");
    let weld = cluster.node("weld");
    let first = cluster.identity(Role::Client, "program");
    let directory = cluster.home.path().join("program");
    let client = Client::connect(&directory, [press.address]).await.unwrap();
    cluster.begin_rotation(&[&press, &weld]);
    let second_generation = async {
        let wanted = |identity: &Identity| identity.holder().generation == 2;
        becomes(&client, wanted).await
    };
    let calls = async {
        loop {
            adds(&client).await;
        }
    };
    let renewed = tokio::select! {
        renewed = second_generation => renewed,
        () = calls => unreachable!("it goes on"),
    };
    assert_eq!((renewed.trust().issuing(), renewed.node()), (2, first.node()));
    let generation = || Identity::load(&directory).unwrap().holder().generation;
    eventually("the renewed identity is kept", async || generation() == 2).await;

    cluster.finish_rotation(&[&press, &weld]);
    let number = press.credentials.identity().trust().stamp().number;
    becomes(&client, |identity| identity.trust().stamp().number == number).await;
    let kept = || Identity::load(&directory).unwrap().trust().stamp().number;
    eventually("the trust list is kept", async || kept() == number).await;
    adds(&client).await;
    client.close().await;
    let again = Client::connect(&directory, [weld.address]).await.unwrap();
    adds(&again).await;
}

#[tokio::test]
async fn a_client_of_two_files_renews_both() {
    let cluster = TestCluster::new();
    let press = cluster.holder("press");
    let first = cluster.due_identity("program");
    let (certificate, key) = pair(&cluster.home.path().join("program"), cluster.home.path());
    let client = Client::connect((&certificate, &key), [press.address]).await.unwrap();
    let renewed = renewed(&client, &first).await;
    let serial = || Identity::load_pair(&certificate, &key).map(|kept| kept.holder().serial.clone()).ok();
    eventually("the renewed pair is kept", async || serial().as_ref() == Some(&renewed.holder().serial))
        .await;
    adds(&client).await;
}

#[tokio::test]
async fn without_the_authority_a_client_goes_on_and_is_renewed_when_it_is_back() {
    let cluster = TestCluster::new();
    let press = cluster.node("press");
    let first = cluster.due_identity("program");
    let client = Client::connect(Arc::clone(&first), [press.address]).await.unwrap();
    // The first try is due at once, and finds nobody.
    adds(&client).await;
    assert_eq!(client.credentials().identity().holder().serial, first.holder().serial);
    let _back = cluster.holder("weld");
    renewed(&client, &first).await;
    adds(&client).await;
}

#[tokio::test]
async fn a_program_that_was_off_until_its_certificate_ended_gets_another_and_keeps_it() {
    let cluster =
        TestCluster::with_lifetimes(Lifetimes { client: Duration::from_secs(2), ..Lifetimes::default() });
    let first = cluster.identity(Role::Client, "program");
    // The next certificate must not end while it is stored and shown.
    let cluster = cluster.with_usual_lifetimes();
    let weld = cluster.node("weld");
    let press = cluster.holder("press");
    let directory = cluster.home.path().join("program");
    eventually("its time is over", async || first.expires_in(wall_clock()).is_none()).await;

    // Without anybody who has the authority's key it is told what is wrong.
    let error = Client::connect(&directory, [weld.address]).await.unwrap_err();
    assert!(matches!(error, ConnectError::Identity(_)) && error.to_string().contains("expired"), "{error}");

    let client = Client::connect(&directory, [weld.address, press.address]).await.unwrap();
    assert_eq!(client.node(), first.node());
    assert_ne!(client.credentials().identity().holder().serial, first.holder().serial);
    assert_ne!(Identity::load(&directory).unwrap().holder().serial, first.holder().serial);
}

#[tokio::test]
async fn a_program_that_was_revoked_while_it_was_off_hears_that_and_gets_nothing() {
    let cluster =
        TestCluster::with_lifetimes(Lifetimes { client: Duration::from_secs(1), ..Lifetimes::default() });
    let press = cluster.holder("press");
    let identity = cluster.identity(Role::Client, "program");
    cluster.revoke(identity.node(), &[&press]);
    eventually("its time is over", async || identity.expires_in(wall_clock()).is_none()).await;
    let error = Client::connect(identity, [press.address]).await.unwrap_err();
    assert!(matches!(error, ConnectError::Identity(_)) && error.to_string().contains("revoked"), "{error}");
}

async fn renewed(client: &Client, first: &Identity) -> Arc<Identity> {
    let serial = &first.holder().serial;
    let renewed = becomes(client, |identity| identity.holder().serial != *serial).await;
    assert_eq!((renewed.node(), renewed.name()), (first.node(), first.name()));
    assert!(first.not_after() < renewed.not_after());
    renewed
}

/// The identity in a directory as two files elsewhere.
fn pair(directory: &Path, to: &Path) -> (std::path::PathBuf, std::path::PathBuf) {
    let text = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
    let certificate = to.join("camera.pem");
    let key = to.join("camera.key");
    fs::write(&certificate, format!("{}\n{}", text("cert.pem"), text("ca.pem"))).unwrap();
    lineside_disk::write_new(&key, text("key.pem").as_bytes(), lineside_disk::SECRET_MODE).unwrap();
    (certificate, key)
}
