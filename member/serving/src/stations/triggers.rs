//! Triggers a station: here, on its member, or on the active member of its pair.

use std::time::Duration;

use lineside_certs::roles;
use lineside_gateway::stations::TriggerParams;
use lineside_mesh::{CallFailure, Destination, Outbound};
use lineside_station::TriggerError;
use lineside_wire::{Fault, FaultCode};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    directory::{Directory, not_running},
    forward::Forward,
    standby::switch::RETRY_INTERVAL,
};

/// The timeout of a forwarded trigger: the longest deadline of a station, plus the round trip.
pub(super) const TRIGGER_TIMEOUT: Duration = Duration::from_secs(62);

/// The shortest wait for the active member of a pair to respond, however short the station's deadline is.
pub(super) const SEARCH_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// How long after its deadline a pair's result may arrive. After that its member counts as lost, and the next part must
/// not wait.
const RESULT_GRACE: Duration = Duration::from_millis(500);

impl Directory {
    pub(super) async fn trigger_here(
        &self,
        TriggerParams { station, part, recipe, client }: TriggerParams,
    ) -> Result<Value, Fault> {
        let handle = self.handle(&station)?;
        let inspection = handle.trigger(part.map(String::from), recipe, client).await.map_err(|error| {
            let code = match error {
                TriggerError::Busy => FaultCode::Busy,
                TriggerError::PlcOnly | TriggerError::CameraOnly => FaultCode::InvalidRequest,
                TriggerError::InvalidPart => FaultCode::InvalidParams,
                // This is the only code that tells a gateway that it may try the other member.
                TriggerError::NotActive => FaultCode::Draining,
                TriggerError::Stopped => FaultCode::Unreachable,
            };
            Fault::new(code, format!("station {station}: {error}"))
        })?;
        // An upstream's prediction can hold what JSON allows and `Value` does not, such as 1e999.
        serde_json::to_value(&*inspection).map_err(|error| {
            Fault::new(
                FaultCode::InferenceFailed,
                format!("station {station}: the prediction cannot be read: {error}"),
            )
        })
    }

    /// Forwards a trigger without retries, because a second one would inspect another part. `deadline` is set for a
    /// pair.
    async fn trigger_at(
        &self,
        to: Destination,
        params: TriggerParams,
        deadline: Option<Duration>,
    ) -> Result<Value, Fault> {
        let station = params.station.clone();
        let lost = |why: &str| {
            Fault::new(
                FaultCode::Lost,
                format!("the result of station {station} was lost ({why}): treat the part as not OK"),
            )
        };
        let forward = Forward::Trigger { params, is_chosen: deadline.is_some() };
        let limit = deadline.map_or(TRIGGER_TIMEOUT, |deadline| deadline + RESULT_GRACE);
        match timeout(limit, self.mesh.call(to, Outbound::new(roles::STATIONS_FORWARD, forward))).await {
            Ok(Ok(reply)) => serde_json::from_slice(&reply.payload).map_err(|error| lost(&error.to_string())),
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(failure @ (CallFailure::Unreachable { .. } | CallFailure::Lost { sent: false, .. }))) => {
                Err(not_running(&station, &failure.to_string()))
            }
            Ok(Err(failure)) => Err(lost(&failure.to_string())),
            Err(_) => Err(lost("its member did not respond in time")),
        }
    }

    pub(super) async fn trigger_one(
        &self,
        to: Destination,
        params: TriggerParams,
        deadline: Option<Duration>,
    ) -> Result<Value, Fault> {
        if to.node == self.local.state().node {
            self.trigger_here(params).await
        } else {
            self.trigger_at(to, params, deadline).await
        }
    }

    /// Triggers the active member. Retries only if that member reports that it has started nothing.
    pub(super) async fn trigger_pair(
        &self,
        members: &[String; 2],
        deadline: Duration,
        params: TriggerParams,
    ) -> Result<Value, Fault> {
        let (station, until) = (&params.station, Instant::now() + deadline.max(SEARCH_TIMEOUT_MIN));
        while Instant::now() < until {
            let Ok(member) = timeout_at(until, self.find_active(station, members)).await else { break };
            let to = self.destination(member).map_err(|why| not_running(station, &why.to_string()))?;
            match self.trigger_one(to, params.clone(), Some(deadline)).await {
                Err(fault) if fault.code == FaultCode::Draining => sleep(RETRY_INTERVAL).await,
                outcome => return outcome,
            }
        }
        Err(not_running(station, "neither of its members is active; see `lineside stations`"))
    }
}
