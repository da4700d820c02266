//! A language model on several machines: everybody who asks gets a text, whoever is asked and whatever ends meanwhile.

use std::{fs, time::Duration};

use lineside_client::{CallError, Client};
use lineside_tests::{Floor, PATIENCE, Plan, eventually};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    task::JoinSet,
    time::{Instant, timeout},
};

const ALPHABET: &str = "abcdefghijklmnopqrstuvwxyz";

async fn line() -> Floor {
    let mut floor = Floor::empty(&["talk"]).await;
    floor.start_all([Plan::gateway("gateway"), Plan::node("press"), Plan::node("weld")]).await;
    floor
}

#[tokio::test]
async fn the_command_line_and_every_protocol_get_the_same_text() {
    let floor = line().await;
    for machine in ["gateway", "press"] {
        let told = floor.lineside(machine, &["run", "talk", "What comes?"]).await;
        assert_eq!((told.code, told.stdout.as_str()), (Some(0), "abcdefghijklmnopqrstuvwxyz\n"), "{told:?}");
    }
    let told =
        floor.lineside("gateway", &["run", "talk", "--raw", "abc", "--max-tokens", "4", "-o", "json"]).await;
    let told: Value = serde_json::from_str(&told.stdout).unwrap();
    assert_eq!((&told["text"], &told["reason"]), (&json!("defg"), &json!("length")));

    let mut http = floor.http("gateway");
    let chat = json!({"messages": [{"role": "user", "content": "What comes?"}]});
    for (path, body, text) in [
        ("/v1/chat/completions", chat.clone(), "/choices/0/message/content"),
        ("/v1/completions", json!({"prompt": "?"}), "/choices/0/text"),
        ("/v2/models/talk/generate", json!({"text_input": "?"}), "/text_output"),
        (
            "/rpc",
            json!({"jsonrpc": "2.0", "id": 1, "method": "generate_text", "params": chat}),
            "/result/text",
        ),
    ] {
        let answer = http.post(path, &[], body.to_string().as_bytes()).await.unwrap();
        let read = answer.json();
        assert_eq!(read.pointer(text), Some(&json!(ALPHABET)), "{path}: {read}");
    }
    let listed = floor.lineside("gateway", &["models", "talk"]).await;
    assert!(listed.stdout.contains("answers messages, 8 at once, of at most 4096 tokens"), "{listed:?}");
}

#[tokio::test]
async fn a_file_of_llama_cpp_is_copied_into_the_models_of_a_node_and_chats() {
    let mut floor = Floor::empty(&["spell"]).await;
    floor.start(Plan::up("press")).await;
    let file = floor.models().join("spell/spell.gguf");
    fs::copy(&file, floor.models().join("again.gguf")).unwrap();
    for model in ["spell", "again"] {
        eventually(&format!("{model} chats"), PATIENCE, async || {
            let asked = ["run", model, "--temperature", "0", "What comes?"];
            let told = floor.lineside("press", &asked).await;
            if told.stdout.trim_end() == ALPHABET { Ok(()) } else { Err(format!("{told:?}")) }
        })
        .await;
    }
    let listed = floor.lineside("press", &["models", "again"]).await.stdout;
    assert!(listed.contains("of the family llama in Q8_0, with a context of 2048 tokens"), "{listed}");

    // What is no whole file says so, and the others go on.
    fs::write(floor.models().join("half.gguf"), &fs::read(&file).unwrap()[..9_000]).unwrap();
    eventually("half a file is refused", PATIENCE, async || {
        let listed = floor.lineside("press", &["models", "half"]).await.stdout;
        if listed.contains("copy it again") { Ok(()) } else { Err(listed) }
    })
    .await;
    let told = floor.lineside("press", &["run", "again", "--temperature", "0", "--raw", "wx"]).await;
    assert_eq!(told.stdout, "yz\n", "{told:?}");
}

