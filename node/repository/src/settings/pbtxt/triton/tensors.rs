//! `input` and `output`.

use lineside_wire::Datatype;

use super::{
    Config,
    fields::{FieldExt as _, reject_duplicates},
};
use crate::settings::declared::DeclaredTensor;
use crate::settings::pbtxt::{ConfigError, Field};

/// Translates the declaration of one input or output. A tensor without a name is an error.
pub(super) fn tensor(
    config: &mut Config,
    side: &'static str,
    field: &Field,
    max_batch_size: u32,
) -> Result<Option<DeclaredTensor>, ConfigError> {
    let parts = field.message()?;
    reject_duplicates(parts, side, &["dims"])?;
    let mut tensor = DeclaredTensor {
        name: String::new(),
        line: field.line,
        datatype: None,
        dims: Some(Vec::new()),
        format: None,
        labels_file: None,
    };
    let mut dims = Vec::new();
    let mut is_reshaped = false;
    for part in parts {
        match part.name.as_str() {
            "name" => part.text()?.clone_into(&mut tensor.name),
            "data_type" => tensor.datatype = datatype(part)?,
            "dims" => dims.push(part.integer(-1, i64::MAX)?),
            "format" if side == "input" => match part.word()? {
                "FORMAT_NONE" => {}
                format @ ("FORMAT_NHWC" | "FORMAT_NCHW") => tensor.format = Some(format.to_owned()),
                other => {
                    let reason = format!(
                        "unknown format {}: write FORMAT_NCHW or FORMAT_NHWC",
                        super::super::truncated(other)
                    );
                    return Err(part.error(reason));
                }
            },
            "reshape" => {
                is_reshaped = true;
                config.warn(
                    part.line,
                    format!("{side}.reshape is ignored: requests have the model's own shape"),
                );
            }
            "label_filename" if side == "output" => {
                tensor.labels_file = Some(part.text()?.to_owned()).filter(|file| !file.is_empty());
            }
            "optional" | "is_shape_tensor" | "is_non_linear_format_io" | "allow_ragged_batch"
                if !part.flag()? => {}
            _ => config.warn_ignored(side, part),
        }
    }
    if tensor.name.is_empty() {
        return Err(field.error("it lacks its name"));
    }
    if side == "input"
        && max_batch_size > 0
        && let Some(shape) = largest(max_batch_size, &dims).filter(|_| !is_reshaped)
    {
        config.settings.limits.max_shape.insert(tensor.name.clone(), shape);
        config.record_line("limits.max_shape", field);
    }
    tensor.dims = (!is_reshaped).then_some(dims);
    Ok(Some(tensor))
}

/// Returns the largest shape of an input, if all dimensions but the batch dimension are fixed.
fn largest(max_batch_size: u32, dims: &[i64]) -> Option<Vec<u64>> {
    let dims = dims.iter().map(|dim| u64::try_from(*dim).ok().filter(|dim| *dim > 0));
    std::iter::once(Some(u64::from(max_batch_size))).chain(dims).collect()
}

/// Parses a data type such as `TYPE_FP32`. Returns `None` if the file leaves it unspecified.
pub(super) fn datatype(field: &Field) -> Result<Option<Datatype>, ConfigError> {
    let word = field.word()?;
    let name = match word.strip_prefix("TYPE_") {
        Some("INVALID") => return Ok(None),
        Some("STRING") => "BYTES",
        Some(name) => name,
        None => word,
    };
    name.parse().map(Some).map_err(|_| {
        let types: Vec<_> = Datatype::ALL.iter().map(|datatype| datatype.as_str()).collect();
        field.error(format!(
            "unknown data type {}; expected TYPE_ followed by one of {}",
            super::super::truncated(word),
            types.join(", ")
        ))
    })
}
