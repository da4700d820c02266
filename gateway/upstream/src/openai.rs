//! OpenAI's protocol.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use lineside_wire::{Fault, GenerateParams, GeneratedItem};

use crate::{Forwarding, Upstream, UpstreamError};

/// A generation at an upstream, whose first token has come. Dropping it cancels it.
pub struct UpstreamStream {}

impl UpstreamStream {
    /// The next item; `None` after the one that has `end`.
    pub async fn next(&mut self) -> Result<Option<GeneratedItem>, Fault> {
        unimplemented!()
    }
}

pub(crate) async fn generate(
    _upstream: &Arc<Upstream>,
    _params: &GenerateParams,
    _prompt: &Bytes,
    _patience: Duration,
    _forwarding: Forwarding<'_>,
) -> Result<UpstreamStream, UpstreamError> {
    unimplemented!()
}
