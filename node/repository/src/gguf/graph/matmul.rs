//! Matrix multiplications with weights: how each matrix is stored, and which are fused.
//!
//! A decode step reads every weight once, so its time depends on their size and on the number of operators. Matrices
//! with the same input are therefore stacked into one, and 4-bit integers stay in 4 bits.

use lineside_onnx::{
    Attribute::{Float, Int, Ints},
    FLOAT, MICROSOFT, UINT8,
};

use super::{BLOCK, Planner, Region};
use crate::gguf::{GgufError, WEIGHTS, blocks::BlockFormat, header::Tensor};

/// How the graph holds a matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    Floats,
    /// Integers with a scale for each block, and perhaps a bias.
    Blocks {
        bits: u64,
        has_biases: bool,
    },
}

impl Storage {
    pub(super) fn of(tensor: &Tensor) -> Self {
        match tensor.format {
            format if format.is_float() || !tensor.columns.is_multiple_of(BLOCK) => Self::Floats,
            BlockFormat::Q4_0 => Self::Blocks { bits: 4, has_biases: false },
            BlockFormat::Q4_1 | BlockFormat::Q4K => Self::Blocks { bits: 4, has_biases: true },
            _ => Self::Blocks { bits: 8, has_biases: false },
        }
    }
}

/// Constants of the graph that hold one or more tensors, row after row.
pub(super) struct Matrix {
    pub(super) name: String,
    pub(super) rows: u64,
    pub(super) columns: u64,
    pub(super) storage: Storage,
    /// The offset of its scales in the weights file, if it is quantised.
    pub(super) scales: Option<u64>,
}

/// A linear layer of the file: its name without `.weight`, and its rows.
pub(super) type Linear = (String, u64);

impl Planner<'_> {
    /// Whether one product can compute these layers. Mixed quantisations, such as `Q4_K_M`, keep some of them in more bits.
    pub(super) fn can_fuse(&self, layers: &[Linear]) -> bool {
        let kind = |(name, _): &Linear| {
            let storage = self.header.tensors.get(&format!("{name}.weight")).map(Storage::of);
            (storage, self.has_bias(name))
        };
        layers.windows(2).all(|pair| kind(&pair[0]) == kind(&pair[1]))
    }

    /// Computes `x` times the transposed weights plus the bias, for one layer or several that [can be
    /// fused](Self::can_fuse). Their results are concatenated along the last dimension.
    pub(super) fn linear(
        &mut self,
        x: &str,
        columns: u64,
        layers: &[Linear],
        output: &str,
    ) -> Result<String, GgufError> {
        let (mut weights, mut biases) = (Vec::new(), Vec::new());
        for (name, rows) in layers {
            weights.push(self.take_tensor(&format!("{name}.weight"), columns, *rows)?);
            if self.has_bias(name) {
                biases.push(self.take_tensor(&format!("{name}.bias"), *rows, 1)?);
            }
        }
        let storage = weights.first().map_or(Storage::Floats, Storage::of);
        let matrix = self.matrix(format!("{output}.weight"), columns, weights, storage);
        if biases.is_empty() {
            self.multiply(x, &matrix, output);
        } else {
            let (product, bias) = (format!("{output}.product"), format!("{output}.bias"));
            self.multiply(x, &matrix, &product);
            self.floats(&bias, &[matrix.rows], biases);
            self.graph.node_with("Add", "", &[&product, &bias], &[output], &[]);
        }
        Ok(output.to_owned())
    }

    fn has_bias(&self, layer: &str) -> bool {
        self.header.tensors.contains_key(&format!("{layer}.bias"))
    }

    /// Adds the constants of a matrix.
    pub(super) fn matrix(
        &mut self,
        name: String,
        columns: u64,
        tensors: Vec<Tensor>,
        storage: Storage,
    ) -> Matrix {
        let rows = tensors.iter().map(|tensor| tensor.rows).sum();
        let Storage::Blocks { bits, has_biases } = storage else {
            self.floats(&name, &[rows, columns], tensors);
            return Matrix { name, rows, columns, storage, scales: None };
        };
        let (blocks, block_bytes) = (columns / BLOCK, BLOCK * bits / 8);
        let offset = self.constant(&name, UINT8, &[rows, blocks, block_bytes]);
        let scales = self.constant(&format!("{name}.scales"), FLOAT, &[rows * blocks]);
        let biases = has_biases.then(|| self.constant(&format!("{name}.biases"), FLOAT, &[rows, blocks]));
        let mut first = 0;
        for tensor in tensors {
            let next = first + tensor.rows * blocks;
            self.regions.push(Region::Blocks {
                tensor,
                bits,
                offset: offset + first * block_bytes,
                scales: scales + first * 4,
                biases: biases.map(|biases| biases + first * 4),
            });
            first = next;
        }
        Matrix { name, rows, columns, storage, scales: Some(scales) }
    }

    /// Adds a float constant that concatenates `tensors`.
    pub(super) fn floats(&mut self, name: &str, dims: &[u64], tensors: Vec<Tensor>) {
        let mut offset = self.constant(name, FLOAT, dims);
        for tensor in tensors {
            let bytes = tensor.rows * tensor.columns * 4;
            self.regions.push(Region::Floats { tensor, offset });
            offset += bytes;
        }
    }

    /// Appends a constant to the weights file, and returns its offset.
    pub(super) fn constant(&mut self, name: &str, element: u64, dims: &[u64]) -> u64 {
        /// Constants are page-aligned, because the file is memory-mapped.
        const PAGE: u64 = 4096;
        let offset = self.end;
        let bytes = self.graph.external(name, element, dims, WEIGHTS, offset);
        self.end = (offset + bytes).next_multiple_of(PAGE);
        offset
    }

    /// `x` times the transposed matrix.
    pub(super) fn multiply(&mut self, x: &str, matrix: &Matrix, output: &str) {
        let Matrix { name, rows, columns, storage, .. } = matrix;
        let transposed = ("transB", Int(1));
        let Storage::Blocks { bits, has_biases } = *storage else {
            self.graph.node_with("FusedMatMul", MICROSOFT, &[x, name], &[output], &[transposed]);
            return;
        };
        let attributes = [
            ("K", Int(columns.cast_signed())),
            ("N", Int(rows.cast_signed())),
            ("bits", Int(bits.cast_signed())),
            ("block_size", Int(BLOCK.cast_signed())),
            // Compute in int8: in floating point, a token takes many times as long.
            ("accuracy_level", Int(4)),
        ];
        let inputs = [x, name, &format!("{name}.scales")];
        if !has_biases {
            self.graph.node_with("MatMulNBits", MICROSOFT, &inputs, &[output], &attributes);
            return;
        }
        // `MatMulNBits` has no fast kernel for fractional zero points. Each block instead contributes its bias times
        // the sum of its inputs, which is a second product of 1/32 the size.
        let (scaled, biased) = (format!("{output}.scaled"), format!("{output}.biased"));
        self.graph.node_with("MatMulNBits", MICROSOFT, &inputs, &[&scaled], &attributes);
        let block = Ints(&[BLOCK]);
        let means = self.graph.node("AveragePool", &[x], &[("kernel_shape", block), ("strides", block)]);
        let attributes = [transposed, ("alpha", Float(BLOCK as f32))];
        let biases = format!("{name}.biases");
        self.graph.node_with("FusedMatMul", MICROSOFT, &[&means, &biases], &[&biased], &attributes);
        self.graph.node_with("Add", "", &[&scaled, &biased], &[output], &[]);
    }
}