#[tokio::test]
async fn texts_go_on_elsewhere_when_their_node_dies() {
    let mut floor = Floor::empty(&["talk"]).await;
    let nodes = ["press", "weld", "paint"].map(Plan::node);
    floor.start_all([Plan::gateway("gateway")].into_iter().chain(nodes)).await;
    let client = floor.client(&["gateway"]).await;
    // Behind this letter the model never ends.
    let ask = || client.generate("talk").prompt("~").max_tokens(1500).patience(PATIENCE);
    let undisturbed = ask().send().await.unwrap();
    let mut texts = Vec::new();
    let mut written = Vec::new();
    for _ in 0..8 {
        let mut text = ask().stream().await.unwrap();
        written.push(text.next().await.unwrap().unwrap().text);
        texts.push(text);
    }
    let writes = floor.name_of(texts[0].node).to_owned();
    floor.member_mut(&writes).kill();
    for (mut text, mut written) in texts.into_iter().zip(written) {
        let end = loop {
            let item = text.next().await.unwrap().expect("an end");
            written += &item.text;
            if let Some(end) = item.end {
                break end;
            }
        };
        assert_eq!(written, undisturbed.text);
        assert_eq!(
            (end.prompt_tokens, end.completion_tokens),
            (undisturbed.end.prompt_tokens, 1500),
            "as if nothing had been"
        );
    }
}

#[tokio::test]
async fn a_text_of_many_pages_goes_on_elsewhere_too() {
    let mut floor = Floor::empty(&["talk"]).await;
    let config = floor.models().join("talk/config.json");
    let long = fs::read_to_string(&config).unwrap().replace("4096", "16384");
    fs::write(&config, long).unwrap();
    floor.start_all([Plan::gateway("gateway"), Plan::node("press"), Plan::node("weld")]).await;
    let client = floor.client(&["gateway"]).await;
    let ask = client.generate("talk").prompt("~").max_tokens(15_000).patience(PATIENCE);
    let mut text = ask.stream().await.unwrap();
    let writes = if text.node == floor.member("press").node() { "press" } else { "weld" };
    let mut tokens = 0;
    let end = loop {
        let item = text.next().await.unwrap().expect("an end");
        if let Some(end) = item.end {
            break end;
        }
        tokens += 1;
        // More than the params of a call have room for.
        if tokens == 11_500 {
            floor.member_mut(writes).kill();
        }
    };
    assert_eq!((tokens, end.completion_tokens), (15_000, 15_000), "as if nothing had been");
}

#[tokio::test]
async fn a_short_schema_that_stands_for_gigabytes_is_refused_and_the_next_text_is_written() {
    let floor = line().await;
    let mut http = floor.http("gateway");
    // Each part holds the one before it twice, with a rule more, for which it is copied.
    let part = |before: usize| {
        let more = json!({"type": "object", "properties": {"more": {"type": "null"}}});
        let part = json!({"allOf": [{"$ref": format!("#/$defs/{before}")}, more]});
        json!({"type": "object", "properties": {"left": part, "right": part}})
    };
    let parts: Vec<_> = [json!({"type": "object"})].into_iter().chain((0..40).map(part)).collect();
    let schema = json!({"$ref": "#/$defs/40", "$defs": parts});
    let format = json!({"type": "json_schema", "json_schema": {"schema": schema}});
    let chat = json!({"messages": [{"role": "user", "content": "Which part?"}], "response_format": format});
    let refused = http.post("/v1/chat/completions", &[], chat.to_string().as_bytes()).await.unwrap();
    assert!(refused.status == 400 && refused.text().contains("128 MiB"), "{}", refused.text());
    let told = floor.lineside("gateway", &["run", "talk", "--raw", "wx"]).await;
    assert_eq!(told.stdout, "yz\n", "{told:?}");
}

