use lineside_wire::{FaultCode, Parameter, doubt::Doubt};
use proptest::{collection::vec, prelude::*};
use serde_json::{Value, json};

use super::{CLASSIFY, FIND, NONE_BENT, class, file, load, params, run, screw, screws, try_run};

#[test]
fn response_has_each_box_with_its_results_and_every_step() {
    let script = json!({"screws": [screws(1)], "state": [class("bent", 0.98)]});
    // The order in the file means nothing.
    let finished = run(&[CLASSIFY, FIND], &["{ step = 'screws', count = 6 }", NONE_BENT], &script);
    let expected = json!({
        "verdict": "NOK",
        "reasons": ["step \"screws\": found 1, expected 6", "step \"state\": found 1 bent, expected 0"],
        "boxes": [{"label": "screw", "index": 0, "score": 0.9, "box": [10.0, 10.0, 20.0, 20.0], "step": "screws",
                   "results": {"state": class("bent", 0.98)}}],
        "steps": [
            {"name": "state", "model": "state", "version": "3", "state": "done", "crops": 1, "count": 1, "time_ms": 1.5},
            {"name": "screws", "model": "finder", "version": "3", "state": "done", "count": 1, "time_ms": 1.5},
        ],
    });
    assert_eq!(finished.response, expected);
}

#[test]
fn no_crop_passes_only_where_a_rule_says_that_there_may_be_none() {
    let only_screws = "{ name = 'only', filter = 'screws', labels = 'screw' }";
    let filtered = [FIND, only_screws, "{ name = 'state', model = 'state', crop = 'only' }"];
    let inside = [FIND, "{ name = 'state', model = 'finder', crop = 'screws' }"];
    let nested = [FIND, inside[1], "{ name = 'last', model = 'state', crop = 'state' }"];
    // Whether an empty image passes, and whether the file lacks a count.
    let (passes, fails, unstated) = ((true, false), (false, false), (false, true));
    for (steps, rules, expected) in [
        (&[FIND, CLASSIFY][..], &[NONE_BENT][..], unstated),
        (&[FIND, CLASSIFY], &[NONE_BENT, "{ step = 'screws', max_count = 6 }"], unstated),
        (&[FIND, CLASSIFY], &["{ step = 'state', labels = 'bent', min_count = 0, max_count = 1 }"], unstated),
        (&[FIND, CLASSIFY], &["{ step = 'screws', labels = 'nut', count = 0 }"], unstated),
        (&[FIND, CLASSIFY], &[NONE_BENT, "{ step = 'screws', min_count = 0 }"], passes),
        (&[FIND, CLASSIFY], &[NONE_BENT, "{ step = 'state', min_count = 0 }"], passes),
        (&[FIND, CLASSIFY], &["{ step = 'screws', count = 0 }"], passes),
        (&[FIND, CLASSIFY], &[NONE_BENT, "{ step = 'screws', count = 6 }"], fails),
        (&[FIND, CLASSIFY], &["{ step = 'state', labels = 'good', count = 'all' }"], fails),
        (&filtered, &[NONE_BENT, "{ step = 'screws', labels = 'screw', min_count = 0 }"], passes),
        (&filtered, &[NONE_BENT, "{ step = 'screws', labels = 'screw', count = 6 }"], fails),
        (&inside, &["{ step = 'state', count = 0 }"], unstated),
        (&inside, &["{ step = 'state', per = 'screws', count = 1 }"], unstated),
        (
            &nested,
            &[
                "{ step = 'screws', min_count = 0 }",
                "{ step = 'state', per = 'screws', count = 1 }",
                "{ step = 'last', min_count = 0 }",
            ],
            passes,
        ),
    ] {
        let verdict = run(steps, rules, &json!({"screws": [screws(0)]})).response["verdict"].take();
        let warnings = load(&file(steps, rules)).unwrap().warnings();
        assert_eq!((verdict == "OK", !warnings.is_empty()), expected, "{rules:?}: {warnings:?}");
    }
    let script = json!({"screws": [screws(0)]});
    run(&[FIND, CLASSIFY], &[NONE_BENT], &script).fails_with("add { step = \"screws\", min_count = 1 }");
    assert_eq!(run(&[FIND, CLASSIFY], &[], &script).response.get("verdict"), None);
    assert!(
        load(&file(&[FIND, CLASSIFY], &["{ step = 'screws', min_count = 0 }"])).is_err(),
        "all would pass"
    );
}

#[test]
fn a_blank_frame_stops_a_pass_unless_a_step_has_its_own_standard() {
    let with = |label: &str, is_exempt: bool| {
        let (mut found, mut state) = (screws(1), class(label, 1.0));
        found["warnings"] = json!([Doubt::Black.message()]);
        state["warnings"] = if is_exempt { json!([]) } else { found["warnings"].clone() };
        try_run(
            &file(&[FIND, CLASSIFY], &[NONE_BENT]),
            &json!({"screws": [found], "state": [state]}),
            &params(),
        )
    };
    assert_eq!(with("good", false).err().unwrap().message, Doubt::Black.message());
    with("bent", false).unwrap().fails_with("found 1 bent");
    with("good", true).unwrap().passes();
}

