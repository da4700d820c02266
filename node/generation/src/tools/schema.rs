//! What a JSON schema says about one value, with its references and combinators resolved.

use std::slice;

use serde_json::Value;

/// Work for resolving one schema, in parts that are visited or copied: enough for an `anyOf` of a thousand constants.
/// Combinators multiply, so a few lines could otherwise take gigabytes.
const STEPS_MAX: usize = 8192;

/// References and combinators within each other; a cycle of them ends here.
const DEPTH_MAX: usize = 32;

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

    /// Its name in a schema.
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

    /// The type of a text that is valid JSON.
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
    /// What the parts say under a keyword.
    pub(crate) fn keyword(&self, name: &str) -> impl Iterator<Item = &'a Value> {
        self.0.iter().copied().filter_map(move |part| part.get(name))
    }

    /// Whether a value can have this type.
    pub(crate) fn allows(&self, kind: Type) -> bool {
        let is_named = |name: &Value| name == kind.name() || (kind == Type::Integer && name == "number");
        let lists = |names: &Value| {
            names.as_array().map_or(slice::from_ref(names), Vec::as_slice).iter().any(is_named)
        };
        !self.0.contains(&&Value::Bool(false))
            && self.keyword("type").all(lists)
            && self.values().is_none_or(|values| values.iter().any(|value| kind.includes(value)))
    }

    /// The values of its first `const` or `enum`.
    pub(crate) fn values(&self) -> Option<&'a [Value]> {
        let listed = || self.keyword("enum").find_map(Value::as_array).map(Vec::as_slice);
        self.keyword("const").next().map(slice::from_ref).or_else(listed)
    }

    /// The schemas that apply to a property of an object.
    pub(crate) fn property(&self, key: &str) -> Vec<&'a Value> {
        let declared: Vec<_> =
            self.keyword("properties").filter_map(|properties| properties.get(key)).collect();
        if declared.is_empty() { self.keyword("additionalProperties").collect() } else { declared }
    }
}

/// The ways to meet all of `schemas`, whose references point into `root`. `None` where a reference leads nowhere, or a limit
/// is exceeded.
pub(crate) fn alternatives<'a>(schemas: &[&'a Value], root: &'a Value) -> Option<Vec<Alternative<'a>>> {
    let mut resolver = Resolver { root, steps_left: STEPS_MAX };
    let mut all = vec![Alternative(Vec::new())];
    for schema in schemas {
        all = resolver.narrow(&all, [*schema], 0)?;
    }
    Some(all)
}

/// What a `$ref` points to.
pub(crate) fn referenced<'a>(reference: &str, root: &'a Value) -> Option<&'a Value> {
    root.pointer(reference.strip_prefix('#')?)
}

struct Resolver<'a> {
    root: &'a Value,
    steps_left: usize,
}

impl<'a> Resolver<'a> {
    /// The ways to meet one of `known` and one of `choices`.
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
            let with = |known: &Alternative<'a>| Alternative([known.0.as_slice(), &[schema]].concat());
            let mut narrowed: Vec<_> = known.iter().map(with).collect();
            if let Some(reference) = schema["$ref"].as_str() {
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
