use proptest::{collection::vec, prelude::*, sample::select};

use super::{CLASSIFY, FIND, file, screws};
use crate::{
    Pipeline,
    fuzzing::{load, pipeline},
};

#[track_caller]
fn is_rejected(file: &str, line: usize, words: &str) {
    let error = load(file).unwrap_err();
    assert!(error.line == line && error.message.contains(words), "{error}\n{file}");
}

#[test]
fn examples_of_the_reference_parse() {
    let page = include_str!("../../../../docs/reference/pipelines.md");
    for example in page.split("```toml\n").skip(1) {
        let text = example.split("```").next().unwrap();
        assert_eq!(Pipeline::parse(text).unwrap().models().len(), 2);
        assert!(Pipeline::parse(&format!("\u{feff}{}", text.replace('\n', "\r\n"))).is_ok());
    }
}

#[test]
fn errors_name_the_line_of_their_key() {
    let steps = "[[steps]]\nname = 'a'\nmodel = 'finder'\n\n[[steps]]\nname = 'b'\n";
    is_rejected(steps, 5, "step \"b\": model is missing");
    is_rejected(&format!("{steps}model = 'state'\nmargn = 1"), 8, "did you mean \"margin\"?");
    is_rejected(&format!("{steps}model = = 'state'"), 7, "");
    is_rejected("\n[steps]\nname = 'a'", 2, "[[steps]]");
}

#[test]
fn mistakes_in_a_step_are_rejected() {
    for (keys, words) in [
        ("model = 'state', crop = 'screw'", "did you mean \"screws\"?"),
        ("model = 'state', crop = 'x'", "cycle, so none of them can start: x needs x"),
        ("model = 'state', crop = 'screws', margin = 10", "margin must be a share"),
        ("model = 'state', crop = 'screws', margin = nan", "margin must be a share"),
        ("model = 'state', margin = 0.1", "margin needs crop"),
        ("model = 'state', crop = 'screws', max_crops = 0", "from 1 to 1000"),
        ("model = 'state', crop = 'screws', tiles = { size = 64 }", "tiles does not go with crop"),
        ("model = 'state', crop = 'screws', labels = 'nut'", "set labels on step \"screws\""),
        ("model = 'state', optional = true", "optional needs when"),
        ("model = 'state', version = 'latest'", "version must be a whole number"),
        ("model = 'a/b'", "model is invalid"),
        ("model = 'state', regions = { a = [5, 0, 5, 9] }", "left < right"),
        ("model = 'state', tiles = { size = 8 }", "at least 16"),
        ("model = 'state', tiles = { size = 64, whole_image = true }", "needs a detector"),
        ("regions = { a = [0, 0, 5, 9] }", "no step or rule uses it"),
        ("filter = 'screws'", "labels is missing"),
        ("model = 'finder', min_score = 0.1", "below the model's threshold 0.25"),
        ("model = 'finder', min_score = 80", "write 0.8"),
        ("model = 'logits', min_score = 0.8", "logits"),
        ("model = 'anomaly', min_score = 0.8", "anomaly detector"),
        ("model = 'unnamed', labels = '0'", "have no names"),
        ("model = 'scale'", "takes no images"),
        (
            "model = 'rule', inputs = { boxes = 'screws.boxes' }",
            "\"labels\" of rule (INT32 [-1]) is not mapped",
        ),
        ("model = 'rule', inputs = { boxs = 'screws.boxes' }", "did you mean \"boxes\"?"),
        (
            "model = 'scale', inputs = { x = 'screws.boxes' }",
            "FP32 [-1, 2], but screws.boxes is FP32 [-1, 4]",
        ),
        ("model = 'scale', inputs = { x = 'input.x' }", "no tensor \"x\""),
    ] {
        is_rejected(&file(&[FIND, &format!("{{ name = 'x', {keys} }}")], &[]), 3, words);
    }
    is_rejected(&file(&[FIND, FIND], &[]), 3, "taken by the step on line 2");
    is_rejected(&file(&["{ name = 'screws', model = 'state' }", CLASSIFY], &[]), 3, "has no boxes");
}

