//! Random uses of statically quantised operators.

use super::{
    random_graph::Data::{Bytes, Float, Int, Ints},
    step::Step,
};

/// ONNX's element type.
const UINT8: u64 = 2;

impl Step<'_> {
    /// Quantises a value, applies an operator, and dequantises the result.
    pub(super) fn quantized(&mut self, x: &str) -> String {
        let operator = self.word(
            "QGemm QLinearAdd QLinearAveragePool QLinearConcat QLinearConv QLinearGlobalAveragePool QLinearLeakyRelu \
             QLinearMatMul QLinearMul QLinearSigmoid QLinearSoftmax",
        );
        let (scale, zero) = (&self.floats(&[], vec![0.5]), &self.constant(&[], Bytes(UINT8, vec![128])));
        let x = &self.node("QuantizeLinear", &[x, scale, zero], []);
        let (axis, ones) = (self.axis(), vec![1; (self.rank() - 2).max(0) as usize]);
        let other = match operator {
            "QLinearConv" => self.weights(&[&[2, self.length(1)], &ones[..]].concat()),
            "QGemm" | "QLinearMatMul" if self.chance(0.7) => {
                self.weights(&[self.length(-1), self.length(-1)])
            }
            _ => self.operand(),
        };
        let other = &self.node("QuantizeLinear", &[&other, scale, zero], []);
        let [left, right] = if self.chance(0.8) { [x, other] } else { [other, x] };
        let unary: &[&str] = &[x, scale, zero, scale, zero];
        let binary: &[&str] = &[left, scale, zero, right, scale, zero, scale, zero];
        let layout = ("channels_last", Int(self.pick(&[0, 0, 1])));
        let y = match operator {
            "QGemm" => {
                let attributes = [self.maybe("transA", 1), self.maybe("transB", 1)];
                self.node(
                    operator,
                    &[&binary[..6], &[""], &binary[6..]].concat(),
                    attributes.into_iter().flatten(),
                )
            }
            "QLinearAveragePool" => self.node(operator, unary, [("kernel_shape", Ints(ones)), layout]),
            "QLinearConcat" => {
                self.node(operator, &[&binary[6..], &binary[..6]].concat(), [("axis", Int(axis))])
            }
            "QLinearGlobalAveragePool" => self.node(operator, unary, [layout]),
            "QLinearLeakyRelu" => self.node(operator, unary, [("alpha", Float(0.5))]),
            "QLinearSigmoid" => self.node(operator, unary, []),
            "QLinearSoftmax" => {
                let attributes = [("axis", Int(axis)), ("opset", Int(self.pick(&[11, 13])))];
                self.maybe_swapped(x, |step, x| {
                    let y = step.node(operator, &[&[x], &unary[1..]].concat(), attributes);
                    step.last().domain = "com.microsoft";
                    y
                })
            }
            _ => self.node(operator, binary, []),
        };
        if !matches!(self.last().operator, "QLinearConv" | "QLinearMatMul" | "Transpose") {
            self.last().domain = "com.microsoft";
        }
        self.node("DequantizeLinear", &[&y, scale, zero], [])
    }
}
