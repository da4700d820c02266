//! Random uses of listed and unlisted operators. They know the real shapes, but not which axis holds the rows.

use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use super::{
    random_graph::{
        Data::{self, Floats, Int, Ints, Tensor, Text, Texts},
        RandomGraph,
    },
    step::Step,
};

/// ONNX's element types.
const FLOAT: i64 = 1;
const INT32: i64 = 6;
const INT64: i64 = 7;
const BOOL: i64 = 9;

/// Adds operators that read one of the graph's values, and makes their result its output. It need not be valid.
pub(super) fn extend(graph: &RandomGraph, rng: &mut StdRng) -> RandomGraph {
    let mut step = Step { graph: graph.clone(), rng, shape: Vec::new() };
    // A scalar has no axis to choose.
    let values: Vec<_> = graph.values.iter().filter(|(_, shape)| !shape.is_empty()).collect();
    let (x, shape) = if step.chance(0.8) { values[values.len() - 1] } else { step.pick(&values) };
    step.shape.clone_from(shape);
    let mut kinds: Vec<fn(&mut _, &str) -> String> = vec![
        Step::binary,
        Step::reduce,
        Step::product,
        Step::reshape,
        Step::reshape,
        Step::transpose,
        Step::change_rank,
        Step::cut,
        Step::grow,
        Step::use_shape,
        Step::unlisted,
    ];
    if shape.len() >= 3 {
        kinds.extend([Step::window, Step::image]);
    }
    if !graph.is_rounded {
        kinds.extend([Step::activation, Step::normalize, Step::decide, Step::classical, Step::recurrent]);
        kinds.extend([Step::texts, Step::quantized]);
    }
    step.graph.output = step.pick(&kinds)(&mut step, x);
    step.graph
}

