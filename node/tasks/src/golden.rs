//! Answers that a version has to give before it serves: `golden/*.json` beside its `model.onnx`.
//!
//! Each file is a request of the Open Inference Protocol with the `outputs` of its answer, as any client has them. A version
//! that gives others does not load, so that the one before serves on. For a pipeline, an input can name an image's `file`
//! beside it, and its `prediction` is compared as JSON.

mod prediction;

use std::{collections::BTreeSet, fs, path::Path};

use lineside_node_repository::{
    LoadError, MODEL_BYTES_MAX, Signature, folder_of_graph, settings::ModelLimits,
};
use lineside_node_runtime::backend::Session;
use lineside_wire::{Datatype, ModelName, Tensor, TensorSpec, bytes_elements, bytes_tensor};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    check::{ShapeLimits, check as fitting},
    numbers::floats,
};

/// The directory, beside `model.onnx`.
const DIRECTORY: &str = "golden";

/// Most files, and the largest one: all of them run at each load.
const FILES_MAX: usize = 256;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A request and its answer.
#[derive(Deserialize)]
struct Golden {
    inputs: Vec<GoldenTensor>,
    outputs: Vec<GoldenTensor>,
    /// How far a number may be off: by so much, and of numbers above 1 by this part of them.
    #[serde(default = "usual_tolerance")]
    tolerance: f32,
}

/// What other cores and releases of ONNX Runtime change in a network of single precision, ten times over.
const fn usual_tolerance() -> f32 {
    1e-3
}

#[derive(Deserialize)]
struct GoldenTensor {
    name: String,
    datatype: Option<Datatype>,
    shape: Option<Vec<u64>>,
    #[serde(default)]
    data: Value,
    /// In the place of `data`: a file beside the JSON file, as one element of BYTES.
    file: Option<String>,
}

/// Has a version answer what lies beside it; one without such files has nothing to prove.
///
/// # Errors
/// It gives another answer, or a file is none.
pub fn check(
    repository: &Path,
    model: &Path,
    signature: &Signature,
    session: &mut dyn Session,
) -> Result<(), LoadError> {
    // Beside a model that is a single file lie other models.
    let Some(version) =
        model.parent().filter(|parent| Some(*parent) != fs::canonicalize(repository).ok().as_deref())
    else {
        return Ok(());
    };
    let root = fs::canonicalize(repository).unwrap_or_else(|_| repository.to_owned());
    let name = model
        .strip_prefix(&root)
        .ok()
        .and_then(|path| path.iter().next()?.to_str()?.parse::<ModelName>().ok());
    let Some(name) = name else { return Ok(()) };
    let directories =
        [version, folder_of_graph(&root, model)].map(|directory| fs::read_dir(directory.join(DIRECTORY)));
    let files = directories.into_iter().flatten().flatten().flatten().map(|entry| entry.path());
    let files: BTreeSet<_> =
        files.filter(|file| file.extension().is_some_and(|ending| ending == "json")).collect();
    if files.len() > FILES_MAX {
        return Err(LoadError::Validation(format!(
            "{DIRECTORY} has {} files: at most {FILES_MAX} are run",
            files.len()
        )));
    }
    for file in files {
        let told = |reason: String| {
            let file = file.file_name().unwrap_or_default().to_string_lossy();
            format!("{DIRECTORY}/{file}: {reason}")
        };
        answer(&name, &file, signature, session)
            .map_err(|error| LoadError::Validation(told(error.to_string())))?;
    }
    Ok(())
}

