//! Tests of a session with a real job store, and a fake broker that loses connections.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use lineside_jobs::{Ended, Limits, Page, SqliteStore};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::NodeId;
use tokio::time::timeout;

use super::{deliver::deliver_notice, *};
use crate::Kind;

const SUM: &[u8] = b"{\"a\":[1],\"b\":[2]}";

/// A model that takes no text. The number is its identity; its version is constant.
#[derive(Default)]
pub(crate) struct TestModels(AtomicUsize);

impl Models for TestModels {
    fn takes_text(&self, _: &str) -> bool {
        false
    }

    fn version(&self, _: &str) -> Option<String> {
        Some("1".to_owned())
    }

    fn identity(&self, _: &str) -> Option<String> {
        Some(self.0.load(Ordering::Relaxed).to_string())
    }
}

/// A broker that records acknowledgements and responses.
#[derive(Default)]
struct FakeBroker {
    acknowledged: Mutex<Vec<(u32, Acknowledgement)>>,
    responses: Mutex<Vec<(String, Response)>>,
    /// If set, every operation fails with a lost connection.
    is_gone: AtomicBool,
}

impl Link for Arc<FakeBroker> {
    type Receipt = u32;

    async fn acknowledge(&self, number: u32, verdict: Acknowledgement) -> Result<(), LinkError> {
        if self.is_gone.load(Ordering::Relaxed) {
            return Err(LinkError("gone".to_owned()));
        }
        self.acknowledged.lock().unwrap().push((number, verdict));
        Ok(())
    }

    async fn respond(&self, to: &str, response: &Response) -> Result<Delivery, LinkError> {
        if self.is_gone.load(Ordering::Relaxed) {
            return Err(LinkError("gone".to_owned()));
        }
        if to == "jammed" {
            return Ok(Delivery::RetryLater("it is jammed".to_owned()));
        }
        if to == "silent" {
            return std::future::pending().await;
        }
        if to == "narrow" && response.is_success() {
            return Ok(Delivery::TooLarge);
        }
        self.responses.lock().unwrap().push((to.to_owned(), response.clone()));
        Ok(Delivery::Confirmed)
    }
}

struct Fixture {
    _home: tempfile::TempDir,
    store: Arc<dyn JobStore>,
    config: BrokerConfig,
    health: Arc<Health>,
    models: TestModels,
    leaving: CancellationToken,
    broker: Arc<FakeBroker>,
}

impl Fixture {
    fn with_capacity(jobs_max: u64) -> Self {
        let home = tempfile::tempdir().unwrap();
        let limits = Limits { jobs_max, free_percent: 0, ..Limits::default() };
        let store = SqliteStore::open(home.path(), NodeId::from_bytes([1; 16]), limits, now()).unwrap();
        Self {
            _home: home,
            store: Arc::new(store),
            config: BrokerConfig {
                name: "mes".to_owned(),
                model: "add".to_owned(),
                kind: Kind::Redis,
                ..BrokerConfig::default()
            },
            health: Arc::default(),
            models: TestModels::default(),
            leaving: CancellationToken::new(),
            broker: Arc::default(),
        }
    }

    fn state(&self) -> SessionState<'_> {
        SessionState {
            config: &self.config,
            health: &self.health,
            store: &self.store,
            owner: Owner::Loopback,
            bytes_max: 1000,
            models: &self.models,
            leaving: &self.leaving,
            size_limit: SizeLimit::default(),
            #[cfg(feature = "mqtt")]
            results: None,
        }
    }

    /// Delivers messages over a new connection, until a state is reached or the connection is lost.
    async fn deliver(
        &self,
        messages: Vec<Message<u32>>,
        until: impl Fn(&FakeBroker) -> bool,
    ) -> Option<LinkError> {
        let (sender, receiver) = mpsc::channel(100);
        for message in messages {
            sender.try_send(message).unwrap_or_else(|_| panic!("there is room"));
        }
        let mut reader = JoinSet::new();
        reader.spawn(std::future::pending());
        let connection = Connection { link: Arc::clone(&self.broker), messages: receiver, reader };
        let state = self.state();
        let reached = eventually("the broker's state", async || until(&self.broker));
        let outcome = async {
            tokio::select! {
                lost = run(connection, &state) => Some(lost),
                () = reached => None,
            }
        };
        // A session retries after a minute, which would hide a response that holds up others.
        timeout(PATIENCE / 2, outcome).await.expect("in time")
    }

    /// Completes all queued jobs successfully, as a node would.
    async fn complete_jobs(&self) {
        while let Some(claim) = self.store.claim("add".to_owned(), now(), after(PATIENCE)).await.unwrap() {
            let body = serde_json::json!({"model_version": self.models.version("add")}).to_string().into();
            let headers = vec![(crate::MODEL_IDENTITY.to_owned(), self.models.identity("add").unwrap())];
            let response = lineside_jobs::Answer { status: 200, headers, body };
            self.store.end(claim.ticket, Ended::Succeeded(response), now()).await.unwrap();
        }
    }

    /// Ends the next job as a failure.
    async fn fail_next_job(&self) {
        let claim = self.store.claim("add".to_owned(), now(), after(PATIENCE)).await.unwrap().expect("a job");
        let failed = Ended::Failed { reason: "the model is broken".to_owned(), answer: None };
        self.store.end(claim.ticket, failed, now()).await.unwrap();
    }

    /// Delivers the next due notice.
    async fn deliver_next_notice(&self) {
        let due = self.store.notices(Some("mes".to_owned()), now(), now(), Vec::new()).await.unwrap();
        deliver_notice(&self.broker, &due.0[0], &AtomicUsize::new(0), &self.state()).await.unwrap();
    }

    async fn jobs(&self) -> usize {
        self.store.list(Page { count: 100, ..Page::default() }).await.unwrap().len()
    }
}

