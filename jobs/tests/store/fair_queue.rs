//! The scheduling order of jobs within one model.

use lineside_jobs::{NewJob, Owner};

use super::shelf::{Shelf, job};

fn named(name: char, owner: Owner, batch: Option<u64>) -> NewJob {
    let mut job = NewJob { owner, part_of: batch.map(|batch| (batch, String::new())), ..job("press") };
    job.request.target = name.to_string();
    job
}

#[tokio::test]
async fn keys_take_turns_and_so_do_the_batches_and_single_jobs_of_one_key() {
    let shelf = Shelf::new();
    let [first, second] = [1, 2].map(|id| Owner::Key([id; 8]));
    for job in [named('a', first, Some(7)), named('b', first, Some(8))] {
        for _ in 0..4 {
            shelf.submit(job.clone()).await;
        }
    }
    let single = shelf.submit(named('s', first, None)).await;
    assert_eq!(shelf.get(single.id).await.ahead, Some(0));
    for _ in 0..2 {
        shelf.submit(named('K', second, None)).await;
    }
    let mut order = String::new();
    while let Some(claim) = shelf.claim("press", 1).await {
        order.push_str(&claim.request.target);
    }
    assert_eq!(order, "aKbKsababab");
}

#[tokio::test]
async fn a_model_is_listed_with_its_highest_priority() {
    let shelf = Shelf::new();
    for priority in [0, 3, 2] {
        shelf.submit(NewJob { priority, ..job("press") }).await;
    }
    assert_eq!(shelf.store.models().await.unwrap(), [("press".to_owned(), 2.into())]);
}

#[tokio::test]
async fn the_owners_priority_comes_first_also_for_waiting_jobs_and_the_lowest_keeps_a_share() {
    use lineside_wire::Priority::{High, Low};
    let shelf = Shelf::new();
    let [high, normal, low] = [1, 2, 3].map(|id| Owner::Key([id; 8]));
    shelf.store.set_priorities(vec![(high, Low), (low, Low)]).await.unwrap();
    for (owner, priority) in [(low, 1), (normal, 1), (high, 0)].repeat(32) {
        shelf.submit(NewJob { owner, priority, ..job("press") }).await;
    }
    shelf.store.set_priorities(vec![(high, High), (low, Low)]).await.unwrap();
    let mut started = Vec::new();
    for _ in 0..32 {
        let job = shelf.claim("press", 1).await.unwrap().job;
        started.push((job.owner, job.priority));
    }
    let counts =
        [(high, 0), (normal, 1), (low, 1)].map(|it| started.iter().filter(|one| **one == it).count());
    assert_eq!(counts, [28, 2, 2]);
}

#[tokio::test]
async fn a_jobs_priority_orders_only_the_jobs_of_its_owner() {
    let shelf = Shelf::new();
    let [modest, pushy] = [1, 2].map(|id| Owner::Key([id; 8]));
    let jobs = [
        ('a', modest, 0),
        ('b', modest, 9),
        ('c', modest, 0),
        ('X', pushy, 2),
        ('Y', pushy, 1),
        ('Z', pushy, 1),
    ];
    let mut ids = Vec::new();
    for (name, owner, priority) in jobs {
        ids.push(shelf.submit(NewJob { priority, ..named(name, owner, None) }).await.id);
    }
    assert_eq!(shelf.get(ids[2]).await.ahead, Some(2));
    shelf.submit(NewJob { owner: modest, ..job("weld") }).await;
    assert_eq!(
        shelf.store.models().await.unwrap(),
        ["press", "weld"].map(|model| (model.to_owned(), 0.into()))
    );
    let mut order = String::new();
    while let Some(claim) = shelf.claim("press", 1).await {
        order.push_str(&claim.request.target);
    }
    assert_eq!(order, "bYaZcX");
}