fn answer(
    name: &ModelName,
    file: &Path,
    signature: &Signature,
    session: &mut dyn Session,
) -> Result<(), LoadError> {
    let text = read(file)?;
    let Golden { inputs, outputs, tolerance } = serde_json::from_slice(&text).map_err(|error| {
        LoadError::Validation(format!("expected a request and the outputs of its response: {error}"))
    })?;
    let given = inputs.iter().map(|input| match &input.file {
        Some(name) => file_tensor(input, file, name).map_err(|reason| format!("the file {name:?}: {reason}")),
        None => tensor(input, &signature.inputs).map_err(|error| error.to_string()),
    });
    let given = given.collect::<Result<Vec<_>, _>>().map_err(LoadError::Validation)?;
    let wanted: Vec<_> = outputs.iter().map(|output| output.name.clone()).collect();
    let has_file = inputs.iter().any(|input| input.file.is_some());
    let limits = ShapeLimits::new(&ModelLimits::default(), signature.inputs.iter()).with_binary(has_file);
    let request = fitting(name, signature, &limits, given, &wanted)
        .map_err(|fault| LoadError::Validation(fault.message))?;
    let answers = session.run(&request.inputs, &request.wanted).map_err(LoadError::validation)?;
    for (expected, answer) in outputs.iter().zip(&answers) {
        let compared = match prediction::expected(&expected.name, &expected.data) {
            Some(document) => prediction::compare(&document, answer, tolerance),
            None => compare(&tensor(expected, &signature.outputs)?, answer, tolerance),
        };
        compared
            .map_err(|reason| LoadError::Validation(format!("the output {:?} {reason}", expected.name)))?;
    }
    Ok(())
}

fn read(file: &Path) -> Result<Vec<u8>, LoadError> {
    let bytes = fs::metadata(file).map_err(LoadError::validation)?.len();
    if bytes > FILE_BYTES_MAX.min(MODEL_BYTES_MAX) {
        return Err(LoadError::Validation(format!(
            "it has {bytes} bytes: at most {FILE_BYTES_MAX} are read"
        )));
    }
    fs::read(file).map_err(LoadError::validation)
}

/// The file `name` beside `json` as an input.
fn file_tensor(golden: &GoldenTensor, json: &Path, name: &str) -> Result<Tensor, LoadError> {
    if !golden.data.is_null() {
        return Err(LoadError::Validation("its input also has data: keep one of them".to_owned()));
    }
    let file = json.with_file_name(name);
    let is_plain = || fs::symlink_metadata(&file).is_ok_and(|metadata| metadata.is_file());
    if name.contains(['/', '\\']) || !is_plain() {
        return Err(LoadError::Validation(format!(
            "there is no such file in {DIRECTORY}: copy it there, and name it without a path"
        )));
    }
    let bytes = bytes_tensor([&read(&file)?[..]]).map_err(LoadError::validation)?;
    Tensor::new(golden.name.clone(), Datatype::Bytes, vec![1], bytes.into()).map_err(LoadError::validation)
}

/// A tensor out of JSON. What its file does not say of it is as the model has it.
fn tensor(golden: &GoldenTensor, specs: &[TensorSpec]) -> Result<Tensor, LoadError> {
    let GoldenTensor { name, datatype, shape, data, file } = golden;
    if data.is_null() || file.is_some() {
        return Err(LoadError::Validation(format!(
            "{name:?} needs data; only an input can name a file instead"
        )));
    }
    let spec = specs.iter().find(|spec| spec.name == *name);
    let datatype = datatype.or_else(|| spec.map(|spec| spec.datatype));
    let datatype = datatype.ok_or_else(|| LoadError::Validation(format!("the model has no {name:?}")))?;
    let mut elements = Vec::new();
    flatten(data, &mut elements);
    let shape = shape.clone().unwrap_or_else(|| dims(data));
    let bytes = bytes(datatype, &elements)
        .ok_or_else(|| LoadError::Validation(format!("the data of {name:?} are not {datatype}")))?;
    Tensor::new(name.clone(), datatype, shape, bytes.into())
        .map_err(|error| LoadError::Validation(format!("{name:?}: {error}")))
}

/// The elements in their order, however deep the arrays are.
fn flatten<'a>(data: &'a Value, elements: &mut Vec<&'a Value>) {
    match data {
        Value::Array(rows) => rows.iter().for_each(|row| flatten(row, elements)),
        element => elements.push(element),
    }
}

/// The shape of nested arrays.
fn dims(data: &Value) -> Vec<u64> {
    let mut dims = Vec::new();
    let mut row = data;
    while let Value::Array(rows) = row {
        dims.push(rows.len() as u64);
        let Some(first) = rows.first() else { break };
        row = first;
    }
    dims
}

