//! Decodes a rerank request of any of the three formats into the node's document. Pure.

use bytes::Bytes;
use lineside_gateway_core::{
    endpoints::RerankApi,
    errors::invalid,
    inference::{IgnoredFields, check_members},
    json::{
        bounded::{List, Named, Object},
        encoding,
    },
};
use lineside_wire::Fault;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::fields::{RERANK_FIELDS, RPC_FIELDS};

/// The maximum number of documents in one request, which is also the node's limit.
pub const DOCUMENTS_MAX: usize = 2_048;

/// The maximum number of fields in a request. All formats together define fewer than 30.
const FIELDS_MAX: usize = 64;

/// A decoded request.
pub struct RerankRequest {
    pub model: Option<String>,
    pub(super) version: Option<String>,
    pub(super) api: RerankApi,
    /// The JSON that is sent to the node.
    pub(super) document: Bytes,
    /// The number of documents.
    pub(super) count: u32,
    /// The documents if the response echoes them, and otherwise empty.
    pub(super) echoed: Vec<String>,
    /// The request's fields that have no effect.
    pub ignored: IgnoredFields,
}

#[derive(Serialize)]
struct NodeDocument<'a> {
    query: String,
    documents: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    top_n: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_tokens_per_doc: Option<u32>,
    raw_scores: bool,
    truncate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    truncation_direction: Option<Direction>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Direction {
    // TEI takes both spellings.
    #[serde(alias = "Left")]
    Left,
    #[serde(alias = "Right")]
    Right,
}

impl RerankRequest {
    /// # Errors
    /// A field is missing, invalid or not supported. The message names it.
    pub fn parse(json: &[u8], api: RerankApi) -> Result<Self, Fault> {
        let fields = Fields::parse(json)?;
        let members = fields.0.0.iter().map(|(name, value)| (name.as_str(), value.get()));
        let ignored = check_members(&[RERANK_FIELDS, RPC_FIELDS], members)?;
        let list = if api == RerankApi::Tei { ["texts", "documents"] } else { ["documents", "texts"] };
        let documents = documents(list[0], fields.required(&list)?)?;
        let document = NodeDocument {
            query: fields.required(&["query"])?,
            documents: &documents,
            top_n: fields.positive(&["top_n", "top_k"])?,
            max_tokens_per_doc: fields.positive(&["max_tokens_per_doc"])?,
            raw_scores: fields.optional(&["raw_scores"])?.unwrap_or(false),
            // TEI rejects a long text unless it is told to truncate; the others truncate.
            truncate: fields.optional(&["truncate", "truncation"])?.unwrap_or(api != RerankApi::Tei),
            truncation_direction: fields.optional(&["truncation_direction"])?,
        };
        let document = serde_json::to_vec(&document).expect("texts and numbers are JSON").into();
        let returns = fields.optional(&["return_documents", "return_text"])?.unwrap_or(false);
        Ok(Self {
            model: fields.optional(&["model"])?,
            version: fields.optional(&["version"])?,
            api,
            document,
            count: u32::try_from(documents.len()).unwrap_or(u32::MAX),
            echoed: if returns { documents } else { Vec::new() },
            ignored,
        })
    }
}

/// The fields of a request that are not null.
struct Fields<'a>(Object<'a, FIELDS_MAX>);

impl<'a> Fields<'a> {
    fn parse(json: &'a [u8]) -> Result<Self, Fault> {
        let mut fields: Object<'a, FIELDS_MAX> = serde_json::from_slice(json).map_err(|error| {
            encoding::or_encoding(json, invalid(format!("the body is not a rerank request: {error}")))
        })?;
        if fields.0.len() > FIELDS_MAX {
            return Err(invalid(format!(
                "the body is not a rerank request: it has more than {FIELDS_MAX} fields"
            )));
        }
        fields.0.retain(|_, value| value.get() != "null");
        Ok(Self(fields))
    }

    /// Reads a field that the formats have under different names.
    fn optional<T: Deserialize<'a>>(&self, names: &[&str]) -> Result<Option<T>, Fault> {
        let mut given = names.iter().filter_map(|name| Some((name, *self.0.0.get(*name)?)));
        let Some((name, value)) = given.next() else { return Ok(None) };
        if let Some((other, _)) = given.find(|(_, other)| other.get() != value.get()) {
            return Err(invalid(format!(
                "{name} and {other} differ, but mean the same: give only one of them"
            )));
        }
        serde_json::from_str(value.get())
            .map(Some)
            .map_err(|error| invalid(format!("{name} is invalid: {error}")))
    }

    fn required<T: Deserialize<'a>>(&self, names: &[&str]) -> Result<T, Fault> {
        self.optional(names)?.ok_or_else(|| invalid(format!("{} is missing", names[0])))
    }

    fn positive(&self, names: &[&str]) -> Result<Option<u32>, Fault> {
        match self.optional(names)? {
            Some(0) => Err(invalid(format!("{} must be 1 or more", names[0]))),
            count => Ok(count),
        }
    }
}