#[tokio::test]
async fn json_meets_its_schema_also_when_its_node_dies_in_the_middle() {
    let mut floor = line().await;
    let client = floor.client(&["gateway"]).await;
    let schema = json!({"type": "array", "items": {"enum": ["lid", "gear"]}, "minItems": 30, "maxItems": 30});
    let mut text = client
        .generate("talk")
        .ask("Which parts?")
        .json_schema(&schema)
        .patience(PATIENCE)
        .stream()
        .await
        .unwrap();
    let mut written = text.next().await.unwrap().unwrap().text;
    let writes = if text.node == floor.member("press").node() { "press" } else { "weld" };
    floor.member_mut(writes).kill();
    while let Some(item) = text.next().await.unwrap() {
        written += &item.text;
    }
    let parts: Vec<String> =
        serde_json::from_str(&written).unwrap_or_else(|error| panic!("{error}: {written}"));
    assert!(
        parts.len() == 30 && parts.iter().all(|part| ["lid", "gear"].contains(&part.as_str())),
        "{written}"
    );

    let mut http = floor.http("gateway");
    let format = json!({"type": "json_schema", "json_schema": {"schema": {"enum": ["lid", "gear"]}}});
    let chat = json!({"messages": [{"role": "user", "content": "Which part?"}], "response_format": format});
    for (path, body, text) in [
        ("/v1/chat/completions", chat.clone(), "/choices/0/message/content"),
        ("/v2/models/talk/generate", json!({"text_input": "?", "response_format": format}), "/text_output"),
        (
            "/rpc",
            json!({"jsonrpc": "2.0", "id": 1, "method": "generate_text", "params": chat}),
            "/result/text",
        ),
    ] {
        let answer = http.post(path, &[], body.to_string().as_bytes()).await.unwrap().json();
        let part = answer.pointer(text).and_then(Value::as_str).unwrap_or_else(|| panic!("{path}: {answer}"));
        assert!(["\"lid\"", "\"gear\""].contains(&part), "{path}: {part}");
    }
}

