use std::time::Duration;

use lineside_wire::ModelVersion;
use prometheus_client::{encoding::text, registry::Registry};

use super::*;
use crate::quality::{metrics::VERSIONS_MAX, share::line};

const SECOND: Duration = Duration::from_secs(1);

struct TestGateway {
    quality: Quality,
    settings: Settings,
    now: Instant,
}

impl TestGateway {
    fn new() -> Self {
        Self { quality: Quality::default(), settings: Settings::default(), now: Instant::now() }
    }

    /// One part a second for the model `weld`, with the warnings after each.
    fn send(&mut self, parts: impl Iterator<Item = bool>) -> Vec<Vec<String>> {
        let send = |is_nok| {
            self.now += SECOND;
            self.quality.observe("weld", part(if is_nok { Verdict::Nok } else { Verdict::Ok }), self.now);
            self.warnings()
        };
        parts.map(send).collect()
    }

    fn warnings(&self) -> Vec<String> {
        self.quality.check(&self.settings, self.now).iter().map(Warning::to_string).collect()
    }

    fn metrics(&self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self.quality.clone()));
        text::encode(&mut text, &registry).unwrap();
        text
    }
}

fn part(verdict: Verdict) -> Part {
    Part { version: Some(ModelVersion(1)), verdict, score: Some(0.9), near_limit: None }
}

fn every(nth: usize, parts: usize) -> impl Iterator<Item = bool> {
    (1..=parts).map(move |number| number % nth == 0)
}

