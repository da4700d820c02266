//! The rules that a model must pass, checked on the results of the [walk](super::walk). Pure.

use std::collections::{BTreeSet, HashMap};

use super::{
    contents::{Body, DerivedTensor, FileContents, NODES_MAX, Size, operator},
    reader::WalkError,
};
use crate::{graph::quoted_name, layout::MODEL_BYTES_MAX};

/// The limit on tensors that a model computes from constants: as much as a file could store directly. ONNX Runtime
/// computes them at load time and keeps them.
pub(super) const DERIVED_BYTES_MAX: u64 = MODEL_BYTES_MAX;

/// The deepest nesting of function calls.
const CALLS_DEPTH_MAX: u32 = 64;

/// The maximum number of domains that a message names.
const NAMED_DOMAINS_MAX: usize = 3;

/// Checks every rule that does not concern external files.
///
/// # Errors
/// A rule is broken. The message addresses the user who supplied the model.
pub(super) fn check_rules(contents: &FileContents, domains: &[String]) -> Result<(), WalkError> {
    if !contents.has_graph {
        return Err(WalkError::Malformed("it has no graph".to_owned()));
    }
    check_domains(contents, domains)?;
    check_inlined_size(contents)?;
    check_derived_size(contents)
}

/// Checks that every operator is ONNX's, Microsoft's, defined in the file, or from a domain that the settings allow.
fn check_domains(contents: &FileContents, domains: &[String]) -> Result<(), WalkError> {
    let unknown = contents.foreign.keys().filter(|(domain, name)| {
        !contents.functions.contains_key(&operator(domain, name)) && !domains.contains(domain)
    });
    let mut names = BTreeSet::new();
    let mut example = None;
    for (domain, name) in unknown {
        names.insert(domain);
        example.get_or_insert_with(|| quoted_name(name));
    }
    let Some(example) = example else { return Ok(()) };
    let quoted: Vec<_> = names.iter().take(NAMED_DOMAINS_MAX).map(|domain| quoted_name(domain)).collect();
    let more = if names.len() > NAMED_DOMAINS_MAX { " and more" } else { "" };
    let list = quoted.join(", ");
    Err(WalkError::Rule(format!(
        "the model uses operators of {list}{more} (such as {example}), which are neither ONNX's nor Microsoft's. \
         Libraries of custom operators are not supported: export it without them, or, if this ONNX Runtime has them, \
         write `domains = [{list}]` below [limits] in its settings"
    )))
}

/// Limits the node count after inlining. ONNX Runtime inlines every function call, so nested calls can grow
/// exponentially.
fn check_inlined_size(contents: &FileContents) -> Result<(), WalkError> {
    let mut sizes = HashMap::new();
    let total = size(&contents.main, &contents.functions, &mut sizes, 0)?;
    if total <= NODES_MAX {
        Ok(())
    } else {
        Err(WalkError::Rule(format!("the model's functions expand to more than {NODES_MAX} nodes")))
    }
}

fn size(
    body: &Body,
    functions: &HashMap<u64, Body>,
    sizes: &mut HashMap<u64, u64>,
    depth: u32,
) -> Result<u64, WalkError> {
    if depth > CALLS_DEPTH_MAX {
        return Err(WalkError::Rule(format!(
            "the model's functions call themselves, or each other {CALLS_DEPTH_MAX} deep"
        )));
    }
    let mut total = body.nodes;
    for (call, count) in &body.calls {
        let Some(function) = functions.get(call) else { continue };
        let one = match sizes.get(call) {
            Some(size) => *size,
            None => {
                let one = size(function, functions, sizes, depth + 1)?;
                sizes.insert(*call, one);
                one
            }
        };
        total = total.saturating_add(one.saturating_mul(*count));
    }
    Ok(total)
}

