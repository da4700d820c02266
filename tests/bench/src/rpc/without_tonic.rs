//! Stands in for `tonic.rs` in a build without the feature `tonic-peer`: the measurement fails and says what to do.

use std::path::Path;

use anyhow::bail;

use super::{Caller, load::Load};
use crate::{children::Process, compare::Round};

const MISSING: &str = "this build has no tonic to compare with: use `just bench`, or --features tonic-peer";

pub(crate) fn serve(_identity: &Path, _response_bytes: usize) -> anyhow::Result<()> {
    bail!(MISSING)
}

pub(crate) struct Calls;

impl Calls {
    pub(crate) fn connect(_server: Process, _caller: &Path, _node: &Path) -> anyhow::Result<Self> {
        bail!(MISSING)
    }
}

impl Caller for Calls {
    fn run(&mut self, _load: &Load) -> anyhow::Result<Round> {
        bail!(MISSING)
    }
}
