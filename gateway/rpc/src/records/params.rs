//! The params of the calls, from JSON or from a URL's query. Pure.

use lineside_gateway_core::{
    errors::{excerpt, invalid},
    transport::query::query_pairs,
};
use lineside_records::{Filter, RecordId, Search, SeriesQuery, Verdict};
use lineside_wire::Fault;
use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

const DEFAULT_LIMIT: usize = 100;

/// The default period of a series, and the default width of its buckets.
const SHIFT_MS: u64 = 8 * 3_600_000;
const STEP_MS: u64 = 600_000;

/// Longest text of a filter: more than any field that is stored, and little enough to pass on to every member.
const TEXT_BYTES_MAX: usize = 1024;

/// A JSON-RPC method with its params.
#[derive(Clone, Debug)]
pub enum Call {
    /// `records.search`.
    Search(Box<SearchParams>),
    /// `records.get`.
    Get(GetParams),
    /// `records.series`.
    Series(SeriesParams),
    /// `records.correct`.
    Correct(CorrectParams),
}

/// The filters of a search, and its page.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchParams {
    /// The earliest time, in milliseconds since 1970.
    from: Option<u64>,
    /// The end of the period, which is not part of it.
    to: Option<u64>,
    /// Only those of this model.
    model: Option<String>,
    /// Only those of this version.
    version: Option<String>,
    /// Only those of this station.
    station: Option<String>,
    /// Only those with this part number.
    part: Option<String>,
    /// Only those with this label.
    label: Option<String>,
    /// Only those with one of these verdicts.
    #[serde(default)]
    verdict: Vec<Verdict>,
    /// Only those with an image, or without one.
    image: Option<bool>,
    /// Only those with a correction, or without one.
    corrected: Option<bool>,
    /// The `next` of the page before.
    #[schemars(with = "Option<String>")]
    pub(crate) cursor: Option<RecordId>,
    /// Maximum number of records.
    pub(crate) limit: Option<usize>,
}

/// Names one record.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetParams {
    /// The id of a record.
    #[schemars(with = "String")]
    pub(crate) id: RecordId,
}

/// The period and the filters of a series.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SeriesParams {
    /// The earliest time, in milliseconds since 1970.
    from: Option<u64>,
    /// The end of the period, which is not part of it.
    to: Option<u64>,
    /// The length of a bucket, in milliseconds.
    step: Option<u64>,
    /// Only those of this model.
    model: Option<String>,
    /// Only those of this version.
    version: Option<String>,
    /// Only those of this station.
    station: Option<String>,
}

/// A record's true verdict.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["id", "verdict"]))]
pub struct CorrectParams {
    /// The id of a record.
    #[schemars(with = "String")]
    pub(crate) id: RecordId,
    /// The true verdict. It is required, because null withdraws the correction.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(crate) verdict: Option<Verdict>,
    /// The true label.
    pub(crate) label: Option<String>,
}

impl SearchParams {
    /// `scope` has the patterns of the caller's models.
    pub(crate) fn into_search(self, scope: Option<Vec<String>>) -> Result<Search, Fault> {
        let Self {
            from,
            to,
            model,
            version,
            station,
            part,
            label,
            mut verdict,
            image,
            corrected,
            cursor,
            limit,
        } = self;
        check_lengths([&model, &version, &station, &part, &label])?;
        let limit = limit.unwrap_or(DEFAULT_LIMIT);
        verdict.sort_unstable();
        verdict.dedup();
        let filter = Filter {
            since_ms: from,
            until_ms: to,
            model,
            scope,
            station,
            verdicts: verdict,
            label,
            part,
            version,
            corrected,
            has_image: image,
        };
        let search = Search { filter, cursor, limit };
        search.validate().map_err(|error| invalid(error.to_string()))?;
        Ok(search)
    }
}

impl SeriesParams {
    pub(crate) fn into_query(self, scope: Option<Vec<String>>, now_ms: u64) -> Result<SeriesQuery, Fault> {
        let Self { from, to, step, model, version, station } = self;
        check_lengths([&model, &version, &station])?;
        let until_ms = to.unwrap_or(now_ms + 1);
        let since_ms = from.unwrap_or(until_ms.saturating_sub(SHIFT_MS));
        Ok(SeriesQuery {
            since_ms,
            until_ms,
            bucket_ms: step.unwrap_or(STEP_MS),
            model,
            scope,
            station,
            version,
        })
    }
}

fn check_lengths<const N: usize>(texts: [&Option<String>; N]) -> Result<(), Fault> {
    match texts.into_iter().flatten().find(|text| text.len() > TEXT_BYTES_MAX) {
        Some(text) => {
            Err(invalid(format!("the filter {} is longer than {TEXT_BYTES_MAX} bytes", excerpt(text))))
        }
        None => Ok(()),
    }
}

/// Turns a query into the object that JSON-RPC would send.
pub(crate) fn fields_of(query: &str) -> Result<Map<String, Value>, Fault> {
    let mut fields = Map::new();
    for (name, text) in query_pairs(query) {
        let name = &*name;
        let wrong = |allowed: &str| invalid(format!("{name} must be {allowed}"));
        let value = match name {
            "from" | "to" => {
                text.parse::<u64>().map_err(|_| wrong("a time in milliseconds since 1970"))?.into()
            }
            "step" | "limit" => text.parse::<u64>().map_err(|_| wrong("a whole number"))?.into(),
            "image" | "corrected" | "partial" => {
                text.parse::<bool>().map_err(|_| wrong("true or false"))?.into()
            }
            "verdict" => text.split(',').collect(),
            _ => text.into(),
        };
        if fields.insert(name.to_owned(), value).is_some() {
            return Err(invalid(format!("{} is given twice", excerpt(name))));
        }
    }
    Ok(fields)
}

/// Reads params out of their fields.
pub(crate) fn read<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, Fault> {
    serde_json::from_value(fields.into()).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn search(query: &str) -> Result<Search, Fault> {
        read::<SearchParams>(fields_of(query)?)?.into_search(None)
    }

    #[test]
    fn a_query_becomes_a_filter() {
        let Search { filter, limit, .. } =
            search("verdict=nok%2Cerror&part=007+a%2B&from=5&image=true").unwrap();
        let verdicts = vec![Verdict::Nok, Verdict::Error];
        let (part, since_ms, has_image) = (Some("007 a+".to_owned()), Some(5), Some(true));
        assert_eq!(
            (filter, limit),
            (Filter { verdicts, part, since_ms, has_image, ..Filter::default() }, 100)
        );
    }

    #[test]
    fn what_would_be_skipped_is_rejected_by_name() {
        for (query, named) in [
            ("modell=weld", "modell"),
            ("scope=*", "scope"),
            ("verdict=bad", "bad"),
            ("from=today", "from"),
            ("limit=0", "limit"),
            ("limit=1001", "limit"),
            ("image=yes", "image"),
            ("part=1&part=2", "part"),
        ] {
            assert!(search(query).unwrap_err().message.contains(named), "{query}");
        }
    }

    proptest! {
        #[test]
        fn any_part_number_survives_a_query(part in ".+") {
            let encoded: String = part.bytes().flat_map(|byte| format!("%{byte:02x}").into_bytes()).map(char::from).collect();
            prop_assert_eq!(search(&format!("part={encoded}")).unwrap().filter.part, Some(part));
        }

        #[test]
        fn no_query_panics(query in "((from|limit|verdict|cursor|\\PC{0,3})=?[0-9a-f%,+é-]{0,40}&?){0,4}") {
            drop(search(&query));
        }
    }
}
