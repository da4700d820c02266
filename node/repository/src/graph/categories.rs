//! Finds the categories of each input column, by following the columns to the graph's encoders. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{Graph, Operation, name_hash};

/// The memory limit for the columns of all values, and their categories.
const BYTES_MAX: usize = 64 << 20;

/// The index of a graph input, and of a column in it.
type Column = (usize, usize);

/// Returns the categories by input and column. Numbers are in Rust's notation.
pub(crate) fn find(graph: &Graph) -> BTreeMap<(String, usize), BTreeSet<String>> {
    let mut budget = BYTES_MAX;
    let mut spend = |count: usize, bytes: usize| {
        budget.checked_sub(count.saturating_mul(bytes)).map(|left| budget = left).is_some()
    };
    let mut values: HashMap<u64, Vec<Column>> = HashMap::new();
    for (at, input) in graph.inputs.iter().enumerate() {
        let width = input.dims.get(1).map_or(Some(1), |width| usize::try_from((*width)?).ok());
        if let Some(width) = width.filter(|width| input.dims.len() <= 2 && spend(*width, size_of::<Column>()))
        {
            values.insert(name_hash(&input.name), (0..width).map(|column| (at, column)).collect());
        }
    }
    let constants = graph.operations.iter().filter_map(|it| Some((*it.outputs.first()?, it.value.as_ref()?)));
    let literals: HashMap<_, _> =
        graph.initializers.iter().map(|(name, it)| (*name, it)).chain(constants).collect();
    let used = used_values(graph);
    let (mut known, mut encoded) = (HashMap::<Column, BTreeSet<String>>::new(), BTreeSet::new());
    for operation in &graph.operations {
        let Some(output) = operation.outputs.first().filter(|output| used.contains(output)) else { continue };
        let input = |at: usize| values.get(operation.inputs.get(at)?);
        let attribute = |name: &str| operation.attributes.iter().find(|it| it.name == name).map(|it| it.int);
        let operator = operation.operator.as_str();
        let accepted = match operator {
            "OneHotEncoder" | "LabelEncoder" => operation.categories.clone().into_names(),
            "Imputer" => {
                vec![attribute("replaced_value_int64").map_or(f64::NAN.to_string(), |it| it.to_string())]
            }
            _ => Vec::new(),
        };
        if let Some(columns) = input(0).filter(|_| !accepted.is_empty())
            && spend(columns.len(), operation.categories.bytes() + size_of::<String>())
        {
            for column in columns {
                known.entry(*column).or_default().extend(accepted.iter().cloned());
            }
            // An imputer of texts finds its marker with a `LabelEncoder` of one key.
            if operator == "OneHotEncoder" || accepted.len() > 1 {
                encoded.extend(columns.iter().copied());
            }
        }
        let is_across = operator == "ArrayFeatureExtractor" || matches!(attribute("axis"), Some(1 | -1));
        let selected: Option<Vec<Column>>;
        let parts: Option<Vec<_>> = match operator {
            _ if is_view(operation) || operator == "Imputer" => input(0).map(|it| vec![it]),
            // That imputer's choice between its constant and the column.
            "Where" if input(1).is_none() => input(2).map(|it| vec![it]),
            "Concat" if is_across => (0..operation.inputs.len()).map(input).collect(),
            "Gather" | "ArrayFeatureExtractor" if is_across => {
                let indices = operation.inputs.get(1).and_then(|name| literals.get(name)?.elements.as_ref());
                let column = |at: &Option<i64>| input(0)?.get(usize::try_from((*at)?).ok()?).copied();
                selected = indices.and_then(|indices| indices.iter().map(column).collect());
                selected.as_ref().map(|it| vec![it])
            }
            _ => None,
        };
        let fits =
            |parts: &Vec<&Vec<Column>>| spend(parts.iter().map(|it| it.len()).sum(), size_of::<Column>());
        if let Some(columns) = parts.filter(fits).map(|parts| parts.into_iter().flatten().copied().collect())
        {
            values.insert(*output, columns);
        }
    }
    let entry =
        |column: Column| Some(((graph.inputs[column.0].name.clone(), column.1), known.remove(&column)?));
    encoded.into_iter().filter_map(entry).collect()
}

/// Whether an operation keeps the elements of its first input, and their order.
fn is_view(operation: &Operation) -> bool {
    matches!(
        operation.operator.as_str(),
        "Identity" | "Cast" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze"
    )
}

/// The values that something is computed from. ML.NET also encodes the label column, only to return it.
fn used_values(graph: &Graph) -> HashSet<u64> {
    let mut used = HashSet::new();
    for operation in graph.operations.iter().rev() {
        if !is_view(operation) || operation.outputs.iter().any(|output| used.contains(output)) {
            used.extend(operation.inputs.iter().copied());
        }
    }
    used
}
