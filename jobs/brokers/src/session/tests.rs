//! Stories of a broker that loses connections, told with a real store.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use lineside_jobs::{Ended, Limits, Page, SqliteStore};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::NodeId;
use tokio::time::timeout;

use super::{give::tell, *};
use crate::Kind;

const SUM: &[u8] = b"{\"a\":[1],\"b\":[2]}";

/// A model that takes no text, and its identity. Its version stays.
#[derive(Default)]
pub(crate) struct Serving(AtomicUsize);

impl Models for Serving {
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

/// A broker that remembers what it was told.
#[derive(Default)]
struct Broker {
    acknowledged: Mutex<Vec<(u32, Acknowledgement)>>,
    answers: Mutex<Vec<(String, Answer)>>,
    /// It takes nothing more, and the connection is lost.
    is_gone: AtomicBool,
}

impl Link for Arc<Broker> {
    type Receipt = u32;

    async fn acknowledge(&self, number: u32, verdict: Acknowledgement) -> Result<(), Lost> {
        if self.is_gone.load(Ordering::Relaxed) {
            return Err(Lost("gone".to_owned()));
        }
        self.acknowledged.lock().unwrap().push((number, verdict));
        Ok(())
    }

    async fn answer(&self, to: &str, answer: &Answer) -> Result<Delivery, Lost> {
        if self.is_gone.load(Ordering::Relaxed) {
            return Err(Lost("gone".to_owned()));
        }
        if to == "jammed" {
            return Ok(Delivery::Later("it is jammed".to_owned()));
        }
        if to == "silent" {
            return std::future::pending().await;
        }
        if to == "narrow" && answer.is_good() {
            return Ok(Delivery::TooLarge);
        }
        self.answers.lock().unwrap().push((to.to_owned(), answer.clone()));
        Ok(Delivery::Confirmed)
    }
}

struct Plant {
    _home: tempfile::TempDir,
    store: Arc<dyn JobStore>,
    config: BrokerConfig,
    standing: Arc<Standing>,
    models: Serving,
    leaving: CancellationToken,
    broker: Arc<Broker>,
}

impl Plant {
    fn with_room_for(jobs_max: u64) -> Self {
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
            standing: Arc::default(),
            models: Serving::default(),
            leaving: CancellationToken::new(),
            broker: Arc::default(),
        }
    }

