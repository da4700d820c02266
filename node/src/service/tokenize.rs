//! Serves `tokenize` to gateways.

use std::sync::Arc;

use lineside_mesh::{Incoming, Served};
use lineside_wire::{Empty, Fault, FaultCode, ModelParams, PayloadBuilder, decode_part};

use crate::service::NodeState;

impl NodeState {
    pub(crate) fn tokenize(self: &Arc<Self>, call: Incoming) -> Served {
        let found = match decode_part(&call.params) {
            Ok(ModelParams { model, version }) => match self.loaded_models.for_call(&model, version) {
                Err(fault) => return self.serve_after_load(call, (&model, version), &fault, Self::tokenize),
                found => found,
            },
            Err(fault) => Err(fault),
        };
        let started = found.and_then(|model| {
            let no_tokenizer =
                || Fault::new(FaultCode::InvalidParams, format!("{} is not a language model", model.id.name));
            model.generator.as_ref().ok_or_else(no_tokenizer)?.tokenize(call.payload.clone())
        });
        Served::Later(Box::pin(async move {
            match async { started?.await }.await {
                Ok(json) => {
                    let mut payload = PayloadBuilder::new();
                    payload.push(json.into());
                    call.reply.answer(&Empty {}, None, payload);
                }
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }
}
