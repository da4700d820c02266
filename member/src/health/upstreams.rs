//! Reports what is wrong with a gateway's upstreams, budgets and routes. Pure.

use lineside_diagnosis::{capacity, subject};
use lineside_gateway::upstream_report::UpstreamReport;
use lineside_wire::{Diagnostic, ModelName, Severity};

/// Messages are truncated, because they can quote an upstream and are gossiped with the member's state.
const MESSAGE_CHARS_MAX: usize = 400;

/// Returns the problems of each subject. An upstream that has not been used yet has none.
pub(super) fn problems(report: &UpstreamReport) -> [(&'static str, Vec<Diagnostic>); 3] {
    let (mut upstreams, mut budgets, mut routes) = (Vec::new(), Vec::new(), Vec::new());
    for row in &report.upstreams {
        upstreams.extend(row.problem.iter().map(|text| problem(subject::UPSTREAMS, None, text)));
        budgets.extend(row.budget_problem.iter().map(|text| problem(subject::BUDGETS, None, text)));
        let unspent = row.budgets.iter().filter(|_| row.budget_problem.is_none());
        budgets.extend(unspent.filter_map(|one| capacity::budget(&row.name, &one.unit, one.used, one.limit)));
    }
    for route in &report.routes {
        for target in &route.targets {
            let Some(text) = &target.problem else { continue };
            let text = format!("the route of {} cannot use {}: {text}", route.model, target.name);
            routes.push(problem(subject::ROUTES, Some(route.model.clone()), &text));
        }
    }
    [(subject::UPSTREAMS, upstreams), (subject::BUDGETS, budgets), (subject::ROUTES, routes)]
}

fn problem(about: &str, model: Option<ModelName>, text: &str) -> Diagnostic {
    let message = text.chars().take(MESSAGE_CHARS_MAX).collect();
    Diagnostic { severity: Severity::Problem, about: about.to_owned(), model, message }
}

#[cfg(test)]
mod tests {
    use lineside_gateway::upstream_report::{RouteRow, TargetRow, UpstreamRow};

    use super::*;

    fn report() -> UpstreamReport {
        let target = TargetRow { name: "hq/large".to_owned(), ..TargetRow::default() };
        UpstreamReport {
            upstreams: vec![UpstreamRow { name: "hq".to_owned(), ..UpstreamRow::default() }],
            routes: vec![RouteRow { model: "part".parse().unwrap(), requests: 0, targets: vec![target] }],
        }
    }

    #[test]
    fn problems_are_reported_only_while_they_exist() {
        let mut report = report();
        assert!(problems(&report).iter().all(|(_, found)| found.is_empty()));
        report.upstreams[0].problem = Some("ü".repeat(1_000));
        report.upstreams[0].budget_problem = Some("the budget of hq is spent".to_owned());
        report.routes[0].targets[0].problem = Some("its labels differ".to_owned());
        let [upstream, budget, route] = problems(&report).map(|(_, mut found)| found.remove(0));
        assert_eq!(upstream.message.chars().count(), MESSAGE_CHARS_MAX);
        assert_eq!((budget.about.as_str(), budget.severity), ("budgets", Severity::Problem));
        assert_eq!(route.message, "the route of part cannot use hq/large: its labels differ");
        assert_eq!(route.model, Some("part".parse().unwrap()));
    }
}
