//! The list of operators whose effect on rows is known.
//!
//! Add every new entry to the random graphs of `node/src/tests/row_proof`, which are checked against ONNX Runtime.

use super::{
    call::{Call, Shapes},
    classical, layers, layout, quantized, text,
};
use crate::graph::Operation;

const ML_DOMAIN: &str = "ai.onnx.ml";
const MICROSOFT_DOMAIN: &str = "com.microsoft";

#[derive(Clone, Copy)]
pub(super) struct Rule {
    /// An output that lacks the row axis, or has two, ends the proof. So a rule need not check an axis that it replaces.
    pub(super) shapes: fn(&Call<'_>) -> Shapes,
    /// How many of the first inputs may be per row. The others are weights and parameters.
    pub(super) data_inputs: usize,
    /// The input that is read as a shape, and so may hold the row count.
    pub(super) shape_input: Option<usize>,
}

/// Whether equal inputs are known to give equal outputs.
pub(super) fn is_deterministic(operation: &Operation) -> bool {
    let Operation { operator, domain, inputs, .. } = operation;
    if domain == MICROSOFT_DOMAIN {
        return rule(operation).is_some();
    }
    let is_random = operator.starts_with("Random")
        || matches!(operator.as_str(), "Bernoulli" | "Multinomial")
        // Dropout's third input can turn training on.
        || (operator == "Dropout" && inputs.len() > 2);
    matches!(domain.as_str(), "" | "ai.onnx" | ML_DOMAIN) && !is_random
}

/// Returns the rule for an operation, which must [be deterministic](is_deterministic).
pub(super) fn rule(operation: &Operation) -> Option<Rule> {
    let unary = |shapes| Rule { shapes, data_inputs: 1, shape_input: None };
    let variadic = |shapes| Rule { shapes, data_inputs: usize::MAX, shape_input: None };
    let with_shape = |at: usize, shapes| Rule { shapes, data_inputs: at.min(1), shape_input: Some(at) };
    if operation.domain == ML_DOMAIN {
        return Some(match operation.operator.as_str() {
            "Binarizer" | "CategoryMapper" | "LabelEncoder" => unary(layers::same_shape),
            "Imputer" | "Normalizer" | "Scaler" | "ZipMap" => unary(classical::transformer),
            "LinearClassifier" | "SVMClassifier" | "TreeEnsembleClassifier" => unary(classical::classifier),
            "LinearRegressor" | "SVMRegressor" | "TreeEnsembleRegressor" => unary(classical::regressor),
            "OneHotEncoder" => unary(classical::one_hot_encoder),
            "ArrayFeatureExtractor" => variadic(classical::array_feature_extractor),
            "FeatureVectorizer" => variadic(classical::feature_vectorizer),
            _ => return None,
        });
    }
    if operation.domain == MICROSOFT_DOMAIN {
        return Some(match operation.operator.as_str() {
            "Tokenizer" => unary(text::tokenizer),
            "QGemm" => variadic(quantized::gemm),
            "QLinearAdd" | "QLinearMul" => variadic(quantized::elementwise),
            "QLinearConcat" => variadic(quantized::concat),
            "QLinearLeakyRelu" | "QLinearSigmoid" => unary(quantized::activation),
            "QLinearSoftmax" => unary(quantized::softmax),
            "QLinearAveragePool" => unary(quantized::pool),
            "QLinearGlobalAveragePool" => unary(quantized::global_pool),
            _ => return None,
        });
    }
    Some(match operation.operator.as_str() {
        "Abs" | "Atan" | "Cast" | "Ceil" | "Celu" | "Clip" | "Cos" | "Dropout" | "Elu" | "Erf" | "Exp"
        | "Floor" | "Gelu" | "HardSigmoid" | "HardSwish" | "Identity" | "IsInf" | "IsNaN" | "LeakyRelu"
        | "Log" | "Mish" | "Neg" | "Not" | "Reciprocal" | "Relu" | "Round" | "Selu" | "Sigmoid" | "Sign"
        | "Sin" | "Softplus" | "Softsign" | "Sqrt" | "Tanh" | "ThresholdedRelu" => unary(layers::same_shape),
        "Add" | "And" | "Div" | "Equal" | "Greater" | "GreaterOrEqual" | "Less" | "LessOrEqual" | "Max"
        | "Mean" | "Min" | "Mod" | "Mul" | "Or" | "Pow" | "PRelu" | "Sub" | "Sum" | "Where" | "Xor" => {
            variadic(layers::elementwise)
        }
        "ReduceL1" | "ReduceL2" | "ReduceLogSum" | "ReduceLogSumExp" | "ReduceMax" | "ReduceMean"
        | "ReduceMin" | "ReduceProd" | "ReduceSum" | "ReduceSumSquare" => unary(layers::reduce),
        "ArgMax" | "ArgMin" => unary(layers::arg_reduce),
        "TopK" => unary(layers::top_k),
        "Hardmax" | "LogSoftmax" | "Softmax" => unary(layers::softmax),
        "LpNormalization" => unary(layers::along_axis),
        "LayerNormalization" => unary(layers::layer_norm),
        "BatchNormalization" | "InstanceNormalization" | "LRN" => unary(layers::channel_norm),
        "DequantizeLinear" | "QuantizeLinear" => unary(layers::quantize),
        "QLinearConv" => unary(quantized::conv),
        "QLinearMatMul" => variadic(quantized::mat_mul),
        "StringNormalizer" => unary(text::string_normalizer),
        "TfIdfVectorizer" => unary(text::tf_idf),
        "MatMul" => variadic(layers::mat_mul),
        "Gemm" => variadic(layers::gemm),
        "Conv" => unary(layers::conv),
        "ConvTranspose" => unary(layers::conv_transpose),
        "DepthToSpace" | "SpaceToDepth" => unary(layers::per_image),
        "AveragePool" | "MaxPool" => unary(layers::pool),
        "GlobalAveragePool" | "GlobalMaxPool" => unary(layers::global_pool),
        "Resize" | "Upsample" => with_shape(3, layers::resize),
        "GRU" | "LSTM" | "RNN" => variadic(layers::recurrent),
        "Constant" => unary(layout::constant),
        "ConstantOfShape" => with_shape(0, layout::constant_of_shape),
        "Shape" => unary(layout::shape),
        "Reshape" => with_shape(1, layout::reshape),
        "Expand" => with_shape(1, layout::expand),
        "Tile" => with_shape(1, layout::tile),
        "Flatten" => unary(layout::flatten_at_axis),
        "Squeeze" => unary(layout::squeeze),
        "Unsqueeze" => unary(layout::unsqueeze),
        "Transpose" => unary(layout::transpose),
        "Concat" => variadic(layout::concat),
        "Split" => unary(layout::split),
        "Slice" => unary(layout::slice),
        "Gather" => variadic(layout::gather),
        "Pad" => unary(layout::pad),
        _ => return None,
    })
}
