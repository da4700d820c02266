//! The rows of the methods in [`commissioning`](crate::commissioning).

use lineside_gateway_core::admission::auth::Permission;
use lineside_wire::Fault;

use super::{JSON, Method, MethodSpec, Param, needed, optional, row};
use crate::{commissioning::Call, methods::Params};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommissioningMethod {
    GetSettings,
    Check,
    Review,
    Apply,
    History,
    Remove,
    ListCameras,
    GetTeaching,
    LabelImages,
    CopyImages,
    Report,
    Teach,
    Cancel,
    Publish,
}

impl CommissioningMethod {
    /// Decodes the params of this method.
    ///
    /// # Errors
    /// The params are invalid.
    pub fn read(self, params: &impl Params) -> Result<Call, Fault> {
        match self {
            Self::GetSettings => params.read().map(Call::GetSettings),
            Self::Check => params.read().map(Call::Check),
            Self::Review => params.read().map(Call::Review),
            Self::History => params.read().map(Call::History),
            Self::CopyImages => params.read().map(Call::CopyImages),
            Self::Report => params.read().map(Call::Report),
            Self::Apply => params.read().map(Call::Apply),
            Self::Remove => params.read().map(Call::Remove),
            Self::ListCameras => params.read().map(Call::ListCameras),
            Self::GetTeaching => params.read().map(Call::GetTeaching),
            Self::LabelImages => params.read().map(Call::LabelImages),
            Self::Teach => params.read().map(Call::Teach),
            Self::Cancel => params.read().map(Call::Cancel),
            Self::Publish => params.read().map(Call::Publish),
        }
    }
}

const STATION: Param = needed("station", "Text", "The station's name.");

const RECIPE: Param =
    optional("recipe", "Count", "The recipe's number; default: 0, for a station without recipes.");

const CHANGE: &[Param] = &[
    needed("settings", "Object", "The keys of a [[stations]] table, without a command or a file."),
    optional("revision", "Text", "For an existing station, that of stations.settings."),
    optional(
        "password",
        "Text",
        "The camera's password; default: the stored one, while address and member stay.",
    ),
    optional("certificate", "Text", "The camera's certificate as PEM, likewise. An empty text removes it."),
    optional(
        "taught",
        "Object",
        "By a recipe's number, the id of the taught result that becomes its version.",
    ),
    optional("accept", "Flag", "Applies it even if a NOK becomes OK, or there is no finished review."),
    optional("fresh", "Flag", "Has a review compare anew, on the newest records."),
];

const fn of(
    method: CommissioningMethod,
    name: &'static str,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    MethodSpec {
        wires: JSON,
        ..row(Method::Commissioning(method), name, Some(Permission::Stations), takes, gives, summary)
    }
}

pub(super) const ROWS: &[MethodSpec] = &[
    of(
        CommissioningMethod::GetSettings,
        "stations.settings",
        &[STATION],
        "StationSettings",
        "Returns a station's pushed settings, without its secrets; only on a CA host.",
    ),
    of(
        CommissioningMethod::Check,
        "stations.check",
        CHANGE,
        "StationRevision",
        "Validates a station's settings, and returns their TOML; only on a CA host.",
    ),
    of(
        CommissioningMethod::Review,
        "stations.review",
        CHANGE,
        "StationReview",
        "Compares a station's settings with what its line runs; call it again while it is running. Only on a CA host.",
    ),
    of(
        CommissioningMethod::History,
        "stations.history",
        &[STATION],
        "StationHistory",
        "Lists a station's revisions, each with the settings that restore it; only on a CA host.",
    ),
    of(
        CommissioningMethod::Apply,
        "stations.apply",
        CHANGE,
        "StationRevision",
        "Adds or changes a station, as a pushed revision; only on a CA host.",
    ),
    of(
        CommissioningMethod::Remove,
        "stations.remove",
        &[STATION, needed("revision", "Text", "That of stations.settings.")],
        "StationRevision",
        "Removes a station, as a pushed revision; only on a CA host.",
    ),
    of(
        CommissioningMethod::ListCameras,
        "cameras.list",
        &[needed("member", "Text", "The name or id of a member with a gateway.")],
        "Cameras",
        "Lists the GenICam cameras and video devices of a machine; only on a CA host.",
    ),
    of(
        CommissioningMethod::GetTeaching,
        "teaching.get",
        &[STATION, RECIPE],
        "Teaching",
        "Returns a station's images at this gateway, the progress of teaching, and its report.",
    ),
    of(
        CommissioningMethod::LabelImages,
        "teaching.label",
        &[
            STATION,
            RECIPE,
            needed("images", "ImageIds", "The images."),
            needed("label", "NewLabel", "null deletes them."),
        ],
        "Done",
        "Gives images another label, or deletes them.",
    ),
    of(
        CommissioningMethod::CopyImages,
        "teaching.copy",
        &[
            STATION,
            needed("from", "Count", "The recipe that has them."),
            needed("recipe", "Count", "The recipe that gets them."),
        ],
        "Done",
        "Adds the images of one recipe to those of another.",
    ),
    of(
        CommissioningMethod::Report,
        "teaching.report",
        &[
            needed("model", "ModelName", "The model."),
            optional("version", "ModelVersion", "Default: the newest that serves."),
        ],
        "TeachingReport",
        "Returns the report of a taught version that serves, and its threshold.",
    ),
    of(
        CommissioningMethod::Teach,
        "teaching.start",
        &[
            STATION,
            RECIPE,
            needed("model", "ModelName", "The name that the model will have."),
            optional("region", "Edges", "Empty for the whole image; default: the recipe's region."),
            optional("size", "Count", "As --size of `lineside models teach`."),
            optional("surface", "Flag", "The surface check; default: as it serves, or on."),
            optional("colour", "Flag", "The colour check; default: as it serves, or on."),
            optional(
                "presence",
                "Flag",
                "The presence check; default: as it serves, or on in a fixed position.",
            ),
            optional("keep_odd", "Flag", "Also teaches the good images that lie far from all others."),
        ],
        "Done",
        "Starts teaching a model from a station's images, in a child process of this gateway.",
    ),
    of(CommissioningMethod::Cancel, "teaching.cancel", &[STATION], "Done", "Stops that."),
    of(
        CommissioningMethod::Publish,
        "teaching.publish",
        &[
            STATION,
            RECIPE,
            optional("threshold", "Number", "A higher score fails; default: 0.5."),
            optional("replace", "Flag", "Needed if the cluster has a model of this name."),
            optional("accept", "Flag", "Needed if it passes known bad parts."),
        ],
        "Published",
        "Pushes the taught model. Also needs repository.push.",
    ),
];
