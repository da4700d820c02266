//! Converts `--input` values and files into tensors of the datatypes that the model declares.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{anyhow, bail};
use bytes::Bytes;
use half::{bf16, f16};
use lineside_disk::text;
use lineside_wire::{Datatype, ModelInfo, Tensor, TensorSpec, bytes_tensor};
use serde_json::Value;

use crate::exit::{Exit, Failure};

/// The size limit for an input file, which is that of a call.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The limit on the nesting of JSON arrays, which is the highest rank of a tensor.
const DEPTH_MAX: usize = lineside_wire::RANK_MAX;

/// One `--input NAME=VALUE`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct InputArg {
    name: String,
    value: InputSource,
}

#[derive(Clone, Debug, PartialEq)]
enum InputSource {
    Json(Value),
    File(PathBuf),
}

impl InputArg {
    /// Parses the flag's value.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let (name, value) = split_name(text, "a=[1,2] or a=@FILE")?;
        let value = match value.strip_prefix('@') {
            Some(file) => InputSource::File(PathBuf::from(file)),
            None => InputSource::Json(serde_json::from_str(value).map_err(|error| {
anyhow!(
                    "the value of {name} is not valid JSON ({error}); for a string write {name}='\"text\"', for \
                     a file {name}=@FILE"
                )
            })?),
        };
        Ok(Self { name, value })
    }
}

/// One `--shape NAME=1,16`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShapeArg {
    name: String,
    dims: Vec<u64>,
}

impl ShapeArg {
    /// Parses the flag's value.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let (name, dims) = split_name(text, "a=1,16")?;
        let dims = dims.split(',').map(|dim| dim.trim().parse()).collect::<Result<_, _>>();
        let dims =
            dims.map_err(|_| anyhow!("the shape of {name} must be a list of integers, such as 1,16"))?;
        Ok(Self { name, dims })
    }
}

fn split_name<'a>(text: &'a str, example: &str) -> anyhow::Result<(String, &'a str)> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value)),
        Some(_) | None => Err(anyhow!("write NAME=VALUE, for example {example}")),
    }
}

/// Builds the input tensors of a call, in command-line order.
pub(super) fn tensors(
    inputs: &[InputArg],
    shapes: &[ShapeArg],
    model: &ModelInfo,
) -> Result<Vec<Tensor>, Failure> {
    let describe_inputs = || super::describe_inputs(model);
    let usage = |what: String, why: &str| Failure::new(Exit::Usage, what, why, describe_inputs());
    if let Some(shape) = shapes.iter().find(|shape| inputs.iter().all(|input| input.name != shape.name)) {
        return Err(usage(format!("--shape {} has no matching --input", shape.name), ""));
    }
    let missing: Vec<_> = model
        .inputs
        .iter()
        .filter(|spec| inputs.iter().all(|input| input.name != spec.name))
        .map(|spec| spec.name.as_str())
        .collect();
    if !missing.is_empty() {
        return Err(usage(format!("the input {} is missing", missing.join(", ")), ""));
    }
    let tensor = |input: &InputArg| {
        let spec = model
            .inputs
            .iter()
            .find(|spec| spec.name == input.name)
            .ok_or_else(|| usage(format!("{} has no input {:?}", model.name, input.name), ""))?;
        let shape = shapes.iter().find(|shape| shape.name == input.name);
        tensor(&input.value, shape.map(|shape| &shape.dims[..]), spec)
            .map_err(|why| usage(format!("the input {} cannot be used", input.name), &why.to_string()))
    };
    inputs.iter().map(tensor).collect()
}

fn tensor(given: &InputSource, shape: Option<&[u64]>, spec: &TensorSpec) -> anyhow::Result<Tensor> {
    let json = match given {
        InputSource::Json(value) => value.clone(),
        InputSource::File(path) => {
            let bytes = read(path)?;
            if path.extension().is_none_or(|extension| extension != "json") {
                return raw_tensor(bytes, shape, spec);
            }
            let text = text::read(bytes).map_err(|error| anyhow!("{} {error}", path.display()))?;
            serde_json::from_str(&text)
                .map_err(|error| anyhow!("{} is not valid JSON: {error}", path.display()))?
        }
    };
    let mut elements = Vec::new();
    let nesting = flatten(&json, &mut elements, 0)?;
    let bytes = encode(&elements, spec.datatype)?;
    let count = elements.len() as u64;
    let dims = match shape {
        Some(shape) => shape.to_vec(),
        None if nesting.len() == spec.shape.len() => nesting,
        None => infer_shape(&spec.shape, count)?,
    };
    Tensor::new(&spec.name, spec.datatype, dims, bytes).map_err(anyhow::Error::from)
}