/// Limits the memory for tensors computed from constants, as far as the file determines their size.
fn check_derived_size(contents: &FileContents) -> Result<(), WalkError> {
    let mut total = contents.sparse_bytes;
    for derived in &contents.derived {
        total = total.saturating_add(bytes(derived, contents));
        if total > DERIVED_BYTES_MAX {
            return Err(WalkError::Rule(format!(
                "the model makes more than {DERIVED_BYTES_MAX} bytes out of constants (with {}): it would take all memory; export \
                 it with smaller ones",
                derived.operator
            )));
        }
    }
    Ok(())
}

fn bytes(derived: &DerivedTensor, contents: &FileContents) -> u64 {
    let constant = |name: &u64| contents.constants.get(name);
    let elements = match &derived.size {
        Size::Elements(elements) => *elements,
        Size::Shape(name) => constant(name).map_or(0, |shape| shape.product),
        Size::Range(names) => match names.each_ref().map(constant) {
            [Some(from), Some(to), Some(step)] => range(from.first, to.first, step.first),
            _ => 0,
        },
    };
    elements.saturating_mul(derived.width)
}

/// Returns the element count of a shape. A negative dimension is an error in the model and allocates nothing, so it
/// counts as 0.
pub(super) fn product(shape: &[i64]) -> u64 {
    let dims = shape.iter().map(|dim| u64::try_from(*dim).unwrap_or(0));
    if shape.contains(&0) { 0 } else { dims.fold(1, u64::saturating_mul) }
}

fn range(from: i64, to: i64, step: i64) -> u64 {
    if step == 0 {
        return 0;
    }
    let count = (i128::from(to) - i128::from(from)) / i128::from(step);
    u64::try_from(count.max(0)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{super::contents::is_known, *};

    #[test]
    fn overflowing_sizes_saturate() {
        assert_eq!(product(&[i64::MAX, i64::MAX]), u64::MAX);
        assert_eq!((product(&[]), product(&[3, -1]), product(&[i64::MAX, i64::MAX, 0])), (1, 0, 0));
        assert_eq!((range(0, 10, 3), range(0, i64::MAX, 1)), (3, i64::MAX.unsigned_abs()));
        assert_eq!((range(5, 0, 1), range(i64::MIN, i64::MAX, 1), range(0, 1, 0)), (0, u64::MAX, 0));
    }

    #[test]
    fn nested_functions_are_counted_without_inlining() {
        let call = |name: &str, count: u64| HashMap::from([(operator("f", name), count)]);
        let level = |at: u32| {
            (operator("f", &at.to_string()), Body { nodes: 2, calls: call(&(at + 1).to_string(), 2) })
        };
        let contents = |levels: u32| FileContents {
            main: Body { nodes: 1, calls: call("0", 1) },
            functions: (0..levels).map(level).collect(),
            has_graph: true,
            ..FileContents::default()
        };
        assert!(check_rules(&contents(15), &[]).is_ok());
        assert!(check_rules(&contents(40), &[]).is_err());
        let mut endless = contents(1);
        endless.functions.insert(operator("f", "0"), Body { nodes: 1, calls: call("0", 1) });
        assert!(
            matches!(check_rules(&endless, &[]), Err(WalkError::Rule(text)) if text.contains("call themselves"))
        );
    }

    #[test]
    fn custom_domain_must_be_allowed_in_the_settings() {
        let mut contents = FileContents { has_graph: true, ..FileContents::default() };
        contents.foreign.insert(("acme".to_owned(), "Weld".to_owned()), 1);
        let Err(WalkError::Rule(message)) = check_rules(&contents, &[]) else { panic!("taken") };
        assert!(message.contains("\"acme\"") && message.contains("domains = [\"acme\"]"), "{message}");
        assert!(check_rules(&contents, &["acme".to_owned()]).is_ok());
        contents.functions.insert(operator("acme", "Weld"), Body::default());
        assert!(check_rules(&contents, &[]).is_ok());
        assert!(is_known("") && is_known("com.microsoft") && !is_known("com.microsoft.extensions"));
    }
}
