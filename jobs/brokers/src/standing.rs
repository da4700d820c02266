//! How it stands with each way in: for lists, metrics, and whoever looks for what is wrong.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::{BrokerConfig, Kind};

/// How long an incident is shown after its last occurrence: long enough for a monitor to notice. Counters keep the totals.
const INCIDENT_SHOWN: Duration = Duration::from_secs(15 * 60);

/// The topic of Sparkplug's problem, which is about a connection of its own.
pub(crate) const SPARKPLUG: &str = "sparkplug";

/// How it stands with one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    /// As the settings name it.
    pub name: String,
    /// What it is.
    pub kind: Kind,
    /// The model that its requests are for.
    pub model: String,
    /// Whether messages come and answers go.
    pub is_connected: bool,
    /// Why not, or what else holds up or loses requests.
    pub problem: Option<String>,
    /// What needs a person, though requests are served.
    pub warnings: Vec<String>,
    /// Messages that became jobs.
    pub taken: u64,
    /// Messages that could not.
    pub refused: u64,
    /// Answers that it has.
    pub answered: u64,
    /// Answers that nobody waited for any more.
    pub unwanted: u64,
}

/// Something that happens at one moment, and that nothing later undoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Incident {
    RequestDropped,
    ResponseDropped,
    ResponseTooLarge,
    NoReceiver,
}

impl Incident {
    const fn counted(self) -> &'static str {
        match self {
            Self::RequestDropped => "requests dropped",
            Self::ResponseDropped => "responses dropped",
            Self::ResponseTooLarge => "responses replaced by an error",
            Self::NoReceiver => "responses without a receiver",
        }
    }
}

/// What is counted and known of one while it runs.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    pub(crate) taken: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) answered: AtomicU64,
    pub(crate) unwanted: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_connected: bool,
    /// Why there is no connection; `None` also before the first attempt.
    lost: Option<String>,
    problems: BTreeMap<&'static str, String>,
    warnings: BTreeMap<&'static str, String>,
    incidents: BTreeMap<Incident, Occurrences>,
}

#[derive(Debug)]
struct Occurrences {
    count: u64,
    latest: String,
    latest_at: Instant,
}

impl Standing {
    pub(crate) fn connected(&self) {
        let mut state = self.state();
        (state.is_connected, state.lost) = (true, None);
    }

    pub(crate) fn lost(&self, why: String) {
        let mut state = self.state();
        (state.is_connected, state.lost) = (false, Some(why));
        // The next connection reports again what is still so.
        state.problems.retain(|topic, _| *topic == SPARKPLUG);
    }

    /// Sets or clears what holds up or loses requests, one message per topic. It ends with the connection.
    pub(crate) fn problem(&self, topic: &'static str, message: Option<String>) {
        set(&mut self.state().problems, topic, message);
    }

    /// Sets or clears a warning, one per topic. It outlives the connection.
    pub(crate) fn warn(&self, topic: &'static str, message: Option<String>) {
        set(&mut self.state().warnings, topic, message);
    }

    /// Records one occurrence of an incident.
    pub(crate) fn report(&self, incident: Incident, why: String) {
        let mut state = self.state();
        let before = state.incidents.get(&incident).filter(|known| known.is_shown());
        let count = before.map_or(0, |known| known.count) + 1;
        state.incidents.insert(incident, Occurrences { count, latest: why, latest_at: Instant::now() });
    }

    pub(crate) fn status(&self, config: &BrokerConfig) -> BrokerStatus {
        let state = self.state();
        let mut problems: Vec<_> = state.problems.values().cloned().collect();
        let mut warnings: Vec<_> = state.warnings.values().cloned().collect();
        for (incident, known) in state.incidents.iter().filter(|(_, known)| known.is_shown()) {
            let list = if *incident == Incident::RequestDropped { &mut problems } else { &mut warnings };
            list.push(format!("{}: {}. The latest: {}", incident.counted(), known.count, known.latest));
        }
        BrokerStatus {
            name: config.name.clone(),
            kind: config.kind,
            model: config.model.clone(),
            is_connected: state.is_connected,
            problem: state.lost.clone().or_else(|| (!problems.is_empty()).then(|| problems.join("; "))),
            warnings,
            taken: self.taken.load(Relaxed),
            refused: self.refused.load(Relaxed),
            answered: self.answered.load(Relaxed),
            unwanted: self.unwanted.load(Relaxed),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Occurrences {
    fn is_shown(&self) -> bool {
        self.latest_at.elapsed() < INCIDENT_SHOWN
    }
}

fn set(messages: &mut BTreeMap<&'static str, String>, topic: &'static str, message: Option<String>) {
    match message {
        Some(message) => messages.insert(topic, message),
        None => messages.remove(topic),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_end_with_their_connection_and_warnings_stay() {
        let standing = Standing::default();
        let status = || standing.status(&BrokerConfig::default());
        standing.problem("a", Some("messages wait".to_owned()));
        standing.problem("b", Some("the disk is full".to_owned()));
        standing.warn("a", Some("a file is empty".to_owned()));
        standing.connected();
        assert_eq!(status().problem.as_deref(), Some("messages wait; the disk is full"));
        standing.lost("it is gone".to_owned());
        assert_eq!(status().problem.as_deref(), Some("it is gone"));
        standing.connected();
        assert_eq!((status().problem, status().warnings), (None, vec!["a file is empty".to_owned()]));
        standing.warn("a", None);
        assert!(status().warnings.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn incidents_are_counted_and_shown_for_a_while() {
        let standing = Standing::default();
        let status = || standing.status(&BrokerConfig::default());
        standing.report(Incident::RequestDropped, "first".to_owned());
        standing.report(Incident::RequestDropped, "second".to_owned());
        standing.report(Incident::ResponseDropped, "third".to_owned());
        assert_eq!(status().problem.as_deref(), Some("requests dropped: 2. The latest: second"));
        assert_eq!(status().warnings, ["responses dropped: 1. The latest: third"]);
        tokio::time::advance(INCIDENT_SHOWN).await;
        assert_eq!((status().problem, status().warnings), (None, Vec::new()));
    }
}