/// Reads a file, unless it is too large for a call.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let failed = |error: std::io::Error| anyhow!("{}: {error}", path.display());
    let length = fs::metadata(path).map_err(failed)?.len();
    if length > FILE_BYTES_MAX {
        bail!("{} has {length} bytes; a call carries at most {FILE_BYTES_MAX}", path.display());
    }
    fs::read(path).map_err(failed)
}

/// Builds a tensor from raw bytes. For BYTES, the whole file is one element, such as an encoded image.
fn raw_tensor(bytes: Vec<u8>, shape: Option<&[u64]>, spec: &TensorSpec) -> anyhow::Result<Tensor> {
    let (bytes, count) = match spec.datatype.width() {
        None => (bytes_tensor([&bytes[..]])?, 1),
        Some(width) => {
            if !bytes.len().is_multiple_of(width) {
                bail!(
                    "{} bytes are not a whole number of {} ({width} bytes each); a file is read as JSON if \
                     its name ends in .json",
                    bytes.len(),
                    spec.datatype
                );
            }
            let count = (bytes.len() / width) as u64;
            (bytes, count)
        }
    };
    let dims = shape.map_or_else(|| infer_shape(&spec.shape, count), |shape| Ok(shape.to_vec()))?;
    Tensor::new(&spec.name, spec.datatype, dims, bytes.into()).map_err(anyhow::Error::from)
}

/// Appends the elements of nested arrays in row-major order, and returns their shape. All rows must have the same
/// shape.
fn flatten<'a>(value: &'a Value, elements: &mut Vec<&'a Value>, depth: usize) -> anyhow::Result<Vec<u64>> {
    let Value::Array(rows) = value else {
        elements.push(value);
        return Ok(Vec::new());
    };
    if depth == DEPTH_MAX {
        bail!("arrays are nested more than {DEPTH_MAX} deep");
    }
    let mut inner: Option<Vec<u64>> = None;
    for row in rows {
        let dims = flatten(row, elements, depth + 1)?;
        match &inner {
            Some(before) if *before != dims => bail!("its rows differ in length"),
            Some(_) => {}
            None => inner = Some(dims),
        }
    }
    let mut dims = vec![rows.len() as u64];
    dims.extend(inner.unwrap_or_default());
    Ok(dims)
}

/// Infers a shape with `count` elements from the declared one. The first dynamic dimension takes the remaining factor,
/// and any other is 1.
fn infer_shape(declared: &[i64], count: u64) -> anyhow::Result<Vec<u64>> {
    let known = declared.iter().filter_map(|dim| u64::try_from(*dim).ok());
    let fixed = known.fold(1_u64, u64::saturating_mul);
    let is_dynamic = declared.iter().any(|dim| *dim < 0);
    let mismatch =
        || format!("{count} elements do not fill {declared:?}; give the shape with --shape NAME=DIMS");
    let mut left = match (fixed, is_dynamic) {
        (0, _) => bail!(mismatch()),
        (fixed, true) if count.is_multiple_of(fixed) => count / fixed,
        (fixed, false) if count == fixed => 1,
        _ => bail!(mismatch()),
    };
    let dim = |dim: &i64| u64::try_from(*dim).unwrap_or_else(|_| std::mem::replace(&mut left, 1));
    Ok(declared.iter().map(dim).collect())
}

