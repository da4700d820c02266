//! DINOv2-small as ONNX nodes, built from its published weights. Pure.

use lineside_onnx::{
    Attribute::{Float, Int, Ints, Text},
    OnnxGraph,
};
use safetensors::SafeTensors;

/// The values of a patch's vector.
pub(crate) const WIDTH: usize = 384;

/// The bytes of a patch's vector: little-endian floats.
pub(crate) const VECTOR_BYTES: usize = WIDTH * size_of::<f32>();

/// The blocks that run, of 12. The last ones describe what an object is, and rank surface defects worse.
const BLOCKS: usize = 9;

const HEADS: i64 = 6;

/// The side of the grid of position embeddings.
const POSITIONS: u64 = 37;

/// ImageNet's statistics, in gray levels.
const MEAN: [f32; 3] = [123.675, 116.28, 103.53];
const DEVIATION: [f32; 3] = [58.395, 57.12, 57.375];

/// The name of the last layer norm's output, by which tests compare it with `transformers`.
const HIDDEN_STATE: &str = "hidden_state";

/// The weights of `facebook/dinov2-small`, which has the Apache License 2.0.
pub struct Backbone<'a>(SafeTensors<'a>);

impl<'a> Backbone<'a> {
    /// The repository on Hugging Face.
    pub const REPOSITORY: &'static str = "facebook/dinov2-small";
    /// The commit that the file is downloaded from.
    pub const COMMIT: &'static str = "ed25f3a31f01632728cabb09d1542f84ab7b0056";
    /// The file's path in the repository.
    pub const FILE: &'static str = "model.safetensors";
    /// The file's size.
    pub const BYTES: u64 = 88_249_960;
    /// The file's SHA-256.
    pub const SHA256: &'static str = "ae1e99fcefd534ed978cdeb8326f08030c96e28b7a81ffcbc98a857c84d14be1";

    /// Where the file is published.
    #[must_use]
    pub fn url() -> String {
        format!("https://huggingface.co/{}/resolve/{}/{}", Self::REPOSITORY, Self::COMMIT, Self::FILE)
    }

    /// Reads the file.
    ///
    /// # Panics
    /// Here or in a later call, if the caller has not checked [`Self::SHA256`].
    #[must_use]
    pub fn new(file: &'a [u8]) -> Self {
        Self(SafeTensors::deserialize(file).expect("the file has the pinned hash"))
    }

    /// Adds the nodes from `pixels`, `[1, 3, height, width]` in gray levels, to vectors of length 1, `[patches, WIDTH]`.
    pub(crate) fn add_to(&self, graph: &mut OnnxGraph, pixels: &str, grid: [u32; 2]) -> String {
        let mut builder = Builder { graph, weights: &self.0 };
        let mut tokens = builder.embeddings(pixels, grid);
        for block in 0..BLOCKS {
            tokens = builder.block(&tokens, &format!("encoder.layer.{block}"));
        }
        let tokens = builder.norm(&tokens, "layernorm");
        graph.node_with("Identity", "", &[&tokens], &[HIDDEN_STATE], &[]);
        let [after_class_token, end] = [1, i64::MAX].map(|index| graph.list(&[index]));
        let patches = graph.node("Slice", &[HIDDEN_STATE, &after_class_token, &end], &[]);
        let lengths = graph.node("ReduceL2", &[&patches], &[("axes", Ints(&[1]))]);
        graph.node("Div", &[&patches, &lengths], &[])
    }
}

/// Tokens are `[1 + patches, WIDTH]`: without a batch, `Gemm` takes the weights as the file has them.
struct Builder<'a> {
    graph: &'a mut OnnxGraph,
    weights: &'a SafeTensors<'a>,
}

