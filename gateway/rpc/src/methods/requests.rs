//! The methods that show this gateway's recent requests.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use lineside_gateway_core::{
    endpoints::Route,
    telemetry::recent::{KeptImage, RequestRecord},
};
use lineside_wire::{Fault, FaultCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};

use crate::handler::Request;

#[derive(Deserialize, JsonSchema)]
pub(super) struct ListParams {
    /// Only requests after the one with this number.
    #[serde(default)]
    after: u64,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct GetParams {
    /// The X-Request-Id of a request.
    id: String,
}

/// The result of `requests.list`, newest first.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct RequestsResult {
    /// Successful requests: those that were slow or retried, and a sample of the others from each second.
    requests: Vec<RequestRecord>,
    errors: Vec<RequestRecord>,
}

/// The result of `requests.get`.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct KeptRequest {
    /// The path of the request.
    path: String,
    /// The image as it was received, in base64.
    body: String,
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    answer: Box<RawValue>,
}

pub(super) async fn list(
    Request { shard, caller, .. }: Request<'_>,
    ListParams { after }: ListParams,
) -> Result<Value, Fault> {
    let (mut requests, mut errors) = shard.shared.recent.since(after);
    let (sees_all, own) = (shard.shared.auth.sees_clients(caller), caller.owner());
    for list in [&mut requests, &mut errors] {
        // A request that failed before its model was known may have been for any.
        list.retain(|one| one.model.as_deref().map_or(!caller.is_scoped(), |model| caller.sees_model(model)));
        for one in list.iter_mut().filter(|_| !sees_all) {
            // An error message can quote the request.
            one.message = None;
            // A client chooses its ids, and may put a part number into them.
            if one.client.is_some() && one.owner != own {
                (one.id, one.other_ids) = Default::default();
            }
            one.client.take_if(|_| one.owner != own || !own.is_verified());
        }
    }
    // Going through JSON makes ids and addresses strings in MessagePack too.
    Ok(json!(RequestsResult { requests, errors }))
}

/// Finds a request whose image is kept. One for a model outside the caller's scope looks like one that is not kept.
pub(super) async fn get(
    Request { shard, caller, .. }: Request<'_>,
    GetParams { id }: GetParams,
) -> Result<KeptRequest, Fault> {
    let is_visible = |picture: &KeptImage| {
        let route = Route::find(&http::Method::POST, &picture.path).ok();
        route.as_ref().and_then(Route::model).map_or(!caller.is_scoped(), |model| caller.sees_model(model))
    };
    let picture = shard.shared.recent.picture(&id, is_visible).ok_or_else(|| {
        let text = "params: id: the image of this request is not kept here: the setting gateway.recent says \
                    how many are";
        Fault::new(FaultCode::InvalidParams, text)
    })?;
    let answer = RawValue::from_string(picture.answer).expect("it was written as JSON");
    Ok(KeptRequest { path: picture.path, body: BASE64.encode(&picture.image), answer })
}
