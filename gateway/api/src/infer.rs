//! `POST /v2/models/{model}[/versions/{version}]/infer`, `/generate` and `/generate_stream`: decodes the request, runs
//! the call, and encodes the response.

mod preview;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_balancer::InferReply;
use lineside_gateway_core::{
    cluster::models,
    dispatch::Inferred,
    endpoints::Target,
    errors::{Rejection, has_run, unknown_model},
    json::encoding,
    request_context::RequestContext,
    transport::{
        body::{Pieces, Reservation, detached},
        headers,
        response::{HttpResponse, event},
    },
    worker_pool,
};
use lineside_wire::{Fault, FaultCode, ModelName, ModelState, ModelVersion};

use crate::{
    generate_fields,
    oip::{self, Beside, InferRequest, Wants},
};

/// The format of the response.
enum Form {
    /// Named tensors.
    Tensors(Wants),
    /// One object with the outputs as its fields.
    Object,
    /// Like `Object`, but sent as a single server-sent event.
    Event,
}

impl Form {
    /// Estimates the size of a reply's JSON in this format, in bytes.
    fn json_bytes(&self, reply: &InferReply) -> usize {
        match self {
            Self::Tensors(wants) if wants.form == oip::Form::Binary && wants.by_name.is_empty() => 0,
            _ => reply.payload.len().saturating_mul(oip::JSON_TIMES),
        }
    }
}

/// Handles an inference request. Stores the request's `id` field in `id`, even if the request fails.
///
/// A small request is decoded and encoded without a nested `async fn`: each would copy the call or its response several
/// times, and enlarge this future. For the same reason the rare branches are boxed.
pub async fn answer(
    mut ctx: RequestContext<'_>,
    target: &Target<'_>,
    id: &mut Option<String>,
) -> Result<HttpResponse, Rejection> {
    let (body, mut reservation, head_start) = match ctx.streamable_length() {
        Some(length) => Box::pin(preview::stream_body(&mut ctx, target, length)).await?,
        None => ctx.body().await.map(|(body, reservation)| (body, reservation, None))?,
    };
    // Take the permit before decoding, which may wait for the worker pool.
    let _permit = ctx.enter()?;
    let request = match headers::json_length(&ctx.head.headers, body.len())? {
        Some(0) => Box::pin(read_raw(&ctx, target, body)).await?,
        json_length => {
            let json_bytes = json_length.unwrap_or(body.len());
            let body = Body::new(&ctx, target, body, json_length)?;
            let parsed = if worker_pool::is_large(json_bytes) {
                Box::pin(body.parse_in_pool(&mut reservation, id)).await
            } else {
                body.parse(&mut reservation, id)
            };
            parsed.map_err(|fault| reject_body(&ctx, target, fault))?
        }
    };
    let mut inference = ctx.into_inference()?.ignoring(&request.ignored);
    inference.envelope.due.permit = false;
    inference.set_head_start(head_start);
    reservation.grow(request.made)?;
    let InferRequest { tensors, id: own_id, wants, .. } = request;
    *id = own_id;
    let outcome = inference.infer(tensors).await;
    // The request has been freed. Release its reservation, so that the response can use the memory.
    drop(reservation);
    let inferred = outcome?;
    let form = Form::Tensors(wants);
    let json_bytes = form.json_bytes(&inferred.reply);
    if worker_pool::is_large(json_bytes) {
        Box::pin(respond_in_pool(inferred, id.clone(), form, json_bytes)).await
    } else {
        respond(inferred, id.as_deref(), &form)
    }
}

/// Handles a request of the generate extension, whose inputs and outputs are the fields of a JSON object. With
/// `is_stream`, the response is sent as server-sent events.
///
/// Stores the request's `id` field in `id`, even if the request fails.
pub fn generate<'a>(
    ctx: &'a mut RequestContext<'_>,
    target: &'a Target<'_>,
    is_stream: bool,
    id: &'a mut Option<String>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let (body, reservation) = ctx.json().await?;
        let models = ctx.described(target).await;
        let model = models::find(&models, &target.model, target.version.as_deref())
            .inspect_err(|_| *id = id_of(&body))?;
        if model.engine.as_ref().is_some_and(|engine| engine.text.is_some()) {
            *id = id_of(&body);
            let inference = ctx.inference()?;
            let model =
                inference.language_model_among(models, Some(&target.model), target.version.as_deref())?;
            return generate_fields::handle(inference, &model, (body, reservation), is_stream).await;
        }
        if model.inputs.is_empty() && model.state != ModelState::Ready {
            *id = id_of(&body);
            return Err(models::not_ready(model).into());
        }
        // The nodes choose the version unless the client named one, because the model list may be stale.
        let version = target.version.is_some().then_some(model.version);
        let at = models.element_offset(model).expect("the model is from this list");
        // The pool keeps working if the request is cancelled, so the closure must own the reservation.
        let (parsed, mut reservation) = worker_pool::run(body.len(), move || {
            let parsed = oip::parse_generate(&body, &models[at], version);
            (parsed.map_err(|fault| (encoding::or_encoding(&body, fault), id_of(&body))), reservation)
        })
        .await;
        let request = parsed.map_err(|(fault, own_id)| {
            *id = own_id;
            fault
        })?;
        let inference = ctx.inference()?;
        reservation.grow(request.made)?;
        let InferRequest { tensors, id: own_id, .. } = request;
        *id = own_id;
        let outcome = inference.infer(tensors).await;
        drop(reservation);
        let inferred = outcome?;
        let form = if is_stream { Form::Event } else { Form::Object };
        let json_bytes = form.json_bytes(&inferred.reply);
        if worker_pool::is_large(json_bytes) {
            respond_in_pool(inferred, id.clone(), form, json_bytes).await
        } else {
            respond(inferred, id.as_deref(), &form)
        }
    })
}