/// Encodes elements as little-endian values of the datatype.
fn encode(elements: &[&Value], datatype: Datatype) -> anyhow::Result<Bytes> {
    let mut bytes = Vec::new();
    if datatype == Datatype::Bytes {
        let texts: Result<Vec<_>, _> = elements
            .iter()
            .map(|value| value.as_str().map(str::as_bytes).ok_or_else(|| invalid_element(value, datatype)))
            .collect();
        return bytes_tensor(texts.map_err(anyhow::Error::msg)?)
            .map(Bytes::from)
            .map_err(anyhow::Error::from);
    }
    for value in elements {
        encode_number(value, datatype, &mut bytes)
            .ok_or_else(|| anyhow!(invalid_element(value, datatype)))?;
    }
    Ok(bytes.into())
}

fn invalid_element(value: &Value, datatype: Datatype) -> String {
    let shown: String = value.to_string().chars().take(40).collect();
    format!("{shown} is not a valid {datatype}")
}

/// Appends one number. Returns `None` if the value has another type, or is out of range.
fn encode_number(value: &Value, datatype: Datatype, bytes: &mut Vec<u8>) -> Option<()> {
    macro_rules! integer {
        ($type:ty, $read:ident) => {
            bytes.extend_from_slice(&<$type>::try_from(value.$read()?).ok()?.to_le_bytes())
        };
    }
    // JSON has no infinities, so a value that converts to one was out of the datatype's range.
    let float = || value.as_f64();
    match datatype {
        Datatype::Bool => bytes.push(match value {
            Value::Bool(flag) => u8::from(*flag),
            other => u8::try_from(other.as_u64().filter(|number| *number <= 1)?).ok()?,
        }),
        Datatype::Uint8 => integer!(u8, as_u64),
        Datatype::Uint16 => integer!(u16, as_u64),
        Datatype::Uint32 => integer!(u32, as_u64),
        Datatype::Uint64 => integer!(u64, as_u64),
        Datatype::Int8 => integer!(i8, as_i64),
        Datatype::Int16 => integer!(i16, as_i64),
        Datatype::Int32 => integer!(i32, as_i64),
        Datatype::Int64 => integer!(i64, as_i64),
        Datatype::Fp16 => {
            let number = Some(f16::from_f64(float()?)).filter(|number| number.is_finite())?;
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        Datatype::Bf16 => {
            let number = Some(bf16::from_f64(float()?)).filter(|number| number.is_finite())?;
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        Datatype::Fp32 => {
            let number = Some(float()? as f32).filter(|number| number.is_finite())?;
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        Datatype::Fp64 => bytes.extend_from_slice(&float()?.to_le_bytes()),
        Datatype::Bytes => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use lineside_wire::ModelState;

    use super::*;
    use crate::commands::models::tests::model;

    fn spec(datatype: Datatype, shape: &[i64]) -> TensorSpec {
        TensorSpec { name: "x".to_owned(), datatype, shape: shape.to_vec() }
    }

    fn read_as(json: &str, datatype: Datatype, shape: &[i64]) -> anyhow::Result<(Vec<u64>, Vec<u8>)> {
        let given = InputArg::parse(&format!("x={json}"))?;
        let tensor = tensor(&given.value, None, &spec(datatype, shape))?;
        Ok((tensor.shape.dims().to_vec(), tensor.bytes.to_vec()))
    }

    #[test]
    fn nested_arrays_define_their_shape_and_flat_ones_use_the_declared_shape() {
        let floats =
            |numbers: &[f32]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
        let four = floats(&[1.0, 2.0, 3.0, 4.5]);
        for json in ["[[1,2],[3,4.5]]", "[1,2,3,4.5]"] {
            assert_eq!(read_as(json, Datatype::Fp32, &[-1, 2]).unwrap(), (vec![2, 2], four.clone()));
        }
        assert_eq!(read_as("[1,2,3,4.5]", Datatype::Fp32, &[-1, -1]).unwrap().0, [4, 1]);
        assert_eq!(read_as("[1,2,3,4.5]", Datatype::Fp32, &[1, 2, 2]).unwrap().0, [1, 2, 2]);
        assert_eq!(read_as("7", Datatype::Fp32, &[]).unwrap(), (vec![], floats(&[7.0])));
        assert_eq!(read_as("7", Datatype::Int64, &[-1]).unwrap(), (vec![1], vec![7, 0, 0, 0, 0, 0, 0, 0]));
    }

    #[test]
    fn an_invalid_value_or_shape_is_named_in_the_error() {
        let error = |json, datatype, shape: &[i64]| read_as(json, datatype, shape).unwrap_err().to_string();
        assert!(error("[1,2,3]", Datatype::Fp32, &[-1, 2]).contains("--shape"));
        assert_eq!(error("[[1,2],[3]]", Datatype::Fp32, &[-1, 2]), "its rows differ in length");
        assert_eq!(error("[1,256]", Datatype::Uint8, &[-1]), "256 is not a valid UINT8");
        assert_eq!(error("[1.5]", Datatype::Int32, &[-1]), "1.5 is not a valid INT32");
        assert_eq!(error("[-1]", Datatype::Uint64, &[-1]), "-1 is not a valid UINT64");
        assert!(error("[1e39]", Datatype::Fp32, &[-1]).ends_with("is not a valid FP32"));
        assert_eq!(error("[70000]", Datatype::Fp16, &[-1]), "70000 is not a valid FP16");
        assert_eq!(error("[2]", Datatype::Bool, &[-1]), "2 is not a valid BOOL");
        assert_eq!(error("[1]", Datatype::Bytes, &[-1]), "1 is not a valid BYTES");
        assert!(error("abc", Datatype::Bytes, &[-1]).contains("not valid JSON"));
        assert!(error("[[[[[[[[[1]]]]]]]]]", Datatype::Fp32, &[-1]).contains("nested"));
    }

    #[test]
    fn strings_and_booleans_are_encoded() {
        assert_eq!(
            read_as(r#"["ok"]"#, Datatype::Bytes, &[-1]).unwrap(),
            (vec![1], vec![2, 0, 0, 0, b'o', b'k'])
        );
        assert_eq!(read_as("[true,0,1]", Datatype::Bool, &[-1]).unwrap(), (vec![3], vec![1, 0, 1]));
    }

    #[test]
    fn a_file_is_raw_bytes_unless_its_extension_is_json() {
        let home = tempfile::tempdir().unwrap();
        let json = home.path().join("x.json");
        let bin = home.path().join("x.f32");
        fs::write(&json, "[1, 2]").unwrap();
        fs::write(&bin, [0; 8]).unwrap();
        let float = spec(Datatype::Fp32, &[-1, 2]);
        assert_eq!(tensor(&InputSource::File(json), None, &float).unwrap().shape.dims(), [1, 2]);
        let bin = InputSource::File(bin);
        assert_eq!(tensor(&bin, None, &float).unwrap().shape.dims(), [1, 2]);
        assert_eq!(tensor(&bin, Some(&[2, 1]), &float).unwrap().shape.dims(), [2, 1]);
        assert!(tensor(&bin, Some(&[3]), &float).is_err());
        // The whole file is one string.
        assert_eq!(tensor(&bin, None, &spec(Datatype::Bytes, &[1])).unwrap().bytes.len(), 12);
        let missing_file = InputSource::File(home.path().join("away"));
        assert!(tensor(&missing_file, None, &float).unwrap_err().to_string().contains("away"));
    }

    #[test]
    fn a_missing_or_unknown_input_is_reported_with_the_models_inputs() {
        let add = model("add", ModelState::Ready);
        let given = |text: &str| InputArg::parse(text).unwrap();
        let error_text =
            |inputs: &[InputArg], shapes: &[ShapeArg]| tensors(inputs, shapes, &add).unwrap_err().text();
        let text = error_text(&[given("a=[1,2]")], &[]);
        assert!(
            text.contains("the input b is missing") && text.contains("a:FP32[-1,2] b:FP32[-1,2]"),
            "{text}"
        );
        let both = [given("a=[1,2]"), given("b=[1,2]"), given("c=[1,2]")];
        assert!(error_text(&both, &[]).contains("no input \"c\""));
        assert!(error_text(&both[..2], &[ShapeArg::parse("c=1").unwrap()]).contains("--shape c"));
        assert_eq!(tensors(&both[..2], &[ShapeArg::parse("a=1,2").unwrap()], &add).unwrap().len(), 2);
        assert!(InputArg::parse("[1]").is_err() && ShapeArg::parse("a=1,x").is_err());
    }
}
