//! A corrected clock changes no duration.

use lineside_jobs::{Ended, Kind, NewDocument, NewJob, Owner, Status, UnixMs, Webhook};

use super::shelf::{Shelf, answer, document, job};

const HOUR: UnixMs = 3_600_000;
const DAY: UnixMs = 24 * HOUR;
const START: UnixMs = 10 * DAY;

#[tokio::test]
async fn results_files_deadlines_retries_and_webhooks_move_with_a_correction() {
    for now in [START + 2 * DAY, START - 2 * DAY] {
        let shelf = Shelf::new();
        let store = &shelf.store;
        let webhook = Some(Webhook { at_end: true, ..Webhook::default() });
        let done = store.submit(NewJob { webhook, ..job("press") }, START).await.unwrap().id;
        let claim = shelf.claim("press", START).await.unwrap();
        shelf.end(&claim, Ended::Succeeded(answer(b"")), START).await.unwrap();
        store.mark_delivered(lineside_jobs::Delivered::Job(done), START).await.unwrap();
        let limited = NewJob { cancel_at: Some(START + HOUR), ..job("press") };
        let retried = store.submit(limited, START).await.unwrap().id;
        let claim = shelf.claim("press", START).await.unwrap();
        shelf.end(&claim, Ended::Again { reason: String::new(), at: START + 1 }, START).await.unwrap();
        let planned = NewJob { scheduled_at: Some(START + 3 * DAY), ..job("press") };
        let planned = store.submit(planned, START).await.unwrap().id;
        let file = NewDocument { expires_at: START + DAY, ..document(Kind::File, Owner::Loopback, vec![1]) };
        let file = store.keep(file, START).await.unwrap().id;

        store.shift(now.cast_signed() - START.cast_signed(), now).await.unwrap();
        store.tidy(now + 1).await.unwrap();
        assert_eq!(shelf.get(done).await.expires_at, Some(now.max(START) + DAY));
        let retried = shelf.get(retried).await;
        assert_eq!((retried.status, retried.cancel_at), (Status::Waiting, Some(now + HOUR)));
        assert_eq!(shelf.get(planned).await.scheduled_at, Some(START + 3 * DAY));
        assert!(store.document(file).await.unwrap().is_some());
        assert_eq!(store.webhooks(0).await.unwrap().0[0].due_at, now);
    }
}

#[tokio::test]
async fn a_result_survives_a_boot_with_a_clock_that_is_corrected_later() {
    let mut shelf = Shelf::new();
    let done = shelf.submit(job("press")).await.id;
    let claim = shelf.claim("press", 0).await.unwrap();
    shelf.end(&claim, Ended::Succeeded(answer(b"")), 0).await.unwrap();
    shelf.reopen(40 * DAY);
    shelf.store.keep_until(40 * DAY + HOUR).await.unwrap();
    shelf.store.tidy(40 * DAY).await.unwrap();
    shelf.store.shift(-(40 * DAY).cast_signed(), 0).await.unwrap();
    assert_eq!(shelf.get(done).await.expires_at, Some(30 * DAY));
}
