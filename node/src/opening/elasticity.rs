//! Decides at load what a version may do with idle cores. Pure.

use lineside_node_repository::{
    Signature,
    scan::ScannedModel,
    settings::{BatchingMode, Settings},
};
use lineside_node_runtime::{backend::Session, measure::Decision, validation::ValidationResult};

use crate::elastic::{Elasticity, LONG_RUN};

/// Smallest model that gets a wide session although no long run was measured, because the size of its real inputs is
/// not known. Whether a run uses it depends on earlier run times.
const UNMEASURED_BYTES_MIN: u64 = 1 << 20;

/// The properties of a version whose sessions are open.
pub(super) struct OpenedVersion<'a> {
    pub(super) settings: &'a Settings,
    pub(super) scanned: &'a ScannedModel,
    pub(super) signature: &'a Signature,
    pub(super) validation: &'a ValidationResult,
    pub(super) batching: &'a Decision,
    pub(super) has_independent_rows: bool,
    pub(super) is_on_cpu: bool,
}

/// Whether a wide session may be faster, as far as is known before the model is opened.
pub(super) fn may_gain(scanned: &ScannedModel, validation: Option<&ValidationResult>) -> bool {
    validation.is_none_or(is_long) || UNMEASURED_BYTES_MIN <= scanned.bytes
}

impl OpenedVersion<'_> {
    /// Keeps the wide session if the model gains from it. Also returns a finding for the operator, if any.
    pub(super) fn elasticity(&self, wide: Option<(Box<dyn Session>, u32)>) -> (Elasticity, Option<String>) {
        let Self { settings, scanned, validation, batching, .. } = self;
        if !self.is_on_cpu {
            return (Elasticity::default(), None);
        }
        if settings.instances.is_explicit() {
            let finding =
                is_long(validation).then(|| "idle cores are not used, because [instances] is set".to_owned());
            return (Elasticity::default(), finding);
        }
        let varies = self.signature.inputs.iter().any(|input| input.shape.iter().skip(1).any(|dim| *dim < 0));
        let is_unmeasured = (varies || validation.run.is_none()) && UNMEASURED_BYTES_MIN <= scanned.bytes;
        let wide = wide.filter(|_| is_long(validation) || is_unmeasured);
        let finding =
            wide.as_ref().map(|(_, threads)| format!("a long run on an idle node uses {threads} cores"));
        // Shards below the best batch size would cost more than the extra cores gain.
        let shard_rows_min = self.may_split_rows().then(|| batching.max_size.max(1));
        (Elasticity { is_enabled: true, wide, shard_rows_min, measured: validation.run }, finding)
    }

    /// Whether the rows of a request may run separately.
    pub(super) fn may_split_rows(&self) -> bool {
        let Settings { batching, sequence, .. } = self.settings;
        // With the mode "on", this size states that rows are independent, and only declines dynamic batching.
        let is_declined = batching.max_size == Some(1) && batching.mode == BatchingMode::Auto;
        self.has_independent_rows && sequence.is_none() && !is_declined
    }
}

fn is_long(validation: &ValidationResult) -> bool {
    validation.run.is_some_and(|run| LONG_RUN <= run.took)
}