#[tokio::test]
async fn who_leaves_makes_room_and_a_member_that_leaves_ends_its_texts_first() {
    let mut floor = line().await;
    let client = floor.client(&["gateway"]).await;
    // More than all rows of both nodes: they would wait for ever, if those before them had not left.
    for _ in 0..40 {
        let mut text = client.generate("talk").prompt("~").stream().await.unwrap();
        text.next().await.unwrap();
    }
    let mut running = client.generate("talk").prompt("~").max_tokens(2000).stream().await.unwrap();
    running.next().await.unwrap();
    floor.member("press").terminate();
    floor.member("weld").terminate();
    let whole = async {
        let mut tokens = 1;
        while let Some(item) = running.next().await.unwrap() {
            tokens += usize::from(item.token.is_some());
        }
        tokens
    };
    assert_eq!(timeout(PATIENCE, whole).await.expect("the text ends"), 2000);
    for name in ["press", "weld"] {
        assert!(floor.member_mut(name).ended(PATIENCE).await.success(), "{name}");
    }
    eventually("nobody serves", Duration::from_secs(20), async || {
        match client.generate("talk").ask("?").send().await {
            Err(CallError::NoNode { .. } | CallError::Refused { .. } | CallError::UnknownModel { .. }) => {
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn what_makes_no_sense_is_refused_and_the_texts_of_others_go_on() {
    let mut floor = Floor::empty(&["talk"]).await;
    // A folder of which a part was not copied.
    let torn = floor.models().join("torn");
    std::fs::create_dir(&torn).unwrap();
    for entry in std::fs::read_dir(floor.models().join("talk")).unwrap().flatten() {
        if entry.file_name() != "tokenizer.json" {
            std::fs::copy(entry.path(), torn.join(entry.file_name())).unwrap();
        }
    }
    floor.start(Plan::up("press")).await;
    floor.formed().await;
    let client = floor.client(&["press"]).await;
    let mut running =
        client.generate("talk").prompt("~").max_tokens(2000).patience(PATIENCE).stream().await.unwrap();
    running.next().await.unwrap();

    let mut http = floor.http("press");
    let prompt = |more: Value| {
        let mut body = json!({"model": "talk", "prompt": "a"});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        body
    };
    let role = |role: &str| json!({"model": "talk", "messages": [{"role": role, "content": "x"}]});
    for (path, body, words) in [
        ("/v1/completions", prompt(json!({"prompt": "a".repeat(CONTEXT)})), "shorten it"),
        ("/v1/completions", prompt(json!({"max_tokens": 0})), "max_tokens"),
        ("/v1/completions", prompt(json!({"max_tokens": 1_000_000_000})), "has room for"),
        ("/v1/completions", prompt(json!({"stop": "x".repeat(10_000)})), "10000 bytes"),
        ("/v1/chat/completions", role("robot"), "is no role"),
        // The template's own words.
        ("/v1/chat/completions", role("tool"), "talk calls no tools"),
    ] {
        let answer = http.post(path, &[], body.to_string().as_bytes()).await.unwrap();
        assert_eq!(answer.status, 400, "{words}: {}", answer.text());
        assert!(answer.text().contains(words), "{words}: {}", answer.text());
    }
    let index = http.post("/v2/repository/index", &[], b"").await.unwrap().json();
    let row = index.as_array().unwrap().iter().find(|row| row["name"] == "torn").unwrap().clone();
    assert!(row["reason"].as_str().unwrap().contains("tokenizer.json is missing"), "{row}");

    // Somebody who never reads what was written for it.
    let body = prompt(json!({"prompt": "~", "stream": true, "max_tokens": 4000})).to_string();
    let head = format!("POST /v1/completions HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut deaf = TcpStream::connect(floor.member("press").http_address()).await.unwrap();
    deaf.write_all((head + &body).as_bytes()).await.unwrap();
    let rest = async {
        let mut tokens = 1;
        while let Some(item) = running.next().await.unwrap() {
            tokens += usize::from(item.token.is_some());
        }
        tokens
    };
    assert_eq!(timeout(PATIENCE, rest).await.expect("the text goes on"), 2000);
}

/// Tokens that the model has room for, and its prompts have a byte for each.
const CONTEXT: usize = 4096;

/// A text like that of somebody on the floor: after a short or a long question, read to its end or left in the middle.
async fn any_text(client: &Client, random: &mut StdRng) {
    let longest = 1_usize << random.random_range(1..=13);
    let length = random.random_range(1..=longest);
    // Behind the last letter the model never ends by itself.
    let prompt = "a".repeat(length - 1) + if random.random_bool(0.5) { "~" } else { "k" };
    let asked = client.generate("talk").prompt(&prompt).patience(PATIENCE);
    let begun = asked.max_tokens(random.random_range(1..=60)).stream().await;
    if length + 60 > CONTEXT && begun.is_err() {
        return;
    }
    let mut text = begun.unwrap_or_else(|error| panic!("{length} tokens: {error}"));
    for _ in 0..random.random_range(0..=80) {
        if text.next().await.unwrap().is_none() {
            return;
        }
    }
}

/// Callers with many texts each, side by side.
async fn any_texts(client: &Client, texts: usize, seed: u64) {
    const CALLERS: u64 = 16;
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let client = client.clone();
        let mut random = StdRng::seed_from_u64(seed * CALLERS + caller);
        callers.spawn(async move {
            for _ in 0..texts {
                any_text(&client, &mut random).await;
            }
        });
    }
    callers.join_all().await;
}

/// As many minutes as `just long` says, or a few rounds.
#[tokio::test]
async fn texts_of_all_lengths_and_callers_that_leave_take_no_more_memory_with_time() {
    const TEXTS: usize = 20;
    let minutes = std::env::var("LINESIDE_LONG_MINUTES").map_or(0, |minutes| minutes.parse().unwrap());
    let until = Instant::now() + Duration::from_secs(60 * minutes);
    let mut floor = Floor::empty(&["talk"]).await;
    floor.start(Plan::up("press")).await;
    floor.formed().await;
    let client = floor.client(&["press"]).await;
    // As much as it ever needs: all rows are long.
    let long = "a".repeat(CONTEXT - 100) + "~";
    let mut rows = Vec::new();
    for _ in 0..8 {
        let text = client.generate("talk").prompt(&long).max_tokens(90).patience(PATIENCE).stream();
        rows.push(text.await.unwrap());
    }
    for row in &mut rows {
        while row.next().await.unwrap().is_some() {}
    }
    any_texts(&client, TEXTS, 0).await;
    let first = floor.member("press").resident_bytes();
    let mut round = 0;
    while round < 4 || Instant::now() < until {
        round += 1;
        any_texts(&client, TEXTS, round).await;
        let now = floor.member("press").resident_bytes();
        assert!(now < first + first / 5, "{first} bytes at first, {now} after {round} rounds");
    }
}
