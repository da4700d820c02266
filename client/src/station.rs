//! Triggers a station, at most once.

use std::time::Duration;

use lineside_balancer::Candidate;
use lineside_certs::roles::STATIONS_TRIGGER;
use lineside_mesh::{CallFailure, Destination, Outbound};
use lineside_wire::{FaultCode, Standing, Verdict, decode_part};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::{AskError, Client};

/// Exceeds the longest deadline of a station, plus the gateway's search for it.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(70);

/// A builder for a station's trigger, from [`Client::trigger`].
#[derive(Clone, Debug)]
#[must_use = "nothing is sent before `send`"]
pub struct TriggerRequest {
    client: Client,
    params: Params,
    timeout: Duration,
}

#[derive(Clone, Debug, Serialize)]
struct Params {
    station: String,
    part: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recipe: Option<u16>,
}

/// A station's result for one part.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Inspection {
    /// Counts the inspections since the station started, from 1.
    pub number: u64,
    /// The trigger's part number.
    pub part: Option<String>,
    /// [`Verdict::Ok`], [`Verdict::Nok`] or [`Verdict::Error`].
    #[serde(rename = "result", deserialize_with = "verdict")]
    pub verdict: Verdict,
    /// The cause of [`Verdict::Error`].
    pub error: Option<InspectionFailure>,
    /// The anomaly score, or that of the best label or box.
    pub score: Option<f64>,
    /// The model, pipeline or route that the station uses.
    pub model: String,
    /// The model's whole JSON, if it arrived in time.
    pub prediction: Option<Value>,
}

/// Why a station could not inspect a part.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct InspectionFailure {
    /// The error code, as a PLC reads it.
    pub code: u16,
    /// The name of the code.
    pub name: String,
    /// A human-readable description.
    pub message: String,
}

impl Inspection {
    /// Returns whether the station passed the part.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.verdict == Verdict::Ok
    }
}

impl Client {
    /// Starts a request that makes a station take a fresh image and inspect it.
    pub fn trigger(&self, station: &str) -> TriggerRequest {
        let params = Params { station: station.to_owned(), part: None, recipe: None };
        TriggerRequest { client: self.clone(), params, timeout: TIMEOUT_DEFAULT }
    }
}

impl TriggerRequest {
    /// Sets the part number for the result and its record.
    pub fn part(mut self, number: &str) -> Self {
        self.params.part = Some(number.to_owned());
        self
    }

    /// Chooses one of the station's recipes.
    pub const fn recipe(mut self, number: u16) -> Self {
        self.params.recipe = Some(number);
        self
    }

    /// Sets the timeout for the result: 70 seconds by default. The station's own deadline applies as well.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.timeout = deadline;
        self
    }

    /// Sends the trigger and waits for the result.
    ///
    /// It fails over only if the trigger cannot have reached the station: a second one could inspect the next part.
    ///
    /// # Errors
    /// The station is unknown or rejected the trigger, or its result was lost. Treat the part as not OK.
    pub async fn send(self) -> Result<Inspection, AskError> {
        timeout(self.timeout, self.try_gateways())
            .await
            .unwrap_or(Err(AskError::Late { within: self.timeout }))
    }

    async fn try_gateways(&self) -> Result<Inspection, AskError> {
        let mesh = self.client.pool().transport();
        // A gateway only relays the trigger, so its load does not matter, but an open connection saves a handshake.
        let mut gateways = self.client.roster().gateways();
        gateways.sort_by_cached_key(|gateway| {
            (gateway.standing != Standing::Alive, gateway.draining, mesh.signs(gateway.node).is_none())
        });
        let mut error = AskError::NoMember;
        for Candidate { node, address, .. } in gateways {
            match mesh
                .call(Destination { node, address }, Outbound::new(STATIONS_TRIGGER, &self.params))
                .await
            {
                Err(failure) if is_undelivered(&failure) => error = failure.into(),
                response => {
                    return decode_part(&response?.result)
                        .map_err(|fault| AskError::Broken { node, reason: format!("{node}: {fault}") });
                }
            }
        }
        Err(error)
    }
}

/// Returns whether the failure proves that no station saw the trigger.
fn is_undelivered(failure: &CallFailure) -> bool {
    match failure {
        CallFailure::Unreachable { .. } => true,
        CallFailure::Lost { sent, .. } => !sent,
        // The gateway runs a release without stations.
        CallFailure::Fault { fault, .. } => fault.code == FaultCode::MethodNotFound,
        CallFailure::Invalid { .. } => false,
    }
}

fn verdict<'de, D: Deserializer<'de>>(result: D) -> Result<Verdict, D::Error> {
    Ok(match String::deserialize(result)?.as_str() {
        "OK" => Verdict::Ok,
        "NOK" => Verdict::Nok,
        _ => Verdict::Error,
    })
}

#[cfg(test)]
mod tests {
    use lineside_wire::{Fault, NodeId};
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unknown_or_missing_result_is_not_ok() {
        let parse =
            |result| Inspection::deserialize(json!({"number": 1, "model": "cells", "result": result}));
        assert!(parse(Some("OK")).unwrap().is_ok());
        assert_eq!(parse(Some("rework")).unwrap().verdict, Verdict::Error);
        assert!(parse(None).is_err());
    }

    #[test]
    fn a_trigger_that_may_have_arrived_is_not_retried() {
        let node = NodeId::from_bytes([1; 16]);
        let lost = |sent| CallFailure::Lost { node, sent, died: true, reason: String::new() };
        let fault = |code| CallFailure::Fault { node, fault: Fault::new(code, ""), report: None };
        assert!([lost(false), fault(FaultCode::MethodNotFound)].iter().all(is_undelivered));
        assert!(![lost(true), fault(FaultCode::Lost), fault(FaultCode::Busy)].iter().any(is_undelivered));
    }
}
