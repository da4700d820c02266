//! The params of an `infer` that a gateway makes for one of its clients, so that a full node can tell them apart.

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use crate::{InferParams, ModelName, ModelVersion, Parameters, Task, TensorHeader};

/// [`InferParams`] with the further member `client`, which earlier releases ignore.
///
/// The fields are repeated, because `serde(flatten)` would buffer every request.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientParams<'a> {
    model: Cow<'a, ModelName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<ModelVersion>,
    inputs: Cow<'a, [TensorHeader]>,
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    outputs: Cow<'a, [String]>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    parameters: Cow<'a, Parameters>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    task: Option<Task>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    classification: Cow<'a, BTreeMap<String, u32>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    client: u16,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_zero(client: &u16) -> bool {
    *client == 0
}

impl<'a> ClientParams<'a> {
    /// Adds `client`, a hash of the client's identity. With 0, the call is the caller's own.
    #[inline]
    #[must_use]
    pub fn new(params: &'a InferParams, client: u16) -> Self {
        let InferParams { model, version, inputs, outputs, parameters, task, classification } = params;
        Self {
            model: Cow::Borrowed(model),
            version: *version,
            inputs: Cow::Borrowed(inputs),
            outputs: Cow::Borrowed(outputs),
            parameters: Cow::Borrowed(parameters),
            task: *task,
            classification: Cow::Borrowed(classification),
            client,
        }
    }

    /// Returns the params and the client.
    #[inline]
    #[must_use]
    pub fn into_parts(self) -> (InferParams, u16) {
        let params = InferParams {
            model: self.model.into_owned(),
            version: self.version,
            inputs: self.inputs.into_owned(),
            outputs: self.outputs.into_owned(),
            parameters: self.parameters.into_owned(),
            task: self.task,
            classification: self.classification.into_owned(),
        };
        (params, self.client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Datatype, Parameter, decode_part};

    #[test]
    fn either_type_reads_what_the_other_writes() {
        let input =
            TensorHeader { name: "x".to_owned(), datatype: Datatype::Fp32, shape: vec![2], byte_length: 8 };
        let bare = InferParams {
            model: "add".parse().unwrap(),
            version: None,
            inputs: vec![input],
            outputs: Vec::new(),
            parameters: BTreeMap::new(),
            task: None,
            classification: BTreeMap::new(),
        };
        let full = InferParams {
            version: Some(ModelVersion(2)),
            outputs: vec!["y".to_owned()],
            parameters: [("client".to_owned(), Parameter::Integer(9))].into(),
            task: Some(Task::Predict),
            classification: [("y".to_owned(), 3)].into(),
            ..bare.clone()
        };
        for params in [bare, full] {
            let encode = |client| rmp_serde::to_vec_named(&ClientParams::new(&params, client)).unwrap();
            let decode = |client| decode_part::<ClientParams<'_>>(&encode(client)).unwrap().into_parts();
            assert_eq!(encode(0), rmp_serde::to_vec_named(&params).unwrap());
            assert_eq!(decode_part::<InferParams>(&encode(7)).unwrap(), params);
            assert_eq!([decode(0), decode(7)], [(params.clone(), 0), (params.clone(), 7)]);
        }
    }
}
