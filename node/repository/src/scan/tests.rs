//! Graphs as the converters build them, reduced to the fields that the scan reads.

use super::*;
use crate::graph::labels::CLASSES_MAX;
use lineside_onnx::protobuf::{message, varint};

fn text(field: u64, text: &str) -> Vec<u8> {
    message(field, text.as_bytes())
}

fn integer(field: u64, value: i64) -> Vec<u8> {
    [varint(field << 3), varint(value.cast_unsigned())].concat()
}

fn attribute(name: &str, value: &[u8]) -> Vec<u8> {
    message(5, &[&text(1, name), value].concat())
}

fn integers(name: &str, values: &[i64]) -> Vec<u8> {
    attribute(name, &values.iter().flat_map(|value| integer(8, *value)).collect::<Vec<_>>())
}

fn strings(name: &str, values: &[&str]) -> Vec<u8> {
    attribute(name, &values.iter().flat_map(|value| text(9, value)).collect::<Vec<_>>())
}

fn node_fields(operator: &str, inputs: &[&str], output: &str, attributes: &[u8]) -> Vec<u8> {
    let inputs = inputs.iter().flat_map(|input| text(1, input)).collect();
    [inputs, text(2, output), text(4, operator), attributes.to_vec(), text(7, "ai.onnx.ml")].concat()
}

fn node(operator: &str, inputs: &[&str], output: &str, attributes: &[u8]) -> Vec<u8> {
    message(1, &node_fields(operator, inputs, output, attributes))
}

/// A model with the inputs `a` and `b` and the output `label`.
fn analyzed(producer: &str, graph: &[Vec<u8>], rest: &[u8]) -> (ScannedModel, GraphAnalysis) {
    let ends = [message(11, &text(1, "a")), message(11, &text(1, "b")), message(12, &text(1, "label"))];
    let graph = message(7, &[graph.concat(), ends.concat()].concat());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), [&integer(1, 8), &text(2, producer), &graph, rest].concat()).unwrap();
    analyze(file.path(), &ModelLimits::default()).unwrap()
}

fn scanned(producer: &str, graph: &[Vec<u8>], rest: &[u8]) -> ScannedModel {
    analyzed(producer, graph, rest).0
}

fn classes(graph: &[Vec<u8>]) -> Vec<String> {
    scanned("skl2onnx", graph, &[]).class_labels
}

#[test]
fn classes_come_from_the_classifier_that_produces_the_label() {
    let linear = |output| node("LinearClassifier", &["a"], output, &integers("classlabels_ints", &[7, -1]));
    assert_eq!(classes(&[linear("label")]), ["7", "-1"]);
    assert_eq!(classes(&[linear("inner"), node("Cast", &["inner"], "label", &[])]), ["7", "-1"]);
    assert!(classes(&[linear("inner"), node("ArgMax", &["inner"], "label", &[])]).is_empty());
    let packed = attribute("classlabels_int64s", &message(8, &[3, 4]));
    assert_eq!(classes(&[node("SVMClassifier", &["a"], "label", &packed)]), ["3", "4"]);
}

#[test]
fn classes_of_an_ensemble_are_its_constant_and_not_those_of_a_member() {
    let member = node("LinearClassifier", &["a"], "inner", &integers("classlabels_ints", &[0, 1]));
    let lookup = node("ArrayFeatureExtractor", &["classes", "best"], "label", &[]);
    let with = |kind: i64, elements: Vec<u8>| {
        let constant = message(5, &[integer(1, 2), integer(2, kind), elements, text(8, "classes")].concat());
        classes(&[member.clone(), lookup.clone(), constant])
    };
    assert_eq!(with(8, [text(6, "good"), text(6, "worn")].concat()), ["good", "worn"]);
    assert_eq!(with(6, message(5, &[2, 7])), ["2", "7"]);
    assert_eq!(with(6, message(9, &[2, 0, 0, 0, 7, 0, 0, 0])), ["2", "7"]);
}

#[test]
fn classes_of_a_zip_map_are_sorted_like_its_scores() {
    let mapped = |attribute: Vec<u8>| classes(&[node("ZipMap", &["a"], "scores", &attribute)]);
    assert_eq!(mapped(strings("classlabels_strings", &["worn", "good"])), ["good", "worn"]);
    assert_eq!(mapped(integers("classlabels_int64s", &[10, 9])), ["9", "10"]);
    assert_eq!(mapped(integers("classlabels_int64s", &[1; CLASSES_MAX])).len(), CLASSES_MAX);
    assert!(mapped(integers("classlabels_int64s", &[1; CLASSES_MAX + 1])).is_empty());
    assert!(mapped(strings("classlabels_strings", &["good", &"x".repeat(300)])).is_empty());
}

