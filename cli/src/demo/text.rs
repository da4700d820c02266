//! Shows a language model's response if one was downloaded, or else points to the guide.

use std::{fs, io, path::Path, time::Duration};

use anyhow::{anyhow, bail};
use lineside_client::{CallError, Client};
use lineside_lab::{LOOK_EVERY, LocalCluster};
use lineside_wire::ModelState;
use tokio::time::{Instant, sleep, timeout};

use super::home::GATEWAY;
use crate::output::{self, Progress};

/// The directory to which `just models smollm2` downloads the model.
const FOLDER: &str = "models/real/smollm2/1";
const NAME: &str = "smollm2";
const PROMPT: &str = "Why do ball bearings wear out?";
const TOKENS_MAX: u32 = 60;

/// Timeout for loading the model, which three nodes do concurrently.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the generation.
const GENERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Streams a response to stdout. A failure is reported, but does not fail the demo.
pub(super) async fn show(cluster: &LocalCluster, progress: &mut Progress) {
    let folder = Path::new(FOLDER);
    // The download writes this file last.
    if !folder.join("model.onnx").is_file() {
        progress.stage("language models are supported too: see docs/guides/language-models.md");
        return;
    }
    if let Err(reason) = load_and_generate(cluster, folder, progress).await {
        progress.stage(format_args!("{NAME} gave no response: {reason}"));
    }
}

async fn load_and_generate(
    cluster: &LocalCluster,
    folder: &Path,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    link(folder, &cluster.home().models().join(NAME))?;
    let (gateway, _) = cluster.gateway_addresses(GATEWAY)?;
    let client = Client::connect(cluster.home().client(), [gateway]).await?;
    let until = Instant::now() + LOAD_TIMEOUT;
    while !is_ready(&client).await {
        if until <= Instant::now() {
            bail!("no node has loaded it within {LOAD_TIMEOUT:?}");
        }
        progress.step(format_args!("the nodes load {NAME}"));
        sleep(LOOK_EVERY).await;
    }
    progress.stage(format_args!("prompt for {NAME}: {PROMPT}"));
    let result = timeout(GENERATION_TIMEOUT, stream_response(&client)).await;
    client.close().await;
    result.map_err(|_| anyhow!("it was not done within {GENERATION_TIMEOUT:?}"))?.map_err(anyhow::Error::from)
}

async fn stream_response(client: &Client) -> Result<(), CallError> {
    let mut text = client.generate(NAME).ask(PROMPT).max_tokens(TOKENS_MAX).stream().await?;
    while let Some(item) = text.next().await? {
        // If stdout is closed, writing the report fails afterwards.
        drop(output::data(&item.text));
    }
    drop(output::data("\n"));
    Ok(())
}

async fn is_ready(client: &Client) -> bool {
    let models = client.models().await.unwrap_or_default();
    models.iter().any(|model| model.name.as_str() == NAME && model.state == ModelState::Ready)
}

/// Hard-links the files of a directory into another, or copies them where that fails.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        fs::hard_link(entry.path(), &to).or_else(|_| fs::copy(entry.path(), &to).map(drop))?;
    }
    Ok(())
}
