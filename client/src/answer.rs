//! Inference responses, and typed access to their output tensors.

use std::time::Duration;

use bytes::Bytes;
use lineside_wire::{
    Datatype, Fault, ModelName, ModelVersion, NodeId, Parameters, Tensor, bytes_elements, split_tensors,
};

use crate::{Element, InferReply};

/// An error from reading an output of a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnswerError {
    /// The response has no output with this name.
    #[error("the response has no output {wanted:?}; it has {}", there.join(", "))]
    NoOutput {
        /// The requested name.
        wanted: String,
        /// The names of the available outputs.
        there: Vec<String>,
    },
    /// The output has a different datatype.
    #[error("the output {output:?} holds {found}, not {wanted}")]
    WrongType {
        /// The output's name.
        output: String,
        /// The requested datatype.
        wanted: Datatype,
        /// The actual datatype.
        found: Datatype,
    },
    /// An element is not valid UTF-8. Use [`Output::to_blobs`] instead.
    #[error("element {at} of the output {output:?} is not UTF-8; read it with to_blobs")]
    NoText {
        /// The output's name.
        output: String,
        /// Index of the element.
        at: usize,
    },
}

/// The response to an inference request.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The model that ran.
    pub model: ModelName,
    /// The version that ran.
    pub version: ModelVersion,
    /// The node that ran the model.
    pub node: NodeId,
    /// The number of attempts, including those made by gateways.
    pub attempts: u8,
    /// How long the call waited in the node's queue.
    pub queued: Duration,
    /// How long the model ran.
    pub ran: Duration,
    /// The response's parameters.
    pub parameters: Parameters,
    outputs: Vec<Output>,
}

impl Answer {
    pub(crate) fn new(reply: InferReply) -> Result<Self, Fault> {
        let InferReply { result, payload, report } = reply;
        let tensors = split_tensors(result.outputs, &payload)?;
        Ok(Self {
            model: result.model,
            version: result.version,
            node: report.node,
            attempts: report.attempts,
            queued: Duration::from_micros(report.queue_us),
            ran: Duration::from_micros(report.run_us),
            parameters: result.parameters,
            outputs: tensors.into_iter().map(Output).collect(),
        })
    }

    /// Returns all outputs, in the requested order.
    #[must_use]
    pub fn outputs(&self) -> &[Output] {
        &self.outputs
    }

    /// Returns the output called `name`.
    ///
    /// # Errors
    /// The response has no such output.
    pub fn output(&self, name: &str) -> Result<&Output, AnswerError> {
        let names = || self.outputs.iter().map(|output| output.name().to_owned()).collect();
        self.outputs
            .iter()
            .find(|output| output.name() == name)
            .ok_or_else(|| AnswerError::NoOutput { wanted: name.to_owned(), there: names() })
    }
}

/// An output tensor, whose data has been validated against its shape.
#[derive(Clone, Debug)]
pub struct Output(Tensor);

impl Output {
    /// Returns the output's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the element type.
    #[must_use]
    pub const fn datatype(&self) -> Datatype {
        self.0.datatype
    }

    /// Returns the dimensions, outermost first.
    #[must_use]
    pub fn shape(&self) -> &[u64] {
        self.0.shape.dims()
    }

    /// Returns the raw data: little-endian, in row-major order.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// Returns the tensor without copying it, for example to pass it to another model.
    #[must_use]
    pub fn into_tensor(self) -> Tensor {
        self.0
    }

    /// Copies the elements into a vector, in row-major order.
    ///
    /// # Errors
    /// The datatype does not match `T`. Values are never converted, so that the caller controls rounding.
    pub fn to_vec<T: Element>(&self) -> Result<Vec<T>, AnswerError> {
        self.check(T::DATATYPE)?;
        Ok(T::read(self.bytes()))
    }

