//! Line priority on the wire: the call of a station's inspection, which comes before all other work.
//!
//! A node grants it only to a member's call that has both [`CallContext::LINE`] and the params of [`LineParams`]. The
//! first is cheap to look for. The second is the proof: a gateway of an earlier release passes a client's affinity on,
//! but encodes the params again, dropping unknown fields.

use serde::{Deserialize, Serialize};

use crate::{CallContext, GeneratedItem, InferParams, decode_part};

/// Response parameter: a part was inspected while the node had this call, so its latency is not representative.
pub const YIELDED_PARAMETER: &str = "yielded_to_line";

impl CallContext {
    /// The `affinity` value that gives a call line priority. Only a gateway sets it, and strips it from client calls.
    pub const LINE: &str = "\0line";

    /// Whether the call is marked with [`Self::LINE`].
    #[inline]
    #[must_use]
    pub fn is_line(&self) -> bool {
        self.affinity.as_deref() == Some(Self::LINE)
    }
}

/// The params of an `infer` with line priority.
#[derive(Debug, Serialize)]
pub struct LineParams<'a> {
    #[serde(flatten)]
    params: &'a InferParams,
    line: bool,
}

impl<'a> LineParams<'a> {
    /// Adds the field `line`.
    #[must_use]
    pub const fn new(params: &'a InferParams) -> Self {
        Self { params, line: true }
    }

    /// Whether encoded params have the field `line`.
    #[must_use]
    pub fn is_in(params: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Mark {
            line: bool,
        }
        decode_part::<Mark>(params).is_ok_and(|mark| mark.line)
    }
}

/// The last item of a generation during which a part was inspected. It means what [`YIELDED_PARAMETER`] does.
#[derive(Debug, Serialize)]
pub struct YieldedItem<'a> {
    #[serde(flatten)]
    item: &'a GeneratedItem,
    yielded_to_line: bool,
}

impl<'a> YieldedItem<'a> {
    /// Adds the field `yielded_to_line`.
    #[must_use]
    pub const fn new(item: &'a GeneratedItem) -> Self {
        Self { item, yielded_to_line: true }
    }

    /// Whether an encoded item has the field `yielded_to_line`.
    #[must_use]
    pub fn is_in(item: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Mark {
            yielded_to_line: bool,
        }
        decode_part::<Mark>(item).is_ok_and(|mark| mark.yielded_to_line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Datatype, Parameter, TensorHeader};

    #[test]
    fn the_mark_is_lost_where_params_are_encoded_anew_and_no_parameter_replaces_it() {
        let input =
            TensorHeader { name: "x".to_owned(), datatype: Datatype::Fp32, shape: vec![2], byte_length: 8 };
        let params = InferParams {
            model: "add".parse().unwrap(),
            version: None,
            inputs: vec![input],
            outputs: Vec::new(),
            parameters: [("line".to_owned(), Parameter::Bool(true))].into(),
            task: None,
            classification: Default::default(),
        };
        let marked = rmp_serde::to_vec_named(&LineParams::new(&params)).unwrap();
        assert!(LineParams::is_in(&marked));
        let decoded: InferParams = decode_part(&marked).unwrap();
        assert_eq!(decoded, params);
        assert!(!LineParams::is_in(&rmp_serde::to_vec_named(&decoded).unwrap()));
    }

    #[test]
    fn an_item_that_has_yielded_reads_as_any_other() {
        let item = GeneratedItem { text: "ok".to_owned(), reasoning_tokens: 2, ..GeneratedItem::default() };
        let marked = rmp_serde::to_vec_named(&YieldedItem::new(&item)).unwrap();
        assert!(YieldedItem::is_in(&marked) && !YieldedItem::is_in(&rmp_serde::to_vec_named(&item).unwrap()));
        assert_eq!(decode_part::<GeneratedItem>(&marked).unwrap(), item);
    }
}
