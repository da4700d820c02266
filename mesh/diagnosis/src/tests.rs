use lineside_balancer::Roster;
use lineside_wire::{
    Diagnostic, EffectiveSetting, EngineInfo, ModelInfo, ModelState, TaskInfo,
    testing::{list, model, row},
};

use super::*;

fn reporting(name: &str, severity: Severity, about: &str, message: &str) -> MemberRow {
    let mut row = row(name, vec![model("add", ModelState::Ready)]);
    let member = row.member.as_mut().unwrap();
    member.shared = Some(Box::default());
    let model = Some("add".parse().unwrap());
    member.diagnostics = vec![Diagnostic { severity, about: about.into(), model, message: message.into() }];
    row
}

fn diagnostics(rows: Vec<MemberRow>) -> Vec<(Severity, String)> {
    let roster = Roster::new(list(rows));
    let found = diagnose(&roster.members(&BTreeMap::new()), roster.models(), roster.ready(), 0);
    found.into_iter().map(|one| (one.severity, one.message)).collect()
}

#[test]
fn reports_of_any_subject_are_listed_with_their_member_and_problems_first() {
    let mut weld = reporting("weld", Severity::Problem, "of a later release", "it is hot");
    weld.member.as_mut().unwrap().problems.insert("authority".into(), "it is unreadable".into());
    assert_eq!(
        diagnostics(vec![reporting("press", Severity::Warning, "settings", "it is warm"), weld]),
        [
            (Severity::Problem, "weld: it is unreadable".to_owned()),
            (Severity::Problem, "weld: it is hot".to_owned()),
            (Severity::Warning, "press: it is warm".to_owned()),
        ]
    );
}

#[test]
fn a_difference_that_all_members_report_is_listed_once_with_its_worst_severity() {
    let rows = vec![
        reporting("press", Severity::Warning, subject::VERSIONS, "they still differ"),
        reporting("weld", Severity::Problem, subject::VERSIONS, "they differ"),
    ];
    assert_eq!(diagnostics(rows), [(Severity::Problem, "they differ".to_owned())]);
}

#[test]
fn an_expiring_key_is_listed_as_the_ca_host_reports_it() {
    let mut rows =
        ["press", "weld", "paint"].map(|name| reporting(name, Severity::Warning, subject::API_KEYS, name));
    rows[1].member.as_mut().unwrap().authority = true;
    assert_eq!(diagnostics(rows.into()), [(Severity::Warning, "weld".to_owned())]);
}

#[test]
fn missing_records_are_listed_once_even_by_a_member_that_does_not_report_them() {
    let missing = |name: &str| reporting(name, Severity::Problem, subject::MISSING_RECORDS, "of paint");
    let mut earlier_release = missing("hall");
    earlier_release.member.as_mut().unwrap().diagnostics.clear();
    let rows = vec![earlier_release, missing("press"), missing("weld")];
    assert_eq!(diagnostics(rows), [(Severity::Problem, "of paint".to_owned())]);
}

#[test]
fn the_last_report_of_a_member_that_left_is_dropped() {
    let mut gone = reporting("weld", Severity::Problem, subject::REQUESTS, "they are rejected");
    gone.state = "left".to_owned();
    assert_eq!(diagnostics(vec![row("press", vec![model("add", ModelState::Ready)]), gone]), []);
}

/// A member that runs `add` in this way.
fn running(name: &str, software: &str, provider: &str, precision: &str) -> MemberRow {
    let (provider, precision) = (provider.to_owned(), precision.to_owned());
    let engine = Some(Box::new(EngineInfo { provider, precision, ..EngineInfo::default() }));
    let mut row = row(name, vec![ModelInfo { engine, ..model("add", ModelState::Ready) }]);
    let member = row.member.as_mut().unwrap();
    (member.shared, member.software) = (Some(Box::default()), software.to_owned());
    row
}

#[test]
fn nodes_that_compute_a_version_in_different_ways_are_named() {
    let press = || running("press", "0.4.0", "cpu", "fp32");
    assert_eq!(diagnostics(vec![press(), running("weld", "0.4.0", "cpu", "")]), []);
    let [(Severity::Warning, message)] =
        &diagnostics(vec![press(), running("weld", "0.4.0", "openvino", "bf16")])[..]
    else {
        panic!("one warning");
    };
    assert!(
        message.starts_with("add version 1 runs with cpu (fp32) on press; openvino (bf16) on weld."),
        "{message}"
    );
}

#[test]
fn members_of_different_versions_are_named_while_they_run() {
    let (press, mut weld) = (running("press", "0.4.0", "cpu", ""), running("weld", "0.1.0", "cpu", ""));
    let message =
        "members run different versions of Lineside: 0.1.0 on weld; 0.4.0 on press. Upgrade the older ones";
    assert_eq!(diagnostics(vec![press.clone(), weld.clone()]), [(Severity::Warning, message.to_owned())]);
    weld.state = "left".to_owned();
    assert_eq!(diagnostics(vec![press, weld]), []);
}

#[test]
fn detector_is_named_until_its_background_is_stated() {
    let with = |value: &str| {
        let setting =
            EffectiveSetting { key: "predict.background".into(), value: value.into(), origin: String::new() };
        let mut press = running("press", "0.4.0", "cpu", "");
        let engine = press.member.as_mut().unwrap().models[0].engine.as_mut().unwrap();
        engine.tasks = vec![TaskInfo { settings: vec![setting], ..TaskInfo::default() }];
        diagnostics(vec![press])
    };
    assert!(
        matches!(&with("unknown")[..], [(Severity::Warning, message)] if message.contains("set background"))
    );
    assert_eq!(with("\"first\""), []);
}

#[test]
fn a_model_is_near_its_capacity_only_if_all_its_nodes_are_busy() {
    use lineside_wire::{ModelState, testing};
    let node = |name: &str, is_busy: bool| {
        let mut member = testing::member(name, vec![testing::model("add", ModelState::Ready)]);
        let report = crate::member_diagnostic(Severity::Warning, subject::CAPACITY, String::new());
        member.diagnostics.extend(is_busy.then(|| Diagnostic { model: "add".parse().ok(), ..report }));
        testing::row_of(member)
    };
    assert_eq!(crate::near_capacity(&[node("press", true), node("weld", false)]), []);
    let found = crate::near_capacity(&[node("press", true), node("weld", true)]);
    assert!(
        found.len() == 1 && found[0].message.starts_with("add is near its capacity: its sessions on press")
    );
}
