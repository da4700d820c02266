//! Tests of the CA worker's queueing, backpressure and recovery.

use futures_util::FutureExt as _;
use lineside_wire::{Role, wall_clock};

use super::*;

#[test]
fn whatever_is_wrong_with_a_token_is_told_in_the_same_words() {
    let refusals =
        [JoinRefusal::Unknown, JoinRefusal::Expired, JoinRefusal::Used, JoinRefusal::OtherRole(Role::Node)];
    let messages: Vec<_> = refusals.iter().map(|refusal| join_fault(refusal).to_string()).collect();
    assert!(messages.iter().all(|text| *text == messages[0]), "{messages:?}");
    assert_eq!(join_fault(&JoinRefusal::Unknown).code, FaultCode::PermissionDenied);
}

fn peer(n: u8) -> PeerIdentity {
    PeerIdentity {
        cluster: lineside_wire::ClusterId::from_bytes([9; 16]),
        node: NodeId::from_bytes([n; 16]),
        role: Role::Node,
        name: "press".to_owned(),
        not_after: std::time::SystemTime::UNIX_EPOCH,
        serial: String::new(),
        generation: 1,
    }
}

/// A handle and its worker, which does not run yet.
fn handle_and_worker(directory: &std::path::Path) -> (CaHandle, CaWorker, Receiver<Job>) {
    let authority = Authority::create(directory, "floor", wall_clock()).expect("a fresh directory");
    handle_of(Some(authority))
}

fn handle_of(authority: Option<Authority>) -> (CaHandle, CaWorker, Receiver<Job>) {
    let ca = LocalCa { authority, problem: None };
    CaHandle::new(ca, NodeId::from_bytes([1; 16]), Clock::system(), &Config::default())
}

fn authority(worker: &CaWorker) -> &Authority {
    worker.authority.as_ref().expect("the key is here")
}

#[tokio::test]
async fn nothing_is_signed_for_those_who_gave_up_waiting() {
    let home = tempfile::tempdir().expect("a directory");
    let (ca, mut worker, jobs) = handle_and_worker(&home.path().join("ca"));
    let cluster = authority(&worker).cluster();
    let request = lineside_certs::CertificateRequest::new();
    let params = RenewParams { csr: request.csr().to_vec().into() };
    let submit = |n| ca.renew(PeerIdentity { cluster, ..peer(n) }, params.clone());
    let gone = submit(1);
    let waiting = submit(2);
    drop(gone);
    while let Ok(job) = jobs.try_recv() {
        worker.work(job);
    }
    waiting.await.expect("whoever waits is served");
    assert_eq!(authority(&worker).issued().expect("the disk works").len(), 1);
}

#[tokio::test]
async fn a_member_gets_a_certificate_for_https_while_it_waits_for_its_own() {
    let home = tempfile::tempdir().expect("a directory");
    let (ca, mut worker, jobs) = handle_and_worker(&home.path().join("ca"));
    let peer = PeerIdentity { cluster: authority(&worker).cluster(), ..peer(1) };
    let csr = lineside_certs::CertificateRequest::new().csr().to_vec();
    let web = |name: &str| {
        ca.web(peer.clone(), WebParams { csr: csr.clone().into(), names: vec![name.to_owned()] })
    };
    let own = ca.renew(peer.clone(), RenewParams { csr: csr.clone().into() });
    let first = web("press.local");
    assert_eq!(web("press.local").await.expect_err("it waits already").code, FaultCode::Busy);
    while let Ok(job) = jobs.try_recv() {
        worker.work(job);
    }
    own.await.expect("it is renewed");
    first.await.expect("it is issued");
    let public = web("example.org");
    while let Ok(job) = jobs.try_recv() {
        worker.work(job);
    }
    assert_eq!(public.await.expect_err("it is a public name").code, FaultCode::InvalidParams);
}

#[tokio::test]
async fn a_disk_that_hangs_has_those_in_the_queue_wait_and_nobody_else() {
    let home = tempfile::tempdir().expect("a directory");
    let directory = home.path().join("ca");
    let authority = Authority::create(&directory, "floor", wall_clock());
    let authority = authority.expect("a fresh directory");
    let cluster = authority.cluster();
    let local = LocalCa { authority: Some(authority), problem: None };
    let ca = CaHandle::open(local, NodeId::from_bytes([1; 16]), Clock::system(), &Config::default());
    let ca = ca.expect("a thread");
    let request = lineside_certs::CertificateRequest::new();
    let params = RenewParams { csr: request.csr().to_vec().into() };
    let submit = |n| ca.renew(PeerIdentity { cluster, ..peer(n) }, params.clone());
    let held_lock = std::fs::File::open(directory.join("lock")).expect("it is there");
    held_lock.lock().expect("nobody has it");

    // One job may be running, `JOBS_MAX` are queued, and the rest are rejected immediately.
    let mut waiting = Vec::new();
    for mut response in (1..=50).map(submit) {
        match (&mut response).now_or_never() {
            Some(result) => assert_eq!(result.expect_err("there is no room").code, FaultCode::Busy),
            None => waiting.push(response),
        }
    }
    let capacity = JOBS_MAX..=JOBS_MAX + 1;
    assert!(capacity.contains(&waiting.len()), "{} wait", waiting.len());
    let _at_once = ca.certificates();
    assert_eq!(submit(1).await.expect_err("it waits already").code, FaultCode::Busy);
    drop(held_lock);
    for response in waiting {
        response.await.expect("the disk works again");
    }
    submit(1).await.expect("it waits no more");
}