    fn state(&self) -> SessionState<'_> {
        SessionState {
            config: &self.config,
            standing: &self.standing,
            store: &self.store,
            owner: Owner::Anybody,
            bytes_max: 1000,
            models: &self.models,
            leaving: &self.leaving,
            size_limit: SizeLimit::default(),
            #[cfg(feature = "mqtt")]
            results: None,
        }
    }

    /// Delivers messages over a new connection, until a state is reached or the connection is lost.
    async fn deliver(&self, messages: Vec<Message<u32>>, until: impl Fn(&Broker) -> bool) -> Option<Lost> {
        let (found, waiting) = mpsc::channel(100);
        for message in messages {
            found.try_send(message).unwrap_or_else(|_| panic!("there is room"));
        }
        let mut reader = JoinSet::new();
        reader.spawn(std::future::pending());
        let connection = Connection { link: Arc::clone(&self.broker), messages: waiting, reader };
        let state = self.state();
        let reached = eventually("the broker's state", async || until(&self.broker));
        let told = async {
            tokio::select! {
                lost = run(connection, &state) => Some(lost),
                () = reached => None,
            }
        };
        // A session retries after a minute, which would hide a response that holds up others.
        timeout(PATIENCE / 2, told).await.expect("in time")
    }

    /// Does the work of a node.
    async fn work(&self) {
        while let Some(claim) = self.store.claim("add".to_owned(), now(), after(PATIENCE)).await.unwrap() {
            let body = serde_json::json!({"model_version": self.models.version("add")}).to_string().into();
            let headers = vec![(crate::MODEL_IDENTITY.to_owned(), self.models.identity("add").unwrap())];
            let answer = lineside_jobs::Answer { status: 200, headers, body };
            self.store.end(claim.ticket, Ended::Succeeded(answer), now()).await.unwrap();
        }
    }

    /// Ends the next job as a failure.
    async fn fail(&self) {
        let claim = self.store.claim("add".to_owned(), now(), after(PATIENCE)).await.unwrap().expect("a job");
        let failed = Ended::Failed { reason: "the model is broken".to_owned(), answer: None };
        self.store.end(claim.ticket, failed, now()).await.unwrap();
    }

    /// Tells what is to be told next, to its end.
    async fn tell_next(&self) {
        let due = self.store.notices(Some("mes".to_owned()), now(), now(), Vec::new()).await.unwrap();
        tell(&self.broker, &due.0[0], &AtomicUsize::new(0), &self.state()).await.unwrap();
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
    let plant = Plant::with_room_for(10);
    plant.broker.is_gone.store(true, Ordering::Relaxed);
    plant.deliver(vec![message(1, "part-7", SUM)], |_| false).await.expect("the connection breaks");
    assert_eq!((plant.jobs().await, plant.broker.acknowledged.lock().unwrap().len()), (1, 0));

    plant.broker.is_gone.store(false, Ordering::Relaxed);
    let again = vec![message(2, "part-7", SUM), message(3, "part-8", SUM)];
    plant.deliver(again, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    assert_eq!(
        *plant.broker.acknowledged.lock().unwrap(),
        [(2, Acknowledgement::Accept), (3, Acknowledgement::Accept)]
    );
    assert_eq!(plant.jobs().await, 2);
}

#[tokio::test]
async fn an_answer_waits_for_a_broker_that_is_gone() {
    let plant = Plant::with_room_for(10);
    plant.deliver(vec![message(1, "a", SUM)], |broker| !broker.acknowledged.lock().unwrap().is_empty()).await;
    plant.work().await;
    plant.broker.is_gone.store(true, Ordering::Relaxed);
    plant.deliver(Vec::new(), |_| false).await.expect("the answer breaks the connection");

    plant.broker.is_gone.store(false, Ordering::Relaxed);
    let has_answer = |broker: &Broker| !broker.answers.lock().unwrap().is_empty();
    plant.deliver(Vec::new(), has_answer).await;
    let (to, answer) = plant.broker.answers.lock().unwrap().remove(0);
    assert_eq!((&*to, answer.status), ("answers", 200));

    // Whoever asks again, under the same name, has lost it.
    plant.deliver(vec![message(2, "a", SUM)], has_answer).await;
    assert_eq!(plant.broker.answers.lock().unwrap().len(), 1);
    assert_eq!(plant.jobs().await, 1);
}

#[tokio::test]
async fn an_answer_that_cannot_go_holds_up_no_other() {
    let plant = Plant::with_room_for(10);
    let jammed = Message { reply_to: Some("jammed".to_owned()), ..message(1, "a", SUM) };
    let messages = vec![jammed, message(2, "b", SUM)];
    plant.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    plant.work().await;
    let lost = plant.deliver(Vec::new(), |broker| !broker.answers.lock().unwrap().is_empty()).await;
    assert!(lost.is_none(), "{lost:?}");
    assert_eq!(plant.broker.answers.lock().unwrap()[0].0, "answers");
}

#[tokio::test]
async fn whoever_asks_again_for_what_failed_has_it_run_again() {
    let plant = Plant::with_room_for(10);
    let has_answer = |broker: &Broker| !broker.answers.lock().unwrap().is_empty();
    plant.deliver(vec![message(1, "a", SUM)], |broker| !broker.acknowledged.lock().unwrap().is_empty()).await;
    plant.fail().await;
    plant.tell_next().await;
    assert_eq!(plant.broker.answers.lock().unwrap().remove(0).1.status, 500);

    let again = vec![message(2, "a", SUM)];
    plant.deliver(again, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    assert!(!has_answer(&plant.broker), "the old failure is told once");
    plant.work().await;
    plant.tell_next().await;
    assert_eq!(plant.broker.answers.lock().unwrap()[0].1.status, 200);
    assert_eq!(plant.jobs().await, 1);
}

#[tokio::test]
async fn a_job_that_runs_again_is_not_answered_with_its_old_error() {
    let plant = Plant::with_room_for(10);
    plant.deliver(vec![message(1, "a", SUM)], |broker| !broker.acknowledged.lock().unwrap().is_empty()).await;
    plant.fail().await;
    let failed = plant.store.list(Page { count: 1, ..Page::default() }).await.unwrap().remove(0);
    plant.store.retry(failed.id, now()).await.unwrap();
    plant.tell_next().await;
    assert!(plant.broker.answers.lock().unwrap().is_empty());
    // Only its next end is to be told.
    plant.work().await;
    plant.tell_next().await;
    assert_eq!(plant.broker.answers.lock().unwrap()[0].1.status, 200);
    let due = plant.store.notices(Some("mes".to_owned()), now(), now(), Vec::new()).await.unwrap();
    assert!(due.0.is_empty());
}

#[tokio::test]
async fn an_answer_that_is_too_long_says_where_it_is_and_to_which_request_it_belongs() {
    let plant = Plant::with_room_for(10);
    let narrow = Message { reply_to: Some("narrow".to_owned()), ..message(1, "a", b"{\"id\":7}") };
    plant.deliver(vec![narrow], |broker| !broker.acknowledged.lock().unwrap().is_empty()).await;
    plant.work().await;
    plant.tell_next().await;
    let (_, short) = plant.broker.answers.lock().unwrap().remove(0);
    let document: serde_json::Value = serde_json::from_slice(&short.body).unwrap();
    let place = format!("GET /v1/predictions/{}/output", short.job.unwrap());
    assert_eq!((short.status, document["id"].as_u64()), (413, Some(7)));
    assert!(document["error"].as_str().unwrap().contains(&place), "{document}");
    assert!(plant.standing.status(&plant.config).warnings[0].contains(&place));
}

#[tokio::test]
async fn a_repeated_message_is_one_job_for_each_state_of_the_model() {
    let plant = Plant::with_room_for(10);
    for (identity, jobs) in [(1, 1), (1, 1), (2, 2), (2, 2), (1, 2)] {
        plant.models.0.store(identity, Ordering::Relaxed);
        let (jobs_before, state) = (plant.jobs().await, plant.state());
        let asked = submit::read(Content::Whole(SUM.into()), &state).unwrap();
        let new = submit::new_job(asked, Some(b"a".to_vec()), None, None, &state);
        let job = submit::submit(new, submit::WhenFull::Wait, &state).await.unwrap();
        assert_eq!((plant.jobs().await, job.status.is_final()), (jobs, jobs == jobs_before));
        plant.work().await;
        let answer = plant.store.answer(job.id).await.unwrap().unwrap();
        assert_eq!(answer.headers[0].1, identity.to_string());
    }
}

#[tokio::test]
async fn receivers_that_confirm_nothing_hold_up_no_other() {
    let plant = Plant::with_room_for(100);
    let silent = |number: u32, body| Message {
        reply_to: Some("silent".to_owned()),
        ..message(number, &number.to_string(), body)
    };
    let invalid = (0..40).map(|number| silent(number, b"hello".as_slice()));
    let valid = (40..80).map(|number| silent(number, SUM));
    let messages = invalid.chain(valid).chain([message(80, "good", SUM)]).collect();
    plant.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 81).await;
    plant.work().await;
    let lost = plant.deliver(Vec::new(), |broker| !broker.answers.lock().unwrap().is_empty()).await;
    assert!(lost.is_none(), "{lost:?}");
}

#[tokio::test]
async fn what_is_no_request_is_told_and_does_not_hold_up_the_next() {
    let plant = Plant::with_room_for(10);
    let messages = vec![message(1, "a", b"hello"), message(2, "b", SUM)];
    plant.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 2).await;
    assert_eq!(
        *plant.broker.acknowledged.lock().unwrap(),
        [(1, Acknowledgement::Reject), (2, Acknowledgement::Accept)]
    );
    assert_eq!(plant.broker.answers.lock().unwrap()[0].1.status, 400);
}