#[test]
fn jump_warns_in_words_and_metrics_until_the_line_has_stood_for_an_hour() {
    let mut gateway = TestGateway::new();
    gateway.send(every(50, 1_025).chain(every(1, 900)));
    let [warning] = &gateway.warnings()[..] else { panic!("one warning") };
    assert!(warning.starts_with("model weld finds 100 % of the parts NOK, usually 2.0 %: "), "{warning}");
    assert!(gateway.metrics().contains(r#"warning{model="weld",station="",kind="nok_rise"} 1"#));
    assert_eq!(gateway.quality.recent(gateway.now)[0].warning.as_deref(), Some("nok_rise"));
    gateway.now += 3_599 * SECOND;
    assert_eq!(gateway.warnings().len(), 1);
    gateway.now += SECOND;
    assert_eq!(gateway.warnings().len(), 0);
}

#[test]
fn wording_changes_at_most_every_ten_seconds() {
    let mut texts = TestGateway::new().send(line(0.9, 1).take(1_000));
    texts.dedup();
    assert!((10..=100).contains(&texts.len()), "{}", texts.len());
}

#[test]
fn return_to_the_usual_share_is_no_change_in_the_other_direction() {
    for (unusual, text) in [(0.0, "no NOK part any more"), (1.0, "100 % of the parts")] {
        let mut gateway = TestGateway::new();
        gateway.send(line(0.2, 1).take(1_000).chain(line(unusual, 1).take(3_000)));
        assert!(gateway.warnings()[0].contains(text), "{:?}", gateway.warnings());
        let later = gateway.send(line(0.2, 2).take(2_000));
        assert!(later[100..].iter().all(Vec::is_empty), "{unusual}");
    }
}

#[test]
fn accepting_everything_ends_a_warning_without_another_part() {
    let mut gateway = TestGateway::new();
    assert_eq!(gateway.send(every(1, 100))[99].len(), 1);
    gateway.settings.accepted_nok = vec!["weld=100%".parse().unwrap()];
    assert!(gateway.warnings().is_empty());
}

#[test]
fn silent_station_warns_unless_that_is_off_or_the_station_is_gone() {
    let mut gateway = TestGateway::new();
    let press = gateway.quality.station("press", &["weld"]);
    for _ in 0..30 {
        gateway.now += SECOND;
        press.observe("weld", part(Verdict::Error), gateway.now);
    }
    gateway.now += 180 * SECOND;
    let text =
        "station press has had no part for 3 min, usually one every 1 s: check the line and the trigger";
    assert_eq!(gateway.warnings(), [text]);
    let off = Settings { silent_after: Duration::ZERO, ..Settings::default() };
    assert!(gateway.quality.check(&off, gateway.now).is_empty());
    drop(press);
    assert!(gateway.warnings().is_empty());
}

#[test]
fn model_total_includes_its_stations_and_forgets_after_an_hour() {
    let TestGateway { quality, now, .. } = TestGateway::new();
    let press = quality.station("press", &["weld"]);
    quality.observe("weld", part(Verdict::Nok), now);
    quality.observe("no-verdicts", part(Verdict::Error), now);
    press.observe("weld", part(Verdict::Nok), now);
    press.observe("weld", part(Verdict::Unsure), now + 60 * SECOND);
    let [total, station] = &quality.recent(now + 60 * SECOND)[..] else { panic!("two rows") };
    assert_eq!((&total.nok[58..], &total.unsure[58..], &total.station), (&[2, 0][..], &[0, 1][..], &None));
    assert_eq!((&station.nok[58..], station.station.as_deref()), (&[1, 0][..], Some("press")));
    let [idle] = &quality.recent(now + 3_660 * SECOND)[..] else { panic!("only the station") };
    assert_eq!((&idle.nok, &idle.unsure), (&vec![0; 60], &vec![0; 60]));
}

#[test]
fn scores_are_cumulative_buckets_and_labels_are_bounded() {
    let gateway = TestGateway::new();
    let observe = |model: &str, version, score| {
        let part = Part {
            version: Some(ModelVersion(version)),
            verdict: Verdict::Nok,
            score: Some(score),
            near_limit: None,
        };
        gateway.quality.observe(model, part, gateway.now);
    };
    [0.5, 0.75, 500.0, f64::NAN].into_iter().for_each(|score| observe("weld", 1, score));
    let (text, labels) = (gateway.metrics(), r#"model="weld",version="1",station="",verdict="nok""#);
    for line in [
        format!("lineside_parts_total{{{labels}}} 4"),
        format!("lineside_part_score_sum{{{labels}}} 501.25"),
        format!("lineside_part_score_bucket{{le=\"0.5\",{labels}}} 1"),
        format!("lineside_part_score_bucket{{le=\"100.0\",{labels}}} 2"),
        format!("lineside_part_score_bucket{{le=\"+Inf\",{labels}}} 3"),
    ] {
        assert!(text.lines().any(|there| there == line), "no {line} in\n{text}");
    }
    (1..50).for_each(|version| observe("weld", version, 0.5));
    assert_eq!(gateway.metrics().matches("lineside_part_score_sum").count(), VERSIONS_MAX);
    (0..2 * MODELS_MAX).for_each(|number| observe(&format!("model-{number}"), 1, 0.5));
    assert_eq!(gateway.quality.recent(gateway.now).len(), MODELS_MAX);
}

#[test]
fn a_nok_warning_survives_a_restart_unless_the_line_stood_still_for_long() {
    let mut before = TestGateway::new();
    before.now += 7200 * SECOND;
    let station = before.quality.station("press", &["weld"]);
    for is_nok in every(50, 1000).chain(every(3, 300)) {
        station.observe("weld", part(if is_nok { Verdict::Nok } else { Verdict::Ok }), before.now);
    }
    before.send(every(50, 1000).chain(every(3, 300)));
    let is_about_nok = |warning: &String| warning.contains("NOK");
    let warnings = |gateway: &TestGateway| gateway.warnings().into_iter().filter(is_about_nok).count();
    assert_eq!(warnings(&before), 2);
    for (off_s, expected) in [(60, 2), (3600, 0)] {
        let mut after = TestGateway { now: before.now, ..TestGateway::new() };
        after.quality.restore(before.quality.baselines(before.now), off_s * SECOND, after.now);
        let _station = after.quality.station("press", &["weld"]);
        assert_eq!(warnings(&after), expected);
        // The baseline stays in any case, so the bad run is not taken as usual.
        assert!(after.send(every(3, 3000)).last().unwrap().iter().any(is_about_nok));
    }
}

#[test]
fn a_change_of_product_is_neither_a_silence_nor_a_rise_of_bad_parts() {
    let mut gateway = TestGateway::new();
    let press = gateway.quality.station("press", &["caps", "lids"]);
    for (model, bad_one_in) in [("caps", 100), ("lids", 3)] {
        for is_nok in every(bad_one_in, 2000) {
            gateway.now += SECOND;
            press.observe(model, part(if is_nok { Verdict::Nok } else { Verdict::Ok }), gateway.now);
        }
        assert_eq!(gateway.warnings(), [""; 0]);
    }
}
