//! The random choices and the nodes of one step that extends a graph.

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use super::random_graph::{
    Data::{self, Floats, Int, Ints, Tensor},
    Node, RandomGraph,
};

pub(super) struct Step<'a> {
    pub(super) graph: RandomGraph,
    pub(super) rng: &'a mut StdRng,
    /// The shape of the value that the step reads.
    pub(super) shape: Vec<i64>,
}

impl Step<'_> {
    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(self.rng).unwrap()
    }

    pub(super) fn word(&mut self, words: &'static str) -> &'static str {
        self.pick(&words.split_whitespace().collect::<Vec<_>>())
    }

    pub(super) fn int(&mut self, min: i64, max: i64) -> i64 {
        self.rng.random_range(min..=max)
    }

    pub(super) fn ints(&mut self, count: i64, min: i64, max: i64) -> Vec<i64> {
        (0..count).map(|_| self.int(min, max)).collect()
    }

    pub(super) fn numbers(&mut self, count: i64) -> Vec<f32> {
        (0..count).map(|_| self.pick(&[-1.0, -0.5, 0.5, 1.0, 2.0])).collect()
    }

    /// An attribute, or else its default.
    pub(super) fn maybe(&mut self, name: &'static str, value: i64) -> Option<(&'static str, Data)> {
        self.chance(0.5).then_some((name, Int(value)))
    }

    pub(super) fn rank(&self) -> i64 {
        self.shape.len() as i64
    }

    pub(super) fn axis(&mut self) -> i64 {
        self.int(if self.graph.opset < 11 { 0 } else { -self.rank() }, self.rank() - 1)
    }

    pub(super) fn length(&self, axis: i64) -> i64 {
        self.shape[axis.rem_euclid(self.rank()) as usize]
    }

    pub(super) fn constant(&mut self, dims: &[i64], data: Data) -> String {
        let (name, data) = (format!("c{}", self.graph.constants.len()), self.distorted(data));
        self.graph.constants.push((name.clone(), dims.to_vec(), data));
        name
    }

    pub(super) fn floats(&mut self, dims: &[i64], values: Vec<f32>) -> String {
        self.constant(dims, Floats(values))
    }

    pub(super) fn weights(&mut self, dims: &[i64]) -> String {
        let values = self.numbers(dims.iter().product());
        self.floats(dims, values)
    }

    pub(super) fn list(&mut self, values: &[i64]) -> String {
        match self.int(0, 3) {
            0 => self.node("Constant", &[], [("value", Tensor(values.to_vec()))]),
            1 if self.graph.opset >= 12 => {
                self.node("Constant", &[], [("value_ints", Ints(values.to_vec()))])
            }
            _ => self.constant(&[values.len() as i64], Ints(values.to_vec())),
        }
    }

    pub(super) fn any_value(&mut self) -> String {
        self.graph.values.choose(self.rng).unwrap().0.clone()
    }

    /// Another value, or weights that broadcast to the shape.
    pub(super) fn operand(&mut self) -> String {
        if self.chance(0.5) {
            return self.any_value();
        }
        let from = self.int(-1, self.rank());
        let dims: Vec<_> = (from..self.rank()).map(|axis| self.pick(&[1, self.length(axis)])).collect();
        self.weights(&dims)
    }

    /// Adds a node, and returns its first output.
    pub(super) fn node(
        &mut self,
        operator: &'static str,
        inputs: &[&str],
        attributes: impl IntoIterator<Item = (&'static str, Data)>,
    ) -> String {
        let output = format!("v{}", self.graph.nodes.len());
        let inputs = inputs.iter().map(ToString::to_string).collect();
        let attributes = attributes.into_iter().map(|(name, data)| (name, self.distorted(data))).collect();
        self.graph.nodes.push(Node {
            operator,
            domain: "",
            inputs,
            outputs: vec![output.clone()],
            attributes,
        });
        output
    }

    pub(super) fn last(&mut self) -> &mut Node {
        self.graph.nodes.last_mut().unwrap()
    }

    /// Gives the last node `count` outputs, and returns one of them. All but the first have `_` in their names.
    pub(super) fn any_output(&mut self, count: usize) -> String {
        let (at, first) = (self.rng.random_range(0..count), self.last().outputs[0].clone());
        self.last().outputs.extend((1..count).map(|at| format!("{first}_{at}")));
        self.last().outputs[at].clone()
    }

    /// Gives the last node a list, which is an input from this opset on. Returns its first output.
    pub(super) fn with_list(&mut self, name: &'static str, values: &[i64], opset: u64) -> String {
        if !values.is_empty() && self.graph.opset < opset {
            self.last().attributes.push((name, Ints(values.to_vec())));
        } else if !values.is_empty() {
            let list = self.constant(&[values.len() as i64], Ints(values.to_vec()));
            self.last().inputs.push(list);
        }
        self.last().outputs[0].clone()
    }

    pub(super) fn cast(&mut self, x: &str, to: i64) -> String {
        self.node("Cast", &[x], [("to", Int(to))])
    }

    pub(super) fn slice(&mut self, x: &str, axis: i64, [start, end, step]: [i64; 3]) -> String {
        self.node("Slice", &[x], []);
        self.with_list("starts", &[start], 10);
        self.with_list("ends", &[end], 10);
        let y = self.with_list("axes", &[axis], 10);
        if step == 1 { y } else { self.with_list("steps", &[step], 10) }
    }

    /// The length of an axis, as a list that the graph computes.
    pub(super) fn length_of(&mut self, x: &str, axis: i64) -> String {
        let end = if axis == -1 { i64::MAX } else { axis + 1 };
        if self.graph.opset >= 15 && self.chance(0.3) {
            return self.node("Shape", &[x], [("start", Int(axis)), ("end", Int(end))]);
        }
        let (shape, index) = (self.node("Shape", &[x], []), self.list(&[axis]));
        if self.chance(0.5) {
            self.node("Gather", &[&shape, &index], [])
        } else {
            self.slice(&shape, 0, [axis, end, 1])
        }
    }

    /// These numbers, some of them read from any axis of `x` or the first input that happens to have that length.
    pub(super) fn shape_like(&mut self, x: &str, dims: &[i64]) -> String {
        let mut parts = Vec::new();
        for dim in dims {
            let (source, shape) = if self.chance(0.7) {
                (x.to_owned(), self.shape.clone())
            } else {
                self.graph.values[0].clone()
            };
            let axes: Vec<_> =
                (0..).zip(&shape).filter(|(_, own)| *own == dim).map(|(axis, _)| axis).collect();
            let axis = axes.choose(self.rng).filter(|_| self.chance(0.7));
            parts.push(if let Some(axis) = axis {
                self.length_of(&source, *axis)
            } else {
                self.list(&[*dim])
            });
        }
        self.node("Concat", &parts.iter().map(String::as_str).collect::<Vec<_>>(), [("axis", Int(0))])
    }

    /// Half of the time, swaps the first two axes around what `inner` adds.
    pub(super) fn maybe_swapped(&mut self, x: &str, inner: impl FnOnce(&mut Self, &str) -> String) -> String {
        if self.rank() < 2 || self.chance(0.5) {
            return inner(self, x);
        }
        let perm = [("perm", Ints([1, 0].into_iter().chain(2..self.rank()).collect()))];
        let swapped = self.node("Transpose", &[x], perm.clone());
        let y = inner(self, &swapped);
        self.node("Transpose", &[&y], perm)
    }

    fn distorted(&mut self, mut data: Data) -> Data {
        let integers = match &mut data {
            Int(int) => std::slice::from_mut(int),
            Ints(ints) | Tensor(ints) => ints,
            _ => &mut [][..],
        };
        for int in integers {
            if self.graph.has_extreme_numbers && self.chance(0.2) {
                *int = self.pick(&[i64::MIN, -i64::MAX, -1, 0, 17, 1 << 32, i64::MAX]);
            }
        }
        data
    }
}
