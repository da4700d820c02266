//! Commissioning: an engineer's methods and routes for stations, cameras and teaching.
//!
//! All except a record's heat map require `stations.manage`. The member implements them through [`Commissioning`].

mod routes;

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway_core::admission::auth::{Caller, Permission};
use lineside_wire::{Fault, FaultCode, ModelName, ModelVersion};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{records::Record, services::Shard};
pub use routes::answer;

type BackendFuture<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// The commissioning backend, which the member implements. The gateway has already authorised the caller.
pub trait Commissioning: Send + Sync {
    fn call(&self, call: Call, engineer: Engineer) -> BackendFuture<'_, Value>;

    /// Captures a test image, and returns the file or the camera's failure.
    fn test_camera(
        &self,
        change: StationChange,
        engineer: Engineer,
    ) -> BackendFuture<'_, Result<Bytes, CameraFailure>>;

    /// Stores a teaching image, and returns its id. `record` is the id of the record that it was taken from.
    fn add_image(
        &self,
        of: OfRecipe,
        label: Label,
        record: Option<String>,
        file: Bytes,
    ) -> BackendFuture<'_, String>;

    fn image(&self, of: OfRecipe, id: String) -> BackendFuture<'_, Option<Bytes>>;

    /// Computes the heat map of a record's image, with the model version that judged it.
    fn heatmap(&self, record: Record, image: Bytes) -> BackendFuture<'_, Value>;

    fn put_backbone(&self, file: Bytes) -> BackendFuture<'_, ()>;
}

/// The caller of a commissioning method.
#[derive(Clone, Debug)]
pub struct Engineer {
    /// The key's name, id and address, for the history.
    pub name: String,
    /// Whether the login was given the passphrase of the CA key.
    pub has_passphrase: bool,
}

/// A camera failure, whose code is one of a fixed set.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CameraFailure {
    pub code: String,
    pub message: String,
}

/// A commissioning call with its params.
#[derive(Debug)]
pub enum Call {
    GetSettings(OfStation),
    Check(StationChange),
    Review(StationChange),
    Apply(StationChange),
    History(OfStation),
    Remove(Removal),
    ListCameras(OfMember),
    GetTeaching(OfRecipe),
    LabelImages(Labelling),
    CopyImages(CopyParams),
    Report(OfVersion),
    Teach(TeachParams),
    Cancel(OfStation),
    Publish(PublishParams),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfStation {
    pub station: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfVersion {
    pub model: ModelName,
    pub version: Option<ModelVersion>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfRecipe {
    pub station: String,
    /// 0 for a station without `recipes`.
    #[serde(default)]
    pub recipe: u16,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyParams {
    pub station: String,
    pub from: u16,
    pub recipe: u16,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfMember {
    pub member: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StationChange {
    /// The keys of a `[[stations]]` table.
    pub settings: Map<String, Value>,
    /// The revision that is changed; `None` for a new station.
    pub revision: Option<String>,
    /// The camera's password. `None` keeps the stored one, and an empty string removes it.
    pub password: Option<Secret>,
    /// The camera's certificate. `None` keeps the stored one, and an empty string removes it.
    pub certificate: Option<Secret>,
    /// The id of the teaching result that becomes each recipe's model version, by recipe number.
    #[serde(default)]
    pub taught: BTreeMap<String, String>,
    /// Whether to apply the change even if a NOK becomes OK, or nothing was compared.
    #[serde(default)]
    pub accept: bool,
    /// Whether a review runs its comparison again.
    #[serde(default)]
    pub fresh: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Removal {
    pub station: String,
    pub revision: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Labelling {
    pub station: String,
    #[serde(default)]
    pub recipe: u16,
    pub images: Vec<String>,
    /// The new label. `None` deletes the images, so the field is required.
    #[serde(deserialize_with = "Option::deserialize")]
    pub label: Option<Label>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TeachParams {
    pub station: String,
    #[serde(default)]
    pub recipe: u16,
    pub model: ModelName,
    /// The image region: `None` for the recipe's region, and empty for the whole image.
    pub region: Option<Vec<u32>>,
    pub size: Option<u32>,
    /// `None` leaves a check as the serving version has it, or at its default.
    pub surface: Option<bool>,
    pub colour: Option<bool>,
    pub presence: Option<bool>,
    #[serde(default)]
    pub keep_odd: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublishParams {
    pub station: String,
    #[serde(default)]
    pub recipe: u16,
    pub threshold: Option<f64>,
    /// Whether the model may replace one of the same name.
    #[serde(default)]
    pub replace: bool,
    /// Whether it may pass known bad parts.
    #[serde(default)]
    pub accept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Label {
    Good,
    Bad,
}

/// A string that must never be logged.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Call {
    pub(crate) async fn run(self, shard: &Shard, caller: &Caller) -> Result<Value, Fault> {
        if matches!(&self, Self::Publish(_))
            || matches!(&self, Self::Apply(change) if !change.taught.is_empty())
        {
            shard.shared.auth.may(caller, Permission::Push, None)?;
        }
        backend(shard)?.call(self, engineer(shard, caller)).await
    }
}

fn backend(shard: &Shard) -> Result<Arc<dyn Commissioning>, Fault> {
    shard
        .services
        .commissioning()
        .ok_or_else(|| Fault::new(FaultCode::Unreachable, "this gateway runs no stations"))
}

fn engineer(shard: &Shard, caller: &Caller) -> Engineer {
    Engineer { name: caller.to_string(), has_passphrase: shard.shared.auth.has_passphrase(caller) }
}
