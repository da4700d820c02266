//! Facts about a loaded version that only a member's state carries, and that gossip must still announce.
//!
//! Members fetch each other's state when its digest changes. The digest covers [`EngineInfo::finding`] but neither the
//! rollout nor the warnings, and its definition is fixed: a member that computed another one would fetch endlessly. So
//! each notice also leaves a phrase in the finding.

use crate::{EngineInfo, RolloutInfo, RolloutState};

const CANARY: &str = "it runs as a canary";
const NO_SNAPSHOT: &str = "it serves without a snapshot";

impl EngineInfo {
    /// Sets the state of the version's rollout.
    pub fn set_rollout(&mut self, rollout: RolloutInfo) {
        if rollout.state == RolloutState::Running {
            self.announce(CANARY);
        }
        self.rollout = Some(rollout);
    }

    /// Warns that the version runs from its original files, since no snapshot of them could be made.
    pub fn warn_of_missing_snapshot(&mut self, cause: &str) {
        self.warnings.push(format!(
            "{NO_SNAPSHOT}, so overwriting its files can crash the node or give wrong results: make room in \
             node.model_cache, and load the model again ({cause})"
        ));
        self.announce(NO_SNAPSHOT);
    }

    /// Returns the warning of [`Self::warn_of_missing_snapshot`].
    #[must_use]
    pub fn missing_snapshot(&self) -> Option<&str> {
        self.warnings.iter().map(String::as_str).find(|warning| warning.starts_with(NO_SNAPSHOT))
    }

    /// Returns the warnings that say why the version passes no part.
    pub fn withheld_verdicts(&self) -> impl Iterator<Item = &str> {
        self.warnings.iter().map(String::as_str).filter(|warning| warning.starts_with(crate::doubt::NO_OK))
    }

    fn announce(&mut self, phrase: &str) {
        self.finding.extend(["; ", phrase]);
    }
}
