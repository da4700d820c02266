//! Sequences of tokens as a model's input tensors. Pure.

use lineside_node_repository::{LoadError, Signature, settings::SettingError};
use lineside_node_runtime::backend::RunError;
use lineside_wire::{Datatype, Tensor, TensorSpec};

use super::{TOKENS_MAX, settings::Side, tokenizer::Sequence};

pub(super) const INPUT_IDS: &str = "input_ids";

/// The inputs that have a value for each token.
const TOKEN_INPUTS: [(&str, Role); 4] = [
    (INPUT_IDS, Role::Ids),
    ("attention_mask", Role::Mask),
    ("token_type_ids", Role::TypeIds),
    ("position_ids", Role::Positions),
];

/// How the names of a decoder's KV cache inputs begin.
const CACHE_INPUTS: &str = "past_key_values.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Ids,
    Mask,
    TypeIds,
    Positions,
    /// `[texts, heads, past tokens, width]`, always without past tokens.
    Cache {
        heads: u64,
        width: u64,
    },
}

/// The inputs of a model of texts.
#[derive(Debug)]
pub(super) struct Inputs {
    specs: Vec<(Role, TensorSpec)>,
    /// The number of tokens, where the model takes no other.
    pub(super) length: Option<usize>,
    pub(super) takes_one_text: bool,
}

/// How the shorter texts of a batch are padded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Padding {
    pub(super) id: u32,
    pub(super) side: Side,
    /// The position id of a text's first token.
    pub(super) first_position: u32,
}

impl Inputs {
    /// # Errors
    /// The model has an input that texts do not fill, or none for tokens.
    pub(super) fn new(signature: &Signature, key: &'static str) -> Result<Self, SettingError> {
        let wrong = |reason: String| SettingError::new(key, reason);
        let specs = signature
            .inputs
            .iter()
            .map(|spec| Ok((role(spec).map_err(|error| wrong(error.to_string()))?, spec.clone())));
        let specs = specs.collect::<Result<Vec<_>, SettingError>>()?;
        let Some((_, ids)) = specs.iter().find(|(role, _)| *role == Role::Ids) else {
            return Err(wrong(format!("the model has no input {INPUT_IDS}: it takes no texts")));
        };
        let fixed = |at: usize| usize::try_from(*ids.shape.get(at)?).ok();
        match (fixed(0), fixed(1)) {
            (Some(count), _) if count != 1 => Err(wrong(format!(
                "the model takes {count} texts at a time: export it with a dynamic first dimension"
            ))),
            (_, Some(length)) if !(1..=TOKENS_MAX as usize).contains(&length) => {
                Err(wrong(format!("the model takes {length} tokens: 1 to {TOKENS_MAX} are supported")))
            }
            (count, length) => Ok(Self { specs, length, takes_one_text: count.is_some() }),
        }
    }

    /// Without a mask, the model would read padding as text.
    pub(super) fn needs_equal_lengths(&self) -> bool {
        self.length.is_none() && !self.specs.iter().any(|(role, _)| *role == Role::Mask)
    }

    /// The tensors of one batch, padded to `length`.
    pub(super) fn tensors(
        &self,
        rows: &[&Sequence],
        length: usize,
        padding: Padding,
    ) -> Result<Vec<Tensor>, RunError> {
        let count = rows.len() as u64;
        let tensor = |(role, spec): &(Role, TensorSpec)| {
            if let Role::Cache { heads, width } = *role {
                return Tensor::new(
                    spec.name.clone(),
                    spec.datatype,
                    vec![count, heads, 0, width],
                    Vec::new().into(),
                );
            }
            let values = rows.iter().flat_map(|row| padded(*role, row, length, padding));
            let bytes: Vec<u8> = match spec.datatype {
                Datatype::Int32 => values.flat_map(u32::to_le_bytes).collect(),
                _ => values.flat_map(|value| i64::from(value).to_le_bytes()).collect(),
            };
            Tensor::new(spec.name.clone(), spec.datatype, vec![count, length as u64], bytes.into())
        };
        self.specs.iter().map(tensor).collect::<Result<_, _>>().map_err(RunError::from)
    }
}

fn role(TensorSpec { name, datatype, shape }: &TensorSpec) -> Result<Role, LoadError> {
    if name.starts_with(CACHE_INPUTS) {
        return match shape[..] {
            [_, heads @ (1..), ..0, width @ (1..)] => {
                Ok(Role::Cache { heads: heads.unsigned_abs(), width: width.unsigned_abs() })
            }
            _ => Err(LoadError::Settings(format!(
                "the input {name} has the shape {shape:?}: export the model without a KV cache"
            ))),
        };
    }
    let Some((_, role)) = TOKEN_INPUTS.iter().find(|(known, _)| known == name) else {
        let known = TOKEN_INPUTS.map(|(name, _)| name).join(", ");
        return Err(LoadError::Settings(format!(
            "the model has an input {name:?}: the supported inputs are {known}, {CACHE_INPUTS}*"
        )));
    };
    if matches!(datatype, Datatype::Int64 | Datatype::Int32) && matches!(shape.len(), 0 | 2) {
        Ok(*role)
    } else {
        Err(LoadError::Settings(format!(
            "the input {name} is {datatype} {shape:?}: texts need INT64 or INT32 [-1, -1]"
        )))
    }
}

/// One row of an input that has a value for each token.
fn padded(role: Role, row: &Sequence, length: usize, padding: Padding) -> impl Iterator<Item = u32> {
    let before = match padding.side {
        Side::Left => length.saturating_sub(row.ids.len()),
        Side::Right => 0,
    };
    (0..length).map(move |place| match (role, place.checked_sub(before).filter(|at| *at < row.ids.len())) {
        (Role::Ids, Some(at)) => row.ids[at],
        (Role::Ids, None) => padding.id,
        (Role::Mask, Some(_)) => 1,
        (Role::TypeIds, Some(at)) => row.type_ids.get(at).copied().unwrap_or(0),
        (Role::Positions, Some(at)) => padding.first_position.saturating_add(at as u32),
        (Role::Mask | Role::TypeIds | Role::Positions, None) | (Role::Cache { .. }, _) => 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{numbers::elements, text::testing::spec};

    #[test]
    fn a_decoder_gets_positions_and_an_empty_cache() {
        let mut inputs = TOKEN_INPUTS.map(|(name, _)| spec(name, Datatype::Int64, &[-1, -1])).to_vec();
        inputs.push(spec("past_key_values.0.key", Datatype::Fp32, &[-1, 8, -1, 128]));
        let inputs = Inputs::new(&Signature { inputs, outputs: Vec::new() }, "embed").unwrap();
        let pair = Sequence { ids: vec![5, 6, 7], type_ids: vec![0, 1, 1] };
        let tensors = |side| {
            let padding = Padding { id: 9, side, first_position: 0 };
            inputs.tensors(&[&Sequence::of(vec![4]), &pair], 3, padding).unwrap()
        };
        let values = |side| tensors(side)[..4].iter().map(elements::<i64>).collect::<Vec<_>>();
        let right = [[4, 9, 9, 5, 6, 7], [1, 0, 0, 1, 1, 1], [0, 0, 0, 0, 1, 1], [0, 0, 0, 0, 1, 2]];
        assert_eq!(values(Side::Right), right);
        assert_eq!(values(Side::Left)[..2], [[9, 9, 4, 5, 6, 7], [0, 0, 1, 1, 1, 1]]);
        assert_eq!(tensors(Side::Right)[4].shape.dims(), [2, 8, 0, 128]);
    }
}
