//! Derives the range of pixels that a graph expects from the normalisation that it begins with. Pure.

use std::collections::HashMap;

use super::{Graph, Operation, name_hash};

/// Operators that keep the range of their first input.
const VIEWS: [&str; 8] =
    ["Identity", "Cast", "Reshape", "Transpose", "Squeeze", "Unsqueeze", "Resize", "Split"];

/// The most operations that are followed. Exporters need fewer than ten.
const STEPS_MAX: usize = 32;

/// The factor from pixels of 0 to 255 to the graph's input, if its first operations tell.
pub(crate) fn scale(graph: &Graph) -> Option<f32> {
    let mut constants: HashMap<_, _> =
        graph.initializers.iter().map(|(name, literal)| (*name, &literal.floats)).collect();
    for Operation { operator, inputs, outputs, value, .. } in &graph.operations {
        let viewed = inputs.first().filter(|_| VIEWS.contains(&operator.as_str()));
        let floats = value.as_ref().map(|it| &it.floats).or_else(|| constants.get(viewed?).copied());
        constants.extend(outputs.first().copied().zip(floats));
    }
    let images = graph.inputs.iter().filter(|input| input.dims.len() >= 3);
    let mut value = images.map(|input| name_hash(&input.name)).find(|name| !constants.contains_key(name))?;
    // For each channel, `value` is gain x input + offset.
    let mut channels = [(1.0_f32, 0.0_f32); 3];
    for _ in 0..STEPS_MAX {
        let mut readers =
            graph.operations.iter().filter(|it| it.inputs.contains(&value) && it.operator != "Shape");
        let (Some(reader), None) = (readers.next(), readers.next()) else { break };
        let [output] = reader.outputs[..] else { break };
        let operator = reader.operator.as_str();
        if !VIEWS.contains(&operator) {
            let operand = match (operator, &reader.inputs[..]) {
                ("Add" | "Sub" | "Mul" | "Div", [first, second]) if *first == value => second,
                ("Add" | "Mul", [first, _]) => first,
                _ => break,
            };
            let Some(numbers) = constants.get(operand).filter(|it| matches!(it.len(), 1 | 3)) else { break };
            for ((gain, offset), number) in channels.iter_mut().zip(numbers.iter().cycle()) {
                (*gain, *offset) = match operator {
                    "Add" => (*gain, *offset + number),
                    "Sub" => (*gain, *offset - number),
                    "Mul" => (*gain * number, *offset * number),
                    _ => (*gain / number, *offset / number),
                };
            }
        }
        value = output;
    }
    let [first, rest @ ..] = channels.map(|(gain, offset)| scale_of(-offset / gain, 1.0 / gain));
    first.filter(|_| rest == [first; 2])
}

/// Recognises `(input - mean) / std`. Other constants may only convert an input that is already normalised.
fn scale_of(mean: f32, std: f32) -> Option<f32> {
    let is_near = |number: f32, other: f32| (number / other - 1.0).abs() < 0.01;
    [(1.0, 1.0 / 255.0), (255.0, 1.0)].into_iter().find_map(|(white, scale)| {
        let (mean, std) = (mean / white, std / white);
        let standardises = (0.05..0.95).contains(&mean) && (0.003..0.505).contains(&std);
        let centres = (0.4..0.6).contains(&mean) && is_near(std, 1.0);
        // From 0 to 255 into 0 to 1, or back.
        let converts = mean == 0.0 && is_near(std, scale);
        (standardises || centres || converts).then_some(scale)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::{Literal, ValueInfo};

    const MEAN: &[f32] = &[0.485, 0.456, 0.406];
    const STD: &[f32] = &[0.229, 0.224, 0.225];

    /// An operator with its constant.
    type Step<'a> = (&'a str, &'a [f32]);

    /// A chain of operations from the input, each with its constant, and then a convolution.
    fn chain(steps: &[Step<'_>]) -> Graph {
        let mut graph = Graph::default();
        graph.add_input(ValueInfo { name: "image".to_owned(), dims: vec![None; 4] });
        let mut value = name_hash("image");
        for (at, (operator, floats)) in (0..).zip(steps.iter().chain(&[("Conv", &[][..])])) {
            graph.add_initializer(100 + at, Literal { floats: floats.to_vec(), ..Literal::default() });
            let (operator, inputs) = ((*operator).to_owned(), vec![value, 100 + at]);
            graph.add_operation(Operation { operator, inputs, outputs: vec![at], ..Operation::default() });
            value = at;
        }
        graph
    }

    #[test]
    fn usual_normalisations_tell_the_range_of_pixels() {
        let (unit, bytes) = (Some(1.0 / 255.0), Some(1.0));
        let cases: [(&[Step<'_>], _); 8] = [
            (&[("Resize", &[]), ("Sub", MEAN), ("Div", STD)], unit),
            (&[("Mul", &[2.0]), ("Sub", &[1.0])], unit),
            (&[("Sub", &[0.5])], unit),
            (&[("Mul", &[255.0])], unit),
            (&[("Transpose", &[]), ("Mul", &[1.0 / 255.0])], bytes),
            (&[("Div", &[255.0]), ("Sub", MEAN), ("Div", STD)], bytes),
            (&[("Div", &[127.5]), ("Add", &[-1.0])], bytes),
            (&[("Sub", &[103.939, 116.779, 123.68])], bytes),
        ];
        for (steps, expected) in cases {
            assert_eq!(scale(&chain(steps)), expected, "{steps:?}");
        }
    }

    #[test]
    fn other_constants_tell_nothing() {
        let cases: [&[Step<'_>]; 7] = [
            &[],
            &[("Mul", &[12.0])],
            &[("Div", &[0.0])],
            &[("Relu", &[]), ("Sub", MEAN), ("Div", STD)],
            &[("Sub", &[0.5, 0.5, 127.5])],
            &[("Mul", STD), ("Add", MEAN)],
            // Inception's `transform_input`, from ImageNet's normalisation into -1 to 1.
            &[("Mul", STD), ("Add", MEAN), ("Sub", &[0.5]), ("Div", &[0.5])],
        ];
        for steps in cases {
            assert_eq!(scale(&chain(steps)), None, "{steps:?}");
        }
    }

    #[test]
    fn input_that_also_bypasses_the_normalisation_tells_nothing() {
        for (operator, expected) in [("Shape", Some(1.0)), ("Conv", None)] {
            let mut graph = chain(&[("Div", &[255.0])]);
            let (operator, inputs) = (operator.to_owned(), vec![name_hash("image")]);
            graph.add_operation(Operation { operator, inputs, ..Operation::default() });
            assert_eq!(scale(&graph), expected);
        }
    }
}
