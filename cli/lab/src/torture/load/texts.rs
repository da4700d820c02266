//! Text generation during faults. Whichever member dies, each text must equal the reference text.
//!
//! Only an HTTP caller can lose a text, when the gateway that streams it dies. The client library resumes at another
//! gateway.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use lineside_client::{CallError, Client};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Shared;
use crate::{Http, header, ledger::Ended};

/// The language model.
pub(in crate::torture) const TEXT_MODEL: &str = "talk";
/// After a capital letter, the model repeats the alphabet, so a gap or a repetition is visible.
const PROMPT: &str = "A";
/// Enough tokens for a generation to take a second or more, and not a whole number of alphabets. A token costs ten
/// times as much in a debug build, and generations must not starve the other requests of CPU.
const TOKENS: u32 = if cfg!(debug_assertions) { 150 } else { 1_500 };

/// The number of concurrent callers. The even ones use the client library.
const CALLERS: usize = 4;
/// The pause between a caller's generations, unless a fault is about to be injected.
const PAUSE: Duration = Duration::from_secs(3);
/// How long a fault's injection waits for generations to start.
const START_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait for a token. A stalled node is abandoned much sooner, but a gateway may be paused for ten seconds.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a text may take, including its caller's retries.
const TEXT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a retry.
const BACKOFF: Duration = Duration::from_millis(200);

/// The outcomes of the text generations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Texts {
    /// Generations that completed without an interruption that their callers could see.
    pub whole: u64,
    /// Generations that another node or gateway resumed.
    pub continued: u64,
    /// Generations that died with their gateway, and that their callers retried.
    pub broken: u64,
}

/// The outcome of one attempt.
enum Attempt {
    Text {
        text: String,
        node: String,
        is_continued: bool,
    },
    /// The generation did not start, so the caller retries.
    Rejected(String),
    /// The generation was interrupted.
    Interrupted(String),
}

/// Generates the reference text, which must be done without faults.
pub(in crate::torture) async fn reference_text(client: &Client) -> Result<String, CallError> {
    let text = client.generate(TEXT_MODEL).prompt(PROMPT).max_tokens(TOKENS).temperature(0.0);
    Ok(text.patience(TOKEN_TIMEOUT).send().await?.text)
}