#[test]
fn what_was_left_out_never_passes() {
    let with = |found: Value| {
        run(&[FIND, CLASSIFY], &[NONE_BENT], &json!({"screws": [found], "state": [class("good", 1.0)]}))
    };
    with(screws(300)).passes();
    with(screws(301)).fails_with("left out 1 of 301 boxes: max_crops is 300");
    with(json!({"boxes": [], "truncated": true})).fails_with("max_boxes");
    for corners in
        [[5.0, 5.0, 5.0, 9.0], [9.0, 5.0, 5.0, 9.0], [200.0, 5.0, 210.0, 9.0], [5.0, -9.0, 9.0, 0.0]]
    {
        with(json!({"boxes": [screw(corners, 0.9)]})).fails_with("no area inside the image");
    }
    let flood = with(screws(10_000));
    flood.fails_with("found 10000 boxes");
    assert_eq!(
        (flood.regions["state"].len(), flood.response["boxes"].as_array().unwrap().len()),
        (300, 5000)
    );
    assert_eq!(flood.response["truncated"], true);
}

#[test]
fn implausible_or_huge_predictions_fail_the_request_with_the_steps_name() {
    let fault = |found: Value| {
        let fault = try_run(&file(&[FIND], &[]), &json!({"screws": [found]}), &params()).err().unwrap();
        assert!(fault.message.starts_with("step \"screws\": "), "{fault}");
        fault.code
    };
    assert_eq!(fault(json!({"boxes": [screw([0.0, 0.0, f64::NAN, 1.0], 0.9)]})), FaultCode::InferenceFailed);
    assert_eq!(fault(json!({"boxes": [screw([0.0, 0.0, 1.0, 1.0], f64::NAN)]})), FaultCode::InferenceFailed);
    assert_eq!(fault(json!({})), FaultCode::InferenceFailed);
    assert_eq!(fault(json!({"boxes": [], "verdict": "x".repeat(16 << 20)})), FaultCode::LimitExceeded);
}

#[test]
fn a_weak_or_missing_label_proves_nothing() {
    let strict = "{ name = 'state', model = 'state', crop = 'screws', min_score = 0.8 }";
    let script = |state: Value| json!({"screws": [screws(1)], "state": [state]});
    run(&[FIND, strict], &[NONE_BENT], &script(class("good", 0.8))).passes();
    run(&[FIND, strict], &[NONE_BENT], &script(class("good", 0.7))).fails_with("1 unsure");
    run(&[FIND, strict], &[NONE_BENT], &script(class("bent", 0.7))).fails_with("1 unsure");
    run(&[FIND, CLASSIFY], &[NONE_BENT], &script(json!({"labels": []}))).fails_with("1 unsure");
    let filter = "{ name = 'bad', filter = 'state', labels = ['bent'] }";
    run(&[FIND, strict, filter], &["{ step = 'bad', count = 0 }"], &script(class("good", 0.7)))
        .fails_with("1 unsure");
    run(&[FIND, strict, filter], &["{ step = 'bad', count = 0 }"], &script(class("good", 0.9))).passes();
}

#[test]
fn min_score_also_applies_to_a_models_own_verdict() {
    let with = |score: f64| {
        let mut state = class("good", score);
        state["verdict"] = json!("PASS");
        run(&["{ name = 'state', model = 'state-judged', min_score = 0.8 }"], &[], &json!({"state": [state]}))
    };
    with(0.8).passes();
    with(0.7).fails_with("1 of 1 results are below min_score");
}

#[test]
fn independent_labels_all_count_and_a_cut_list_is_unsure() {
    let with = |second: &str, score: f64| {
        let labels = json!([{"label": "oil", "index": 2, "score": 0.9}, {"label": second, "index": 0, "score": score}]);
        let rule = "{ step = 'flaws', labels = ['dent'], count = 0 }";
        run(&["{ name = 'flaws', model = 'flaws' }"], &[rule], &json!({"flaws": [{"labels": labels}]}))
    };
    with("dent", 0.4).passes();
    with("dent", 0.6).fails_with("found 1 dent");
    with("rust", 0.4).passes();
    with("rust", 0.6).fails_with("1 unsure");
}

#[test]
fn a_models_own_verdict_counts_unless_it_is_ignored() {
    let anomaly = |is_anomalous: bool| {
        let verdict = if is_anomalous { "FAIL" } else { "PASS" };
        json!({"anomaly": {"score": 0.5, "threshold": 0.5, "anomalous": is_anomalous}, "verdict": verdict})
    };
    let script = json!({"screws": [screws(2)], "look": [anomaly(false), anomaly(true)]});
    let look = "{ name = 'look', model = 'anomaly-judged', crop = 'screws' }";
    run(&[FIND, look], &[], &script).fails_with("own verdict failed on 1 of 2 crops");
    let ignored = look.replace(" }", ", ignore_verdict = true }");
    run(&[FIND, &ignored], &["{ step = 'look', labels = 'anomalous', max_count = 1 }"], &script).passes();
}

