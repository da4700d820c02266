//! `PUT /v2/repository/models/{model}`: uploads a model file, and streams it to disk.

use std::{collections::VecDeque, time::Duration};

use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::{Cluster, PushOptions, PushedModel, models::find},
    endpoints::Target,
    errors::{Rejection, invalid},
    request_context::RequestContext,
    transport::{
        body::{self, BodyLimits},
        compression,
        query::query_pairs,
        response::HttpResponse,
        upload::Upload,
    },
};
use lineside_wire::{
    Fault, FaultCode, ModelInfo, ModelName, ModelVersion,
    versions::{Stage, signature_changes},
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, sleep};

/// The largest file, in bytes. This is protobuf's limit, and so ONNX's. The file stays on the gateway's disk until it
/// is complete.
const MODEL_BYTES_MAX: usize = (2 << 30) - 1;

/// The maximum number of settings and label files that can be attached to a model.
const ATTACHMENTS_MAX: usize = 8;

/// The total size limit of the attached files, of which a tokenizer is the largest.
const ATTACHMENT_BYTES_MAX: usize = 32 << 20;

/// The timeout for the whole body. The idle timeout is the same as for other requests.
const BODY_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long the response waits for the version to load, and how often it checks. A client's timeout has to cover it.
const LOAD_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The model version that a push has created.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PushedModel")]
pub struct PushResponse {
    #[serde(flatten)]
    pushed: PushedModel,
    /// `serving` or `canary`; absent if the version has not loaded within 5 seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'static str>,
    /// The inputs and outputs that differ from the previous version's; absent if `state` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

/// Pushes a model to the cluster, as its next version or as the version in the path.
pub fn repository_push<'a>(
    ctx: &'a mut RequestContext<'_>,
    target: &'a Target<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let reject = |error: String| Rejection::from(Fault::new(FaultCode::InvalidRequest, error));
        let name: ModelName = target.model.parse().map_err(|error| reject(format!("{error}")))?;
        let version = target.version.as_deref().map(str::parse::<ModelVersion>).transpose();
        let version = version.map_err(|error| reject(error.to_string()))?;
        let options = options(ctx.head.uri.query()).map_err(|error| reject(error.message))?;
        let mut attachments =
            parse_attachments(ctx.head.uri.query()).map_err(|error| reject(error.message))?;
        if compression::of_request(&ctx.head.headers)?.is_some() {
            return Err(reject("a model's file is sent as it is, without Content-Encoding".to_owned()));
        }
        let limits = BodyLimits {
            bytes_max: MODEL_BYTES_MAX,
            idle_max: ctx.shared().config().body_idle_max,
            deadline: ctx.arrived() + BODY_TIMEOUT,
            is_named: false,
        };
        let mut upload = ctx.cluster().receive_model(name, version, ctx.caller.to_string()).await?;
        let (mut bytes, mut progress) = (0, Upload::of_at_most(limits.bytes_max, ctx.arrived()));
        loop {
            let piece = body::next(ctx.body, limits.after(&progress))
                .await
                .inspect_err(|_| ctx.state.broken = true)?;
            let Some(mut piece) = piece else { break };
            bytes += piece.len();
            progress.on_bytes(piece.len(), Instant::now());
            if limits.bytes_max < bytes {
                let text = "HTTP accepts one file of at most 2 GiB: push a larger model, or one with external \
                            weights, with `lineside models push`";
                return Err(Fault::new(FaultCode::LimitExceeded, text).into());
            }
            while let Some((name, left)) = attachments.front_mut().filter(|_| !piece.is_empty()) {
                let part = piece.split_to(piece.len().min(*left));
                *left -= part.len();
                upload.attach(name.clone(), part).await?;
                if *left == 0 {
                    attachments.pop_front();
                }
            }
            upload.write(piece).await?;
        }
        ctx.state.body_read = true;
        if let Some((name, left)) = attachments.front() {
            return Err(reject(format!("the body ends {left} bytes before the end of {name}")));
        }
        // A pipeline's callers can run its steps' models, so pushing it needs permission for each. Check this before
        // the push, whose result would reveal whether they exist.
        for model in upload.step_models().await? {
            ctx.shared().auth.may(ctx.caller, Permission::Push, Some(model.as_str()))?;
        }
        let previous = find(&ctx.cluster().models(), &target.model, None).ok().cloned();
        let pushed = upload.finish(options).await?;
        let loaded = wait_until_loaded(ctx.cluster(), &pushed).await;
        let state = loaded.as_ref().map(|new| Stage::of(new.version, &[new]).name());
        let warnings =
            loaded.map(|new| previous.map(|old| signature_changes(&old, &new)).unwrap_or_default());
        Ok(HttpResponse::json(StatusCode::CREATED, &PushResponse { pushed, state, warnings }))
    })
}

/// Waits briefly for a pushed version to take requests.
async fn wait_until_loaded(
    cluster: &dyn Cluster,
    PushedModel { name, version, .. }: &PushedModel,
) -> Option<ModelInfo> {
    let deadline = Instant::now() + LOAD_WAIT;
    while Instant::now() < deadline {
        if let Some(model) =
            find(&cluster.models(), name, Some(version)).ok().filter(|it| it.takes_requests())
        {
            return Some(model.clone());
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Parses the names and lengths of the files at the start of the body: `with=model.toml:123&with=labels.txt:45`.
fn parse_attachments(query: Option<&str>) -> Result<VecDeque<(String, usize)>, Fault> {
    let mut files = VecDeque::new();
    let mut total = 0_usize;
    for (_, value) in query_pairs(query.unwrap_or_default()).filter(|(name, _)| name == "with") {
        let file = value.rsplit_once(':').and_then(|(name, bytes)| Some((name, bytes.parse().ok()?)));
        let Some((name, bytes)) = file.filter(|(_, bytes)| *bytes > 0) else {
            return Err(invalid("the query parameter with must be NAME:BYTES, such as labels.txt:45"));
        };
        total = total.saturating_add(bytes);
        if files.len() == ATTACHMENTS_MAX || ATTACHMENT_BYTES_MAX < total {
            return Err(invalid(format!(
                "at most {ATTACHMENTS_MAX} files of {} MiB together can come with a model: use `lineside models push`",
                ATTACHMENT_BYTES_MAX >> 20
            )));
        }
        if files.iter().any(|(known, _)| known == name) {
            return Err(invalid("the query parameter with names a file twice"));
        }
        files.push_back((name.to_owned(), bytes));
    }
    Ok(files)
}

fn options(query: Option<&str>) -> Result<PushOptions, Fault> {
    let mut options = PushOptions { inherit: true, force: false, accept: false };
    for part in query.unwrap_or_default().split('&') {
        let (name, value) = part.split_once('=').unwrap_or((part, "true"));
        let option = match name {
            "inherit" => &mut options.inherit,
            "force" => &mut options.force,
            "accept" => &mut options.accept,
            // Clients and proxies add parameters of their own.
            _ => continue,
        };
        *option = match value {
            "true" | "1" => true,
            "false" | "0" => false,
            _ => return Err(invalid(format!("the query parameter {name} must be true or false"))),
        };
    }
    Ok(options)
}
