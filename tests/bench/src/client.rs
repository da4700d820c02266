//! The Rust client's cells of `just bench matrix`: each line of input asks for a round, and gets one line of output.

use std::{fs, path::PathBuf, time::Duration};

use bytes::Bytes;
use lineside_client::{CallError, Client, Input};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{compare::Spread, member::now};

/// The columns of the matrix's tensors.
const WIDTH: u64 = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    identity: PathBuf,
    address: String,
}

#[derive(Deserialize)]
struct RoundRequest {
    task: Task,
    model: String,
    /// The input: raw FP32, an image, CSV, or else JSON.
    file: PathBuf,
    seconds: f64,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Task {
    Infer,
    Image,
    Csv,
    Json,
    Embed,
    Rerank,
    Chat,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for line in std::io::stdin().lines() {
        let request = serde_json::from_str(&line?)?;
        // Nothing drives a connection between two rounds, so each has its own.
        let outcome = runtime.block_on(async {
            let client = Client::connect(&args.identity, [args.address.clone()]).await?;
            let outcome = round(&client, &request).await;
            client.close().await;
            outcome
        });
        println!("{}", outcome?);
    }
    Ok(())
}

async fn round(client: &Client, request: &RoundRequest) -> anyhow::Result<Value> {
    let RoundRequest { task, model, file, seconds } = request;
    let (file, lasting) = (Bytes::from(fs::read(file)?), Duration::from_secs_f64(*seconds));
    let predict = async |input: Input| {
        let (ms, prediction) = timed(lasting, || client.predict(model, input.clone()).send()).await?;
        anyhow::Ok((ms, prediction.json()))
    };
    let (ms, result) = match task {
        Task::Infer => {
            let x = Vec::from_iter(file.as_chunks().0.iter().copied().map(f32::from_le_bytes));
            let shape = [x.len() as u64 / WIDTH, WIDTH];
            let (ms, answer) = timed(lasting, || client.infer(model).input("x", &shape, &x).send()).await?;
            (ms, json!(answer.output("y")?.to_vec::<f32>()?))
        }
        Task::Image => predict(Input::image(file)).await?,
        Task::Csv => predict(Input::csv(file)).await?,
        Task::Json => predict(Input::json(&serde_json::from_slice(&file)?)).await?,
        Task::Embed => {
            let texts: Vec<String> = serde_json::from_slice(&file)?;
            let (ms, embeddings) = timed(lasting, || client.embed(model, &texts).send()).await?;
            (ms, json!(embeddings.vectors))
        }
        Task::Rerank => {
            let texts: Vec<String> = serde_json::from_slice(&file)?;
            let (ms, ranked) = timed(lasting, || client.rerank(model, &texts[0], &texts[1..]).send()).await?;
            (ms, ranked.iter().map(|document| document.score).collect())
        }
        Task::Chat => {
            let (prompt, tokens): (String, u32) = serde_json::from_slice(&file)?;
            let ask = || client.generate(model).ask(&prompt).max_tokens(tokens).temperature(0.0).send();
            let (ms, generated) = timed(lasting, ask).await?;
            (ms, json!({"text": generated.text}))
        }
    };
    Ok(json!({"ms": ms, "result": result}))
}

/// Repeats a call at least three times. Returns its median time in milliseconds, and the last result.
async fn timed<T, F>(lasting: Duration, call: impl Fn() -> F) -> Result<(f64, T), CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let (end, mut times) = (now() + lasting, Vec::new());
    loop {
        let begun = now();
        let result = call().await?;
        times.push(1000.0 * (now() - begun).as_secs_f64());
        if times.len() >= 3 && end <= now() {
            return Ok((Spread::of(times).median, result));
        }
    }
}
