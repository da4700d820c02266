//! Commissioning: an engineer's methods and routes for stations, cameras and teaching.
//!
//! All except a record's heat map require `stations.manage`. The member implements them through [`Commissioning`].

mod routes;

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway_core::admission::auth::Caller;
use lineside_wire::{Fault, FaultCode, ModelName, ModelVersion};
use schemars::JsonSchema;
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

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OfStation {
    /// The station's name.
    pub station: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OfVersion {
    /// The model.
    pub model: ModelName,
    /// Default: the newest that serves.
    pub version: Option<ModelVersion>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OfRecipe {
    /// The station's name.
    pub station: String,
    /// The recipe's number; default: 0, for a station without recipes.
    #[serde(default)]
    pub recipe: u16,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CopyParams {
    /// The station's name.
    pub station: String,
    /// The recipe that has them.
    pub from: u16,
    /// The recipe that gets them.
    pub recipe: u16,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OfMember {
    /// The name or id of a member with a gateway.
    pub member: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StationChange {
    /// The keys of a `[[stations]]` table, without a command or a file.
    pub settings: Map<String, Value>,
    /// For an existing station, that of stations.settings.
    pub revision: Option<String>,
    /// The camera's password; default: the stored one, while address and member stay. An empty text removes it.
    #[schemars(with = "Option<String>")]
    pub password: Option<Secret>,
    /// The camera's certificate as PEM, likewise.
    #[schemars(with = "Option<String>")]
    pub certificate: Option<Secret>,
    /// By a recipe's number, the id of the taught result that becomes its version.
    #[serde(default)]
    pub taught: BTreeMap<String, String>,
    /// Applies it even if a NOK becomes OK, or there is no finished review.
    #[serde(default)]
    pub accept: bool,
    /// Has a review compare anew, on the newest records.
    #[serde(default)]
    pub fresh: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Removal {
    /// The station's name.
    pub station: String,
    /// That of stations.settings.
    pub revision: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["station", "images", "label"]))]
pub struct Labelling {
    /// The station's name.
    pub station: String,
    /// The recipe's number; default: 0, for a station without recipes.
    #[serde(default)]
    pub recipe: u16,
    /// The ids of the images.
    pub images: Vec<String>,
    /// Their new label. It is required, because null deletes them.
    #[serde(deserialize_with = "Option::deserialize")]
    pub label: Option<Label>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TeachParams {
    /// The station's name.
    pub station: String,
    /// The recipe's number; default: 0, for a station without recipes.
    #[serde(default)]
    pub recipe: u16,
    /// The name that the model will have.
    pub model: ModelName,
    /// Left, top, right and bottom, in pixels. Empty for the whole image; default: the recipe's region.
    pub region: Option<Vec<u32>>,
    /// As --size of `lineside models teach`.
    pub size: Option<u32>,
    /// The surface check; default: as it serves, or on.
    pub surface: Option<bool>,
    /// The colour check; default: as it serves, or on.
    pub colour: Option<bool>,
    /// The presence check; default: as it serves, or on in a fixed position.
    pub presence: Option<bool>,
    /// Also teaches the good images that lie far from all others.
    #[serde(default)]
    pub keep_odd: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishParams {
    /// The station's name.
    pub station: String,
    /// The recipe's number; default: 0, for a station without recipes.
    #[serde(default)]
    pub recipe: u16,
    /// A higher score fails; default: 0.5.
    pub threshold: Option<f64>,
    /// Needed if the cluster has a model of this name.
    #[serde(default)]
    pub replace: bool,
    /// Needed if it passes known bad parts.
    #[serde(default)]
    pub accept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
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

pub(crate) fn backend(shard: &Shard) -> Result<Arc<dyn Commissioning>, Fault> {
    shard
        .services
        .commissioning()
        .ok_or_else(|| Fault::new(FaultCode::Unreachable, "this gateway runs no stations"))
}

pub(crate) fn engineer(shard: &Shard, caller: &Caller) -> Engineer {
    Engineer { name: caller.to_string(), has_passphrase: shard.shared.auth.has_passphrase(caller) }
}