/// The texts of a list whose entries are strings, or objects with `text`.
fn documents(field: &str, List(entries): List<&RawValue, DOCUMENTS_MAX>) -> Result<Vec<String>, Fault> {
    #[derive(Deserialize)]
    struct Entry {
        text: String,
        image: Option<IgnoredAny>,
    }

    if entries.is_empty() {
        return Err(invalid(format!("{field} is empty: give at least one text")));
    }
    if entries.len() > DOCUMENTS_MAX {
        return Err(invalid(format!(
            "{field} has more than {DOCUMENTS_MAX} entries: send them in several requests"
        )));
    }
    let text = |(index, entry): (usize, &RawValue)| {
        let of_object = || {
            let Named::<Entry>(object) = serde_json::from_str(entry.get()).ok()?;
            object.image.is_none().then_some(object.text)
        };
        serde_json::from_str(entry.get()).ok().or_else(of_object).ok_or_else(|| {
            invalid(format!(
                "{field}[{index}] must be a string, or an object with `text` and without `image`"
            ))
        })
    };
    entries.into_iter().enumerate().map(text).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn for_node(request: &Value, api: RerankApi) -> Result<Value, String> {
        let request =
            RerankRequest::parse(request.to_string().as_bytes(), api).map_err(|fault| fault.message)?;
        Ok(serde_json::from_slice(&request.document).unwrap())
    }

    #[test]
    fn options_of_each_format_reach_the_node() {
        let cohere = json!({
            "query": "q", "documents": ["a", {"text": "b", "id": 7}], "top_n": 1, "max_tokens_per_doc": 9,
            "rank_fields": ["text"], "max_chunks_per_doc": null, "priority": 0,
        });
        let expected = json!({
            "query": "q", "documents": ["a", "b"], "top_n": 1, "max_tokens_per_doc": 9, "raw_scores": false,
            "truncate": true,
        });
        assert_eq!(for_node(&cohere, RerankApi::CohereV1), Ok(expected));
        let tei = json!({"query": "q", "texts": ["a"], "raw_scores": true, "truncation_direction": "Left"});
        let expected = json!({
            "query": "q", "documents": ["a"], "raw_scores": true, "truncate": false, "truncation_direction": "left",
        });
        assert_eq!(for_node(&tei, RerankApi::Tei), Ok(expected));
    }

    #[test]
    fn an_invalid_or_unsupported_field_is_rejected_by_name() {
        for (name, value) in [
            ("query", json!(null)),
            ("documents", json!([])),
            ("documents", json!([{"title": "a"}])),
            ("documents", json!([{"text": "a", "image": "b"}])),
            ("documents", json!(vec!["a"; 2_049])),
            ("texts", json!(["other"])),
            ("top_n", json!(0)),
            ("truncation_direction", json!("up")),
            ("rank_fields", json!(["title", "text"])),
            ("max_chunks_per_doc", json!(10)),
        ] {
            let mut request = json!({"query": "q", "documents": ["a"]});
            request[name] = value;
            let message = for_node(&request, RerankApi::CohereV2).unwrap_err();
            assert!(message.contains(name), "{name}: {message}");
        }
    }

    proptest! {
        #[test]
        fn any_texts_reach_the_node_unchanged(query in any::<String>(), texts in prop::collection::vec(any::<String>(), 1..5)) {
            let document = for_node(&json!({"query": query, "texts": texts}), RerankApi::Tei).unwrap();
            prop_assert_eq!((&document["query"], &document["documents"]), (&json!(query), &json!(texts)));
        }
    }
}
