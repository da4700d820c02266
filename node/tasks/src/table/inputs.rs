//! The model's inputs as columns, and rows as its tensors. Pure.

use std::{collections::BTreeMap, ops::Range};

use lineside_node_repository::settings::SettingError;
use lineside_node_runtime::backend::RunError;
use lineside_wire::{Datatype, Tensor, TensorSpec, bytes_tensor};

use super::{
    categories::Categories,
    cell::{ColumnType, Position, Value},
    columns::{COLUMNS_MAX, Columns},
    rows::{Chunk, Column, Row, Rows},
    settings::{Table, check_names},
};
use crate::ModelContext;

/// Most rows and values in one run: milliseconds for a forest, so that a caller who left is noticed soon.
const CHUNK_ROWS_MAX: usize = 1024;
const CHUNK_VALUES_MAX: usize = 1 << 18;

const KEY: &str = "table.columns";

#[derive(Debug)]
pub(super) struct Inputs {
    pub(super) columns: Columns,
    pub(super) categories: Categories,
    /// Each input, and the columns that it takes.
    specs: Vec<(TensorSpec, Range<usize>)>,
}

/// The inputs' names, where the model has one input for each column.
pub(super) fn column_names(model: ModelContext<'_>) -> Option<Vec<String>> {
    let inputs = &model.signature.inputs;
    // The name of a single input is the converter's, such as `X`.
    let are_columns = inputs.len() > 1 && inputs.iter().all(|spec| matches!(spec.shape[..], [_] | [_, 1]));
    are_columns.then(|| inputs.iter().map(|spec| spec.name.clone()).collect())
}

/// Whether the graph handles missing values, if that is the same for all inputs.
pub(super) fn allows_missing(model: ModelContext<'_>) -> Option<bool> {
    let mut each = model.signature.inputs.iter().map(|spec| is_nullable(spec, model));
    let first = each.next()?;
    each.all(|other| other == first).then_some(first)
}

fn is_nullable(spec: &TensorSpec, model: ModelContext<'_>) -> bool {
    model.graph.is_classical && model.graph.nullable_inputs.contains(&spec.name)
}

impl Inputs {
    pub(super) fn new(settings: &Table, model: ModelContext<'_>) -> Result<Self, SettingError> {
        let inputs = &model.signature.inputs;
        let named = settings.columns.as_ref().map(Vec::len);
        let (mut types, mut specs, mut categories) = (Vec::new(), Vec::new(), Categories::default());
        for spec in inputs {
            let start = types.len();
            let end = start.saturating_add(width(spec, named.filter(|_| inputs.len() == 1))?);
            if end > COLUMNS_MAX {
                return Err(SettingError::new(
                    KEY,
                    format!("the model takes more than {COLUMNS_MAX} columns"),
                ));
            }
            let is_nullable = settings.allow_missing.unwrap_or_else(|| is_nullable(spec, model));
            types.resize(end, ColumnType { datatype: spec.datatype, is_nullable });
            for (at, column) in (start..end).enumerate() {
                if let Some(known) = model.analysis.categories.get(&(spec.name.clone(), at)) {
                    categories.insert(column, known.clone());
                }
            }
            specs.push((spec.clone(), start..end));
        }
        let count = types.len();
        if let Some(names) = &settings.columns {
            check_names(names, KEY)?;
        }
        match named {
            Some(named) if named != count => {
                return Err(SettingError::new(
                    KEY,
                    format!("has {named} names, but the model takes {count} columns"),
                ));
            }
            _ if count == 0 => return Err(SettingError::new(KEY, "the model takes no columns")),
            _ => {}
        }
        Ok(Self { columns: Columns { types, names: settings.columns.clone() }, categories, specs })
    }

    /// The rows of one run. `None` where a table must run whole.
    pub(super) fn chunk_rows(&self, has_independent_rows: bool) -> Option<usize> {
        if self.specs.iter().any(|(spec, _)| spec.shape[0] == 1) {
            return Some(1);
        }
        has_independent_rows.then(|| CHUNK_ROWS_MAX.min(CHUNK_VALUES_MAX / self.columns.types.len()))
    }

    /// The unknown categories of a row, by the name of their column or its number from 1.
    pub(super) fn unknown_categories(&self, row: Row<'_>) -> BTreeMap<String, String> {
        let names = self.columns.names.as_ref();
        let name =
            |column: usize| names.map_or_else(|| (column + 1).to_string(), |names| names[column].clone());
        self.categories.unknown(row).map(|(column, value)| (name(column), value)).collect()
    }

    /// A row of ones, for the probe.
    pub(super) fn sample_row(&self) -> Rows {
        let mut rows = Rows::new(&self.columns, 1);
        rows.begin_row(Position::Row(1));
        for (at, column) in self.columns.types.iter().enumerate() {
            let one = match column.datatype {
                Datatype::Bytes => Value::Text("1".to_owned()),
                Datatype::Fp32 | Datatype::Fp64 => Value::Float(1.0),
                _ => Value::Integer(1),
            };
            rows.push(at, one);
        }
        rows
    }

    pub(super) fn tensors(&self, rows: &Chunk<'_>) -> Result<Vec<Tensor>, RunError> {
        let tensor = |(spec, columns): &(TensorSpec, Range<usize>)| {
            let columns = &rows.table.columns[columns.clone()];
            let mut bytes =
                Vec::with_capacity(rows.len() * columns.len() * spec.datatype.width().unwrap_or(0));
            for row in rows.range.clone() {
                // The reader has checked that each value is in the range of its type.
                for column in columns {
                    match (column, spec.datatype) {
                        (Column::Floats(all), Datatype::Fp32) => {
                            bytes.extend((all[row] as f32).to_le_bytes());
                        }
                        (Column::Floats(all), _) => bytes.extend(all[row].to_le_bytes()),
                        (Column::Integers(all), Datatype::Bool) => bytes.push(u8::from(all[row] != 0)),
                        (Column::Integers(all), Datatype::Int32) => {
                            bytes.extend((all[row] as i32).to_le_bytes());
                        }
                        (Column::Integers(all), _) => bytes.extend(all[row].to_le_bytes()),
                        (Column::Texts(all), _) => bytes.extend(bytes_tensor([all[row].as_bytes()])?),
                    }
                }
            }
            let dims = [rows.len() as u64, columns.len() as u64][..spec.shape.len()].to_vec();
            Ok(Tensor::new(spec.name.clone(), spec.datatype, dims, bytes.into())?)
        };
        self.specs.iter().map(tensor).collect()
    }
}

/// The number of columns that an input takes. `named` counts where its shape leaves that open.
fn width(spec: &TensorSpec, named: Option<usize>) -> Result<usize, SettingError> {
    let TensorSpec { name, datatype, shape } = spec;
    let reason = match shape[..] {
        _ if !ColumnType::SUPPORTED.contains(datatype) => {
            format!("the input {name:?} is {datatype}: a table needs FP32, FP64, INT32, INT64, BOOL or BYTES")
        }
        [-1 | 1] => return Ok(1),
        [-1 | 1, width] => match usize::try_from(width).ok().or(named) {
            Some(width) => return Ok(width),
            None => format!(
                "the input {name:?} has a dynamic number of columns: name them with columns in [table]"
            ),
        },
        _ => format!("the input {name:?} has the shape {shape:?}: export it as [None, columns]"),
    };
    Err(SettingError::new(KEY, reason))
}
