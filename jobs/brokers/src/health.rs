//! The health of each source, for lists, metrics and troubleshooting.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{BrokerConfig, Kind};

/// How long an incident is shown after its last occurrence: long enough for a monitor to notice. Counters keep the totals.
const INCIDENT_TTL: Duration = Duration::from_secs(15 * 60);

/// The status key of Sparkplug's problem, which concerns a separate connection.
pub(crate) const SPARKPLUG_PROBLEM: &str = "sparkplug";

/// The status of one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    /// The source's name in the settings.
    pub name: String,
    /// The protocol.
    pub kind: Kind,
    /// The model that its requests are for.
    pub model: String,
    /// Whether the source is connected.
    pub is_connected: bool,
    /// Why the source is not connected, or what else delays or loses requests.
    pub problem: Option<String>,
    /// Conditions that need attention although requests are served.
    pub warnings: Vec<String>,
    /// Messages that became jobs.
    pub taken: u64,
    /// Messages that were rejected or dropped.
    pub refused: u64,
    /// Responses that the broker has confirmed.
    pub answered: u64,
    /// Responses that were dropped, because they had no receiver or were undeliverable.
    pub unwanted: u64,
}

/// A one-off event. Unlike a problem, it is never cleared by a later success.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Incident {
    RequestDropped,
    ResponseDropped,
    ResponseTooLarge,
    NoReceiver,
}

impl Incident {
    const fn label(self) -> &'static str {
        match self {
            Self::RequestDropped => "requests dropped",
            Self::ResponseDropped => "responses dropped",
            Self::ResponseTooLarge => "responses replaced by an error",
            Self::NoReceiver => "responses without a receiver",
        }
    }
}

/// The counters, problems and warnings of one running source.
#[derive(Debug, Default)]
pub(crate) struct Health {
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
    link_error: Option<String>,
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

impl Health {
    pub(crate) fn set_connected(&self) {
        let mut state = self.state.lock();
        (state.is_connected, state.link_error) = (true, None);
    }

    pub(crate) fn set_disconnected(&self, why: String) {
        let mut state = self.state.lock();
        (state.is_connected, state.link_error) = (false, Some(why));
        // The next connection reports any problems that persist.
        state.problems.retain(|key, _| *key == SPARKPLUG_PROBLEM);
    }

    /// Sets or clears a problem that delays or loses requests, one for each key. Problems are cleared when the
    /// connection is lost.
    pub(crate) fn problem(&self, key: &'static str, message: Option<String>) {
        set(&mut self.state.lock().problems, key, message);
    }

    /// Sets or clears a warning, one for each key. Warnings outlive the connection.
    pub(crate) fn warn(&self, key: &'static str, message: Option<String>) {
        set(&mut self.state.lock().warnings, key, message);
    }

    /// Records one occurrence of an incident.
    pub(crate) fn report(&self, incident: Incident, why: String) {
        let mut state = self.state.lock();
        let before = state.incidents.get(&incident).filter(|known| known.is_shown());
        let count = before.map_or(0, |known| known.count) + 1;
        state.incidents.insert(incident, Occurrences { count, latest: why, latest_at: Instant::now() });
    }

    pub(crate) fn status(&self, config: &BrokerConfig) -> BrokerStatus {
        let state = self.state.lock();
        let mut problems: Vec<_> = state.problems.values().cloned().collect();
        let mut warnings: Vec<_> = state.warnings.values().cloned().collect();
        for (incident, known) in state.incidents.iter().filter(|(_, known)| known.is_shown()) {
            let list = if *incident == Incident::RequestDropped { &mut problems } else { &mut warnings };
            list.push(format!("{}: {}. The latest: {}", incident.label(), known.count, known.latest));
        }
        BrokerStatus {
            name: config.name.clone(),
            kind: config.kind,
            model: config.model.clone(),
            is_connected: state.is_connected,
            problem: state.link_error.clone().or_else(|| (!problems.is_empty()).then(|| problems.join("; "))),
            warnings,
            taken: self.taken.load(Relaxed),
            refused: self.refused.load(Relaxed),
            answered: self.answered.load(Relaxed),
            unwanted: self.unwanted.load(Relaxed),
        }
    }
}

impl Occurrences {
    fn is_shown(&self) -> bool {
        self.latest_at.elapsed() < INCIDENT_TTL
    }
}

fn set(messages: &mut BTreeMap<&'static str, String>, key: &'static str, message: Option<String>) {
    match message {
        Some(message) => messages.insert(key, message),
        None => messages.remove(key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_end_with_their_connection_and_warnings_stay() {
        let health = Health::default();
        let status = || health.status(&BrokerConfig::default());
        health.problem("a", Some("messages wait".to_owned()));
        health.problem("b", Some("the disk is full".to_owned()));
        health.warn("a", Some("a file is empty".to_owned()));
        health.set_connected();
        assert_eq!(status().problem.as_deref(), Some("messages wait; the disk is full"));
        health.set_disconnected("it is gone".to_owned());
        assert_eq!(status().problem.as_deref(), Some("it is gone"));
        health.set_connected();
        assert_eq!((status().problem, status().warnings), (None, vec!["a file is empty".to_owned()]));
        health.warn("a", None);
        assert!(status().warnings.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn incidents_are_counted_and_shown_for_a_while() {
        let health = Health::default();
        let status = || health.status(&BrokerConfig::default());
        health.report(Incident::RequestDropped, "first".to_owned());
        health.report(Incident::RequestDropped, "second".to_owned());
        health.report(Incident::ResponseDropped, "third".to_owned());
        assert_eq!(status().problem.as_deref(), Some("requests dropped: 2. The latest: second"));
        assert_eq!(status().warnings, ["responses dropped: 1. The latest: third"]);
        tokio::time::advance(INCIDENT_TTL).await;
        assert_eq!((status().problem, status().warnings), (None, Vec::new()));
    }
}
