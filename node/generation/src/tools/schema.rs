//! The constraints of a JSON schema on one value, with its references and combinators resolved.

use std::{cell::Cell, slice};

use serde_json::Value;

/// Work for resolving one schema, in parts that are visited or copied: enough for an `anyOf` of a thousand constants.
/// Combinators multiply, so a few lines could otherwise take gigabytes.
const STEPS_MAX: usize = 8192;

/// The nesting limit for references and combinators, which also ends cycles.
const DEPTH_MAX: usize = 32;

/// Work for all schemas of one grammar, or all calls of one response: some tens of milliseconds. An ordinary tool takes a
/// few hundred steps.
const BUDGET_STEPS: usize = 256 << 10;

/// Bytes that are parsed, hashed or compared in one step.
const BYTES_PER_STEP: usize = 16;

/// Keywords that [`Alternative::admits`] does not evaluate, with the type that they constrain; `None` is any.
const UNCHECKED: [(Option<Type>, &[&str]); 4] = [
    (None, &["not", "if"]),
    (Some(Type::String), &["minLength", "maxLength", "pattern", "format"]),
    (Some(Type::Array), &["minItems", "maxItems", "prefixItems", "contains", "uniqueItems"]),
    (Some(Type::Object), &["minProperties", "maxProperties", "patternProperties", "propertyNames"]),
];

/// The remaining steps of [`BUDGET_STEPS`]. Tools, calls, parameters and alternatives multiply, so they share one
/// budget.
#[derive(Debug)]
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    pub(crate) const fn new() -> Self {
        Self(Cell::new(BUDGET_STEPS))
    }

    /// Charges for reading a text. `None` once the budget is used up.
    pub(super) fn read(&self, text: &str) -> Option<()> {
        self.spend(1 + text.len() / BYTES_PER_STEP)
    }

    fn spend(&self, steps: usize) -> Option<()> {
        let left = self.0.get().checked_sub(steps);
        self.0.set(left.unwrap_or_default());
        left.map(drop)
    }

    /// Charges for the lists of a part, which the users of an [`Alternative`] scan.
    fn scan(&self, part: &Value) -> Option<()> {
        let lists = ["type", "enum", "required"].into_iter().filter_map(|name| part[name].as_array());
        let items = lists.flatten().map(|item| item.as_str().unwrap_or_default());
        let keys = part["properties"].as_object().into_iter().flat_map(serde_json::Map::keys);
        items.chain(keys.map(String::as_str)).try_for_each(|text| self.read(text))
    }
}

/// The type of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    String,
    Null,
    Boolean,
    Integer,
    /// A number with a fraction or an exponent.
    Number,
    Array,
    Object,
}

impl Type {
    pub(crate) const ALL: [Self; 7] =
        [Self::String, Self::Null, Self::Boolean, Self::Integer, Self::Number, Self::Array, Self::Object];

    /// Returns the type's name in a schema.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Array => "array",
            Self::Object => "object",
        }
    }

    /// Returns the type of a valid JSON text.
    pub(super) fn of_json(json: &str) -> Self {
        match json.as_bytes().first() {
            Some(b'"') => Self::String,
            Some(b'n') => Self::Null,
            Some(b't' | b'f') => Self::Boolean,
            Some(b'[') => Self::Array,
            Some(b'{') => Self::Object,
            _ if json.contains(['.', 'e', 'E']) => Self::Number,
            _ => Self::Integer,
        }
    }

    fn includes(self, value: &Value) -> bool {
        match self {
            Self::String => value.is_string(),
            Self::Null => value.is_null(),
            Self::Boolean => value.is_boolean(),
            Self::Integer => value.is_number() && !value.is_f64(),
            Self::Number => value.is_f64(),
            Self::Array => value.is_array(),
            Self::Object => value.is_object(),
        }
    }
}

/// One way to meet a schema: parts that all apply.
#[derive(Debug)]
pub(crate) struct Alternative<'a>(Vec<&'a Value>);