#[test]
fn inputs_are_nullable_behind_an_imputer_or_trees_with_a_rule_for_nan() {
    let nullable =
        |producer, graph: &[Vec<u8>]| Vec::from_iter(scanned(producer, graph, &[]).nullable_inputs);
    let trees = |first: &str, tracks: &[i64]| {
        let tracks = integers("nodes_missing_value_tracks_true", tracks);
        [
            node("Concat", &[first, "b"], "all", &[]),
            node("TreeEnsembleClassifier", &["all"], "label", &tracks),
        ]
        .concat()
    };
    let imputer = |marker: f32| {
        let marker = attribute("replaced_value_float", &[&[0x15][..], &marker.to_le_bytes()].concat());
        node("Imputer", &["a"], "filled", &marker)
    };
    assert!(nullable("skl2onnx", &[trees("a", &[0, 0])]).is_empty());
    assert_eq!(nullable("skl2onnx", &[trees("a", &[0, 1])]), ["a", "b"]);
    assert_eq!(nullable("OnnxMLTools", &[trees("a", &[0, 0])]), ["a", "b"]);
    assert_eq!(nullable("skl2onnx", &[imputer(f32::NAN), trees("filled", &[0])]), ["a"]);
    assert!(nullable("skl2onnx", &[imputer(-1.0), trees("filled", &[0])]).is_empty());
}

#[test]
fn categories_are_those_of_the_encoder_that_a_column_reaches() {
    let found = |graph: &[Vec<u8>]| {
        let categories = analyzed("skl2onnx", graph, &[]).1.categories.into_iter();
        Vec::from_iter(categories.map(|((input, at), known)| format!("{input}{at} {known:?}")))
    };
    let graph = [
        message(5, &[integer(1, 1), integer(2, 7), integer(7, 1), text(8, "second")].concat()),
        node("Concat", &["a", "b"], "both", &attribute("axis", &integer(3, 1))),
        node("ArrayFeatureExtractor", &["both", "second"], "column", &[]),
        node("LabelEncoder", &["column"], "is_missing", &strings("keys_strings", &["?"])),
        node("Where", &["is_missing", "fill", "column"], "filled", &[]),
        node("OneHotEncoder", &["filled"], "hot", &strings("cats_strings", &["x", " y"])),
        node("LabelEncoder", &["a"], "key", &integers("keys_int64s", &[3, 5])),
    ]
    .concat();
    let ending = |operator, inputs: &[&str]| found(&[graph.clone(), node(operator, inputs, "label", &[])]);
    assert_eq!(ending("Add", &["hot", "key"]), [r#"a0 {"3", "5"}"#, r#"b0 {" y", "?", "x"}"#]);
    // Neither an imputer alone nor an encoder whose keys are only returned limits a column.
    assert!(ending("Identity", &["key"]).is_empty());
}

#[test]
fn a_model_is_classical_by_its_operators_or_its_converter() {
    let is_classical =
        |producer, operator| scanned(producer, &[node(operator, &["a"], "label", &[])], &[]).is_classical;
    assert!(is_classical("CatBoost", "TreeEnsembleRegressor") && is_classical("skl2onnx", "MatMul"));
    assert!(!is_classical("tf2onnx", "CategoryMapper"));
}

#[test]
fn dynamic_quantization_is_found_in_subgraphs_and_functions() {
    let plain = |operator| node(operator, &["a"], "label", &[]);
    let is_found = |graph: Vec<u8>, rest: &[u8]| scanned("", &[graph], rest).is_dynamically_quantized;
    for operator in ["DynamicQuantizeLinear", "DynamicQuantizeMatMul", "DynamicQuantizeLSTM"] {
        assert!(is_found(plain(operator), &[]), "{operator}");
    }
    let branch = attribute("then_branch", &message(6, &plain("DynamicQuantizeLinear")));
    assert!(is_found(node("If", &["a"], "label", &branch), &[]));
    let body = message(7, &node_fields("DynamicQuantizeLinear", &["x"], "y", &[]));
    assert!(is_found(plain("Block"), &message(25, &[text(1, "Block"), body].concat())));
    assert!(!is_found(plain("QuantizeLinear"), &[]));
}

#[test]
fn constants_in_an_external_file_tell_the_normalisation_too() {
    use lineside_onnx::{FLOAT, Length, OnnxGraph};

    for (centre, factor) in [(0.5_f32, 1.0 / 255.0), (127.5, 1.0)] {
        let (directory, mut graph) = (tempfile::tempdir().unwrap(), OnnxGraph::default());
        graph.input("image", FLOAT, &[1, 1, 8, 8].map(Length::Is));
        graph.external("centre", FLOAT, &[1], "weights", 4);
        let centred = graph.node("Sub", &["image", "centre"], &[]);
        graph.node("Relu", &[&centred], &[]);
        let model = directory.path().join("model.onnx");
        std::fs::write(&model, graph.into_model("centred", &[], &[])).unwrap();
        std::fs::write(directory.path().join("weights"), [[0; 4], centre.to_le_bytes()].concat()).unwrap();
        let (_, analysis) = analyze(&model, &ModelLimits::default()).unwrap();
        assert_eq!(analysis.pixel_scale.map(|scale| scale.factor), Some(factor));
    }
}
