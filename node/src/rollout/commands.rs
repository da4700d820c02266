//! `models.rollout`: the status of this node's rollouts, and an operator's promotion or abort.

use lineside_node_repository::VersionId;
use lineside_wire::{
    Fault, FaultCode, ModelVersion, RolloutInfo, RolloutOrder, RolloutResult, RolloutState, RolloutStatus,
    Withheld, versions::RolloutRequest,
};
use tokio::time::Instant;
use tracing::info;

use super::{KnownRollout, Rollouts};
use crate::statistics::now_ms;

impl Rollouts {
    /// Executes an operator's command, if any, and returns the status of the rollouts. A command applies only to a
    /// version that `is_current`.
    pub(crate) fn execute(
        &self,
        request: &RolloutRequest,
        is_current: impl Fn(ModelVersion) -> bool,
    ) -> Result<RolloutResult, Fault> {
        if let Some(order) = request.order {
            self.order(request, order, is_current)?;
        }
        let is_selected = |known: &KnownRollout| {
            !known.is_untried() && request.model.as_ref().is_none_or(|model| *model == known.name)
        };
        let mut rollouts: Vec<_> =
            self.known().into_iter().filter(is_selected).map(|known| self.status(known)).collect();
        rollouts.sort_by(|a, b| (&a.model, a.version).cmp(&(&b.model, b.version)));
        Ok(RolloutResult { rollouts })
    }

    fn order(
        &self,
        request: &RolloutRequest,
        order: RolloutOrder,
        is_current: impl Fn(ModelVersion) -> bool,
    ) -> Result<(), Fault> {
        let RolloutRequest { model, version, force, .. } = request;
        let name =
            model.as_ref().ok_or_else(|| Fault::new(FaultCode::InvalidParams, "a model name is required"))?;
        let no_canary =
            |why: &str| Fault::new(FaultCode::ModelNotFound, format!("no canary of {name} is running{why}"));
        let mut known = self.lock();
        let current = known.rollouts.iter_mut().filter(|own| {
            own.name == *name
                && !own.is_untried()
                && version.is_none_or(|version| version == own.version)
                && is_current(own.version)
        });
        let own = current.max_by_key(|own| own.version).ok_or_else(|| no_canary(""))?;
        let version = own.version;
        let (state, reason) = match (order, own.info.state) {
            (RolloutOrder::Promote, RolloutState::Back) if !force => {
                return Err(no_canary(&format!(": version {version} has failed")));
            }
            (RolloutOrder::Abort, RolloutState::Proved) => {
                return Err(no_canary(&format!(": version {version} is already promoted")));
            }
            (RolloutOrder::Promote, _) => (RolloutState::Proved, None),
            (RolloutOrder::Abort, _) => (RolloutState::Back, Some(Withheld::Aborted.reason().to_owned())),
        };
        if own.info.state != state {
            let at_ms = now_ms().max(own.info.at_ms.saturating_add(1));
            own.info = RolloutInfo { state, reason, at_ms, ..own.info.clone() };
            info!(model = %name, %version, state = state.as_str(), "rollout changed by an operator");
            self.decided(&VersionId { name: name.clone(), version }, &own.info);
            self.save(&known);
        }
        Ok(())
    }

    fn status(&self, KnownRollout { name, version, info, .. }: KnownRollout) -> RolloutStatus {
        let running = self.running(&name).filter(|running| running.id.version == version);
        let mut status = RolloutStatus {
            model: name,
            version,
            from: info.from,
            state: info.state,
            step: String::new(),
            left_s: 0,
            calls: 0,
            failures: 0,
            reason: info.reason,
        };
        if let Some(running) = running {
            let now = Instant::now();
            let rollout = running.lock();
            (status.calls, status.failures) = rollout.counts();
            if info.state == RolloutState::Running {
                status.step = rollout.step().map(|step| step.share.to_string()).unwrap_or_default();
                status.left_s = rollout.left(now).as_secs();
                status.reason = rollout.waits_for(now);
            }
        }
        status
    }
}
