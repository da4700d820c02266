//! `samples.install`: pushes the sample models that are embedded in the binary.

use std::time::Duration;

use bytes::Bytes;
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::PushOptions,
};
use lineside_wire::{Fault, ModelState};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    handler::{NoParams, Request},
    services::Shard,
};

/// The interval for polling a sample's state while it loads.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Sample {
    name: &'static str,
    file: &'static [u8],
    settings: Option<&'static [u8]>,
}

/// The pipeline comes after its steps.
static SAMPLES: [Sample; 3] = [
    Sample {
        name: "surface-defects",
        file: include_bytes!("../../../../models/repository/surface-defects/1/model.onnx"),
        settings: Some(include_bytes!("../../../../models/repository/surface-defects/model.toml")),
    },
    Sample {
        name: "part-finder",
        file: include_bytes!("../../../../models/repository/part-finder/1/model.onnx"),
        settings: Some(include_bytes!("../../../../models/repository/part-finder/model.toml")),
    },
    Sample {
        name: "tray-inspection",
        file: include_bytes!("../../../../models/repository/tray-inspection/model.toml"),
        settings: None,
    },
];

/// Pushes the samples whose names are free, and waits until they serve. The call's deadline ends the wait.
pub(crate) async fn install(Request { shard, caller, .. }: Request<'_>, _: NoParams) -> Result<Value, Fault> {
    for sample in &SAMPLES {
        shard.shared.auth.may(caller, Permission::Push, Some(sample.name))?;
    }
    let mut installed = Vec::new();
    for sample in &SAMPLES {
        let state = || {
            let models = shard.cluster.models();
            models.iter().find(|model| model.name.as_str() == sample.name).map(|model| model.state)
        };
        // A model of this name may be the user's own, which must keep serving.
        if state().is_some() {
            continue;
        }
        push(shard, caller, sample).await?;
        while state().is_none_or(|state| state == ModelState::Loading) {
            sleep(POLL_INTERVAL).await;
        }
        installed.push(sample.name);
    }
    Ok(json!({"models": installed}))
}

async fn push(shard: &Shard, caller: &Caller, sample: &Sample) -> Result<(), Fault> {
    let name = sample.name.parse().expect("the samples have valid names");
    let mut upload = shard.cluster.receive_model(name, None, caller.to_string()).await?;
    if let Some(settings) = sample.settings {
        upload.attach("model.toml".to_owned(), Bytes::from_static(settings)).await?;
    }
    upload.write(Bytes::from_static(sample.file)).await?;
    upload.finish(PushOptions { inherit: false, force: false, accept: false }).await.map(drop)
}