#[test]
fn a_skipped_step_proves_nothing_unless_it_is_optional() {
    let kind = "{ name = 'kind', model = 'state', min_score = 0.5 }";
    let find = "{ name = 'screws', model = 'finder', when = { step = 'kind', labels = 'good', count = 1 } }";
    let script = |kind: Value| json!({"kind": [kind], "screws": [screws(1)], "state": [class("bent", 1.0)]});
    let skipped = run(&[kind, find, CLASSIFY], &[NONE_BENT], &script(class("bent", 0.9)));
    skipped.fails_with("step \"state\": it was skipped");
    assert_eq!(skipped.response["steps"][0]["result"], class("bent", 0.9));
    assert_eq!(skipped.response["steps"][1]["state"], "skipped");

    let optional = find.replace("when", "optional = true, when");
    run(&[kind, &optional, CLASSIFY], &[NONE_BENT], &script(class("bent", 0.9))).passes();
    // An undecided condition runs the step.
    run(&[kind, &optional, CLASSIFY], &[NONE_BENT], &script(class("bent", 0.4))).fails_with("found 1 bent");
}

#[test]
fn an_early_end_also_skips_independent_steps() {
    let gate = "{ name = 'state', model = 'state', crop = 'screws', otherwise = 'end', \
                when = { step = 'screws', min_count = 1 } }";
    let steps = ["{ name = 'whole', model = 'state-judged' }", gate, FIND];
    let script = |count| json!({"screws": [screws(count)], "state": [class("good", 1.0)], "whole": [{"labels": [], "verdict": "PASS"}]});
    let ended = run(&steps, &[], &script(0));
    ended.fails_with("step \"whole\": it was skipped");
    assert_eq!(ended.regions.keys().collect::<Vec<_>>(), ["screws"]);
    run(&steps, &[], &script(1)).passes();
}

#[test]
fn per_counts_within_each_box() {
    let slots =
        "{ name = 'screws', model = 'finder', regions = { a = [0, 0, 50, 50], b = [50, 0, 100, 50] } }";
    let rules = ["{ step = 'screws', count = 2 }", "{ step = 'screws', per = 'screws', count = 1 }"];
    run(&[slots], &rules, &json!({"screws": [screws(1)]})).passes();
    run(&[slots], &rules, &json!({"screws": [screws(0), screws(2)]}))
        .fails_with("[0.0, 0.0, 50.0, 50.0], found 0");

    let steps = [
        "{ name = 'parts', model = 'finder' }",
        "{ name = 'screws', model = 'finder', crop = 'parts' }",
        CLASSIFY,
    ];
    let rule = "{ step = 'state', per = 'parts', labels = 'bent', max_count = 1 }";
    let script = |states: &[&str]| {
        let states: Vec<_> = states.iter().map(|state| class(state, 1.0)).collect();
        json!({"parts": [screws(2)], "screws": [screws(2)], "state": states})
    };
    run(&steps, &[rule], &script(&["bent", "good"])).passes();
    run(&steps, &[rule], &script(&["good", "good", "bent", "bent"])).fails_with("found 2 bent");
}

#[test]
fn heatmap_and_invalid_parameters_are_rejected_by_name() {
    for (name, value) in [
        ("heatmap", Parameter::Bool(true)),
        ("top_k", Parameter::Integer(0)),
        ("threshold", Parameter::Bool(true)),
    ] {
        let mut params = params();
        params.parameters.insert(name.to_owned(), value);
        let fault = try_run(&file(&[FIND], &[]), &json!({}), &params).err().unwrap();
        assert!(fault.code == FaultCode::InvalidParams && fault.message.contains(name), "{fault}");
    }
}

proptest! {
    #[test]
    fn verdict_is_that_of_counting_by_hand_whatever_is_listed(
        parts in vec((any::<bool>(), 0.4..1.0_f64), 0..6), bent_max in 0..4_usize, top_k in 1..6_i64, threshold in 0.0..1.0_f64,
    ) {
        let states: Vec<_> = parts.iter().map(|(is_bent, score)| class(if *is_bent { "bent" } else { "good" }, *score)).collect();
        let rule = format!("{{ step = 'state', labels = 'bent', min_score = 0.5, max_count = {bent_max} }}");
        let mut params = params();
        params.parameters.insert("top_k".to_owned(), Parameter::Integer(top_k));
        params.parameters.insert("threshold".to_owned(), Parameter::Number(threshold));
        let script = json!({"screws": [screws(parts.len())], "state": states});
        let response = try_run(&file(&[FIND, CLASSIFY], &[&rule]), &script, &params).unwrap().response;

        let may_be_bent = parts.iter().filter(|(is_bent, score)| *is_bent || *score < 0.5).count();
        prop_assert_eq!(response["verdict"] == "OK", !parts.is_empty() && may_be_bent <= bent_max);
        let listed = if threshold <= 0.9 { parts.len().min(top_k as usize) } else { 0 };
        prop_assert_eq!(response["boxes"].as_array().unwrap().len(), listed);
        prop_assert!(response.get("truncated").is_none());
    }
}