impl<'a> Alternative<'a> {
    /// Returns each part's value for a keyword.
    pub(crate) fn keyword(&self, name: &str) -> impl Iterator<Item = &'a Value> {
        self.0.iter().copied().filter_map(move |part| part.get(name))
    }

    /// Returns whether a value can have this type.
    pub(crate) fn allows(&self, kind: Type) -> bool {
        let is_named = |name: &Value| name == kind.name() || (kind == Type::Integer && name == "number");
        let lists = |names: &Value| {
            names.as_array().map_or(slice::from_ref(names), Vec::as_slice).iter().any(is_named)
        };
        !self.0.contains(&&Value::Bool(false))
            && self.keyword("type").all(lists)
            && self.values().is_none_or(|values| values.iter().any(|value| kind.includes(value)))
    }

    /// Returns the values of the first `const` or `enum`.
    pub(crate) fn values(&self) -> Option<&'a [Value]> {
        let listed = || self.keyword("enum").find_map(Value::as_array).map(Vec::as_slice);
        self.keyword("const").next().map(slice::from_ref).or_else(listed)
    }

    /// Returns the schemas that apply to an object's property, or `None` once the budget is used up.
    pub(crate) fn property(&self, key: &str, budget: &Budget) -> Option<Vec<&'a Value>> {
        self.0.iter().try_for_each(|_| budget.read(key))?;
        let declared: Vec<_> =
            self.keyword("properties").filter_map(|properties| properties.get(key)).collect();
        Some(if declared.is_empty() { self.keyword("additionalProperties").collect() } else { declared })
    }

    /// Returns whether a value is known to meet all parts. It is `false` if one of [`UNCHECKED`] applies.
    pub(super) fn admits(&self, value: &Value, root: &'a Value, budget: &Budget) -> bool {
        let unchecked = UNCHECKED.iter().filter(|(kind, _)| kind.is_none_or(|kind| kind.includes(value)));
        let meets = |schemas: Option<Vec<&'a Value>>, value: &Value| {
            let allowed = schemas.and_then(|schemas| alternatives(&schemas, root, budget));
            allowed.iter().flatten().any(|alternative| alternative.admits(value, root, budget))
        };
        let bounds = |name: &'static str| self.keyword(name).filter_map(Value::as_f64);
        Type::ALL.into_iter().any(|kind| kind.includes(value) && self.allows(kind))
            && unchecked.flat_map(|(_, names)| *names).all(|name| self.keyword(name).next().is_none())
            && self.keyword("const").all(|constant| constant == value)
            && self.keyword("enum").filter_map(Value::as_array).all(|values| values.contains(value))
            && match value {
                Value::Array(items) => {
                    items.iter().all(|item| meets(Some(self.keyword("items").collect()), item))
                }
                Value::Object(fields) => {
                    self.required().all(|key| fields.contains_key(key))
                        && fields.iter().all(|(key, field)| meets(self.property(key, budget), field))
                }
                scalar => scalar.as_f64().is_none_or(|number| {
                    bounds("minimum").all(|bound| bound <= number)
                        && bounds("exclusiveMinimum").all(|bound| bound < number)
                        && bounds("maximum").all(|bound| number <= bound)
                        && bounds("exclusiveMaximum").all(|bound| number < bound)
                        && bounds("multipleOf").all(|factor| (number / factor).fract() == 0.0)
                }),
            }
    }

    /// Returns the keys that an object must have.
    pub(crate) fn required(&self) -> impl Iterator<Item = &'a str> {
        self.keyword("required").filter_map(Value::as_array).flatten().filter_map(Value::as_str)
    }
}

/// Returns the ways to meet all of `schemas`, whose references point into `root`. `None` if a reference is dangling, or
/// a limit is exceeded.
pub(crate) fn alternatives<'a>(
    schemas: &[&'a Value],
    root: &'a Value,
    budget: &Budget,
) -> Option<Vec<Alternative<'a>>> {
    budget.spend(1)?;
    let mut resolver = Resolver { root, budget, steps_left: STEPS_MAX };
    let mut all = vec![Alternative(Vec::new())];
    for schema in schemas {
        all = resolver.narrow(&all, [*schema], 0)?;
    }
    all.iter().flat_map(|alternative| &alternative.0).try_for_each(|part| budget.scan(part))?;
    Some(all)
}

/// Returns the target of a `$ref`.
pub(crate) fn referenced<'a>(reference: &str, root: &'a Value) -> Option<&'a Value> {
    root.pointer(reference.strip_prefix('#')?)
}

struct Resolver<'a, 'b> {
    root: &'a Value,
    budget: &'b Budget,
    steps_left: usize,
}

impl<'a> Resolver<'a, '_> {
    /// Returns the ways to meet one of `known` and one of `choices`.
    fn narrow(
        &mut self,
        known: &[Alternative<'a>],
        choices: impl IntoIterator<Item = &'a Value>,
        depth: usize,
    ) -> Option<Vec<Alternative<'a>>> {
        let mut all = Vec::new();
        for schema in choices {
            let steps = known.iter().map(|known| known.0.len()).sum::<usize>() + known.len() + 1;
            self.steps_left = self.steps_left.checked_sub(steps).filter(|_| depth < DEPTH_MAX)?;
            self.budget.spend(steps)?;
            let with = |known: &Alternative<'a>| Alternative([known.0.as_slice(), &[schema]].concat());
            let mut narrowed: Vec<_> = known.iter().map(with).collect();
            if let Some(reference) = schema["$ref"].as_str() {
                self.budget.read(reference)?;
                narrowed = self.narrow(&narrowed, [referenced(reference, self.root)?], depth + 1)?;
            }
            for part in schema["allOf"].as_array().into_iter().flatten() {
                narrowed = self.narrow(&narrowed, [part], depth + 1)?;
            }
            for choices in [&schema["anyOf"], &schema["oneOf"]].into_iter().filter_map(Value::as_array) {
                narrowed = self.narrow(&narrowed, choices, depth + 1)?;
            }
            all.extend(narrowed);
        }
        Some(all)
    }
}
