//! Operations on stations.

use super::{BINARY, Endpoint, JSON, Operation};
use crate::admission::auth::Permission;

/// The steps of commissioning that carry a file. The others are JSON-RPC methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommissioningAction {
    TestCamera,
    AddImage,
    GetImage,
    PutBackbone,
    Heatmap,
}

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::get(Endpoint::Stations, "stations", "Stations", "listStations", &["/v1/stations"])
        .describe("List stations", "All stations of the cluster whose models the caller may use.")
        .needs(Permission::Statistics)
        .gives(&[(JSON, "Stations")])
        .errors(&[503]),
    Operation::post(
        Endpoint::StationTrigger,
        "station_trigger",
        "Stations",
        "triggerStation",
        &["/v1/stations/{station}/trigger"],
    )
    .describe(
        "Inspect a part",
        "Takes a fresh image and returns the verdict. The status is 200 also when `result` is `error`. A trigger is \
         never retried.",
    )
    .needs(Permission::Infer)
    .with(&["Part", "PartHeader"])
    .optional_body(&[(JSON, "Trigger")])
    .gives(&[(JSON, "Inspection")])
    .errors(&[404, 409, 502, 503]),
    Operation::post(
        Endpoint::StationSwitch,
        "station_switch",
        "Stations",
        "switchStation",
        &["/v1/stations/{station}/switch"],
    )
    .describe(
        "Switch to the standby",
        "Hands over between two parts, and returns when the other member is active. `force` also needs \
         `stations.manage`.",
    )
    .needs(Permission::Cordon)
    .optional_body(&[(JSON, "Switch")])
    .gives(&[(JSON, "ActiveMember")])
    .errors(&[404, 409, 503]),
    Operation::get(Endpoint::StationImage, "station_image", "Stations", "getStationImage", &["/v1/stations/{station}/image"])
        .describe(
            "Get the live image",
            "The camera's last image, with its number in `X-Lineside-Frame` and its age in seconds in `X-Lineside-Age`. \
             The status is 204 if there is none, or if it has the number `after`.",
        )
        .needs(Permission::Records)
        .with(&["AfterFrame"])
        .gives(&[("image/*", "Binary"), (BINARY, "Binary")])
        .errors(&[404, 503]),
    Operation::post(
        Endpoint::Commissioning(CommissioningAction::TestCamera),
        "camera_test",
        "Stations",
        "testCamera",
        &["/v1/cameras/test"],
    )
    .describe(
        "Test a camera",
        "An image from the camera of a station's settings, which need not be applied; only on a CA host. Without one \
         the status is 502, with a code that begins with `camera_`.",
    )
    .needs(Permission::Stations)
    .takes(&[(JSON, "StationChange")])
    .gives(&[("image/*", "Binary"), (BINARY, "Binary")])
    .errors(&[502, 503]),
    Operation::post(
        Endpoint::Commissioning(CommissioningAction::AddImage),
        "teaching_images",
        "Stations",
        "addTeachingImage",
        &["/v1/teaching/{station}/images"],
    )
    .describe("Add an image to teach from", "It is kept at this gateway. The station need not exist yet.")
    .needs(Permission::Stations)
    .with(&["ImageLabel", "ImageRecipe", "ImageRecord"])
    .takes(&[(BINARY, "Binary")])
    .gives(&[(JSON, "TeachingImage")])
    .errors(&[503]),
    Operation::get(
        Endpoint::Commissioning(CommissioningAction::GetImage),
        "teaching_image",
        "Stations",
        "getTeachingImage",
        &["/v1/teaching/{station}/images/{image}"],
    )
    .describe("Get a teaching image", "As it was added.")
    .needs(Permission::Stations)
    .with(&["ImageRecipe"])
    .gives(&[("image/*", "Binary"), (BINARY, "Binary")])
    .errors(&[404, 503]),
    Operation::put(
        Endpoint::Commissioning(CommissioningAction::PutBackbone),
        "teaching_backbone",
        "Stations",
        "putBackbone",
        &["/v1/teaching/backbone"],
    )
    .describe("Upload the backbone", "For a gateway that cannot download it. Only the pinned file is accepted.")
    .needs(Permission::Stations)
    .takes(&[(BINARY, "Binary")])
    .gives(&[(JSON, "Stored")])
    .errors(&[503]),
    Operation::get(
        Endpoint::Commissioning(CommissioningAction::Heatmap),
        "record_heatmap",
        "Records",
        "getRecordHeatmap",
        &["/v1/records/{record}/heatmap"],
    )
    .describe(
        "Get a record's heat map",
        "Where the version that judged the part finds a defect. It makes no record, and also needs the right to see \
         or use that model.",
    )
    .needs(Permission::Records)
    .gives(&[(JSON, "RecordHeatmap")])
    .errors(&[404, 503]),
];
