//! A record in a type that can gain fields, which [`Record`] and [`NewRecord`](crate::NewRecord) cannot.

use std::ops::Deref;

use lineside_wire::RequestClient;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Record;

/// A stored inspection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Record")]
#[non_exhaustive]
pub struct InspectionRecord {
    /// The fields of 0.5.0.
    #[serde(flatten)]
    pub base: Record,
    /// All further fields.
    #[serde(flatten)]
    pub details: Details,
}

/// The fields of a record beyond those of [`Record`]. Each is stored, forwarded and served as it was submitted, and needs
/// a default for older records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    /// The client that sent the request or triggered the station; `null` for a PLC, a camera or a timer.
    pub client: Option<RequestClient>,
    /// The fields of later releases, which a gateway must not drop during a rolling upgrade, nor a correction after a
    /// rollback.
    #[serde(flatten)]
    #[schemars(skip)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

impl Details {
    /// Returns the details of an inspection for this client.
    #[must_use]
    pub fn of_client(client: Option<RequestClient>) -> Self {
        Self { client, ..Self::default() }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl From<Record> for InspectionRecord {
    fn from(base: Record) -> Self {
        Self { base, details: Details::default() }
    }
}

impl Deref for InspectionRecord {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.base
    }
}
