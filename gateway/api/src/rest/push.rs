//! `PUT /v2/repository/models/{model}`: a model's file, which goes to disk as it comes.

use std::{borrow::Cow, collections::VecDeque, time::Duration};

use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::{Cluster, PushOptions, PushedModel, models::find},
    endpoints::Target,
    errors::Rejection,
    request_context::RequestContext,
    transport::{
        body::{self, BodyLimits},
        compression,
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

/// Largest file, in bytes: ONNX is protobuf, which ends there, and it lies on the gateway's disk until it is whole.
const MODEL_BYTES_MAX: usize = (2 << 30) - 1;

/// Settings and labels files that can come with it.
const ATTACHED_MAX: usize = 8;

/// Their bytes together: the largest is a tokenizer.
const ATTACHED_BYTES_MAX: usize = 32 << 20;

/// Longest time that its body may take. It may pause only as long as any other.
const BODY_WITHIN: Duration = Duration::from_secs(3600);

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
    /// The inputs and outputs that differ from those of the version before; absent with `state`.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

/// Brings a model into the cluster, as its next version or as the one that the path names.
pub fn repository_push<'a>(
    ctx: &'a mut RequestContext<'_>,
    target: &'a Target<'_>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let wrong = |error: String| Rejection::from(Fault::new(FaultCode::InvalidRequest, error));
        let name: ModelName = target.model.parse().map_err(|error| wrong(format!("{error}")))?;
        let version = target.version.as_deref().map(str::parse::<ModelVersion>).transpose();
        let version = version.map_err(|error| wrong(error.to_string()))?;
        let options = options(ctx.head.uri.query()).map_err(wrong)?;
        let mut attached = attached(ctx.head.uri.query()).map_err(wrong)?;
        if compression::of_request(&ctx.head.headers)?.is_some() {
            return Err(wrong("a model's file is sent as it is, without Content-Encoding".to_owned()));
        }
        let limits = BodyLimits {
            bytes_max: MODEL_BYTES_MAX,
            idle_max: ctx.shared().config().body_idle_max,
            deadline: ctx.arrived() + BODY_WITHIN,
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
            while let Some((name, left)) = attached.front_mut().filter(|_| !piece.is_empty()) {
                let part = piece.split_to(piece.len().min(*left));
                *left -= part.len();
                upload.attach(name.clone(), part).await?;
                if *left == 0 {
                    attached.pop_front();
                }
            }
            upload.write(piece).await?;
        }
        ctx.state.body_read = true;
        if let Some((name, left)) = attached.front() {
            return Err(wrong(format!("the body ends {left} bytes before the end of {name}")));
        }
        // Whoever may call a pipeline runs its models. Before the push, which would tell whether they exist.
        for model in upload.step_models().await? {
            ctx.shared().auth.may(ctx.caller, Permission::Push, Some(model.as_str()))?;
        }
        let before = find(&ctx.cluster().models(), &target.model, None).ok().cloned();
        let pushed = upload.finish(options).await?;
        let loaded = loaded(ctx.cluster(), &pushed).await;
        let state = loaded.as_ref().map(|new| Stage::of(new.version, &[new]).name());
        let warnings = loaded.map(|new| before.map(|old| signature_changes(&old, &new)).unwrap_or_default());
        Ok(HttpResponse::json(StatusCode::CREATED, &PushResponse { pushed, state, warnings }))
    })
}

/// Waits briefly for a pushed version to take requests.
async fn loaded(cluster: &dyn Cluster, PushedModel { name, version, .. }: &PushedModel) -> Option<ModelInfo> {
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

/// The files with which the body begins, by name and length: `with=model.toml:123&with=labels.txt:45`.
fn attached(query: Option<&str>) -> Result<VecDeque<(String, usize)>, String> {
    let mut files = VecDeque::new();
    let mut total = 0_usize;
    for value in query.unwrap_or_default().split('&').filter_map(|part| part.strip_prefix("with=")) {
        let value = decoded(value);
        let file = value.rsplit_once(':').and_then(|(name, bytes)| Some((name, bytes.parse().ok()?)));
        let Some((name, bytes)) = file.filter(|(_, bytes)| *bytes > 0) else {
            return Err("the query parameter with must be NAME:BYTES, such as labels.txt:45".to_owned());
        };
        total = total.saturating_add(bytes);
        if files.len() == ATTACHED_MAX || ATTACHED_BYTES_MAX < total {
            return Err(format!(
                "at most {ATTACHED_MAX} files of {} MiB together can come with a model: use `lineside models push`",
                ATTACHED_BYTES_MAX >> 20
            ));
        }
        if files.iter().any(|(known, _)| known == name) {
            return Err("the query parameter with names a file twice".to_owned());
        }
        files.push_back((name.to_owned(), bytes));
    }
    Ok(files)
}

/// Browsers encode the colon. No character of a valid name is encoded.
fn decoded(value: &str) -> Cow<'_, str> {
    value.split_once("%3A").map_or(value.into(), |(name, bytes)| format!("{name}:{bytes}").into())
}

fn options(query: Option<&str>) -> Result<PushOptions, String> {
    let mut options = PushOptions { inherit: true, force: false };
    for part in query.unwrap_or_default().split('&') {
        let (name, value) = part.split_once('=').unwrap_or((part, "true"));
        let option = match name {
            "inherit" => &mut options.inherit,
            "force" => &mut options.force,
            // Clients and proxies add parameters of their own.
            _ => continue,
        };
        *option = match value {
            "true" | "1" => true,
            "false" | "0" => false,
            _ => return Err(format!("the query parameter {name} must be true or false")),
        };
    }
    Ok(options)
}