impl Builder<'_> {
    fn embeddings(&mut self, pixels: &str, [columns, rows]: [u32; 2]) -> String {
        let [mean, deviation] = [MEAN, DEVIATION]
            .map(|values| self.graph.floats(&[3, 1, 1], values.map(f32::to_le_bytes).as_flattened()));
        let pixels = self.binary("Sub", pixels, &mean);
        let pixels = self.binary("Div", &pixels, &deviation);
        let [kernel, bias] = self.layer("embeddings.patch_embeddings.projection");
        let patches = self.graph.node("Conv", &[&pixels, &kernel, &bias], &[("strides", Ints(&[14, 14]))]);

        let positions =
            self.weights.tensor("embeddings.position_embeddings").expect("the file has the pinned hash");
        let (of_class, of_patches) = positions.data().split_at(VECTOR_BYTES);
        let of_patches = self.graph.floats(&[1, POSITIONS, POSITIONS, WIDTH as u64], of_patches);
        let of_patches = self.transpose(&of_patches, &[0, 3, 1, 2]);
        let size = self.graph.list(&[1, WIDTH as i64, rows.into(), columns.into()]);
        // ONNX's defaults are PyTorch's: half-pixel centres, and a coefficient of -0.75.
        let of_patches = self.graph.node("Resize", &[&of_patches, "", "", &size], &[("mode", Text("cubic"))]);
        let patches = self.binary("Add", &patches, &of_patches);
        let patches = self.reshape(&patches, &[WIDTH as i64, -1]);
        let patches = self.transpose(&patches, &[1, 0]);

        let (class, of_class) =
            (self.weight("embeddings.cls_token"), self.graph.floats(&[WIDTH as u64], of_class));
        let class = self.binary("Add", &class, &of_class);
        let class = self.reshape(&class, &[1, -1]);
        self.graph.node("Concat", &[&class, &patches], &[("axis", Int(0))])
    }

    fn block(&mut self, tokens: &str, name: &str) -> String {
        let normed = self.norm(tokens, &format!("{name}.norm1"));
        let attended = self.attention(&normed, &format!("{name}.attention"));
        let tokens = self.residual(tokens, &attended, &format!("{name}.layer_scale1"));
        let normed = self.norm(&tokens, &format!("{name}.norm2"));
        let hidden = self.linear(&normed, &format!("{name}.mlp.fc1"));
        let hidden = self.gelu(&hidden);
        let hidden = self.linear(&hidden, &format!("{name}.mlp.fc2"));
        self.residual(&tokens, &hidden, &format!("{name}.layer_scale2"))
    }

    fn attention(&mut self, tokens: &str, name: &str) -> String {
        let head = WIDTH as i64 / HEADS;
        let mut heads = |part: &str, order| {
            let projected = self.linear(tokens, &format!("{name}.attention.{part}"));
            let split = self.reshape(&projected, &[-1, HEADS, head]);
            self.transpose(&split, order)
        };
        let (query, key, value) =
            (heads("query", &[1, 0, 2]), heads("key", &[1, 2, 0]), heads("value", &[1, 0, 2]));
        let (logits, scale) =
            (self.binary("MatMul", &query, &key), self.graph.scalar((head as f32).sqrt().recip()));
        let logits = self.binary("Mul", &logits, &scale);
        let shares = self.graph.node("Softmax", &[&logits], &[]);
        let mixed = self.binary("MatMul", &shares, &value);
        let mixed = self.transpose(&mixed, &[1, 0, 2]);
        let joined = self.reshape(&mixed, &[-1, WIDTH as i64]);
        self.linear(&joined, &format!("{name}.output.dense"))
    }

    /// In the order that ONNX Runtime fuses into one operator.
    fn gelu(&mut self, input: &str) -> String {
        let [root, one, half] = [std::f32::consts::SQRT_2, 1.0, 0.5].map(|value| self.graph.scalar(value));
        let scaled = self.binary("Div", input, &root);
        let error_function = self.graph.node("Erf", &[&scaled], &[]);
        let gate = self.binary("Add", &error_function, &one);
        let gated = self.binary("Mul", input, &gate);
        self.binary("Mul", &gated, &half)
    }

    fn residual(&mut self, tokens: &str, update: &str, layer_scale: &str) -> String {
        let scale = self.weight(&format!("{layer_scale}.lambda1"));
        let update = self.binary("Mul", update, &scale);
        self.binary("Add", tokens, &update)
    }

    fn linear(&mut self, input: &str, name: &str) -> String {
        let [weight, bias] = self.layer(name);
        self.graph.node("Gemm", &[input, &weight, &bias], &[("transB", Int(1))])
    }

    fn norm(&mut self, input: &str, name: &str) -> String {
        let [weight, bias] = self.layer(name);
        self.graph.node("LayerNormalization", &[input, &weight, &bias], &[("epsilon", Float(1e-6))])
    }

    fn layer(&mut self, name: &str) -> [String; 2] {
        ["weight", "bias"].map(|part| self.weight(&format!("{name}.{part}")))
    }

    fn weight(&mut self, name: &str) -> String {
        let tensor = self.weights.tensor(name).expect("the file has the pinned hash");
        self.graph.floats(&Vec::from_iter(tensor.shape().iter().map(|dim| *dim as u64)), tensor.data())
    }

    fn binary(&mut self, operator: &str, left: &str, right: &str) -> String {
        self.graph.node(operator, &[left, right], &[])
    }

    fn reshape(&mut self, input: &str, shape: &[i64]) -> String {
        let shape = self.graph.list(shape);
        self.binary("Reshape", input, &shape)
    }

    fn transpose(&mut self, input: &str, order: &'static [u64]) -> String {
        self.graph.node("Transpose", &[input], &[("perm", Ints(order))])
    }
}
