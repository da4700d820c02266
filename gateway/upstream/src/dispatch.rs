//! Passes a call to the module of the upstream's protocol.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_wire::{GenerateParams, InferParams, ModelInfo, PayloadBuilder, Task};
use tokio::time::Instant;

use crate::{
    Forwarding, UpstreamError, UpstreamReply, UpstreamStream, config::Protocol, lineside, oip, openai,
    upstream::Upstream,
};

impl Upstream {
    /// Runs tensors or a task. `params.model` is ignored; `params.version` is passed on where the protocol has versions.
    pub fn infer<'a>(
        self: &'a Arc<Self>,
        params: &'a InferParams,
        payload: &'a PayloadBuilder,
        forwarding: Forwarding<'a>,
    ) -> BoxFuture<'a, Result<UpstreamReply, UpstreamError>> {
        Box::pin(async move {
            use Protocol::{Lineside, Oip, OpenAi};

            match (params.task, self.config().protocol) {
                (None, Lineside | Oip) => oip::infer(self, params, payload, forwarding).await,
                (Some(Task::Predict), Lineside) => lineside::predict(self, params, payload, forwarding).await,
                (Some(Task::Embed), Lineside | OpenAi) => {
                    openai::embed(self, params, payload, forwarding).await
                }
                (None, OpenAi) => Err(self.unsupported("tensors need the protocol `oip` or `lineside`")),
                (Some(Task::Predict), Oip | OpenAi) => {
                    Err(self.unsupported("predictions need the protocol `lineside`"))
                }
                (Some(Task::Embed), Oip) => {
                    Err(self.unsupported("embeddings need the protocol `openai` or `lineside`"))
                }
            }
        })
    }

    /// Starts a generation, and waits for its first token. `prompt` is the document that nodes read; `patience` is the
    /// longest wait from one token to the next.
    pub fn generate<'a>(
        self: &'a Arc<Self>,
        params: &'a GenerateParams,
        prompt: &'a Bytes,
        patience: Duration,
        forwarding: Forwarding<'a>,
    ) -> BoxFuture<'a, Result<UpstreamStream, UpstreamError>> {
        Box::pin(async move {
            if self.config().protocol == Protocol::Oip {
                return Err(self.unsupported("text generation needs the protocol `openai` or `lineside`"));
            }
            openai::generate(self, params, prompt, patience, forwarding).await
        })
    }

    /// Asks what the upstream says of a model, in the version that serves. It is not charged to the budget.
    /// `ModelInfo::name` is a placeholder where `model` is no valid name.
    pub fn describe<'a>(
        self: &'a Arc<Self>,
        model: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ModelInfo, UpstreamError>> {
        Box::pin(async move {
            match self.config().protocol {
                Protocol::Lineside => lineside::describe(self, model, deadline).await,
                Protocol::Oip => oip::describe(self, model, deadline).await,
                Protocol::OpenAi => openai::describe(self, model, deadline).await,
            }
        })
    }
}