#[test]
fn rules_that_could_not_fail_are_rejected() {
    let find = "{ name = 'screws', model = 'finder', labels = 'screw', min_score = 0.5 }";
    for (rule, words) in [
        ("step = 'state', labels = ['Bent'], count = 0", "did you mean \"bent\"?"),
        ("step = 'screws', labels = ['nut'], count = 0", "filter it out"),
        ("step = 'screws', min_score = 0.3, count = 0", "already applied"),
        ("step = 'screws', labels = ['screw'], count = 'all'", "tests nothing"),
        ("step = 'state', labels = [], count = 0", "empty list"),
        ("step = 'state', labels = ['bent']", "always hold"),
        ("step = 'state', min_count = 2, max_count = 1", "never hold"),
        ("step = 'screws', per = 'state', count = 1", "is not what step"),
        ("step = 'state', output = 'ok'", "needs a step with inputs"),
    ] {
        is_rejected(&file(&[find, CLASSIFY], &[&format!("{{ {rule} }}")]), 6, words);
    }
    is_rejected(&format!("{}[verdict]\npass = 'GOOD'", file(&[FIND], &[])), 4, "every image would pass");
}

#[test]
fn mistakes_in_a_pipeline_of_tensors_are_rejected() {
    let first = "{ name = 'a', model = 'scale', inputs = { x = 'input.x' } }";
    for (second, rest, line, words) in [
        ("model = 'scale', inputs = { x = 'a.y' }", "", 2, "without [outputs]"),
        ("model = 'scale', inputs = { x = 'a.y' }", "outputs.y = 'a.y'", 3, "no output needs it"),
        ("model = 'scale', inputs = { x = 'a.z' }", "outputs.y = 'b.y'", 3, "no output \"z\""),
        ("model = 'wide', inputs = { x = 'a.y' }", "outputs.y = 'b.y'", 3, "but a.y is FP32 [-1, 2]"),
        (
            "model = 'wide', inputs = { x = 'input.x' }",
            "outputs.y = 'b.y'\noutputs.z = 'a.y'",
            3,
            "but input.x is",
        ),
        (
            "model = 'scale', inputs = { x = 'a.y' }, when = { step = 'a', output = 'y' }",
            "outputs.y = 'b.y'",
            5,
            "skipped",
        ),
        ("model = 'scale', inputs = { x = 'a.y' }", "[verdict]", 5, "pipelines of images"),
        ("model = 'state'", "outputs.y = 'a.y'", 5, "pipelines of tensors"),
    ] {
        is_rejected(&(file(&[first, &format!("{{ name = 'b', {second} }}")], &[]) + rest), line, words);
    }
}

#[test]
fn detector_with_an_unknown_background_is_counted_but_not_by_label() {
    let step = "{ name = 'a', model = 'shifted' }";
    assert!(load(&file(&[step], &["{ step = 'a', count = 0 }"])).is_ok());
    is_rejected(&file(&[step], &["{ step = 'a', labels = ['nut'], count = 0 }"]), 5, "set background");
}

proptest! {
    /// The fuzz target asserts that a graph which loads also finishes.
    #[test]
    fn any_graph_is_rejected_or_runs_to_its_end(
        steps in vec((select(vec!["", "crop = 's#',", "tiles = { size = 90 },"]), 0..4_usize, 0..12_usize, any::<bool>()), 4),
        count in 0..3_usize,
    ) {
        let step = |(at, (source, parent, condition, ends)): (usize, &(&str, usize, usize, bool))| {
            let otherwise = if *ends { "end" } else { "skip" };
            let when = format!("otherwise = '{otherwise}', when = {{ step = 's{condition}', count = 1 }},");
            let (source, when) = (source.replace('#', &parent.to_string()), if *condition < 4 { &*when } else { "" });
            format!("{{ name = 's{at}', {source} {when} model = 'finder' }}")
        };
        let steps: Vec<_> = steps.iter().enumerate().map(step).collect();
        let text = file(&steps.iter().map(String::as_str).collect::<Vec<_>>(), &["{ step = 's0', max_count = 1 }"]);
        let loads = pipeline(format!("{text}\0{}", screws(count)).as_bytes());
        prop_assert!(loads || load(&text).unwrap_err().message.contains("cycle"));
    }
}
