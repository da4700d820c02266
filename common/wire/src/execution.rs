//! The execution provider and the precision with which a result was computed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{EngineInfo, Parameter, Parameters};

/// The provider and the precision of a model on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExecutionInfo {
    /// The execution provider, such as `cpu` or `openvino`.
    pub provider: String,
    /// The precision: `fp32`, `bf16` or `fp16`; empty if the provider's own options determine it.
    pub precision: String,
}

impl ExecutionInfo {
    /// The response parameter in which a node attaches an `ExecutionInfo` to a prediction. The gateway removes it.
    pub const PARAMETER: &str = "lineside_execution";

    /// Returns an engine's provider and precision; `None` for a pipeline, or if a shortened list omits them.
    #[must_use]
    pub fn of(engine: &EngineInfo) -> Option<Self> {
        let precision = match (engine.provider.as_str(), engine.precision.as_str()) {
            ("" | EngineInfo::PIPELINE, _) => return None,
            // The default of that provider.
            ("cpu", "") => "fp32",
            (_, precision) => precision,
        };
        Some(Self { provider: engine.provider.clone(), precision: precision.to_owned() })
    }

    /// Combines the providers and precisions of a pipeline's steps into comma-separated lists of distinct values.
    pub fn of_steps(steps: &[&Self]) -> Self {
        let list = |field: fn(&Self) -> &str| {
            let mut values: Vec<_> =
                steps.iter().copied().map(field).filter(|value| !value.is_empty()).collect();
            values.sort_unstable();
            values.dedup();
            values.join(",")
        };
        Self { provider: list(|step| &step.provider), precision: list(|step| &step.precision) }
    }

    /// Whether the two are known to compute in different ways.
    #[must_use]
    pub fn differs_from(&self, other: &Self) -> bool {
        let are_known = !self.precision.is_empty() && !other.precision.is_empty();
        self.provider != other.provider || (are_known && self.precision != other.precision)
    }

    /// The value of [`Self::PARAMETER`].
    #[must_use]
    pub fn to_parameter(&self) -> Parameter {
        Parameter::Text([self.provider.as_str(), &self.precision].join(" "))
    }

    /// Removes [`Self::PARAMETER`] from a response's parameters, and parses it.
    pub fn take(parameters: &mut Parameters) -> Option<Self> {
        let Parameter::Text(text) = parameters.remove(Self::PARAMETER)? else { return None };
        let (provider, precision) = text.split_once(' ')?;
        Some(Self { provider: provider.to_owned(), precision: precision.to_owned() })
    }
}

/// Formats as `openvino (bf16)`.
impl fmt::Display for ExecutionInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.precision.as_str() {
            "" => f.write_str(&self.provider),
            precision => write!(f, "{} ({precision})", self.provider),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(provider: &str, precision: &str) -> Option<ExecutionInfo> {
        let (provider, precision) = (provider.to_owned(), precision.to_owned());
        ExecutionInfo::of(&EngineInfo { provider, precision, ..EngineInfo::default() })
    }

    #[test]
    fn a_node_of_an_earlier_release_differs_only_by_its_provider() {
        let differ =
            |one: Option<ExecutionInfo>, other: Option<_>| one.unwrap().differs_from(&other.unwrap());
        assert_eq!(of("cpu", ""), of("cpu", "fp32"));
        assert!(!differ(of("openvino", ""), of("openvino", "bf16")));
        assert!(differ(of("openvino", "fp32"), of("openvino", "bf16")));
        assert!(differ(of("openvino", "fp32"), of("cpu", "")));
    }

    #[test]
    fn a_pipeline_lists_those_of_its_steps_and_the_gateway_reads_them() {
        assert_eq!(of(EngineInfo::PIPELINE, ""), None);
        let steps = [of("openvino", "bf16"), of("cpu", "fp32"), of("wasm", ""), of("cpu", "fp32")];
        let sent = ExecutionInfo::of_steps(&Vec::from_iter(steps.iter().flatten()));
        let mut parameters = Parameters::from([(ExecutionInfo::PARAMETER.to_owned(), sent.to_parameter())]);
        let read = ExecutionInfo::take(&mut parameters).unwrap();
        assert_eq!((read.to_string().as_str(), parameters.len()), ("cpu,openvino,wasm (bf16,fp32)", 0));
    }
}
