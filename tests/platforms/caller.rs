//! `caller TOKEN IDENTITY MODE` joins a cluster, and prints what its calls return. Any failed call ends it.
//!
//! The modes are `calls`, which never ends, `large`, `stream` and `deadline`.

#![expect(clippy::print_stdout, reason = "the test reads the lines")]

use std::{env, error::Error, time::Duration};

use futures_util::future::try_join_all;
use lineside_client::{CallError, Client, InferRequest};

type Outcome = Result<(), Box<dyn Error>>;

/// Enough calls in flight that every node has some when it is killed.
const CALLS_IN_FLIGHT: usize = 6;

#[tokio::main]
async fn main() -> Outcome {
    let [token, identity, mode]: [String; 3] = env::args()
        .skip(1)
        .collect::<Vec<_>>()
        .try_into()
        .map_err(|_| "usage: caller TOKEN IDENTITY MODE")?;
    let client = Client::join(token).keep_in(identity).await?;
    match mode.as_str() {
        "calls" => drop(try_join_all((0..CALLS_IN_FLIGHT).map(|_| call_forever(&client))).await?),
        "large" => send_large_request(&client).await?,
        "stream" => stream_text(&client).await?,
        "deadline" => miss_deadline(&client).await?,
        _ => return Err(format!("unknown mode {mode}").into()),
    }
    client.close().await;
    Ok(())
}

fn slow_add(client: &Client, rounds: i64) -> InferRequest {
    let request = client.infer("slow-add").input("a", &[1], &[1.0_f32]).input("b", &[1], &[2.0_f32]);
    request.input("rounds", &[1], &[rounds]).deadline(Duration::from_secs(30))
}

/// Prints the sum, the node, the attempts, and when the certificate in use expires.
async fn call_forever(client: &Client) -> Outcome {
    loop {
        let response = slow_add(client, 500).send().await?;
        let sum = response.output("sum")?.to_vec::<f32>()?[0];
        let expiry = client.credentials().identity().not_after().duration_since(std::time::UNIX_EPOCH)?;
        println!("{sum} {} {} {}", response.node, response.attempts, expiry.as_secs());
    }
}

async fn send_large_request(client: &Client) -> Outcome {
    let numbers: Vec<f32> = (0..=u16::MAX).cycle().take(300_000).map(f32::from).collect();
    let shape = [u64::try_from(numbers.len())?];
    let request = client.infer("add").input("a", &shape, &numbers).input("b", &shape, &numbers);
    let sums = request.deadline(Duration::from_secs(30)).send().await?.output("sum")?.to_vec::<f32>()?;
    println!("{}", sums.into_iter().map(f64::from).sum::<f64>());
    Ok(())
}

/// Reads the start of a text that never ends, which only a stream can deliver, and then a whole text.
async fn stream_text(client: &Client) -> Outcome {
    let mut tokens = client.generate("talk").prompt("~").stream().await?;
    let mut text = String::new();
    while text.len() < 5 {
        text += &tokens.next().await?.ok_or("the stream ended")?.text;
    }
    drop(tokens);
    println!("{}", &text[..5]);
    println!("{}", client.generate("talk").prompt("u").send().await?.text);
    Ok(())
}

async fn miss_deadline(client: &Client) -> Outcome {
    println!("{:?}", slow_add(client, 1).send().await?.output("sum")?.to_vec::<f32>()?);
    match slow_add(client, i64::from(i32::MAX)).deadline(Duration::from_millis(500)).send().await {
        Err(CallError::Late { .. }) => println!("late"),
        other => println!("{other:?}"),
    }
    println!("{:?}", slow_add(client, 1).send().await?.output("sum")?.to_vec::<f32>()?);
    Ok(())
}
