//! `POST /v2/models/{model}[/versions/{version}]/infer`, `/generate` and `/generate_stream`: a body becomes a call, the
//! answer becomes a body.

use bytes::Bytes;
use http::StatusCode;
use lineside_client::InferReply;
use lineside_gateway_core::{
    body::{Pieces, Reservation, detached},
    encoding,
    errors::{Rejection, unknown_model},
    headers,
    inference::{Inference, Inferred},
    models,
    request_context::RequestContext,
    response::{HttpResponse, event},
    route::Target,
    shared::has_run,
    worker_pool,
};
use lineside_wire::{Fault, ModelName, ModelState, ModelVersion};

use crate::{
    generate_fields,
    oip::{self, Beside, InferRequest, Wants},
};

/// What the answer looks like.
enum Form {
    /// Named tensors.
    Tensors(Wants),
    /// One object with the outputs as its fields.
    Object,
    /// The same, as the one event of a stream.
    Event,
}

impl Form {
    /// Whether no tensor is written as text.
    fn is_binary(&self) -> bool {
        matches!(self, Self::Tensors(wants) if wants.form == oip::Form::Binary && wants.by_name.is_empty())
    }
}

/// Answers a request for an inference.
pub async fn answer(mut ctx: RequestContext<'_>, target: &Target<'_>) -> Result<HttpResponse, Rejection> {
    let (body, mut room) = ctx.body().await?;
    // Before decoding, which may wait for the worker pool.
    let _permit = ctx.enter()?;
    let request = read(&ctx, target, body, &mut room).await?;
    let mut inference = ctx.into_inference()?;
    inference.envelope.has_permit = true;
    run(inference, request, Form::Tensors, room).await
}

/// The same for one whose body is an object with the inputs as its fields, and whose answer is the same: as one event of
/// a stream where that is wanted.
pub async fn generate(
    ctx: &mut RequestContext<'_>,
    target: &Target<'_>,
    is_stream: bool,
) -> Result<HttpResponse, Rejection> {
    let (body, room) = ctx.json().await?;
    let models = ctx.described(target).await;
    let model = models::find(&models, &target.model, target.version.as_deref())?;
    if model.engine.as_ref().is_some_and(|engine| engine.text.is_some()) {
        let inference = ctx.inference()?;
        let model = inference.language_model_among(models, Some(&target.model), target.version.as_deref())?;
        return generate_fields::answer(inference, &model, (body, room), is_stream).await;
    }
    if model.inputs.is_empty() && model.state != ModelState::Ready {
        return Err(models::not_ready(model).into());
    }
    // The version is left to the nodes unless the client named one: the list may be a moment old.
    let version = target.version.is_some().then_some(model.version);
    let request =
        oip::parse_generate(&body, model, version).map_err(|fault| encoding::or_encoding(&body, fault))?;
    drop((models, body));
    run(ctx.inference()?, request, |_| if is_stream { Form::Event } else { Form::Object }, room).await
}

/// Runs a decoded request whose body is covered by `room`, and encodes the response.
async fn run(
    inference: Inference<'_>,
    request: InferRequest,
    form: impl FnOnce(Wants) -> Form,
    mut room: Reservation,
) -> Result<HttpResponse, Rejection> {
    room.grow(request.made)?;
    let (request, id, wants) = request.into_parts();
    let form = form(wants);
    let outcome = inference.infer(request).await;
    // The request is no longer held, so the answer may take its room.
    drop(room);
    let Inferred { reply, mut room, flight } = outcome?;
    let node = reply.report.node;
    let attempts = reply.report.attempts;
    let json_bytes = if form.is_binary() { 0 } else { reply.payload.len().saturating_mul(oip::JSON_TIMES) };

    let write = move || (written(reply, id.as_deref(), &form, &mut room), room);
    let (written, room) = worker_pool::run(json_bytes, write).await;
    let answer = written.map_err(|fault| Rejection::from(fault).by_node(node, attempts))?;
    Ok(answer.holding(room).by(flight))
}

/// The answer in its form. What was written has room.
fn written(
    reply: InferReply,
    id: Option<&str>,
    form: &Form,
    room: &mut Reservation,
) -> Result<HttpResponse, Fault> {
    let Form::Tensors(wants) = form else {
        let json = oip::write_generated(reply, id)?;
        room.grow(json.len()).map_err(has_run)?;
        return Ok(match form {
            Form::Event => HttpResponse::event_stream(Pieces::new(event(&json), Vec::new())),
            Form::Tensors(_) | Form::Object => HttpResponse::text(StatusCode::OK, "application/json", json),
        });
    };
    let written = oip::write(reply, id, wants)?;
    room.grow(written.json.len()).map_err(has_run)?;
    let json_length = written.is_binary.then_some(written.json.len());
    let content_type = if written.is_binary { "application/octet-stream" } else { "application/json" };
    let answer = HttpResponse::new(StatusCode::OK, content_type, Pieces::new(written.json, written.binary));
    Ok(HttpResponse { json_length, compress: true, ..answer })
}

async fn read(
    ctx: &RequestContext<'_>,
    target: &Target<'_>,
    mut body: Bytes,
    room: &mut Reservation,
) -> Result<InferRequest, Rejection> {
    let json_length = headers::json_length(&ctx.head.headers, body.len())?;
    if json_length == Some(0) {
        let models = ctx.described(target).await;
        let model = models::find(&models, &target.model, target.version.as_deref())?;
        let mut request = oip::raw_request(model, &body)?;
        // The version is left to the nodes unless the client named one: the list may be a moment old.
        request.params.version = target.version.is_some().then_some(model.version);
        return Ok(request);
    }
    // What cannot be a name names nothing that exists.
    let unknown = || unknown_model(&target.model, target.version.as_deref());
    let model: ModelName = target.model.parse().map_err(|_| unknown())?;
    let version = target.version.as_ref().map(|version| version.parse::<ModelVersion>());
    let version = version.transpose().map_err(|_| unknown())?;
    let json = match json_length {
        Some(length) => body.split_to(length),
        None => std::mem::take(&mut body),
    };
    let json_bytes = json.len();
    let beside = Beside { binary: detached(body), memory: ctx.shared_memory() };
    let mut own_room = room.split();
    let parse = move || {
        let parsed = encoding::utf8(json, &mut own_room).map(|json| {
            let request = oip::parse(&json, beside, model, version);
            (request, json)
        });
        (parsed, own_room)
    };
    let (parsed, own_room) = worker_pool::run(json_bytes, parse).await;
    room.join(own_room);
    let (request, json) = parsed?;
    if request.is_err() {
        // As Triton has it: whether there is such a model comes before what is wrong with the body.
        models::find(&ctx.gateway.models(), &target.model, target.version.as_deref())?;
    }
    Ok(request.map_err(|fault| encoding::or_encoding(&json, fault))?)
}
