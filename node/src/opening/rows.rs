//! Decides once for each version whether its rows are independent, and from that whether it is batched. Pure.
//!
//! All batching, padding and splitting of rows follows this decision. Independence needs a proof or a declaration:
//! samples can only veto, because saturation, thresholds and integer outputs hide a dependence from them.

use lineside_node_repository::{
    LoadError, RowDependence, Signature,
    settings::{Batching, BatchingMode, Settings},
};
use lineside_node_runtime::measure::{self, Decision, Measurement};

const MODE_ON: &str = "[batching] mode = \"on\"";
const MODE_OFF: &str = "[batching] mode = \"off\"";
const MAX_BATCH_SIZE: &str = "max_batch_size in config.pbtxt";

/// Whether a row's result is the same whichever rows run with it, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RowIndependence {
    Proven,
    /// The named setting or task declares the rows independent.
    Stated(&'static str),
    /// The settings forbid batching and splitting rows.
    Off,
    /// The proof failed for this reason. A declaration overrides that.
    Unproven(String),
    /// The shapes or the probe have shown a dependence. Nothing overrides that.
    Vetoed(String),
}

/// What is known of a version's rows.
pub(super) struct RowEvidence<'a> {
    pub(super) settings: &'a Settings,
    pub(super) proof: &'a Result<(), RowDependence>,
    pub(super) measured: &'a Measurement,
    pub(super) is_dynamically_quantized: bool,
    pub(super) batches_texts: bool,
}

impl RowIndependence {
    pub(super) const fn holds(&self) -> bool {
        matches!(self, Self::Proven | Self::Stated(_))
    }
}

impl RowEvidence<'_> {
    pub(super) fn independence(&self) -> RowIndependence {
        let mode = self.settings.batching.mode;
        match (self.proof, &self.measured.unfit) {
            _ if mode == BatchingMode::Off => RowIndependence::Off,
            (Err(obstacle), Some(veto)) if obstacle.to_string() != *veto => {
                RowIndependence::Vetoed(format!("{veto}; {obstacle}"))
            }
            (_, Some(veto)) => RowIndependence::Vetoed(veto.clone()),
            (Ok(()), None) => RowIndependence::Proven,
            // Triton's `dynamic_batching` sets this mode too, but only requests batching, and declares nothing.
            _ if mode == BatchingMode::On && !self.is_triton() => RowIndependence::Stated(MODE_ON),
            // The declarations below are usually older than the quantisation, whose effect the probe may miss.
            _ if self.is_dynamically_quantized => {
                let reason = "it is dynamically quantised (DynamicQuantizeLinear), so a row's result depends on its batch";
                if self.is_triton() {
                    RowIndependence::Vetoed(reason.to_owned())
                } else {
                    RowIndependence::Unproven(reason.to_owned())
                }
            }
            _ if self.settings.rows_max() > 0 => RowIndependence::Stated(MAX_BATCH_SIZE),
            _ if self.batches_texts => RowIndependence::Stated("its text task"),
            (Err(obstacle), None) => RowIndependence::Unproven(obstacle.to_string()),
        }
    }

    /// Decides on dynamic batching, with a finding that also explains `rows`. Also returns a warning.
    ///
    /// # Errors
    /// `model.toml` requires batching, which the model does not support.
    pub(super) fn batching(
        &self,
        rows: &RowIndependence,
        signature: &Signature,
    ) -> Result<(Decision, Option<String>), LoadError> {
        let (on, off) =
            if self.is_triton() { (MAX_BATCH_SIZE, "max_batch_size: 0") } else { (MODE_ON, MODE_OFF) };
        let mut batching = self.settings.batching.clone();
        let (unfit, explanation) = match rows {
            RowIndependence::Proven => (
                fixed_output(signature, &batching),
                format!("rows are independent, as the graph proves ({off} overrides that)"),
            ),
            RowIndependence::Stated(source) => (
                fixed_output(signature, &batching),
                format!("rows are independent, as {source} states ({off} overrides that)"),
            ),
            RowIndependence::Off => {
                (None, format!("requests run whole, because of {}", if self.is_triton() { on } else { off }))
            }
            RowIndependence::Unproven(reason) => (
                Some(reason.clone()),
                format!("requests run whole, unless {on} states that rows are independent"),
            ),
            RowIndependence::Vetoed(reason) => (Some(reason.clone()), "requests run whole".to_owned()),
        };
        let mut warning = None;
        // Triton serves such a repository, so it must load here too.
        if let Some(reason) = unfit.as_ref().filter(|_| self.is_triton() && self.settings.rows_max() > 1) {
            let key = if batching.mode == BatchingMode::On { "dynamic_batching" } else { "max_batch_size" };
            warning = Some(format!("config.pbtxt has {key}, but requests are not batched: {reason}"));
            batching.mode = BatchingMode::Auto;
        }
        let mut decision = measure::decide(&Measurement { unfit, ..self.measured.clone() }, &batching)?;
        decision.finding = format!("{}; {explanation}", decision.finding);
        Ok((decision, warning))
    }

    const fn is_triton(&self) -> bool {
        self.settings.declared.is_some()
    }
}

/// Describes an output with a fixed first dimension, for which `/config` cannot describe batches. That is not a veto:
/// LightGBM declares one label, but returns one per row.
fn fixed_output(signature: &Signature, batching: &Batching) -> Option<String> {
    let fixed = signature.outputs.iter().find(|spec| spec.shape.first().is_some_and(|dim| *dim >= 0))?;
    (batching.max_size != Some(1))
        .then(|| format!("the first dimension of the output {:?} is fixed at {}", fixed.name, fixed.shape[0]))
}