/// Returns the `id` of a body whose other fields are invalid, or are parsed elsewhere.
fn id_of(json: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct IdOnly {
        id: Option<String>,
    }
    serde_json::from_slice::<IdOnly>(json).ok()?.id
}

async fn respond_in_pool(
    inferred: Inferred,
    id: Option<String>,
    form: Form,
    json_bytes: usize,
) -> Result<HttpResponse, Rejection> {
    worker_pool::run(json_bytes, move || respond(inferred, id.as_deref(), &form)).await
}

/// Encodes the response, which holds its memory reservation until it is sent.
fn respond(inferred: Inferred, id: Option<&str>, form: &Form) -> Result<HttpResponse, Rejection> {
    let Inferred { reply, room: mut reservation, flight, .. } = inferred;
    let (node, attempts) = (reply.report.node, reply.report.attempts);
    match encode_reply(reply, id, form, &mut reservation) {
        Ok(response) => Ok(response.holding(reservation).by(flight)),
        Err(fault) => Err(Rejection::from(fault).by_node(node, attempts)),
    }
}

/// Encodes a reply in this format, and adds the size of its JSON to the reservation.
fn encode_reply(
    reply: InferReply,
    id: Option<&str>,
    form: &Form,
    reservation: &mut Reservation,
) -> Result<HttpResponse, Fault> {
    let Form::Tensors(wants) = form else {
        let json = oip::write_generated(reply, id)?;
        reservation.grow(json.len()).map_err(has_run)?;
        return Ok(match form {
            Form::Event => HttpResponse::event_stream(Pieces::new(event(&json), Vec::new())),
            Form::Tensors(_) | Form::Object => HttpResponse::text(StatusCode::OK, "application/json", json),
        });
    };
    let encoded = oip::write(reply, id, wants)?;
    reservation.grow(encoded.json.len()).map_err(has_run)?;
    let json_length = encoded.is_binary.then_some(encoded.json.len());
    let content_type = if encoded.is_binary { "application/octet-stream" } else { "application/json" };
    let response = HttpResponse::new(StatusCode::OK, content_type, Pieces::new(encoded.json, encoded.binary));
    Ok(HttpResponse { json_length, compress: true, ..response })
}

/// Decodes a raw body: one tensor's bytes, without JSON.
async fn read_raw(
    ctx: &RequestContext<'_>,
    target: &Target<'_>,
    body: Bytes,
) -> Result<InferRequest, Rejection> {
    let models = ctx.described(target).await;
    let model = models::find(&models, &target.model, target.version.as_deref())?;
    if model.inputs.is_empty() && !model.takes_requests() {
        return Err(models::not_ready(model).into());
    }
    let mut request = oip::raw_request(model, &body)?;
    // The nodes choose the version unless the client named one, because the model list may be stale.
    request.tensors.params.version = target.version.is_some().then_some(model.version);
    Ok(request)
}

/// A body that begins with JSON. It owns everything needed to parse it on another thread.
struct Body {
    json: Bytes,
    beside: Beside,
    model: ModelName,
    version: Option<ModelVersion>,
}

impl Body {
    fn new(
        ctx: &RequestContext<'_>,
        target: &Target<'_>,
        mut body: Bytes,
        json_length: Option<usize>,
    ) -> Result<Self, Fault> {
        // An invalid name or version cannot exist, so it is reported as an unknown model.
        let unknown = || unknown_model(&target.model, target.version.as_deref());
        let model = target.model.parse().map_err(|_| unknown())?;
        let version = target.version.as_ref().map(|version| version.parse());
        let version = version.transpose().map_err(|_| unknown())?;
        let (json, binary) = match json_length {
            Some(length) => (body.split_to(length), detached(body)),
            None => (body, Bytes::new()),
        };
        Ok(Self { json, beside: Beside { binary, memory: ctx.shared_memory() }, model, version })
    }

    /// Parses the body. If it is invalid, stores its `id` field in `id`.
    fn parse(self, reservation: &mut Reservation, id: &mut Option<String>) -> Result<InferRequest, Fault> {
        let json = encoding::utf8(self.json, reservation)?;
        oip::parse(&json, self.beside, self.model, self.version)
            .inspect_err(|_| *id = id_of(&json))
            .map_err(|fault| encoding::or_encoding(&json, fault))
    }

    async fn parse_in_pool(
        self,
        reservation: &mut Reservation,
        id: &mut Option<String>,
    ) -> Result<InferRequest, Fault> {
        // The pool keeps working if the request is cancelled, so the closure must own the reservation.
        let mut pool_reservation = reservation.split();
        let json_bytes = self.json.len();
        let mut own_id = None;
        let (parsed, pool_reservation, own_id) = worker_pool::run(json_bytes, move || {
            (self.parse(&mut pool_reservation, &mut own_id), pool_reservation, own_id)
        })
        .await;
        *id = own_id;
        reservation.join(pool_reservation);
        parsed
    }
}

/// Rejects an invalid body. As in Triton, an unknown model takes precedence over the error in the body.
#[cold]
fn reject_body(ctx: &RequestContext<'_>, target: &Target<'_>, fault: Fault) -> Rejection {
    // The gateway had no memory to parse the body, which may well be valid.
    if fault.code == FaultCode::Busy {
        return fault.into();
    }
    match models::find(&ctx.gateway.models(), &target.model, target.version.as_deref()) {
        Ok(_) => fault.into(),
        Err(unknown) => unknown.into(),
    }
}