impl Shared {
    /// Has every caller start a generation, so that the next fault hits some.
    pub(in crate::torture) async fn begin_texts(&self) {
        self.text_wanted.notify_waiters();
        let until = Instant::now() + START_TIMEOUT;
        while self.texts_running.load(Relaxed) < CALLERS && Instant::now() < until {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Counts how often a gateway has been killed.
    fn kill_count(&self, gateway: usize) -> u64 {
        self.gateway_deaths[gateway].load(Relaxed)
    }
}

/// Runs all callers until the load stops.
pub(super) async fn run(shared: Arc<Shared>, reference: Arc<str>) {
    let callers = (0..CALLERS).map(|caller| run_caller(&shared, caller, &reference));
    futures_util::future::join_all(callers).await;
}

async fn run_caller(shared: &Shared, caller: usize, reference: &str) {
    let mut number = caller;
    while !shared.stopping.is_cancelled() {
        number += 1;
        let ticket = shared.ledger.begin("text", Instant::now());
        let ended = generate_with_retries(shared, caller, number, reference).await;
        ticket.end(ended, Instant::now());
        tokio::select! {
            () = sleep(PAUSE) => {}
            () = shared.text_wanted.notified() => {}
            () = shared.stopping.cancelled() => {}
        }
    }
}

/// Generates one text, with as many retries as it needs.
async fn generate_with_retries(shared: &Shared, caller: usize, number: usize, reference: &str) -> Ended {
    let until = Instant::now() + TEXT_TIMEOUT;
    let mut tries = number / 2;
    loop {
        let gateway = tries % shared.gateways.len();
        tries += 1;
        let kill_count = shared.kill_count(gateway);
        shared.texts_running.fetch_add(1, Relaxed);
        let attempt = match caller % 2 {
            0 => by_library(&shared.client).await,
            _ => by_http(shared, gateway).await,
        };
        shared.texts_running.fetch_sub(1, Relaxed);
        if matches!(attempt, Attempt::Interrupted(_)) {
            // The gateway's death is recorded a moment later.
            sleep(BACKOFF).await;
        }
        let why = match attempt {
            Attempt::Text { text, .. } if text != reference => {
                return Ended::Wrong { what: difference(&text, reference) };
            }
            Attempt::Text { node, is_continued, .. } => {
                let texts = &mut shared.tally().texts;
                *(if is_continued { &mut texts.continued } else { &mut texts.whole }) += 1;
                return Ended::Answered { node: shared.name(&node) };
            }
            Attempt::Rejected(why) => why,
            Attempt::Interrupted(_) if caller % 2 == 1 && kill_count != shared.kill_count(gateway) => {
                shared.tally().texts.broken += 1;
                "its gateway was killed".to_owned()
            }
            Attempt::Interrupted(why) => {
                return Ended::Lost { what: format!("a generation was interrupted: {why}") };
            }
        };
        if until <= Instant::now() {
            return Ended::Lost { what: format!("no text: {why}") };
        }
        sleep(BACKOFF).await;
    }
}

async fn by_library(client: &Client) -> Attempt {
    let text = client.generate(TEXT_MODEL).prompt(PROMPT).max_tokens(TOKENS).temperature(0.0);
    let mut stream = match text.patience(TOKEN_TIMEOUT).stream().await {
        Ok(stream) => stream,
        Err(error) => return Attempt::Rejected(error.to_string()),
    };
    let mut text = String::new();
    let mut starts = 0;
    loop {
        match stream.next().await {
            Ok(Some(item)) => {
                // Each node that starts or resumes the generation reports its model files.
                starts += u32::from(item.files.is_some());
                text += &item.text;
                if item.end.is_some() {
                    let node = stream.node.to_string();
                    return Attempt::Text { text, node, is_continued: starts > 1 };
                }
            }
            Ok(None) => return Attempt::Interrupted("the stream is incomplete".to_owned()),
            Err(error) => return Attempt::Interrupted(error.to_string()),
        }
    }
}

async fn by_http(shared: &Shared, gateway: usize) -> Attempt {
    let body = serde_json::json!({
        "model": TEXT_MODEL, "prompt": PROMPT, "max_tokens": TOKENS, "temperature": 0, "stream": true,
    });
    let body = body.to_string();
    let mut http = Http::new(shared.gateways[gateway]);
    // This waits for the whole text, which takes longer than a token.
    let response = match http.post("/v1/completions", &[], body.as_bytes()).await {
        Ok(response) => response,
        Err(error) if has_not_begun(&error) => return Attempt::Rejected(error.to_string()),
        Err(error) => return Attempt::Interrupted(format!("{error:?}")),
    };
    if response.status != 200 {
        return Attempt::Rejected(response.text());
    }
    let node = response.header(header::NODE).unwrap_or_default().to_owned();
    match text_of(&response.text()) {
        Some(text) => Attempt::Text { text, node, is_continued: false },
        None => Attempt::Interrupted(response.text().lines().last().unwrap_or_default().to_owned()),
    }
}

/// Whether the connection failed before any response: a gateway that shuts down closes its idle connections.
fn has_not_begun(error: &io::Error) -> bool {
    let broke = error.get_ref().and_then(|error| error.downcast_ref::<hyper::Error>());
    error.kind() == io::ErrorKind::ConnectionRefused
        || broke.is_some_and(|error| error.is_incomplete_message() || error.is_canceled())
}

/// Returns the text in the events of `/v1/completions`, or `None` if the stream is incomplete.
fn text_of(events: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Event {
        choices: Vec<Choice>,
    }
    #[derive(Deserialize)]
    struct Choice {
        text: String,
    }
    let mut text = String::new();
    for data in events.lines().filter_map(|line| line.strip_prefix("data: ")) {
        if data == "[DONE]" {
            return Some(text);
        }
        let event: Event = serde_json::from_str(data).ok()?;
        event.choices.iter().for_each(|choice| text += &choice.text);
    }
    None
}

/// Describes where a text first differs from the reference.
fn difference(text: &str, reference: &str) -> String {
    let same = text.bytes().zip(reference.bytes()).take_while(|(one, other)| one == other).count();
    let from = |text: &str| text.chars().skip(same).take(8).collect::<String>();
    format!(
        "after {same} characters, a text of {} continues with {:?} instead of {:?}",
        text.len(),
        from(text),
        from(reference)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_event_stream_gives_a_text() {
        let events = "data: {\"choices\":[{\"text\":\"B\"}]}\n\ndata: {\"choices\":[{\"text\":\"C\"}]}\n\n";
        assert_eq!(text_of(events), None);
        assert_eq!(text_of(&format!("{events}data: [DONE]\n\n")).as_deref(), Some("BC"));
        assert_eq!(text_of("data: {\"error\":{\"message\":\"lost\"}}\n\ndata: [DONE]\n\n"), None);
    }

    #[test]
    fn a_wrong_text_is_reported_by_its_first_difference() {
        let message = difference("BCDF", "BCDEF");
        assert!(
            message.contains("after 3 characters") && message.contains("\"F\" instead of \"EF\""),
            "{message}"
        );
    }
}
