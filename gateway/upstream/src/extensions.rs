//! The extensions of the Open Inference Protocol that a server lists.

use serde::Deserialize;

/// What a server's metadata lists beyond the base protocol.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Extensions {
    /// `None` where the server has no such list, as OpenVINO Model Server.
    extensions: Option<Vec<String>>,
}

impl Extensions {
    /// Those of Lineside and Triton.
    pub(crate) fn binary() -> Self {
        Self { extensions: Some(vec!["binary_tensor_data".to_owned(), "classification".to_owned()]) }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.extensions.iter().flatten().any(|listed| listed == name)
    }

    /// Whether the server has said that it lacks one.
    pub(super) fn lacks(&self, name: &str) -> bool {
        self.extensions.is_some() && !self.has(name)
    }
}
