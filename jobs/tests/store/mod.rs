//! The conformance suite for job stores.

mod clock;
mod fair_queue;
mod shelf;

use futures_util::FutureExt as _;
use lineside_jobs::{
    Delivered, Ended, Job, Kind, NewJob, Owner, Page, Position, Status, StoreError, UnixMs, Webhook,
};
use lineside_testing::eventually;
use shelf::{Shelf, answer, document, job};

const SECOND: UnixMs = 1000;
const LEASE: UnixMs = 30 * SECOND;

#[tokio::test]
async fn a_job_is_taken_out_run_and_its_answer_kept_byte_for_byte() {
    let shelf = Shelf::new();
    let submitted = shelf.submit(job("press")).await;
    assert_eq!(submitted.status, Status::Waiting);
    assert_eq!(shelf.get(submitted.id).await.ahead, Some(0));
    assert_eq!(shelf.store.models().await.unwrap(), [("press".to_owned(), 0.into())]);

    let claim = shelf.claim("press", 1).await.unwrap();
    assert_eq!(claim.request, job("press").request);
    assert_eq!(shelf.get(claim.job.id).await.status, Status::Running);
    assert!(shelf.claim("press", 1).await.is_none());

    let done = shelf.end(&claim, Ended::Succeeded(answer(b"\x00\xff")), 2).await.unwrap();
    assert_eq!((done.status, done.started_at, done.ended_at), (Status::Succeeded, Some(1), Some(2)));
    assert_eq!(shelf.store.answer(done.id).await.unwrap(), Some(answer(b"\x00\xff")));
}

#[tokio::test]
async fn jobs_go_by_priority_and_then_in_the_order_in_which_they_came() {
    let shelf = Shelf::new();
    for (name, priority) in [("late", 0), ("first", 2), ("second", 2), ("urgent", 1)] {
        let mut job = job("press");
        job.priority = priority;
        job.request.target = format!("/{name}");
        shelf.submit(job).await;
    }
    let mut order = Vec::new();
    while let Some(claim) = shelf.claim("press", 1).await {
        order.push(claim.request.target);
    }
    assert_eq!(order, ["/urgent", "/first", "/second", "/late"]);
}

#[tokio::test]
async fn who_waits_knows_how_many_come_before() {
    let shelf = Shelf::new();
    let _others = [shelf.submit(job("weld")).await, shelf.submit(job("press")).await];
    let last = shelf.submit(job("press")).await;
    assert_eq!(shelf.get(last.id).await.ahead, Some(1));
}

#[tokio::test]
async fn the_same_key_names_the_same_job_and_another_request_under_it_is_refused() {
    let shelf = Shelf::new();
    let named = |body: &'static [u8], owner| {
        let mut job = job("press");
        job.idempotency_key = Some("part-4711".to_owned());
        job.request.body = body.into();
        job.owner = owner;
        job
    };
    let first = shelf.submit(named(b"a", Owner::Loopback)).await;
    assert_eq!(shelf.submit(named(b"a", Owner::Loopback)).await.id, first.id);
    let refused = shelf.store.submit(named(b"b", Owner::Loopback), 0).await;
    assert_eq!(refused, Err(StoreError::KeyReused(first.id)));
    // Idempotency keys are scoped to their owner.
    assert_ne!(shelf.submit(named(b"b", Owner::Key([1; 8]))).await.id, first.id);
}

#[tokio::test]
async fn a_late_finisher_is_not_heard() {
    let shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let stalled = shelf.claim("press", 0).await.unwrap();
    shelf.store.tidy(LEASE).await.unwrap();
    let second = shelf.claim("press", LEASE).await.unwrap();
    assert_eq!((second.job.id, second.ticket.attempt), (stalled.job.id, 2));
    shelf.end(&second, Ended::Succeeded(answer(b"second")), LEASE + 1).await.unwrap();

    let late = shelf.end(&stalled, Ended::Succeeded(answer(b"first")), LEASE + 2).await;
    assert!(matches!(late, Err(StoreError::Stale { .. })), "{late:?}");
    assert!(!shelf.store.renew(stalled.ticket, 9 * LEASE).await.unwrap());
    assert_eq!(shelf.store.answer(second.job.id).await.unwrap(), Some(answer(b"second")));
    assert_eq!(shelf.get(second.job.id).await.attempts[0].reason, "the lease of the attempt expired");
}

