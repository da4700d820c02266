//! Tokenizing with a language model's tokenizer, which only its nodes have.

use bytes::Bytes;
use lineside_wire::ModelParams;

use super::{Inference, LanguageModel};
use crate::{
    dispatch::InferenceError,
    errors::{REQUEST_TIMEOUT, name_timeout},
    transport::body::Reservation,
};

impl Inference<'_> {
    /// Returns the JSON response to the `request` of `/tokenize` or `/detokenize`, and the memory that covers it. No route
    /// applies: another model's tokens would be wrong.
    ///
    /// # Errors
    /// The gateway rejects the request, it is invalid, or no node responds.
    pub async fn tokenize(
        mut self,
        model: &LanguageModel,
        request: Bytes,
    ) -> Result<(Bytes, Reservation), InferenceError> {
        self.charge(model.name.as_str(), 1)?;
        let _permit = self.permit()?;
        let deadline = self.deadline(None);
        let model = ModelParams { model: model.name.clone(), version: Some(model.version) };
        let response =
            self.gateway.cluster.tokenize(model, request, deadline).await.map_err(|mut fault| {
                name_timeout(&mut fault, REQUEST_TIMEOUT);
                fault
            })?;
        let room = self.shared().bodies.reserve(response.len())?;
        Ok((response, room))
    }
}
