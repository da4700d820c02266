//! Runs a command as a member's child process, with a JSON request and a JSON result or error.

use clap::Args;
use lineside_node::Opening;
use lineside_teach_driver::workers;
use serde::de::DeserializeOwned;

use super::check::opening_for;
use crate::{
    commands::records::CommonArgs,
    config::Config,
    exit::{Exit, Failure, OrFail as _, Outcome},
    output,
    shared_args::flags,
};

#[derive(Debug, Args)]
pub(super) struct ChildArgs {
    /// What to do, as JSON
    request: String,
    /// The ONNX Runtime library [default: searched for]
    #[arg(long, value_name = "PATH")]
    onnxruntime: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) struct Child<T> {
    pub(super) request: T,
    pub(super) config: Config,
    pub(super) opening: Opening,
    pub(super) common: CommonArgs,
}

impl ChildArgs {
    /// Runs `work` at a lower priority than inspections. The process exits when its standard input closes.
    pub(super) fn run<T: DeserializeOwned>(self, work: impl FnOnce(Child<T>) -> Outcome) -> Outcome {
        workers::lower_priority();
        std::thread::spawn(|| {
            let _closed = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            Exit::Failure.end_process()
        });
        self.read().and_then(work).or_else(|failure| {
            output::json(&failure.text().trim_start_matches("error: ").trim_end())?;
            Ok(Exit::Failure)
        })
    }

    fn read<T: DeserializeOwned>(self) -> Result<Child<T>, Failure> {
        let Self { request, onnxruntime, common } = self;
        let request =
            serde_json::from_str(&request).or_fail(Exit::Usage, "the request cannot be read", "")?;
        let settings = common.connect.settings().clone();
        let config = settings.load(flags([("node.onnxruntime", "--onnxruntime", onnxruntime)]))?.config;
        Ok(Child { request, opening: opening_for(&config)?, config, common })
    }
}