#[test]
fn what_another_holder_changed_is_taken_in_once_the_disk_has_room_again() {
    let home = tempfile::tempdir().expect("a directory");
    let [first, second] = ["first", "second"].map(|name| home.path().join(name));
    let (_ca, mut worker, _jobs) = handle_and_worker(&first);
    let copied = std::process::Command::new("cp").arg("-a").args([&first, &second]).status();
    assert!(copied.expect("cp can be run").success());
    let other = Authority::load(&second).expect("a copy is as good");
    let node = NodeId::from_bytes([7; 16]);
    let now = wall_clock();
    other.revoke(&lineside_certs::Revoke::Node(node), now).expect("the disk works");
    let list = other.trust().expect("the disk works");

    // Appending to a directory fails even for root, which simulates a full disk.
    let audit = first.join("audit.jsonl");
    let aside = first.join("aside");
    std::fs::rename(&audit, &aside).expect("writable");
    std::fs::create_dir(&audit).expect("writable");
    worker.merge(Box::new(list.clone()));
    assert!(worker.pending_merge.is_some() && authority(&worker).trust().expect("readable") != list);
    std::fs::remove_dir(&audit).expect("it is empty");
    std::fs::rename(&aside, &audit).expect("writable");
    worker.retry_merge();
    assert!(worker.pending_merge.is_some(), "not before its time");
    worker.pending_merge.as_mut().expect("it was missed").1 = Instant::now();
    worker.retry_merge();
    assert!(worker.pending_merge.is_none());
    assert_eq!(authority(&worker).trust().expect("readable"), list);
}

#[test]
fn an_authority_that_cannot_be_read_is_a_problem_for_as_long() {
    let home = tempfile::tempdir().expect("a directory");
    let (ca, mut worker, _jobs) = handle_and_worker(home.path());
    worker.poll();
    assert!(ca.is_open() && ca.problem().is_none());
    let registry = home.path().join("registry.json");
    let aside = home.path().join("aside");
    std::fs::rename(&registry, &aside).expect("writable");
    worker.poll();
    assert!(ca.is_open(), "it serves on, for when it is back");
    assert!(ca.problem().is_some_and(|problem| problem.contains("registry.json")), "{:?}", ca.problem());
    std::fs::rename(&aside, &registry).expect("writable");
    worker.poll();
    assert!(ca.is_open() && ca.problem().is_none());
}

#[tokio::test]
async fn a_full_desk_says_busy_at_once_and_a_closed_one_says_so() {
    let home = tempfile::tempdir().expect("a directory");
    let (ca, worker, jobs) = handle_and_worker(&home.path().join("ca"));
    let submit = |n| ca.renew(peer(n), RenewParams { csr: Vec::new().into() });
    let waiting: Vec<_> = (1..).take(JOBS_MAX).map(submit).collect();
    assert_eq!(submit(20).await.expect_err("the queue is full").code, FaultCode::Busy);
    assert!(ca.is_open());
    drop((jobs, worker));
    for response in waiting {
        assert_eq!(response.await.expect_err("nobody works").code, FaultCode::Unreachable);
    }
    assert_eq!(submit(21).await.expect_err("nobody works").code, FaultCode::Unreachable);
    assert!(!ca.is_open());
}

#[tokio::test]
async fn a_member_without_the_key_opens_when_it_arrives() {
    let home = tempfile::tempdir().expect("a directory");
    let (ca, mut worker, jobs) = handle_of(None);
    let early = ca.admin("press".to_owned());
    let directory = home.path().join("ca");
    let installed = ca.install(move |_, now| {
        Ok(LocalCa { authority: Authority::create(&directory, "floor", now).ok(), problem: None })
    });
    let late = ca.admin("press".to_owned());
    assert!(!ca.is_open());
    while let Ok(job) = jobs.try_recv() {
        worker.work(job);
    }
    assert_eq!(early.await.expect_err("no key yet").code, FaultCode::Unreachable);
    assert_eq!(installed.await.expect("it is stored"), (true, None));
    late.await.expect("the key is here");
    assert!(ca.is_open() && ca.lists().borrow().is_some());
}