fn bytes(datatype: Datatype, elements: &[&Value]) -> Option<Vec<u8>> {
    fn all<const N: usize>(elements: &[&Value], one: impl Fn(&Value) -> Option<[u8; N]>) -> Option<Vec<u8>> {
        Some(elements.iter().map(|element| one(element)).collect::<Option<Vec<_>>>()?.concat())
    }
    fn whole<T: TryFrom<i64>>(element: &Value) -> Option<T> {
        element.as_i64()?.try_into().ok()
    }
    match datatype {
        Datatype::Bool => all(elements, |element| Some([u8::from(element.as_bool()?)])),
        Datatype::Uint8 => all(elements, |element| Some(whole::<u8>(element)?.to_le_bytes())),
        Datatype::Int8 => all(elements, |element| Some(whole::<i8>(element)?.to_le_bytes())),
        Datatype::Uint16 => all(elements, |element| Some(whole::<u16>(element)?.to_le_bytes())),
        Datatype::Int16 => all(elements, |element| Some(whole::<i16>(element)?.to_le_bytes())),
        Datatype::Uint32 => all(elements, |element| Some(whole::<u32>(element)?.to_le_bytes())),
        Datatype::Int32 => all(elements, |element| Some(whole::<i32>(element)?.to_le_bytes())),
        Datatype::Uint64 => all(elements, |element| Some(element.as_u64()?.to_le_bytes())),
        Datatype::Int64 => all(elements, |element| Some(element.as_i64()?.to_le_bytes())),
        Datatype::Fp16 => all(elements, |element| Some(half::f16::from_f64(element.as_f64()?).to_le_bytes())),
        Datatype::Bf16 => {
            all(elements, |element| Some(half::bf16::from_f64(element.as_f64()?).to_le_bytes()))
        }
        Datatype::Fp32 => all(elements, |element| Some((element.as_f64()? as f32).to_le_bytes())),
        Datatype::Fp64 => all(elements, |element| Some(element.as_f64()?.to_le_bytes())),
        Datatype::Bytes => {
            let texts = elements.iter().map(|element| Some(element.as_str()?.as_bytes()));
            bytes_tensor(texts.collect::<Option<Vec<_>>>()?).ok()
        }
    }
}

fn compare(expected: &Tensor, answer: &Tensor, tolerance: f32) -> Result<(), LoadError> {
    let (wanted, given) = (expected.shape.dims(), answer.shape.dims());
    if wanted != given {
        return Err(LoadError::Validation(format!("has the shape {given:?}, and should have {wanted:?}")));
    }
    let differs = |at: usize, given: &dyn std::fmt::Display, wanted: &dyn std::fmt::Display| {
        Err(format!("is {given} at index {at}, and should be {wanted}"))
    };
    if let (Some(wanted), Some(given)) = (floats(expected), floats(answer)) {
        // NaN is near to nothing.
        let is_near = |wanted: f32, given: f32| (wanted - given).abs() <= tolerance * wanted.abs().max(1.0);
        return match wanted.iter().zip(&given).position(|(wanted, given)| !is_near(*wanted, *given)) {
            Some(at) => differs(at, &given[at], &wanted[at]).map_err(LoadError::Validation),
            None => Ok(()),
        };
    }
    let texts = |tensor: &Tensor| -> Vec<String> {
        let elements = match tensor.datatype {
            Datatype::Bytes => bytes_elements(&tensor.bytes, tensor.shape.elements()).unwrap_or_default(),
            Datatype::Bool => return tensor.bytes.iter().map(|byte| (*byte != 0).to_string()).collect(),
            _ => tensor.bytes.chunks(1).collect(),
        };
        elements
            .into_iter()
            .map(|element| String::from_utf8_lossy(element).escape_debug().to_string())
            .collect()
    };
    let (wanted, given) = (texts(expected), texts(answer));
    match wanted.iter().zip(&given).position(|(wanted, given)| wanted != given) {
        Some(at) => differs(at, &given[at], &wanted[at]).map_err(LoadError::Validation),
        None => Ok(()),
    }
}
