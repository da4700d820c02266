//! The error codes that a station gives its PLC.

use lineside_station::ErrorCode;
use serde::Serialize;

use crate::output::Table;

#[derive(Debug, Serialize)]
pub(super) struct StationRow {
    pub(super) code: &'static str,
    /// The number that the PLC reads.
    pub(super) station_code: u16,
    means: &'static str,
    remedy: &'static str,
}

pub(super) fn rows() -> Vec<StationRow> {
    let row = |code: ErrorCode| StationRow {
        code: code.name(),
        station_code: code.number(),
        means: code.description(),
        remedy: remedy(code),
    };
    ErrorCode::ALL.map(row).into()
}

const fn remedy(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::CameraDown => "`lineside stations` says why; check the camera's power, cable and login",
        ErrorCode::NoImage => "check the camera's network and trigger, or raise `deadline`",
        ErrorCode::FrozenImage => "restart the camera; for a synthetic source, set `camera_allow_frozen`",
        ErrorCode::OldImage => {
            "set `camera_delay` if it is missing, or lower the camera's resolution or frame rate"
        }
        ErrorCode::ModelUnavailable => "`lineside models` shows why",
        ErrorCode::Overloaded => "add a node, or send fewer other requests",
        ErrorCode::InferenceFailed => "`lineside stations` has the model's message",
        ErrorCode::Deadline => "raise the station's `deadline`, or add a node",
        ErrorCode::NoVerdict => "give the model a [predict.verdict], or set `pass` and `fail` to its words",
        ErrorCode::Truncated => "raise the model's limit of boxes, or the step's limit of crops",
        ErrorCode::Unsure => "look at the part's record, and give the route a target for unsure predictions",
        ErrorCode::MissedTrigger => "let the PLC wait for each result, or leave more time between parts",
        ErrorCode::PlcLost => "check the PLC's network, and `trigger.timeout`",
        ErrorCode::Stopped => "inspect the part again; the member stopped, or the station's settings changed",
        ErrorCode::DamagedImage => {
            "check the camera's network; `lineside stations` names the setting to change"
        }
        ErrorCode::UnpairedImage => {
            "check `camera_mode` and the trigger wire, and pause the line for longer than `deadline`"
        }
        ErrorCode::ImageCheck => "check the light, the lens and the focus",
        ErrorCode::UnknownRecipe => {
            "have the PLC set the recipe before the trigger, or add its number to `recipes`"
        }
        ErrorCode::NoModel => "teach or choose a model on the station's page, or set `model`",
        ErrorCode::SecondWriter => "stop one of the two stations, or give it registers of its own",
        ErrorCode::Switched => "inspect the part again; `lineside stations` shows the cause of the switch",
    }
}

impl StationRow {
    pub(super) fn text(&self) -> String {
        let Self { code, station_code, means, remedy } = self;
        format!(
            "{code} (a station's error {station_code}): {means}\n  the part has no verdict, and must not pass\n  fix: {remedy}\n"
        )
    }
}

pub(super) fn table(rows: &[StationRow]) -> Table {
    let mut table = Table::new(["STATION ERROR", "PLC", "MEANING"]).right([1]);
    for StationRow { code, station_code, means, .. } in rows {
        table.row([(*code).to_owned(), station_code.to_string(), (*means).to_owned()]);
    }
    table
}