impl Step<'_> {
    fn activation(&mut self, x: &str) -> String {
        if self.chance(0.4) {
            let operator =
                self.word("Abs Ceil Clip Dropout Floor Identity Neg Relu Round Sign ThresholdedRelu");
            return self.node(operator, &[x], []);
        }
        self.graph.is_rounded = true;
        let operator = self.word(
            "Atan Celu Cos Elu Erf Exp Gelu HardSigmoid HardSwish LeakyRelu Log Mish Reciprocal Selu Sigmoid Sin \
             Softplus Softsign Sqrt Tanh",
        );
        // Kernels differ on NaN and infinity.
        let (low, high) = (self.floats(&[], vec![0.25]), self.floats(&[], vec![4.0]));
        let clipped = self.node("Clip", &[x, &low, &high], []);
        self.node(operator, &[&clipped], [])
    }

    fn binary(&mut self, x: &str) -> String {
        let operator = self.word("Add Div Max Mean Min Mul Pow PRelu Sub Sum");
        let other =
            if matches!(operator, "Div" | "Pow") { self.floats(&[], vec![2.0]) } else { self.operand() };
        self.node(operator, &[x, &other], [])
    }

    /// Operators with a threshold or an integer result.
    fn decide(&mut self, x: &str) -> String {
        let (other, axis) = (self.operand(), self.axis());
        let operator = self.word(
            "And ArgMax ArgMin Equal Gather Greater GreaterOrEqual Hardmax IsInf IsNaN Less LessOrEqual Mod Not Or \
             QuantizeLinear TopK Where Xor",
        );
        let flags = self.cast(x, BOOL);
        let result = match operator {
            "And" | "Or" | "Xor" => {
                let other = self.cast(&other, BOOL);
                self.node(operator, &[&flags, &other], [])
            }
            "ArgMax" | "ArgMin" => {
                let attributes = [self.maybe("axis", axis), self.maybe("keepdims", 0)];
                self.node(operator, &[x], attributes.into_iter().flatten())
            }
            "Gather" => {
                let indices = self.cast(&flags, INT64);
                self.node(operator, &[&other, &indices], [("axis", Int(axis.clamp(-1, 0)))])
            }
            "Hardmax" => self.node(operator, &[x], [("axis", Int(axis))]),
            "IsInf" | "IsNaN" => self.node(operator, &[x], []),
            "Mod" => {
                let three = self.floats(&[], vec![3.0]);
                self.node(operator, &[x, &three], [("fmod", Int(1))])
            }
            "Not" => self.node(operator, &[&flags], []),
            "QuantizeLinear" => {
                let length = self.pick(&[1, self.length(axis)]);
                let scale =
                    self.floats(&[length], (0..length).map(|at| 0.5_f32.powi(at as i32 % 4)).collect());
                let quantized = self.node(operator, &[x, &scale], [("axis", Int(axis))]);
                self.node("DequantizeLinear", &[&quantized, &scale], [("axis", Int(axis))])
            }
            "TopK" => {
                let k = self.int(1, self.length(axis));
                let k = self.list(&[k]);
                self.node(operator, &[x, &k], [("axis", Int(axis))]);
                self.any_output(2)
            }
            "Where" => self.node(operator, &[&flags, &other, x], []),
            _ => self.node(operator, &[x, &other], []),
        };
        self.cast(&result, FLOAT)
    }

    fn reduce(&mut self, x: &str) -> String {
        let mut operator = self.word("ReduceL1 ReduceMax ReduceMin ReduceSum ReduceSumSquare");
        let mut x = x.to_owned();
        if self.chance(0.3) {
            operator = self.word("ReduceL2 ReduceLogSum ReduceLogSumExp ReduceMean ReduceProd");
            let (low, high) = (self.floats(&[], vec![0.5]), self.floats(&[], vec![1.25]));
            (x, self.graph.is_rounded) = (self.node("Clip", &[&x, &low, &high], []), true);
        }
        let axes: Vec<_> = (0..self.pick(&[0, 1, 1, 1, 2])).map(|_| self.axis()).collect();
        let keepdims = self.maybe("keepdims", 0);
        self.node(operator, &[&x], keepdims);
        self.with_list("axes", &axes, if operator == "ReduceSum" { 13 } else { 18 })
    }

    fn normalize(&mut self, x: &str) -> String {
        self.graph.is_rounded = true;
        let (axis, channels) = (self.axis(), self.length(1));
        let operator = self.word(
            "Softmax Softmax LogSoftmax LpNormalization LayerNormalization BatchNormalization InstanceNormalization LRN",
        );
        let per_channel = self.floats(&[channels], (1..=channels).map(|at| at as f32).collect());
        match operator {
            "LayerNormalization" => {
                let from = self.pick(&[0, axis.rem_euclid(self.rank()) as usize]);
                let scale = self.weights(&self.shape.clone()[from..]);
                self.node(operator, &[x, &scale], [("axis", Int(axis))])
            }
            "BatchNormalization" => {
                let training = self.maybe("training_mode", 1);
                let outputs = if training.is_some() { 3 } else { 1 };
                let y = self.node(
                    operator,
                    &[x, &per_channel, &per_channel, &per_channel, &per_channel],
                    training,
                );
                self.any_output(outputs);
                y
            }
            "InstanceNormalization" => self.node(operator, &[x, &per_channel, &per_channel], []),
            "LRN" => self.node(operator, &[x], [("size", Int(3))]),
            _ => self.maybe_swapped(x, |step, x| {
                let axis = step.maybe("axis", axis);
                step.node(operator, &[x], axis)
            }),
        }
    }

    fn product(&mut self, x: &str) -> String {
        let (inner, width) = (self.length(-1), self.int(1, 4));
        let shapes: [&[i64]; 5] = [
            &[inner, width],
            &[inner, inner],
            &[inner],
            &[width, self.length(-2)],
            &[self.length(-3), inner, width],
        ];
        let shape = self.pick(&shapes);
        let other = if self.chance(0.2) { self.any_value() } else { self.weights(shape) };
        let [left, right] = if self.chance(0.75) { [x, &other] } else { [&other, x] };
        if self.rank() != 2 || self.chance(0.3) {
            return self.node("MatMul", &[left, right], []);
        }
        let (bias, attributes) = (self.operand(), [self.maybe("transA", 1), self.maybe("transB", 1)]);
        self.node("Gemm", &[left, right, &bias], attributes.into_iter().flatten())
    }

    fn window(&mut self, x: &str) -> String {
        let operator = self.word("Conv Conv ConvTranspose MaxPool MaxPool AveragePool");
        let axes = self.rank() - 2;
        let (kernel, strides) = (self.ints(axes, 1, 3), self.ints(axes, 1, 2));
        let mut attributes = vec![("kernel_shape", Ints(kernel.clone())), ("strides", Ints(strides))];
        attributes.push(match self.word("pads pads SAME_UPPER SAME_LOWER VALID") {
            "pads" => ("pads", Ints(self.ints(2 * axes, 0, 1))),
            mode => ("auto_pad", Text(mode)),
        });
        let y = if operator.starts_with("Conv") {
            attributes.extend(self.chance(0.2).then(|| ("dilations", Ints(self.ints(axes, 1, 2)))));
            let is_padded = operator == "ConvTranspose" && self.chance(0.3);
            attributes.extend(is_padded.then(|| ("output_padding", Ints(self.ints(axes, 0, 1)))));
            let channels = self.pick(&[2, self.length(1)]);
            let weights = self.weights(&[&[channels, self.length(1)], &kernel[..]].concat());
            self.node(operator, &[x, &weights], attributes)
        } else {
            self.graph.is_rounded |= operator == "AveragePool";
            attributes.extend(self.maybe("ceil_mode", 1));
            self.node(operator, &[x], attributes);
            let outputs = self.pick(&[1, 1, 2]);
            let y = self.any_output(outputs);
            self.cast(&y, FLOAT)
        };
        if self.chance(0.7) {
            return y;
        }
        // The reshape keeps the rows only if the window keeps the size.
        let features = self.list(&[-1, self.shape[1..].iter().product()]);
        self.node("Reshape", &[&y, &features], [])
    }

    fn image(&mut self, x: &str) -> String {
        match self.word("GlobalAveragePool GlobalMaxPool DepthToSpace SpaceToDepth Resize Resize") {
            "Resize" => self.resize(x),
            operator => {
                self.graph.is_rounded |= operator == "GlobalAveragePool";
                self.node(operator, &[x], operator.contains("Space").then_some(("blocksize", Int(2))))
            }
        }
    }

    fn resize(&mut self, x: &str) -> String {
        let scales = (0..self.rank()).map(|_| self.pick(&[1.0, 1.0, 1.0, 1.25, 2.0])).collect();
        let (scales, mode) = (self.floats(&[self.rank()], scales), self.word("nearest linear"));
        self.graph.is_rounded |= mode == "linear";
        if self.graph.opset < 10 {
            return self.node("Upsample", &[x, &scales], [("mode", Text(mode))]);
        }
        let coordinates =
            self.word("half_pixel pytorch_half_pixel align_corners asymmetric tf_half_pixel_for_nn");
        let attributes = [
            ("mode", Text(mode)),
            ("coordinate_transformation_mode", Text(coordinates)),
            ("nearest_mode", Text(self.word("floor ceil round_prefer_ceil"))),
        ];
        let none = self.floats(&[0], Vec::new());
        if self.chance(0.5) {
            return self.node("Resize", &[x, &none, &scales], attributes);
        }
        let sizes = self.shape_like(x, &[&self.shape[..self.shape.len() - 1], &[3]].concat());
        self.node("Resize", &[x, &none, &none, &sizes], attributes)
    }

    fn recurrent(&mut self, x: &str) -> String {
        if self.rank() != 3 {
            return self.activation(x);
        }
        self.graph.is_rounded = true;
        let (operator, gates) = self.pick(&[("RNN", 1), ("GRU", 3), ("LSTM", 4)]);
        let (direction, directions) = self.pick(&[("forward", 1), ("reverse", 1), ("bidirectional", 2)]);
        let w = self.weights(&[directions, 2 * gates, self.length(2)]);
        let r = self.weights(&[directions, 2 * gates, 2]);
        let state = [directions, self.length(0), 2];
        let state = match self.int(0, 2) {
            0 => String::new(),
            1 => self.weights(&state),
            _ => {
                let shape = self.shape_like(x, &state);
                self.node("ConstantOfShape", &[&shape], [])
            }
        };
        self.maybe_swapped(x, |step, x| {
            step.node(
                operator,
                &[x, &w, &r, "", "", &state],
                [("hidden_size", Int(2)), ("direction", Text(direction))],
            );
            let y = step.any_output(2);
            if y.contains('_') {
                y
            } else {
                step.node("ReduceMax", &[&y], [("axes", Ints(vec![1])), ("keepdims", Int(0))])
            }
        })
    }

    fn reshape(&mut self, x: &str) -> String {
        let (mut target, at) = (self.shape.clone(), self.int(0, self.rank() - 1) as usize);
        match self.int(0, 4) {
            0 => target.shuffle(self.rng),
            1 => target = vec![target[..at].iter().product(), target[at..].iter().product()],
            2 if at > 0 => target[at - 1] *= target.remove(at),
            _ => {
                let factor = Some(self.int(1, 4)).filter(|factor| target[at] % factor == 0).unwrap_or(1);
                target.splice(at..=at, [factor, target[at] / factor]);
            }
        }
        for (dim, own) in target.iter_mut().zip(&self.shape) {
            *dim = if dim == own && self.rng.random_bool(0.3) { 0 } else { *dim };
        }
        if self.chance(0.7) {
            let at = self.pick(&[0, at.min(target.len() - 1)]);
            target[at] = -1;
        }
        let target = self.shape_like(x, &target);
        self.node("Reshape", &[x, &target], [])
    }

    fn transpose(&mut self, x: &str) -> String {
        let mut perm: Vec<_> = (0..self.rank()).collect();
        perm.shuffle(self.rng);
        let perm = self.chance(0.8).then_some(("perm", Ints(perm)));
        self.node("Transpose", &[x], perm)
    }

    fn change_rank(&mut self, x: &str) -> String {
        let (operator, axis) = (self.word("Flatten Squeeze Unsqueeze"), self.axis());
        if operator == "Flatten" {
            let axis = self.maybe("axis", axis);
            return self.node(operator, &[x], axis);
        }
        let y = self.node(operator, &[x], []);
        if operator == "Squeeze" && self.chance(0.3) { y } else { self.with_list("axes", &[axis], 13) }
    }

    fn cut(&mut self, x: &str) -> String {
        let axis = self.axis();
        match self.word("Gather Slice Slice Split") {
            "Gather" => {
                let dims = self.pick(&[&[][..], &[1], &[self.length(axis)], &[2, 2]]).to_vec();
                let indices = self.ints(dims.iter().product(), -1, self.length(axis) - 1);
                let (indices, axis) = (self.constant(&dims, Ints(indices)), self.maybe("axis", axis));
                self.node("Gather", &[x, &indices], axis)
            }
            "Slice" => {
                let (start, end) =
                    (self.pick(&[0, 0, 1, -1, -2]), self.pick(&[i64::MAX, i64::MIN, -1, 2, 4]));
                let step = self.pick(&[1, 1, 2, -1]);
                self.slice(x, axis, [start, end, step])
            }
            _ => {
                let lengths = if self.chance(0.5) { vec![1, self.length(axis) - 1] } else { Vec::new() };
                let count = (lengths.is_empty() && self.graph.opset >= 18).then_some(("num_outputs", Int(2)));
                self.node("Split", &[x], count.into_iter().chain([("axis", Int(axis))]));
                self.with_list("split", &lengths, 13);
                self.any_output(2)
            }
        }
    }

    fn grow(&mut self, x: &str) -> String {
        match self.word("Concat Expand Pad Tile") {
            "Concat" => {
                let (other, axis) =
                    (if self.chance(0.5) { x.to_owned() } else { self.operand() }, self.axis());
                self.node("Concat", &[x, &other], [("axis", Int(axis))])
            }
            "Expand" => {
                // As PyTorch writes it.
                let (other, shape) = (self.operand(), self.shape_like(x, &self.shape.clone()));
                let (rank, minus) = (self.node("Shape", &[&shape], []), self.list(&[-1]));
                let ones = self.node("ConstantOfShape", &[&rank], [("value", Tensor(vec![1]))]);
                let minus = self.node("Mul", &[&ones, &minus], []);
                let is_kept = self.node("Equal", &[&shape, &minus], []);
                let shape = self.node("Where", &[&is_kept, &ones, &shape], []);
                self.node("Expand", &[&other, &shape], [])
            }
            "Pad" => {
                // As PyTorch writes it: pairs, from the last axis on.
                let pairs = (0..2 * self.rank()).map(|_| self.pick(&[0, 0, 0, 0, 1, -1])).collect();
                let (pairs, flat) = (self.constant(&[self.rank(), 2], Ints(pairs)), self.list(&[-1]));
                let pairs = self.slice(&pairs, 0, [-1, -i64::MAX, -1]);
                let pads = self.node("Transpose", &[&pairs], []);
                let pads = self.node("Reshape", &[&pads, &flat], []);
                self.node("Pad", &[x, &pads], [])
            }
            _ => {
                let repeats: Vec<_> = (0..self.rank()).map(|_| self.pick(&[1, 1, 2])).collect();
                let repeats = self.shape_like(x, &repeats);
                self.node("Tile", &[x, &repeats], [])
            }
        }
    }

    /// Computes with the length of an axis.
    fn use_shape(&mut self, x: &str) -> String {
        let (axis, two) = (self.axis(), self.list(&[2]));
        let length = self.length_of(x, axis);
        let number = match self.word("Add Sub Mul Div Equal Min Cast ReduceProd") {
            "Cast" => self.cast(&length, INT32),
            "ReduceProd" => self.node("ReduceProd", &[&length], []),
            operator => self.node(operator, &[&length, &two], []),
        };
        let number = self.cast(&number, INT64);
        match self.word("Add Gather Slice ConstantOfShape") {
            "Add" => {
                let number = self.cast(&number, FLOAT);
                self.node("Add", &[x, &number], [])
            }
            "Gather" => self.node("Gather", &[x, &number], [("axis", Int(-1))]),
            "Slice" => {
                let (start, axis) = (self.list(&[0]), self.list(&[-1]));
                self.node("Slice", &[x, &start, &number, &axis], [])
            }
            operator => self.node(operator, &[&number], []),
        }
    }

    fn classical(&mut self, x: &str) -> String {
        let (width, classes) = (self.length(-1), self.int(2, 3));
        let operator = self.word(
            "ArrayFeatureExtractor Binarizer CategoryMapper FeatureVectorizer Imputer LabelEncoder LinearClassifier \
             LinearRegressor Normalizer OneHotEncoder Scaler SVMClassifier SVMRegressor TreeEnsembleClassifier \
             TreeEnsembleRegressor",
        );
        let flags = self.cast(x, BOOL);
        let (indices, mut inputs) = (self.cast(&flags, INT64), vec![x.to_owned()]);
        let mut numbers = |count| Floats(self.numbers(count));
        let (matrix, labels) = (numbers(classes * width), Ints((0..classes).collect()));
        let attributes = match operator {
            "ArrayFeatureExtractor" => {
                inputs = vec![self.operand(), if self.chance(0.5) { indices } else { self.list(&[0, 0]) }];
                Vec::new()
            }
            "CategoryMapper" => {
                inputs = vec![indices];
                vec![("cats_int64s", Ints(vec![0, 1])), ("cats_strings", Texts(vec!["3", "5"]))]
            }
            "FeatureVectorizer" => vec![("inputdimensions", Ints(vec![width]))],
            "Imputer" => vec![("imputed_value_floats", numbers(width))],
            "LabelEncoder" => {
                vec![("keys_floats", Floats(vec![1.0, 2.0])), ("values_int64s", Ints(vec![3, 5]))]
            }
            "LinearClassifier" => {
                vec![("coefficients", matrix), ("intercepts", numbers(classes)), ("classlabels_ints", labels)]
            }
            "LinearRegressor" => vec![("coefficients", matrix), ("targets", Int(classes))],
            "Normalizer" => vec![("norm", Text("L1"))],
            "OneHotEncoder" => vec![("cats_int64s", labels)],
            "Scaler" => vec![("offset", numbers(width)), ("scale", numbers(width))],
            "SVMClassifier" => vec![
                ("coefficients", matrix),
                ("rho", numbers(classes)),
                ("classlabels_ints", labels),
                ("kernel_params", numbers(3)),
            ],
            "SVMRegressor" => {
                vec![("coefficients", numbers(width)), ("rho", numbers(1)), ("kernel_params", numbers(3))]
            }
            "TreeEnsembleClassifier" => tree(
                ["class_treeids", "class_nodeids", "class_ids", "class_weights"],
                ("classlabels_int64s", labels),
            ),
            "TreeEnsembleRegressor" => tree(
                ["target_treeids", "target_nodeids", "target_ids", "target_weights"],
                ("n_targets", Int(classes)),
            ),
            _ => Vec::new(),
        };
        self.graph.is_rounded = operator == "Normalizer";
        self.node(operator, &inputs.iter().map(String::as_str).collect::<Vec<_>>(), attributes);
        self.last().domain = "ai.onnx.ml";
        let y = self.any_output(if operator.ends_with("Classifier") { 2 } else { 1 });
        self.cast(&y, FLOAT)
    }

    fn unlisted(&mut self, x: &str) -> String {
        let operator = self
            .word("CumSum DynamicQuantizeLinear EyeLike MeanVarianceNormalization RandomUniform Size Trilu");
        let y = match operator {
            "CumSum" => {
                let axis = self.axis();
                let axis = self.constant(&[], Ints(vec![axis]));
                self.node(operator, &[x, &axis], [])
            }
            "DynamicQuantizeLinear" => {
                self.node(operator, &[x], []);
                self.any_output(3)
            }
            "RandomUniform" => self.node(operator, &[], [("shape", Ints(vec![1]))]),
            _ => self.node(operator, &[x], []),
        };
        let y = self.cast(&y, FLOAT);
        self.node("Add", &[x, &y], [])
    }
}

/// The attributes of a tree that tests the first column.
fn tree(leaves: [&'static str; 4], size: (&'static str, Data)) -> Vec<(&'static str, Data)> {
    let mut attributes = vec![
        size,
        ("nodes_treeids", Ints(vec![0; 3])),
        ("nodes_nodeids", Ints(vec![0, 1, 2])),
        ("nodes_featureids", Ints(vec![0; 3])),
        ("nodes_modes", Texts(vec!["BRANCH_LEQ", "LEAF", "LEAF"])),
        ("nodes_values", Floats(vec![0.0; 3])),
        ("nodes_truenodeids", Ints(vec![1, 0, 0])),
        ("nodes_falsenodeids", Ints(vec![2, 0, 0])),
    ];
    attributes.extend(leaves.into_iter().zip([
        Ints(vec![0; 2]),
        Ints(vec![1, 2]),
        Ints(vec![0, 1]),
        Floats(vec![1.0; 2]),
    ]));
    attributes
}