#[tokio::test]
async fn however_much_cannot_be_told_the_next_message_is_taken() {
    let plant = Plant::with_room_for(10);
    let jammed = |number| Message { reply_to: Some("jammed".to_owned()), ..message(number, "a", b"hello") };
    let messages = (0..40).map(jammed).chain([message(99, "b", SUM)]).collect();
    plant.deliver(messages, |broker| broker.acknowledged.lock().unwrap().len() == 41).await;
    assert_eq!(plant.broker.acknowledged.lock().unwrap().pop(), Some((99, Acknowledgement::Accept)));
}

#[tokio::test]
async fn without_room_for_jobs_messages_stay_where_they_are() {
    let plant = Plant::with_room_for(1);
    let messages = vec![message(1, "a", SUM), message(2, "b", SUM)];
    let is_full = || plant.standing.status(&plant.config).problem.is_some();
    plant.deliver(messages, |broker| is_full() && !broker.acknowledged.lock().unwrap().is_empty()).await;
    assert_eq!(*plant.broker.acknowledged.lock().unwrap(), [(1, Acknowledgement::Accept)]);
    let problem = plant.standing.status(&plant.config).problem.unwrap();
    assert!(problem.contains("the job store is full"), "{problem}");

    plant.leaving.cancel();
    plant.work().await;
    plant.deliver(vec![message(3, "c", SUM)], |broker| !broker.answers.lock().unwrap().is_empty()).await;
    assert_eq!(plant.jobs().await, 1, "a member that leaves takes nothing more");
}
