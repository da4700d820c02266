//! Requests to the sample pipeline: whichever node runs its steps, a tray gets its labelled boxes and verdict.

use std::time::Duration;

use anyhow::Context as _;

use super::{Shared, Way};
use crate::{
    header,
    ledger::Ended,
    question::HttpFault,
    trays::{PIPELINE, Tray},
};

/// One attempt: as tensors by QUIC, else as a file by HTTP.
pub(super) async fn inspect(
    shared: &Shared,
    way: Way,
    gateway: usize,
    tray: &Tray,
    deadline: Duration,
) -> anyhow::Result<Ended> {
    let (node, prediction) = if way == Way::Quic {
        let request = shared.client.infer(PIPELINE.name).input_strings("image", &[1], &[tray.png]);
        match request.deadline(deadline).send().await {
            Ok(answer) => {
                let prediction = answer.output("prediction")?.to_blobs()?.pop();
                (answer.node.to_string(), prediction.context("the prediction is empty")?)
            }
            Err(error) => {
                let fault = error.fault();
                return Ok(Ended::Refused { code: fault.code.name().to_owned(), retryable: fault.retryable });
            }
        }
    } else {
        let mut caller = shared.caller(gateway);
        let path = format!("/v2/models/{}/predict", PIPELINE.name);
        let timeout = deadline.as_millis().to_string();
        let response = caller.post(&path, &[(header::TIMEOUT, timeout.as_str())], tray.png).await?;
        shared.keep(gateway, caller);
        if response.status != 200 {
            let HttpFault { code, retryable, .. } = HttpFault::of(&response)?;
            return Ok(Ended::Refused { code, retryable });
        }
        (response.header(header::NODE).unwrap_or_default().to_owned(), response.body.to_vec())
    };
    let node = shared.name(&node);
    let checked =
        serde_json::from_slice(&prediction).map_err(anyhow::Error::from).and_then(|it| tray.check(&it));
    Ok(match checked {
        Ok(()) => Ended::Answered { node },
        Err(error) => Ended::Wrong { what: format!("{} on {node}: {error:#}", PIPELINE.name) },
    })
}