#[tokio::test]
async fn a_lease_that_is_renewed_lasts() {
    let shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    assert!(shelf.store.renew(claim.ticket, 2 * LEASE).await.unwrap());
    shelf.store.tidy(LEASE + 1).await.unwrap();
    assert_eq!(shelf.get(claim.job.id).await.status, Status::Running);
}

#[tokio::test]
async fn what_may_do_better_later_waits_for_its_time_and_keeps_the_reason() {
    let shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    let again = Ended::Again { reason: "every node is busy".to_owned(), at: 5 * SECOND };
    assert_eq!(shelf.end(&claim, again, SECOND).await.unwrap().status, Status::Delayed);
    assert_eq!(shelf.store.tidy(4 * SECOND).await.unwrap(), Some(5 * SECOND));
    assert!(shelf.claim("press", 4 * SECOND).await.is_none());

    shelf.store.tidy(5 * SECOND).await.unwrap();
    let job = shelf.claim("press", 5 * SECOND).await.unwrap().job;
    assert_eq!((job.tries, job.attempts[0].reason.as_str()), (2, "every node is busy"));
}

#[tokio::test]
async fn a_failed_job_is_kept_and_runs_again_when_a_person_says_so() {
    let shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    let failed = Ended::Failed { reason: "no input".to_owned(), answer: Some(answer(b"no input")) };
    let failed = shelf.end(&claim, failed, 1).await.unwrap();
    assert_eq!((failed.status, failed.attempts.len()), (Status::Failed, 1));

    let again = shelf.store.retry(failed.id, 2).await.unwrap().unwrap();
    assert_eq!((again.status, again.tries, again.attempts.len()), (Status::Waiting, 0, 1));
    assert_eq!(shelf.store.answer(failed.id).await.unwrap(), None);
    assert_eq!(shelf.claim("press", 3).await.unwrap().ticket.attempt, 2);
}

#[tokio::test]
async fn cancelling_stops_what_has_not_ended() {
    let shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    let cancelled = shelf.store.cancel(claim.job.id, 1).await.unwrap().unwrap();
    assert_eq!(cancelled.status, Status::Canceled);
    assert!(shelf.end(&claim, Ended::Succeeded(answer(b"")), 2).await.is_err());

    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 3).await.unwrap();
    shelf.end(&claim, Ended::Succeeded(answer(b"")), 4).await.unwrap();
    assert_eq!(shelf.store.cancel(claim.job.id, 5).await.unwrap().unwrap().status, Status::Succeeded);
}