    /// Returns the elements of a `BYTES` tensor as strings.
    ///
    /// # Errors
    /// The datatype is not `BYTES`, or an element is not valid UTF-8.
    pub fn to_strings(&self) -> Result<Vec<String>, AnswerError> {
        let text = |(at, blob): (usize, Vec<u8>)| {
            String::from_utf8(blob).map_err(|_| AnswerError::NoText { output: self.name().to_owned(), at })
        };
        self.to_blobs()?.into_iter().enumerate().map(text).collect()
    }

    /// Returns the elements of a `BYTES` tensor as byte strings.
    ///
    /// # Errors
    /// The datatype is not `BYTES`.
    pub fn to_blobs(&self) -> Result<Vec<Vec<u8>>, AnswerError> {
        self.check(Datatype::Bytes)?;
        // Cannot fail: the lengths were validated when the tensor was created.
        let elements = bytes_elements(self.bytes(), self.0.shape.elements()).unwrap_or_default();
        Ok(elements.into_iter().map(<[u8]>::to_vec).collect())
    }

    fn check(&self, wanted: Datatype) -> Result<(), AnswerError> {
        let found = self.datatype();
        if wanted == found {
            Ok(())
        } else {
            Err(AnswerError::WrongType { output: self.name().to_owned(), wanted, found })
        }
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{InferResult, LoadReport, RunReport, bytes_tensor, join_tensors};

    use super::*;

    fn answer(tensors: &[Tensor]) -> Result<Answer, Fault> {
        let (outputs, payload) = join_tensors(tensors);
        let node = NodeId::from_bytes([1; 16]);
        Answer::new(InferReply {
            result: InferResult {
                model: "add".parse().unwrap(),
                version: ModelVersion(1),
                outputs,
                parameters: Parameters::new(),
            },
            payload: payload.into_chunks().concat().into(),
            report: RunReport {
                node,
                load: LoadReport::default(),
                queue_us: 5,
                model_load_us: 0,
                run_us: 7,
                attempts: 2,
                batch: 1,
            },
        })
    }

    fn sum() -> Tensor {
        let bytes = [1.5_f32, -2.0].map(f32::to_le_bytes).concat();
        Tensor::new("sum", Datatype::Fp32, vec![1, 2], bytes.into()).unwrap()
    }

    #[test]
    fn an_output_is_read_as_what_it_is_and_nothing_else() {
        let answer = answer(&[sum()]).unwrap();
        let output = answer.output("sum").unwrap();
        assert_eq!(output.to_vec::<f32>(), Ok(vec![1.5, -2.0]));
        assert_eq!(output.shape(), [1, 2]);
        let error = output.to_vec::<f64>().unwrap_err().to_string();
        assert_eq!(error, "the output \"sum\" holds FP32, not FP64");
        assert!(output.to_strings().is_err());
        let error = answer.output("total").unwrap_err().to_string();
        assert_eq!(error, "the response has no output \"total\"; it has sum");
    }

    #[test]
    fn texts_come_as_texts_and_anything_else_as_bytes() {
        let tensor = |elements: &[&[u8]]| {
            let bytes = bytes_tensor(elements.iter().copied()).unwrap();
            Tensor::new("label", Datatype::Bytes, vec![elements.len() as u64], bytes.into()).unwrap()
        };
        let good = answer(&[tensor(&[b"ok", "Riß".as_bytes()])]).unwrap();
        assert_eq!(good.outputs()[0].to_strings().unwrap(), ["ok", "Riß"]);
        let odd = answer(&[tensor(&[b"ok", &[0xff]])]).unwrap();
        assert!(matches!(odd.outputs()[0].to_strings(), Err(AnswerError::NoText { at: 1, .. })));
        assert_eq!(odd.outputs()[0].to_blobs().unwrap()[1], [0xff]);
    }

    #[test]
    fn an_answer_whose_bytes_do_not_fit_is_none() {
        let (headers, _) = join_tensors(&[sum()]);
        assert!(split_tensors(headers, &Bytes::from_static(&[0; 7])).is_err());
    }
}
