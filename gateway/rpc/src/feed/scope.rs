//! Redacts the feed, so that a scoped API key cannot learn the names of other models. Pure.

use lineside_diagnosis::ClusterDiagnostic;

/// Subject of the diagnostic that stands for the problems that a caller may not see.
const HIDDEN: &str = "hidden";

/// Returns the diagnostics of the models that the caller `sees`. One problem without details stands for all others, so
/// that a degraded cluster never looks healthy.
pub(super) fn diagnostics(all: &[ClusterDiagnostic], sees: impl Fn(&str) -> bool) -> Vec<ClusterDiagnostic> {
    let is_visible = |one: &ClusterDiagnostic| one.model.as_ref().is_some_and(|model| sees(model.as_str()));
    let (mut visible, hidden): (Vec<_>, Vec<_>) = all.iter().cloned().partition(is_visible);
    if hidden.iter().any(ClusterDiagnostic::is_problem) {
        let message = "there is a problem outside of what this API key may see".to_owned();
        visible.push(ClusterDiagnostic::problem(HIDDEN, message));
    }
    visible
}

#[cfg(test)]
mod tests {
    use lineside_balancer::Roster;
    use lineside_wire::{
        Diagnostic, ModelState, Severity,
        testing::{list, model, row},
    };

    use super::*;

    #[test]
    fn a_limited_key_learns_that_there_is_a_problem_and_no_other_name() {
        let broken = |name| model(name, ModelState::Unavailable);
        let mut press = row("press", vec![broken("weld"), broken("secret")]);
        let member = press.member.as_mut().unwrap();
        member.problems.insert("copies".to_owned(), "secret differs".to_owned());
        for model in [None, Some("secret".parse().unwrap())] {
            let (about, message) = ("settings".to_owned(), "secret is odd".to_owned());
            member.diagnostics.push(Diagnostic { severity: Severity::Warning, about, model, message });
        }
        let list = list(vec![press]);
        let all = Roster::new(list).diagnostics(0);
        let sees = |model: &str| model == "weld";
        let feed = serde_json::to_string(&diagnostics(&all, sees)).unwrap();
        assert!(!feed.contains("secret"), "{feed}");
        assert!(feed.contains("no node serves weld") && feed.contains(HIDDEN), "{feed}");
    }
}
