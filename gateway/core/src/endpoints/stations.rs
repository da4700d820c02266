//! Operations on stations.

use super::{BINARY, Endpoint, JSON, Operation};
use crate::admission::auth::Permission;

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::get(Endpoint::Stations, "stations", "Stations", "listStations", &["/v1/stations"])
        .says("List stations", "Those of the whole cluster whose models the caller may use.")
        .needs(Permission::Statistics)
        .gives(&[(JSON, "Stations")])
        .refuses(&[503]),
    Operation::post(
        Endpoint::StationTrigger,
        "station_trigger",
        "Stations",
        "triggerStation",
        &["/v1/stations/{station}/trigger"],
    )
    .says(
        "Inspect a part",
        "Takes a fresh image and returns the verdict. The status is 200 also when `result` is `error`. A trigger is \
         never retried.",
    )
    .needs(Permission::Infer)
    .may_take(&[(JSON, "Trigger")])
    .gives(&[(JSON, "Inspection")])
    .refuses(&[404, 409, 502, 503]),
    Operation::get(Endpoint::StationImage, "station_image", "Stations", "getStationImage", &["/v1/stations/{station}/image"])
        .says(
            "Get the live image",
            "The camera's last image, with its number in `X-Lineside-Frame` and its age in seconds in `X-Lineside-Age`. \
             The status is 204 if there is none, or if it has the number `after`.",
        )
        .needs(Permission::Records)
        .with(&["AfterFrame"])
        .gives(&[("image/*", "Binary"), (BINARY, "Binary")])
        .refuses(&[404, 503]),
];