fn message(number: u32, id: &str, body: &'static [u8]) -> Message<u32> {
    Message {
        content: Content::Whole(body.into()),
        receipt: number,
        id: Some(id.as_bytes().to_vec()),
        reply_to: Some("answers".to_owned()),
        expires_in: None,
        part: None,
    }
}

#[tokio::test]
async fn a_message_whose_acknowledgement_was_lost_is_the_same_job() {
    let fixture = Fixture::with_capacity(10);
    fixture.broker.is_gone.store(true, Ordering::Relaxed);
    fixture.deliver(vec![message(1, "part-7", SUM)], |_| false).await.expect("the connection breaks");
    assert_eq!((fixture.jobs().await, fixture.broker.acknowledged.lock().unwrap().len()), (1, 0));

    fixture.broker.is_gone.store(false, Ordering::Relaxed);
    let again = vec![message(2, "part-7", SUM), message(3, "part-8", SUM)];
    fixture.deliver(again, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    assert_eq!(
        *fixture.broker.acknowledged.lock().unwrap(),
        [(2, Acknowledgement::Accept), (3, Acknowledgement::Accept)]
    );
    assert_eq!(fixture.jobs().await, 2);
}

#[tokio::test]
async fn a_response_waits_for_a_broker_that_is_down() {
    let fixture = Fixture::with_capacity(10);
    fixture
        .deliver(vec![message(1, "a", SUM)], |broker| !broker.acknowledged.lock().unwrap().is_empty())
        .await;
    fixture.complete_jobs().await;
    fixture.broker.is_gone.store(true, Ordering::Relaxed);
    fixture.deliver(Vec::new(), |_| false).await.expect("the answer breaks the connection");

    fixture.broker.is_gone.store(false, Ordering::Relaxed);
    let has_response = |broker: &FakeBroker| !broker.responses.lock().unwrap().is_empty();
    fixture.deliver(Vec::new(), has_response).await;
    let (to, response) = fixture.broker.responses.lock().unwrap().remove(0);
    assert_eq!((&*to, response.status), ("answers", 200));

    // A sender who repeats the message under the same id has lost the response.
    fixture.deliver(vec![message(2, "a", SUM)], has_response).await;
    assert_eq!(fixture.broker.responses.lock().unwrap().len(), 1);
    assert_eq!(fixture.jobs().await, 1);
}

#[tokio::test]
async fn an_undeliverable_response_holds_up_no_other() {
    let fixture = Fixture::with_capacity(10);
    let jammed = Message { reply_to: Some("jammed".to_owned()), ..message(1, "a", SUM) };
    let messages = vec![jammed, message(2, "b", SUM)];
    fixture.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    fixture.complete_jobs().await;
    let lost = fixture.deliver(Vec::new(), |broker| !broker.responses.lock().unwrap().is_empty()).await;
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!(fixture.broker.responses.lock().unwrap()[0].0, "answers");
}

#[tokio::test]
async fn repeating_a_failed_request_retries_its_job() {
    let fixture = Fixture::with_capacity(10);
    let has_response = |broker: &FakeBroker| !broker.responses.lock().unwrap().is_empty();
    fixture
        .deliver(vec![message(1, "a", SUM)], |broker| !broker.acknowledged.lock().unwrap().is_empty())
        .await;
    fixture.fail_next_job().await;
    fixture.deliver_next_notice().await;
    assert_eq!(fixture.broker.responses.lock().unwrap().remove(0).1.status, 500);

    let again = vec![message(2, "a", SUM)];
    fixture.deliver(again, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    assert!(!has_response(&fixture.broker), "the old failure is told once");
    fixture.complete_jobs().await;
    fixture.deliver_next_notice().await;
    assert_eq!(fixture.broker.responses.lock().unwrap()[0].1.status, 200);
    assert_eq!(fixture.jobs().await, 1);
}

#[tokio::test]
async fn a_job_that_runs_again_is_not_answered_with_its_old_error() {
    let fixture = Fixture::with_capacity(10);
    fixture
        .deliver(vec![message(1, "a", SUM)], |broker| !broker.acknowledged.lock().unwrap().is_empty())
        .await;
    fixture.fail_next_job().await;
    let failed = fixture.store.list(Page { count: 1, ..Page::default() }).await.unwrap().remove(0);
    fixture.store.retry(failed.id, now()).await.unwrap();
    fixture.deliver_next_notice().await;
    assert!(fixture.broker.responses.lock().unwrap().is_empty());
    // Only the retry's result is delivered.
    fixture.complete_jobs().await;
    fixture.deliver_next_notice().await;
    assert_eq!(fixture.broker.responses.lock().unwrap()[0].1.status, 200);
    let due = fixture.store.notices(Some("mes".to_owned()), now(), now(), Vec::new()).await.unwrap();
    assert!(due.0.is_empty());
}

#[tokio::test]
async fn an_oversized_response_is_replaced_by_its_location_and_request_id() {
    let fixture = Fixture::with_capacity(10);
    let narrow = Message { reply_to: Some("narrow".to_owned()), ..message(1, "a", b"{\"id\":7}") };
    fixture.deliver(vec![narrow], |broker| !broker.acknowledged.lock().unwrap().is_empty()).await;
    fixture.complete_jobs().await;
    fixture.deliver_next_notice().await;
    let (_, short) = fixture.broker.responses.lock().unwrap().remove(0);
    let document: serde_json::Value = serde_json::from_slice(&short.body).unwrap();
    let location = format!("GET /v1/predictions/{}/output", short.job.unwrap());
    assert_eq!((short.status, document["id"].as_u64()), (413, Some(7)));
    assert!(document["error"].as_str().unwrap().contains(&location), "{document}");
    assert!(fixture.health.status(&fixture.config).warnings[0].contains(&location));
}

#[tokio::test]
async fn a_repeated_message_is_one_job_for_each_state_of_the_model() {
    let fixture = Fixture::with_capacity(10);
    for (identity, jobs) in [(1, 1), (1, 1), (2, 2), (2, 2), (1, 2)] {
        fixture.models.0.store(identity, Ordering::Relaxed);
        let (jobs_before, state) = (fixture.jobs().await, fixture.state());
        let parsed = submit::read(Content::Whole(SUM.into()), &state).unwrap();
        let new = submit::new_job(parsed, Some(b"a".to_vec()), None, None, &state);
        let job = submit::submit(new, submit::WhenFull::Wait, &state).await.unwrap();
        assert_eq!((fixture.jobs().await, job.status.is_final()), (jobs, jobs == jobs_before));
        fixture.complete_jobs().await;
        let response = fixture.store.answer(job.id).await.unwrap().unwrap();
        assert_eq!(response.headers[0].1, identity.to_string());
    }
}

#[tokio::test]
async fn receivers_that_confirm_nothing_hold_up_no_other() {
    let fixture = Fixture::with_capacity(100);
    let silent = |number: u32, body| Message {
        reply_to: Some("silent".to_owned()),
        ..message(number, &number.to_string(), body)
    };
    let invalid = (0..40).map(|number| silent(number, b"hello".as_slice()));
    let valid = (40..80).map(|number| silent(number, SUM));
    let messages = invalid.chain(valid).chain([message(80, "good", SUM)]).collect();
    fixture.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 81).await;
    fixture.complete_jobs().await;
    let lost = fixture.deliver(Vec::new(), |broker| !broker.responses.lock().unwrap().is_empty()).await;
    assert!(lost.is_none(), "{lost:?}");
}

#[tokio::test]
async fn an_invalid_message_gets_an_error_and_does_not_hold_up_the_next() {
    let fixture = Fixture::with_capacity(10);
    let messages = vec![message(1, "a", b"hello"), message(2, "b", SUM)];
    fixture.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    assert_eq!(
        *fixture.broker.acknowledged.lock().unwrap(),
        [(1, Acknowledgement::Reject), (2, Acknowledgement::Accept)]
    );
    assert_eq!(fixture.broker.responses.lock().unwrap()[0].1.status, 400);
}

#[tokio::test]
async fn undeliverable_errors_do_not_block_the_next_message() {
    let fixture = Fixture::with_capacity(10);
    let jammed = |number| Message { reply_to: Some("jammed".to_owned()), ..message(number, "a", b"hello") };
    let messages = (0..40).map(jammed).chain([message(99, "b", SUM)]).collect();
    fixture.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 41).await;
    assert_eq!(fixture.broker.acknowledged.lock().unwrap().pop(), Some((99, Acknowledgement::Accept)));
}

#[tokio::test]
async fn messages_stay_unacknowledged_while_the_store_is_full() {
    let fixture = Fixture::with_capacity(1);
    let messages = vec![message(1, "a", SUM), message(2, "b", SUM)];
    let is_full = || fixture.health.status(&fixture.config).problem.is_some();
    fixture.deliver(messages, |broker| is_full() && !broker.acknowledged.lock().unwrap().is_empty()).await;
    assert_eq!(*fixture.broker.acknowledged.lock().unwrap(), [(1, Acknowledgement::Accept)]);
    let problem = fixture.health.status(&fixture.config).problem.unwrap();
    assert!(problem.contains("the job store is full"), "{problem}");

    fixture.leaving.cancel();
    fixture.complete_jobs().await;
    fixture.deliver(vec![message(3, "c", SUM)], |broker| !broker.responses.lock().unwrap().is_empty()).await;
    assert_eq!(fixture.jobs().await, 1, "a member that leaves takes nothing more");
}
