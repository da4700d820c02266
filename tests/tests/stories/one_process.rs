//! A gateway and a node in one process: requests do not leave it, and nobody can tell.

use std::{collections::BTreeMap, time::Duration};

use lineside_tests::{Http, HttpAnswer, Plan, TestCluster, eventually};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

/// Requests that are compared.
const ROUNDS: usize = 120;

/// The inputs of the two models that give back what they get.
const DATATYPES: [(&str, &str); 14] = [
    ("echo", "BOOL"),
    ("echo", "UINT8"),
    ("echo", "UINT16"),
    ("echo", "UINT32"),
    ("echo", "UINT64"),
    ("echo", "INT8"),
    ("echo", "INT16"),
    ("echo", "INT32"),
    ("echo", "INT64"),
    ("echo", "FP16"),
    ("echo", "FP32"),
    ("echo", "FP64"),
    ("echo", "BYTES"),
    ("echo-bf16", "BF16"),
];

/// One request, as any client sends it.
#[derive(Debug)]
struct Request {
    path: String,
    json: Value,
    binary: Vec<u8>,
}

/// Elements of a datatype, by chance; texts are texts, and truths are 0 or 1.
fn elements(random: &mut StdRng, datatype: &str, count: usize) -> Vec<u8> {
    let width = match datatype {
        "BYTES" => {
            let text = |random: &mut StdRng| "Schweißnaht ".repeat(random.random_range(0..4)).into_bytes();
            let element = |text: Vec<u8>| [&(text.len() as u32).to_le_bytes()[..], &text].concat();
            return (0..count).flat_map(|_| element(text(random))).collect();
        }
        "BOOL" => return (0..count).map(|_| random.random_range(0..2)).collect(),
        "UINT8" | "INT8" => 1,
        "UINT16" | "INT16" | "FP16" | "BF16" => 2,
        "UINT32" | "INT32" | "FP32" => 4,
        _ => 8,
    };
    let mut bytes = vec![0; width * count];
    random.fill_bytes(&mut bytes);
    bytes
}

impl Request {
    /// Random tensors for one of the models, now and then with something wrong in it.
    fn draw(random: &mut StdRng) -> Self {
        let model = if random.random_range(0..5) == 0 { "echo-bf16" } else { "echo" };
        // Some do not fit one packet, and are not read in one piece.
        let count = if random.random_range(0..8) == 0 { 40_000 } else { random.random_range(0..40) };
        let mut binary = Vec::new();
        let mut inputs = Vec::new();
        for (_, datatype) in DATATYPES.into_iter().filter(|(of, _)| *of == model) {
            let bytes = elements(random, datatype, count);
            inputs.push(json!({
                "name": format!("in_{}", datatype.to_lowercase()), "datatype": datatype, "shape": [count],
                "parameters": {"binary_data_size": bytes.len()},
            }));
            binary.extend(bytes);
        }
        let is_binary = random.random_range(0..3) != 0;
        let mut json = json!({"id": "7", "inputs": inputs, "parameters": {"binary_data_output": is_binary}});
        let mut path = format!("/v2/models/{model}/infer");
        match random.random_range(0..16) {
            0 => json["inputs"][0]["name"] = "nobody".into(),
            1 => json["inputs"][0]["shape"] = json!([count + 1]),
            2 => json["inputs"][0]["datatype"] = "UINT64".into(),
            3 => json["outputs"] = json!([{"name": "nothing"}]),
            4 => {
                json["outputs"] =
                    json!([{"name": format!("out_{}", if model == "echo" { "int32" } else { "bf16" })}]);
            }
            5 => path = "/v2/models/nobody/infer".to_owned(),
            6 => path = format!("/v2/models/{model}/versions/9/infer"),
            7 => _ = binary.pop(),
            8 => _ = json["inputs"].as_array_mut().expect("a list").pop(),
            9 => json["parameters"]["timeout"] = 1.into(),
            _ => {}
        }
        Self { path, json, binary }
    }

    async fn send(&self, http: &mut Http) -> HttpAnswer {
        let json = self.json.to_string().into_bytes();
        let length = json.len().to_string();
        let body = [json, self.binary.clone()].concat();
        http.post(&self.path, &[("inference-header-content-length", &length)], &body).await.unwrap()
    }
}

/// What does not differ from one request to the next.
fn lasting(answer: &HttpAnswer) -> (u16, BTreeMap<String, String>, Vec<u8>) {
    let passing = ["date", "x-request-id"];
    let headers = answer.headers().filter(|(name, _)| !passing.contains(name));
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let body = match serde_json::from_slice::<Value>(&answer.body) {
        Ok(mut json) if answer.status != 200 => {
            json.as_object_mut().expect("an error is an object").remove("request_id");
            json.to_string().into_bytes()
        }
        Ok(_) | Err(_) => answer.body.to_vec(),
    };
    (answer.status, headers, body)
}

#[tokio::test]
async fn no_answer_tells_whether_a_network_lay_between_gateway_and_model() {
    let mut cluster = TestCluster::empty(&["echo", "echo-bf16"]).await;
    cluster.start_all([Plan::up("press"), Plan::gateway("gateway")]).await;
    let mut here = cluster.http("press");
    let mut there = cluster.http("gateway");
    for http in [&mut here, &mut there] {
        // One that has just started still looks for members that may have a model.
        eventually("every member is known", async || {
            let answer = http.post("/v2/models/nobody/infer", &[], b"{\"inputs\":[]}").await.unwrap();
            if answer.status == 404 { Ok(()) } else { Err(answer.text()) }
        })
        .await;
    }
    let seed = lineside_testing::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let mut answered = 0;
    for round in 0..4 * ROUNDS {
        // Most requests are wrong on purpose, and some seeds draw few that are not.
        if ROUNDS <= round && ROUNDS / 4 < answered {
            break;
        }
        let request = Request::draw(&mut random);
        let (one, other) = (request.send(&mut here).await, request.send(&mut there).await);
        // Whether a microsecond is enough is a matter of luck.
        if request.json["parameters"]["timeout"] == 1 && one.status != other.status {
            continue;
        }
        let texts = [one.text(), other.text()].map(|text| text.chars().take(300).collect::<String>());
        let about = format!("seed {seed}, round {round}: {} {texts:?}", request.path);
        if one.status == 504 && other.status == 504 {
            continue;
        }
        assert!(lasting(&one) == lasting(&other), "{about}");
        answered += usize::from(one.status == 200);
    }
    assert!(ROUNDS / 4 < answered, "{answered}");
}

#[tokio::test]
#[ignore = "needs the machine alone"]
async fn a_cordoned_member_and_one_without_the_model_ask_others() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::up("press"), Plan::node("weld")]).await;
    let sum = lineside_tests::Addends::new(2.0, 3.0);
    let mut http = cluster.http("press");
    let press = cluster.member("press").node();
    // Until its first measurements are renewed, the local node may count as slower than it is.
    let mut nodes = Vec::new();
    while !nodes.ends_with(&[press; 20]) {
        assert!(nodes.len() < 1000, "it is idle, and no way is shorter: {nodes:?}");
        let answer = lineside_tests::add_by_http(&mut http, sum, &[]).await.unwrap();
        nodes.push(sum.read(&answer).unwrap().node);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let cordoned = cluster.lineside("press", &["cordon"]).await;
    assert_eq!(cordoned.code, Some(0), "{cordoned:?}");
    let weld = cluster.member("weld").node();
    for _ in 0..10 {
        let answer = lineside_tests::add_by_http(&mut http, sum, &[]).await.unwrap();
        assert_eq!(sum.read(&answer).unwrap().node, weld);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
