//! Reports what is wrong with a gateway's watched folders and brokers. Pure.

use lineside_brokers::{BrokerConfig, BrokerStatus};
use lineside_diagnosis::subject;
use lineside_wire::{Diagnostic, Severity, problem};

/// Messages are truncated, because they can quote a broker or a file name and are gossiped with the member's state.
const MESSAGE_CHARS_MAX: usize = 600;

/// Returns the first problem and a count of the rest, for a member's `problems`.
pub fn first_problem(brokers: &[BrokerStatus]) -> Option<String> {
    let mut problems = brokers.iter().filter_map(problem_of);
    let first = problems.next()?;
    Some(match problems.count() {
        0 => first,
        more => format!("{first}, and {more} more (`lineside jobs` lists them)"),
    })
}

/// Names the first of the `configured` brokers that has neither a connection nor a problem yet.
pub fn connecting(configured: &[BrokerConfig], brokers: &[BrokerStatus]) -> Option<Diagnostic> {
    let is_decided = |name: &str| {
        brokers.iter().any(|broker| broker.name == name && (broker.is_connected || broker.problem.is_some()))
    };
    let broker = configured.iter().find(|broker| !is_decided(&broker.name))?;
    let message = format!("it is still connecting to {}", broker.name);
    Some(Diagnostic {
        severity: Severity::Warning,
        about: subject::CONNECTING.to_owned(),
        model: None,
        message,
    })
}

/// Returns all warnings, and all problems except the [`first_problem`].
pub fn diagnostics(brokers: &[BrokerStatus]) -> Vec<Diagnostic> {
    let problems = brokers.iter().filter_map(problem_of).skip(1).map(|text| (Severity::Problem, text));
    let warnings = brokers
        .iter()
        .flat_map(|broker| broker.warnings.iter().map(move |text| (Severity::Warning, named(broker, text))));
    let diagnostic = |(severity, message)| Diagnostic {
        severity,
        about: problem::BROKERS.to_owned(),
        model: None,
        message,
    };
    problems.chain(warnings).map(diagnostic).collect()
}

fn problem_of(broker: &BrokerStatus) -> Option<String> {
    let text = named(broker, broker.problem.as_ref()?);
    Some(if broker.is_connected { text } else { format!("no requests come from {text}") })
}

fn named(broker: &BrokerStatus, text: &str) -> String {
    format!("{}: {text}", broker.name).chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(name: &str, is_connected: bool, problem: &str, warnings: &[&str]) -> BrokerStatus {
        BrokerStatus {
            name: name.to_owned(),
            kind: lineside_brokers::Kind::Folder,
            model: "part".to_owned(),
            is_connected,
            problem: Some(problem.to_owned()),
            warnings: warnings.iter().map(|text| (*text).to_owned()).collect(),
            taken: 0,
            refused: 0,
            answered: 0,
            unwanted: 0,
        }
    }

    #[test]
    fn every_problem_and_warning_is_reported_once() {
        let brokers =
            [folder("left", false, "it is gone", &[]), folder("right", true, "it is full", &["empty"])];
        let first = "no requests come from left: it is gone, and 1 more (`lineside jobs` lists them)";
        assert_eq!(first_problem(&brokers).as_deref(), Some(first));
        let found = diagnostics(&brokers);
        let found: Vec<_> = found.iter().map(|one| (one.severity, one.message.as_str())).collect();
        assert_eq!(found, [(Severity::Problem, "right: it is full"), (Severity::Warning, "right: empty")]);
    }
}
