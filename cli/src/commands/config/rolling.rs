//! Decides which member restarts next with new settings, and which roll back if one does not become healthy. Pure.

use std::collections::VecDeque;

use anyhow::{anyhow, bail};
use lineside_client::Standing;
use lineside_diagnosis::subject;
use lineside_wire::{MemberRow, ModelInfo, ModelState, NodeId, SettingsStep};

/// The state of a rolling restart, which restarts one member at a time.
#[derive(Debug, Default)]
pub(super) struct RollingRestart {
    /// The members that still need a restart.
    waiting: VecDeque<NodeId>,
    /// The steps to send to members, in order.
    steps: VecDeque<(NodeId, SettingsStep)>,
    /// The member that is restarting.
    restarting: Option<NodeId>,
    /// The member that did not become healthy, and why.
    failed: Option<(NodeId, String)>,
}

impl RollingRestart {
    /// Takes the members that have received the new settings, and whether each needs a restart to apply them.
    pub(super) fn new(members: impl IntoIterator<Item = (NodeId, bool)>) -> Self {
        let mut rolling = Self::default();
        for (node, needs_restart) in members {
            if needs_restart {
                rolling.waiting.push_back(node);
            } else {
                rolling.steps.push_back((node, SettingsStep::Keep));
            }
        }
        rolling
    }

    /// Returns the next member and step, or `None` when done. After a restart, call [`Self::record_restart`] first.
    pub(super) fn next(&mut self) -> Option<(NodeId, SettingsStep)> {
        if let Some(step) = self.steps.pop_front() {
            return Some(step);
        }
        let node = self.waiting.pop_front()?;
        self.restarting = Some(node);
        Some((node, SettingsStep::Restart))
    }

    /// Records whether the restarted member is healthy and keeps the new settings, or else why not.
    pub(super) fn record_restart(&mut self, outcome: anyhow::Result<()>) {
        let Some(node) = self.restarting.take() else { return };
        let Err(why) = outcome else { return };
        // No further member tries settings that have failed once. Members that already became healthy keep them.
        let rollbacks = std::iter::once(node).chain(self.waiting.drain(..));
        self.steps.extend(rollbacks.map(|node| (node, SettingsStep::TakeBack)));
        self.failed = Some((node, why.to_string()));
    }

    /// Returns the member that did not become healthy, and why.
    pub(super) fn failed(&self) -> Option<&(NodeId, String)> {
        self.failed.as_ref()
    }
}

/// Checks that a restarted member is as healthy as before. A model that loads on demand counts as served.
///
/// # Errors
/// The first condition that is not met yet.
pub(super) fn check_healthy(before: &MemberRow, now: Option<&MemberRow>) -> anyhow::Result<()> {
    let alive = now.filter(|row| row.state.parse().is_ok_and(|state: Standing| state == Standing::Alive));
    let state = alive
        .and_then(|row| row.member.as_ref())
        .ok_or_else(|| anyhow!("the other members do not see it"))?;
    let Some(old) = &before.member else { return Ok(()) };
    if state.epoch <= old.epoch || state.draining {
        bail!("it has not restarted");
    }
    let on_demand = |model: &ModelInfo| model.engine.as_ref().is_some_and(|engine| engine.on_demand);
    let serves = |model: &&ModelInfo| model.state == ModelState::Ready || on_demand(model);
    let lost = old.models.iter().filter(serves).find(|model| {
        let mut own = state.models.iter().filter(serves);
        !own.any(|now| (&now.name, now.version) == (&model.name, model.version))
    });
    if let Some(model) = lost {
        bail!("it does not serve {} version {}", model.name, model.version);
    }
    let new = state.problems.iter().find(|(about, _)| !old.problems.contains_key(*about));
    let connecting = state.diagnostics.iter().find(|one| one.about == subject::CONNECTING);
    let missing = new.map(|(_, problem)| problem).or(connecting.map(|one| &one.message));
    missing.map_or(Ok(()), |missing| Err(anyhow!(missing.clone())))
}

#[cfg(test)]
mod tests {
    use SettingsStep::{Keep, Restart, TakeBack};

    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    #[test]
    fn members_restart_one_at_a_time() {
        let mut rolling = RollingRestart::new([(node(1), true), (node(2), false), (node(3), true)]);
        assert_eq!(rolling.next(), Some((node(2), Keep)), "it needs no restart");
        for number in [1, 3] {
            assert_eq!(rolling.next(), Some((node(number), Restart)));
            rolling.record_restart(Ok(()));
        }
        assert!(rolling.next().is_none() && rolling.failed().is_none());
    }

    #[test]
    fn an_unhealthy_member_stops_the_rolling_restart() {
        let mut rolling = RollingRestart::new([1, 2, 3, 4].map(|number| (node(number), true)));
        assert_eq!(rolling.next(), Some((node(1), Restart)));
        rolling.record_restart(Ok(()));
        assert_eq!(rolling.next(), Some((node(2), Restart)));
        rolling.record_restart(Err(anyhow!("no models")));
        let rollbacks: Vec<_> = std::iter::from_fn(|| rolling.next()).collect();
        assert_eq!(rollbacks, [2, 3, 4].map(|number| (node(number), TakeBack)));
        assert_eq!(rolling.failed(), Some(&(node(2), "no models".to_owned())));
    }

    #[test]
    fn a_member_is_healthy_when_it_serves_its_models_again() {
        let before =
            rows::row("press", vec![model("add", ModelState::Ready), model("old", ModelState::Unavailable)]);
        let mut now = before.clone();
        assert!(check_healthy(&before, None).is_err());
        assert!(check_healthy(&before, Some(&now)).is_err(), "it has not restarted");
        let state = now.member.as_mut().unwrap();
        state.epoch += 1;
        state.models[0].state = ModelState::Loading;
        assert!(check_healthy(&before, Some(&now)).unwrap_err().to_string().contains("add"));
        now.member.as_mut().unwrap().models[0].engine.get_or_insert_default().on_demand = true;
        check_healthy(&before, Some(&now)).unwrap();
        let add = &mut now.member.as_mut().unwrap().models[0];
        (add.state, add.engine) = (ModelState::Ready, None);
        check_healthy(&before, Some(&now)).unwrap();
        now.member
            .as_mut()
            .unwrap()
            .problems
            .insert("models".to_owned(), "its repository is gone".to_owned());
        assert!(check_healthy(&before, Some(&now)).is_err());
        now.state = "down".to_owned();
        assert_eq!(
            check_healthy(&before, Some(&now)).unwrap_err().to_string(),
            "the other members do not see it"
        );
    }
}