#[tokio::test]
async fn a_revoked_key_has_nothing_waiting_any_more() {
    let shelf = Shelf::new();
    let own = |owner| {
        let mut job = job("press");
        job.owner = owner;
        job
    };
    let theirs = shelf.submit(own(Owner::Key([7; 8]))).await;
    let other = shelf.submit(own(Owner::Key([8; 8]))).await;
    let anonymous = shelf.submit(own(Owner::Loopback)).await;
    assert_eq!(shelf.store.cancel_all(Owner::Key([7; 8]), 1).await.unwrap(), 1);
    let states = [
        shelf.get(theirs.id).await.status,
        shelf.get(other.id).await.status,
        shelf.get(anonymous.id).await.status,
    ];
    assert_eq!(states, [Status::Canceled, Status::Waiting, Status::Waiting]);

    assert_eq!(shelf.store.owners().await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_list_has_the_latest_first_and_goes_on_where_it_stopped() {
    let shelf = Shelf::new();
    let own = |owner| NewJob { owner, ..job("press") };
    let mut ids = Vec::new();
    for (at, owner) in [(1, Owner::Key([8; 8])), (2, Owner::Loopback), (3, Owner::Loopback)] {
        ids.push(shelf.store.submit(own(owner), at).await.unwrap());
    }
    let page = |owner| Page { owner, count: 10, ..Page::default() };
    assert_eq!(shelf.list(page(Some(Owner::Key([8; 8])))).await, [ids[0].id]);
    assert_eq!(shelf.list(page(Some(Owner::Loopback))).await, [ids[2].id, ids[1].id]);
    assert_eq!(shelf.list(Page { count: 2, ..page(None) }).await, [ids[2].id, ids[1].id]);
    assert_eq!(shelf.list(Page { only: &[Status::Running, Status::Failed], ..page(None) }).await, []);
    let behind = Some(Position::of(&ids[1]));
    assert_eq!(shelf.list(Page { behind, ..page(None) }).await, [ids[0].id]);
}

#[tokio::test]
async fn pages_list_each_taken_over_job_once() {
    let mut shelf = Shelf::new();
    let mut ids = Vec::new();
    for _ in 0..6 {
        ids.push(shelf.store.submit(job("press"), 1).await.unwrap().id);
    }
    // Within one millisecond, the original ids sort differently from the rows that took them over.
    let mut take_over = Vec::new();
    for (at, original) in [(0, 0xa << 40), (1, 9 << 40), (4, 2), (5, 1)] {
        let row = std::mem::replace(&mut ids[at].number, original);
        take_over.push(format!("UPDATE jobs SET known_as = '{}' WHERE number = {row}", ids[at]));
    }
    shelf.reopen_after(4, &take_over.join(";"));
    ids.sort_by_key(|id| std::cmp::Reverse(id.number));

    for count in 1..=ids.len() {
        let mut behind = None;
        for expected in ids.chunks(count).chain([&[][..]]) {
            let page = Page { behind, count: count.try_into().unwrap(), ..Page::default() };
            let jobs = shelf.store.list(page).await.unwrap();
            assert_eq!(jobs.iter().map(Job::name).collect::<Vec<_>>(), expected, "pages of {count}");
            behind = jobs.last().map(Position::of);
        }
    }
}

#[tokio::test]
async fn who_wants_to_be_told_is_told_until_it_has_answered() {
    let shelf = Shelf::new();
    let webhook = Webhook { url: "http://mes.lan/done".to_owned(), at_end: true, ..Webhook::default() };
    shelf.submit(NewJob { webhook: Some(webhook), ..job("press") }).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    assert_eq!(shelf.notices(0).await, (Vec::new(), None));
    shelf.end(&claim, Ended::Succeeded(answer(b"")), 1).await.unwrap();

    let (first, next) = shelf.notices(1).await;
    assert_eq!((first.len(), first[0].is_end, first[0].attempt), (1, true, 1));
    assert_eq!((first[0].url.as_str(), next), ("http://mes.lan/done", Some(1 + SECOND)));
    let (again, _) = shelf.notices(1 + SECOND).await;
    assert_eq!((again[0].id, again[0].attempt), (first[0].id, 2));
    shelf.store.settle(again[0].id, None).await.unwrap();
    assert_eq!(shelf.notices(9 * SECOND).await, (Vec::new(), None));
}

#[tokio::test]
async fn what_a_broker_carries_waits_for_that_broker_alone() {
    let shelf = Shelf::new();
    for broker in [None, Some("line-4"), Some("mes")] {
        let (url, broker) = ("somewhere".to_owned(), broker.map(ToOwned::to_owned));
        let webhook = Webhook { url, broker, at_start: true, ..Webhook::default() };
        shelf.submit(NewJob { webhook: Some(webhook), ..job("press") }).await;
        shelf.claim("press", 0).await.unwrap();
    }
    let (webhooks, last) = shelf.store.webhooks(0).await.unwrap();
    assert_eq!(webhooks.len(), 1);
    assert_eq!(shelf.store.webhooks(last).await.unwrap(), (Vec::new(), last));
    for broker in ["line-4", "mes"] {
        let due = shelf.store.notices(Some(broker.to_owned()), 0, SECOND, Vec::new()).await.unwrap();
        assert_eq!((due.0.len(), due.1), (1, Some(SECOND)), "{broker}");
    }
}

#[tokio::test]
async fn what_was_not_run_is_held_against_nobody() {
    let shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    shelf.end(&claim, Ended::NotRun { at: SECOND }, 0).await.unwrap();
    shelf.store.tidy(SECOND).await.unwrap();
    let job = shelf.claim("press", SECOND).await.unwrap().job;
    assert_eq!((job.tries, job.attempts.len()), (1, 0));
}

#[tokio::test]
async fn a_damaged_file_is_kept_aside_and_a_new_one_begun() {
    let mut shelf = Shelf::new();
    shelf.submit(job("press")).await;
    shelf.close();
    let file = shelf.directory.path().join("jobs.db");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[..4096].fill(0x55);
    std::fs::write(&file, bytes).unwrap();
    shelf.reopen(0);
    assert_eq!(shelf.list(Page { count: 9, ..Page::default() }).await, []);
    shelf.submit(job("press")).await;
    let names = std::fs::read_dir(shelf.directory.path()).unwrap();
    let names: Vec<_> = names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert!(names.iter().any(|name| name == "jobs.db.damaged"), "{names:?}");
}

#[tokio::test]
async fn what_is_too_late_is_cancelled_and_what_is_over_is_deleted() {
    let shelf = Shelf::new();
    let mut late = job("press");
    late.cancel_at = Some(SECOND);
    let late = shelf.submit(late).await;
    shelf.store.tidy(SECOND).await.unwrap();
    let cancelled = shelf.get(late.id).await;
    assert_eq!((cancelled.status, cancelled.attempts[0].reason.as_str()), (Status::Canceled, "it timed out"));

    let expires_at = cancelled.expires_at.unwrap();
    assert_eq!(shelf.store.tidy(SECOND).await.unwrap(), Some(expires_at));
    shelf.store.tidy(expires_at).await.unwrap();
    assert_eq!(shelf.store.get(late.id).await.unwrap(), None);
    assert_eq!(shelf.store.request(late.id).await.unwrap(), None);
}

#[tokio::test]
async fn a_long_body_is_the_same_afterwards_and_leaves_nothing_behind() {
    let shelf = Shelf::new();
    let long = |byte: u8| vec![byte; 3 << 20];
    let mut picture = job("press");
    picture.request.body = long(1).into();
    shelf.submit(picture).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    assert_eq!(claim.request.body, long(1));
    let done = shelf.end(&claim, Ended::Succeeded(answer(&long(2))), 1).await.unwrap();
    assert_eq!(shelf.store.answer(done.id).await.unwrap().unwrap().body, long(2));
    assert_eq!(shelf.files(), 2);
    shelf.store.tidy(done.expires_at.unwrap()).await.unwrap();
    assert_eq!(shelf.files(), 0);
}

#[tokio::test]
async fn who_goes_away_while_its_request_is_stored_leaves_no_file_behind() {
    let shelf = Shelf::new();
    let picture = || NewJob { request: shelf::request(vec![1; 3 << 20]), ..job("press") };
    // The caller cancels while the body file is being written.
    drop(shelf.store.submit(picture(), 0).now_or_never());
    // Files are written in order, so this waits for the first write.
    shelf.submit(picture()).await;
    eventually("the first file is deleted", async || shelf.files() == 1).await;
}

#[tokio::test]
async fn files_are_listed_the_latest_first_and_deleted_when_their_owner_says_so() {
    let shelf = Shelf::new();
    let mut files = Vec::new();
    for (at, owner) in [(1, Owner::Loopback), (2, Owner::Loopback), (3, Owner::Key([8; 8]))] {
        let file = shelf.store.keep(document(Kind::File, owner, vec![1; 100_000]), at).await.unwrap();
        files.push(file);
    }
    let page = |owner, behind| Page { owner, behind, count: 10, ..Page::default() };
    let listed = async |page| shelf.store.documents(Kind::File, page).await.unwrap();
    assert_eq!(listed(page(Some(Owner::Loopback), None)).await, [files[1].clone(), files[0].clone()]);
    let behind = Some(Position::new(2, files[1].id));
    assert_eq!(listed(page(None, behind)).await, [files[0].clone()]);

    shelf.store.remove_document(files[1].id).await.unwrap();
    assert_eq!(shelf.store.document(files[1].id).await.unwrap(), None);
    assert_eq!((listed(page(None, None)).await.len(), shelf.files()), (2, 2));
    shelf.store.remove_document(files[1].id).await.unwrap();
}

#[tokio::test]
async fn a_result_expires_a_day_after_its_first_delivery() {
    const DAY: UnixMs = 24 * 3600 * SECOND;
    let shelf = Shelf::new();
    let id = shelf.submit(job("press")).await.id;
    let claim = shelf.claim("press", 0).await.unwrap();
    assert_eq!(shelf.end(&claim, Ended::Succeeded(answer(b"")), 0).await.unwrap().expires_at, Some(30 * DAY));
    for at in [3 * DAY, 3 * DAY + SECOND] {
        shelf.store.mark_delivered(Delivered::Job(id), at).await.unwrap();
        assert_eq!(shelf.get(id).await.expires_at, Some(4 * DAY));
    }
}

#[tokio::test]
async fn a_job_with_a_key_waits_for_another_programs_lock_and_the_log_shrinks() {
    let shelf = Shelf::new();
    let file = shelf.directory.path().join("jobs.db");
    let other = rusqlite::Connection::open(&file).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let keyed = NewJob { idempotency_key: Some("part-4711".to_owned()), ..job("press") };
    let mut submitted = shelf.store.submit(keyed, 0);
    // The time that the lock is held is what is tested.
    assert!(tokio::time::timeout(std::time::Duration::from_millis(300), &mut submitted).await.is_err());
    other.execute_batch("COMMIT; BEGIN; SELECT count(*) FROM jobs").unwrap();
    submitted.await.unwrap();

    let log_bytes = || std::fs::metadata(file.with_extension("db-wal")).unwrap().len();
    while log_bytes() < 10 << 20 {
        shelf.submit(NewJob { request: shelf::request(vec![1; 60_000]), ..job("press") }).await;
    }
    drop(other);
    for _ in 0..3 {
        shelf.submit(job("press")).await;
    }
    assert!(log_bytes() <= 4 << 20, "{}", log_bytes());
}

/// Returns a job of batch 7.
fn batch_job(name: &str) -> NewJob {
    NewJob { part_of: Some((7, name.to_owned())), ..job("press") }
}

#[tokio::test]
async fn the_answers_of_a_batch_are_kept_until_all_of_it_is_done() {
    const DAY: UnixMs = 24 * 3600 * SECOND;
    let shelf = Shelf::new();
    shelf.submit(batch_job("a")).await;
    shelf.submit(batch_job("b")).await;
    let batch = document(Kind::Batch, Owner::Loopback, Vec::new());
    let batch = shelf.store.keep(lineside_jobs::NewDocument { number: Some(7), ..batch }, 0).await.unwrap();
    let early = shelf.claim("press", 0).await.unwrap();
    shelf.end(&early, Ended::Succeeded(answer(b"a")), 0).await.unwrap();
    let late = shelf.claim("press", 0).await.unwrap();
    shelf.store.renew(late.ticket, 90 * DAY).await.unwrap();
    // Outside a batch, the first response would expire after 30 days.
    shelf.store.tidy(30 * DAY).await.unwrap();
    shelf.store.tidy(31 * DAY).await.unwrap();
    assert_eq!(shelf.store.answer(early.job.id).await.unwrap(), Some(answer(b"a")));

    shelf.end(&late, Ended::Succeeded(answer(b"b")), 31 * DAY + 1).await.unwrap();
    shelf.store.mark_delivered(Delivered::Job(late.job.id), 32 * DAY).await.unwrap();
    shelf.store.tidy(40 * DAY).await.unwrap();
    assert_eq!(shelf.store.counts(7).await.unwrap(), [(Status::Succeeded, 2)]);
    let times = shelf.store.batch_times(7).await.unwrap();
    assert_eq!((times.first_canceled_at, times.last_ended_at), (None, Some(31 * DAY + 1)));
    shelf.store.mark_delivered(Delivered::Batch(7), 40 * DAY).await.unwrap();
    shelf.store.tidy(41 * DAY).await.unwrap();
    assert_eq!(shelf.store.counts(7).await.unwrap(), []);
    assert_eq!(shelf.store.document(batch.id).await.unwrap(), None, "it goes with its last job");
}

#[tokio::test]
async fn a_batch_that_was_not_taken_whole_does_not_run_after_a_restart() {
    let mut shelf = Shelf::new();
    let half = shelf.submit(batch_job("a")).await;
    let single = shelf.submit(job("press")).await;
    shelf.reopen(SECOND);
    assert_eq!(shelf.get(half.id).await.status, Status::Canceled);
    assert_eq!(shelf.claim("press", SECOND).await.unwrap().job.id, single.id);
}

#[tokio::test]
async fn who_was_away_is_told_what_changed_meanwhile() {
    let mut shelf = Shelf::new();
    let theirs = NewJob { owner: Owner::Key([8; 8]), ..job("weld") };
    let seen = shelf.submit(job("press")).await.change;
    let (none, now) = shelf.store.changed(None, None).await.unwrap();
    assert_eq!((none, now), (Vec::new(), seen));

    let first = shelf.submit(job("press")).await;
    let second = shelf.submit(theirs).await;
    let running = shelf.claim("press", 1).await.unwrap().job;
    let (changed, now) = shelf.store.changed(Some(Owner::Loopback), Some(seen)).await.unwrap();
    let changed: Vec<_> = changed.iter().map(|job| (job.id, job.status)).collect();
    assert_eq!(changed, [(first.id, Status::Waiting), (running.id, Status::Running)]);
    assert!(second.change < now);
    assert_eq!(shelf.store.changed(None, Some(now)).await.unwrap(), (Vec::new(), now));

    // Change numbers keep increasing even if the database is replaced.
    shelf.close();
    std::fs::remove_file(shelf.directory.path().join("jobs.db")).unwrap();
    shelf.reopen(SECOND);
    assert!(now < shelf.submit(job("press")).await.change);
}

#[tokio::test]
async fn whoever_watches_sees_every_change() {
    let shelf = Shelf::new();
    let mut changes = shelf.store.changes();
    shelf.submit(job("press")).await;
    let claim = shelf.claim("press", 0).await.unwrap();
    shelf.end(&claim, Ended::Succeeded(answer(b"")), 1).await.unwrap();
    for status in [Status::Waiting, Status::Running, Status::Succeeded] {
        assert_eq!(changes.recv().await.unwrap().status, status);
    }
}

#[tokio::test]
async fn many_at_once_all_get_their_receipt() {
    let shelf = Shelf::new();
    let receipts = (0..300).map(|_| shelf.store.submit(job("press"), 0));
    let receipts = futures_util::future::join_all(receipts).await;
    let ids: std::collections::BTreeSet<_> = receipts.into_iter().map(|job| job.unwrap().id).collect();
    assert_eq!(ids.len(), 300);
}

#[tokio::test]
async fn a_store_that_is_full_says_so_and_has_room_again() {
    let mut shelf = Shelf::with_capacity(1);
    shelf.submit(job("press")).await;
    let full = shelf.store.submit(job("press"), 0).await;
    assert!(matches!(full, Err(StoreError::Full(_))), "{full:?}");
    let claim = shelf.claim("press", 0).await.unwrap();
    let done = shelf.end(&claim, Ended::Succeeded(answer(b"")), 1).await.unwrap();
    shelf.store.tidy(done.expires_at.unwrap()).await.unwrap();
    shelf.submit(job("press")).await;
    shelf.reopen(2);
    assert!(matches!(shelf.store.submit(job("press"), 0).await, Err(StoreError::Full(_))));
}

#[tokio::test]
async fn the_disk_has_its_room_back_when_jobs_are_deleted() {
    let mut shelf = Shelf::new();
    let file = shelf.directory.path().join("jobs.db");
    for _ in 0..500 {
        shelf.submit(NewJob { request: shelf::request(vec![1; 60_000]), ..job("press") }).await;
    }
    let mut expiry = 0;
    while let Some(claim) = shelf.claim("press", 0).await {
        expiry = shelf.end(&claim, Ended::Succeeded(answer(b"")), 1).await.unwrap().expires_at.unwrap();
    }
    shelf.reopen(2);
    assert!(30_000_000 < std::fs::metadata(&file).unwrap().len());
    while shelf.store.tidy(expiry).await.unwrap().is_some() {}
    shelf.reopen(expiry);
    let left = std::fs::metadata(&file).unwrap().len();
    assert!(left < 20_000_000, "{left} bytes");
}

#[tokio::test]
async fn after_a_restart_jobs_go_on_and_those_of_a_month_ago_do_not_run_twice() {
    const DAY: UnixMs = 24 * 3600 * SECOND;
    let mut shelf = Shelf::new();
    shelf.submit(job("press")).await;
    let running = shelf.claim("press", 0).await.unwrap();
    let waiting = shelf.submit(job("press")).await;
    shelf.reopen(SECOND);
    let again = shelf.claim("press", SECOND).await.unwrap();
    assert_eq!((again.job.id, again.ticket.attempt), (running.job.id, 2));

    shelf.reopen(30 * DAY);
    let left = shelf.get(running.job.id).await;
    assert_eq!(left.status, Status::Failed);
    assert!(left.attempts[1].reason.contains("its outcome is not known"), "{:?}", left.attempts);
    assert_eq!(shelf.claim("press", 30 * DAY).await.unwrap().job.id, waiting.id);
}

#[tokio::test]
async fn jobs_of_earlier_formats_run_on() {
    let without_copies = "DROP INDEX jobs_by_copy; DROP INDEX jobs_by_name; ALTER TABLE jobs DROP COLUMN copy; \
                          ALTER TABLE jobs DROP COLUMN copies; ALTER TABLE jobs DROP COLUMN known_as";
    let without_brokers = "DROP INDEX notices_by_time; DROP INDEX jobs_by_source; ALTER TABLE jobs DROP COLUMN broker; \
                           ALTER TABLE notices DROP COLUMN broker; CREATE INDEX notices_by_time ON notices (due_at)";
    for (format, downgrade) in
        [(3, without_copies.to_owned()), (2, format!("{without_copies}; {without_brokers}"))]
    {
        let mut shelf = Shelf::new();
        let before = shelf.submit(job("press")).await;
        shelf.reopen_after(format, &downgrade);
        let claim = shelf.claim("press", 1).await.unwrap();
        assert_eq!((claim.job.id, &claim.request), (before.id, &job("press").request));
        let done = shelf.end(&claim, Ended::Succeeded(answer(b"3")), 2).await.unwrap();
        assert_eq!(done.status, Status::Succeeded);
    }
}
