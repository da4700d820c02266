//! The code of README, the Rust guide and the crate's front page, and the calls that their text names.
//!
//! The lints build it with all features.

#![expect(clippy::print_stdout, reason = "an example talks to a terminal")]

use lineside_client::{Client, Input, Tries};

type Outcome = Result<(), Box<dyn std::error::Error>>;

async fn readme() -> Outcome {
    let client = Client::join(std::env::var("LINESIDE_TOKEN")?).keep_in("identity").await?;
    let image = Input::image_file("models/samples/surface-defects/scratch-00.png")?;
    println!("{}", client.predict("surface-defects", image).send().await?.verdict); // nok
    Ok(())
}

async fn front_page() -> Outcome {
    // The token is from `lineside token create --role client`.
    let client = Client::join(std::env::var("LINESIDE_TOKEN")?).keep_in("identity").await?;
    let prediction = client.predict("surface-defects", Input::image_file("part.png")?).send().await?;
    println!("{}", if prediction.is_ok() { "pass" } else { "reject" });
    Ok(())
}

async fn guide() -> Outcome {
    let client = Client::join(std::env::var("LINESIDE_TOKEN")?).keep_in("identity").await?;
    let image = Input::image_file("models/samples/surface-defects/scratch-00.png")?;
    let prediction = client.predict("surface-defects", image).send().await?;
    println!("{} {}", prediction.verdict, prediction.labels[0].label);
    Ok(())
}

async fn stations(client: Client) -> Outcome {
    let inspection = client.trigger("press-1").part("4711").send().await?;
    println!("{}", if inspection.is_ok() { "pass" } else { "reject" });
    Ok(())
}

async fn texts_and_tables(client: Client) -> Outcome {
    use lineside_client::serde_json::json;

    let texts = ["bearing is hot", "scratch on the plate"];
    println!("{} vectors", client.embed("embed", texts).send().await?.vectors.len());
    println!("{} best", client.rerank("reranker", "bearing", texts).top_n(1).send().await?.len());
    println!("{} texts", client.predict("text-labels", Input::texts(texts)).send().await?.rows.len());

    let rows = Input::rows([json!({"temperature": 70, "pressure": 3})]);
    println!("{} row", client.predict("table-classes", rows).send().await?.rows.len());

    let mut tokens = client.generate("talk").ask("Say the alphabet").max_tokens(5).stream().await?;
    while let Some(token) = tokens.next().await? {
        print!("{}", token.text);
    }
    Ok(())
}

#[cfg(feature = "ndarray")]
async fn tensors_and_jobs(client: Client) -> Outcome {
    use lineside_client::{NewJob, ndarray::array, serde_json::Value};

    let request =
        client.infer("add").input("a", &[2], &[1.0_f32, 2.0]).input_array("b", &array![3.0_f32, 4.0]);
    println!("{}", request.send().await?.output("sum")?.to_array::<f32>()?);

    let file = std::fs::read("models/samples/surface-defects/scratch-00.png")?;
    let job = client.jobs().submit(NewJob::new("surface-defects").image(&file)).await?;
    println!("{}", client.jobs().result::<Value>(&job.id).await?["verdict"]);
    Ok(())
}

async fn timeouts_and_errors(client: Client) {
    let request = client.embed("nope", ["text"]).deadline(std::time::Duration::from_secs(5));
    if let Err(error) = request.send().await {
        println!("{:?} {:?}", error.fault().code, error.fault().executed);
    }
}

#[cfg(feature = "blocking")]
fn without_async() -> Outcome {
    use lineside_client::blocking::Client;

    let client = Client::join(std::env::var("LINESIDE_TOKEN")?).keep_in("identity").connect()?;
    let image = Input::image_file("models/samples/surface-defects/ok-00.png")?;
    println!("{}", client.predict("surface-defects", image).send()?.verdict);
    println!("{} vector", client.embed("embed", ["bearing is hot"]).send()?.vectors.len());
    println!("{} alive", client.block_on(async |client| client.status().await)?.alive);
    Ok(())
}

async fn named_in_the_text(tries: Tries) -> Outcome {
    Client::connect(("identity.pem", "identity.key"), ["10.0.0.7:7443", "10.0.0.8:7443"]).await?;
    let client = Client::connect("line-4/identity", ["10.0.0.7:7443"]).await?.with_tries(tries);
    let prediction = client.predict("surface-defects", Input::image_file("part.png")?).send().await?;
    println!("{:?} {:?} {}", prediction.boxes, prediction.anomaly, prediction.json());
    let tools = lineside_client::serde_json::json!([]);
    let completion =
        client.generate("talk").ask("Say the alphabet").option("tools", tools).complete().await?;
    println!("{} {:?} {:?}", completion.text, completion.reasoning, completion.tool_calls);
    let sum =
        client.infer("add").input("a", &[1], &[1.0_f32]).send().await?.output("sum")?.to_vec::<f32>()?;
    println!("{sum:?}");
    Ok(())
}

#[cfg(feature = "image")]
fn pixels(image: &lineside_client::image::DynamicImage) -> Outcome {
    Input::pixels(image, lineside_client::image::metadata::Orientation::NoTransforms)?;
    Ok(())
}
