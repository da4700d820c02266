//! The `[wasm]` section of a `model.toml`: a module's tensors and limits.

use std::ops::{Range, RangeInclusive};

use lineside_node_repository::Signature;
use lineside_wire::{Datatype, RANK_MAX, TensorSpec};
use serde::Deserialize;
use toml::Spanned;

use crate::WasmError;

/// Memory of one call unless the settings say otherwise: room for a few camera images as floats.
const MEMORY_BYTES_DEFAULT: u64 = 64 << 20;

/// From one page of WebAssembly to what every session of a small machine can take at once.
const MEMORY_BYTES: RangeInclusive<u64> = (64 << 10)..=(1 << 30);

/// Fuel of one call unless the settings say otherwise. A unit is about one instruction, so this is some seconds.
const FUEL_DEFAULT: u64 = 1_000_000_000;

/// Up to some minutes: known answers run at load, where no deadline ends them.
const FUEL: RangeInclusive<u64> = 1..=100_000_000_000;

/// Most inputs, and most outputs. Their names travel in every request and model list.
const TENSORS_MAX: usize = 64;

/// Longest name of a tensor, for the same reason.
const NAME_BYTES_MAX: usize = 128;

pub(crate) struct WasmSettings {
    pub(crate) signature: Signature,
    pub(crate) memory_bytes_max: u64,
    pub(crate) fuel_max: u64,
}

/// The other top-level keys are read by `lineside-node-repository`.
#[derive(Deserialize)]
struct Document {
    wasm: Option<Section>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    inputs: Spanned<Vec<Declaration>>,
    outputs: Spanned<Vec<Declaration>>,
    memory_bytes_max: Option<Spanned<u64>>,
    fuel_max: Option<Spanned<u64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Declaration {
    name: Spanned<String>,
    datatype: Datatype,
    shape: Spanned<Vec<i64>>,
}

/// A message, and the bytes of the text that it is about.
type Located = (Option<Range<usize>>, String);

impl WasmSettings {
    pub(crate) fn parse(text: &str) -> Result<Self, WasmError> {
        Self::read(text).map_err(|(span, message)| {
            let line_of =
                |span: Range<usize>| text.bytes().take(span.start).filter(|byte| *byte == b'\n').count() + 1;
            WasmError { line: span.map(line_of), message }
        })
    }

    fn read(text: &str) -> Result<Self, Located> {
        let document: Document =
            toml::from_str(text).map_err(|error| (error.span(), format!("[wasm]: {}", error.message())))?;
        let Some(section) = document.wasm else {
            let message = "a WebAssembly module needs a model.toml with a [wasm] section that declares its inputs \
                           and outputs; see docs/guides/webassembly.md";
            return Err((None, message.to_owned()));
        };
        Ok(Self {
            signature: Signature {
                inputs: specs("inputs", section.inputs)?,
                outputs: specs("outputs", section.outputs)?,
            },
            memory_bytes_max: limit("memory_bytes_max", section.memory_bytes_max, &MEMORY_BYTES)?
                .unwrap_or(MEMORY_BYTES_DEFAULT),
            fuel_max: limit("fuel_max", section.fuel_max, &FUEL)?.unwrap_or(FUEL_DEFAULT),
        })
    }
}

fn limit(
    key: &str,
    value: Option<Spanned<u64>>,
    range: &RangeInclusive<u64>,
) -> Result<Option<u64>, Located> {
    match value {
        Some(value) if !range.contains(value.get_ref()) => {
            Err((Some(value.span()), format!("wasm.{key} must be from {} to {}", range.start(), range.end())))
        }
        value => Ok(value.map(Spanned::into_inner)),
    }
}

fn specs(key: &str, declarations: Spanned<Vec<Declaration>>) -> Result<Vec<TensorSpec>, Located> {
    if !(1..=TENSORS_MAX).contains(&declarations.get_ref().len()) {
        return Err((Some(declarations.span()), format!("wasm.{key} must list 1 to {TENSORS_MAX} tensors")));
    }
    let mut specs: Vec<TensorSpec> = Vec::new();
    for Declaration { name, datatype, shape } in declarations.into_inner() {
        let (name_span, name) = (Some(name.span()), name.into_inner());
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err((name_span, format!("wasm.{key}: a name must have 1 to {NAME_BYTES_MAX} bytes")));
        }
        if specs.iter().any(|spec| spec.name == name) {
            return Err((name_span, format!("wasm.{key} has {name:?} twice: rename one")));
        }
        let is_valid = |dim: &i64| *dim == -1 || u32::try_from(*dim).is_ok();
        // In a signature, no dimensions stand for an unknown rank, which would turn the checks of a shape off.
        if !(1..=RANK_MAX).contains(&shape.get_ref().len()) || !shape.get_ref().iter().all(is_valid) {
            let message = format!(
                "wasm.{key}: the shape of {name:?} must have 1 to {RANK_MAX} dimensions, each a length below 2^32 \
                 or -1 for any; write [1] for a single value"
            );
            return Err((Some(shape.span()), message));
        }
        specs.push(TensorSpec { name, datatype, shape: shape.into_inner() });
    }
    Ok(specs)
}
