//! Runs a graph on the caller's thread, without a node. Intended for graphs that Lineside has built itself, which need
//! no validation.

use std::path::Path;

use bytes::Bytes;
use lineside_node_repository::LoadError;
use lineside_node_runtime::backend::{Backend as _, OnnxRuntime, Options, Session};
use lineside_wire::Tensor;

/// One session with one thread, on the CPU.
pub struct OfflineSession(Box<dyn Session>);

impl OfflineSession {
    /// Opens the graph at `model` with the ONNX Runtime at `library`.
    ///
    /// # Errors
    /// The library or the graph does not load.
    pub fn open(library: &Path, model: &Path) -> Result<Self, LoadError> {
        let runtime = OnnxRuntime::load(library).map_err(LoadError::runtime)?;
        let mut opened = runtime.open(model, &Options::default()).map_err(LoadError::runtime)?;
        Ok(Self(opened.sessions.pop().expect("one session was asked for")))
    }

    /// Returns the bytes of the first output. `inputs` are in the graph's order.
    ///
    /// # Errors
    /// ONNX Runtime's message.
    pub fn run(&mut self, inputs: &[Tensor]) -> Result<Bytes, String> {
        let mut outputs = self.0.run(inputs, &[0]).map_err(|error| error.to_string())?;
        Ok(outputs.pop().expect("one output was asked for").bytes)
    }
}
