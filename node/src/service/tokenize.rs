//! Serves `tokenize` to gateways.

use lineside_mesh::{Incoming, Served};
use lineside_wire::{Empty, Fault, FaultCode, ModelParams, PayloadBuilder, decode_part};

use crate::service::NodeState;

impl NodeState {
    pub(crate) fn tokenize(&self, call: Incoming) -> Served {
        let started = decode_part(&call.params).and_then(|ModelParams { model: name, version }| {
            let model = self.loaded_models.find(&name, version)?;
            let no_tokenizer =
                || Fault::new(FaultCode::InvalidParams, format!("{name} is not a language model"));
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
