//! Matches the labels of a model's settings to the classes that its graph names. Pure.

use std::collections::HashMap;

use lineside_node_repository::{scan::Classes, settings::SettingError};

/// Returns `labels` in the order of the scores. They are either the graph's own names in any order, or new names in the
/// graph's order. A list of another length is left to the task, which knows the number of scores.
///
/// # Errors
/// They are new names, but one of them belongs to another class.
pub(crate) fn in_score_order(
    labels: Vec<String>,
    classes: Option<&Classes>,
    key: &'static str,
) -> Result<Vec<String>, SettingError> {
    let Some(Classes { names, strings, .. }) = classes.filter(|it| it.names.len() == labels.len()) else {
        return Ok(labels);
    };
    let sorted = |names: &[String]| {
        let mut names = names.to_vec();
        names.sort_unstable();
        names
    };
    if sorted(&labels) == sorted(names) {
        return Ok(names.clone());
    }
    // Integer classes are numbered, not named: their labels follow the scores.
    if strings.is_empty() {
        return Ok(labels);
    }
    let renamed: HashMap<_, _> = strings.iter().zip(&labels).collect();
    match strings.iter().zip(&labels).find(|(class, label)| class != label && renamed.contains_key(label)) {
        Some((class, label)) => Err(SettingError::new(
            key,
            format!(
                "would rename the graph's class {class:?} to {label:?}, which is another of its classes: use the \
                 graph's names, or list new ones in the graph's order"
            ),
        )),
        None => Ok(names.iter().map(|name| renamed[name].clone()).collect()),
    }
}
