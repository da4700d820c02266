//! Requests in chunks on a scripted cluster, under a paused clock.

use std::sync::{Arc, Mutex, atomic::AtomicUsize};

use futures_util::future::BoxFuture;
use lineside_balancer::{CallError, InferReply};
use lineside_wire::{
    CallContext, ClusterStatus, Datatype, EffectiveSetting, InferParams, InferResult, LoadReport,
    MembersResult, Parameter, Parameters, RolloutInfo, RunReport, TaskOutput, Tensor, bytes_elements,
    bytes_tensor, chunks, join_tensors, score_report, split_pieces, split_tensors, testing,
};
use proptest::prelude::*;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    cluster::{Administration, InferenceBackend, JobBackend, Membership, ModelRegistry, Sessions, Telemetry},
    config::GatewayConfig,
    gateway::{Gateway, shared::Shared},
};

const TIMEOUT: Duration = Duration::from_secs(10);
const LIMIT: Duration = Duration::from_secs(600);

/// Gets the number of a call, the call, and the reply that repeats its inputs.
type Script = fn(usize, &InferCall, InferReply) -> Result<InferReply, CallError>;

/// Two nodes with one session each.
struct Nodes {
    models: [ModelInfo; 2],
    /// The run time of each row of a call's first input.
    row_time: Duration,
    script: Script,
    calls: Mutex<Vec<InferCall>>,
    running: AtomicUsize,
    running_max: AtomicUsize,
}

impl Nodes {
    fn new(section: &str, row_ms: u64, script: Script) -> Self {
        let verdicts = vec!["IO".to_owned(), "NIO".to_owned()];
        let output = Some(TaskOutput { verdicts, ..TaskOutput::default() });
        let settings = vec![EffectiveSetting::default()];
        let task = TaskInfo { section: section.to_owned(), output, settings, ..TaskInfo::default() };
        let mut engine = EngineInfo { tasks: vec![task], ..EngineInfo::default() };
        chunks::allow(&mut engine, true, Some(1024));
        let model = ModelInfo {
            tasks: vec![if section == TaskInfo::EMBED { Task::Embed } else { Task::Predict }],
            engine: Some(Box::new(engine)),
            ..testing::model("m", ModelState::Ready)
        };
        Self {
            models: [model.clone(), model],
            row_time: Duration::from_millis(row_ms),
            script,
            calls: Mutex::default(),
            running: AtomicUsize::new(0),
            running_max: AtomicUsize::new(0),
        }
    }

    fn embedding(row_ms: u64, script: Script) -> Arc<Self> {
        Arc::new(Self::new(TaskInfo::EMBED, row_ms, script))
    }

    /// The rows of each call so far.
    fn rows(&self) -> Vec<u64> {
        self.calls.lock().unwrap().iter().map(|call| call.params.inputs[0].shape[0]).collect()
    }

    async fn run(&self, call: InferCall) -> Result<InferReply, CallError> {
        let number = {
            let mut calls = self.calls.lock().unwrap();
            calls.push(call.clone());
            calls.len() - 1
        };
        let time = self.row_time * call.params.inputs[0].shape[0] as u32;
        self.running_max.fetch_max(self.running.fetch_add(1, Relaxed) + 1, Relaxed);
        let outcome = timeout_at(call.deadline, sleep(time)).await;
        self.running.fetch_sub(1, Relaxed);
        outcome.map_err(|_| CallError::Late { attempts: 1, executed: Executed::Maybe })?;
        let mut reply = echo(&call);
        reply.report.run_us = time.as_micros() as u64;
        (self.script)(number, &call, reply)
    }
}

impl InferenceBackend for Nodes {
    fn infer<'a>(
        &'a self,
        call: &'a InferCall,
        _: &'a lineside_balancer::Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        let call = call.clone();
        Box::pin(self.run(call))
    }
}

impl ModelRegistry for Nodes {
    fn models(&self) -> Arc<[ModelInfo]> {
        self.models[..1].to_vec().into()
    }
}

impl Membership for Nodes {
    fn members(&self) -> MembersResult {
        let [press, weld] = self.models.clone();
        testing::list(vec![testing::row("press", vec![press]), testing::row("weld", vec![weld])])
    }

    fn status(&self) -> ClusterStatus {
        unreachable!("no request asks for it")
    }

    fn ready(&self) -> Result<(), lineside_wire::NotReady> {
        Ok(())
    }
}

impl JobBackend for Nodes {
    fn sessions(&self, _: &str) -> Sessions {
        Sessions { all: 2, free: 2, nodes: 0b11 }
    }
}

impl Telemetry for Nodes {}

impl Administration for Nodes {}

fn echo(call: &InferCall) -> InferReply {
    InferReply {
        result: InferResult {
            model: call.params.model.clone(),
            version: call.params.version.unwrap_or(ModelVersion(1)),
            outputs: call.params.inputs.clone(),
            parameters: Parameters::new(),
        },
        payload: call.payload.clone().into_chunks().concat().into(),
        report: RunReport {
            node: testing::node_id("press"),
            load: LoadReport::default(),
            queue_us: 0,
            model_load_us: 0,
            run_us: 0,
            attempts: 1,
            batch: 1,
        },
    }
}

fn refused(code: FaultCode, text: &str) -> CallError {
    CallError::Refused { node: testing::node_id("press"), fault: Fault::new(code, text), attempts: 1 }
}

fn strings(name: &str, texts: &[String]) -> Tensor {
    let bytes = bytes_tensor(texts.iter().map(String::as_bytes)).unwrap();
    Tensor::new(name, Datatype::Bytes, vec![texts.len() as u64], bytes.into()).unwrap()
}

fn call(task: Option<Task>, inputs: &[Tensor]) -> InferCall {
    let (inputs, payload) = join_tensors(inputs);
    let params = InferParams { inputs, task, ..InferParams::new("m".parse().unwrap()) };
    InferCall { params, payload, deadline: Instant::now() + TIMEOUT, context: CallContext::default() }
}

fn texts(count: usize) -> InferCall {
    let texts: Vec<_> = (0..count).map(|at| format!("the bearing of press {at:04} runs hot again")).collect();
    call(Some(Task::Embed), &[strings(Task::TEXT, &texts)])
}

/// 100 rows of 100 bytes, which hold the row's number.
fn numbers() -> InferCall {
    let bytes: Vec<u8> = (0..2500_u16).flat_map(|at| f32::from(at / 25).to_le_bytes()).collect();
    call(None, &[Tensor::new("x", Datatype::Fp32, vec![100, 25], bytes.into()).unwrap()])
}

fn document(json: &Value) -> InferCall {
    call(Some(Task::Predict), &[strings(Task::DOCUMENT, &[json.to_string()])])
}

/// The JSON in the one output of a reply. An [`echo`] has that of its request.
fn json_of(reply: &InferReply) -> Value {
    let outputs = split_tensors(reply.result.outputs.clone(), &reply.payload).unwrap();
    serde_json::from_slice(bytes_elements(&outputs[0].bytes, 1).unwrap()[0]).unwrap()
}

fn predicting(mut reply: InferReply, json: &Value) -> InferReply {
    let prediction = strings(Task::PREDICTION, &[json.to_string()]);
    (reply.result.outputs, reply.payload) = (vec![prediction.header()], prediction.bytes);
    reply
}

fn gateway(nodes: &Arc<Nodes>) -> Gateway {
    let nodes = Arc::clone(nodes);
    Gateway::new(nodes, Shared::new(GatewayConfig::default()), CancellationToken::new())
}

/// Runs a call that may take `limit` in all.
async fn infer(nodes: &Arc<Nodes>, call: &InferCall, limit: Duration) -> Result<InferReply, Fault> {
    let transit = Transit::default();
    let large = LargeRequest::new(call.deadline, TIMEOUT, Instant::now() + limit, false, &transit);
    let gateway = gateway(nodes);
    let outcome = large.infer(&gateway.dispatcher, call, None).await;
    outcome.map(|inferred| inferred.reply).map_err(|error| error.fault)
}

#[track_caller]
fn assert_echoes(reply: &InferReply, call: &InferCall) {
    assert_eq!(reply.result.outputs, call.params.inputs);
    assert_eq!(reply.payload, echo(call).payload);
}

#[tokio::test(start_paused = true)]
async fn many_texts_outlast_the_default_timeout_on_all_sessions_and_one_version() {
    let (nodes, begun) = (Nodes::embedding(25, |_, _, reply| Ok(reply)), Instant::now());
    let call = texts(1000);
    assert_echoes(&infer(&nodes, &call, LIMIT).await.unwrap(), &call);
    assert_eq!(begun.elapsed().as_secs(), 12, "half of 25 s");
    assert_eq!(nodes.running_max.load(Relaxed), 2, "no chunk is queued ahead of other requests");
    assert_eq!(nodes.rows(), [4; 250]);
    let calls = nodes.calls.lock().unwrap();
    assert_eq!(calls[0].params.version, None, "a canary gets its share");
    assert!(calls[1..].iter().all(|call| call.params.version == Some(ModelVersion(1))));
}

#[tokio::test(start_paused = true)]
async fn the_chunks_of_a_fast_model_grow_to_their_run_time() {
    let nodes = Nodes::embedding(1, |_, _, reply| Ok(reply));
    infer(&nodes, &texts(1000), LIMIT).await.unwrap();
    assert_eq!(nodes.rows()[..3], [4, 32, 32]);
    assert_eq!(nodes.rows().into_iter().max(), Some(100));
}

#[tokio::test(start_paused = true)]
async fn a_set_timeout_a_stuck_model_and_the_limit_each_end_a_request() {
    for (row_ms, limit, seconds) in [(25, TIMEOUT, 10), (1_000_000, LIMIT, 10), (2_000, LIMIT, 600)] {
        let (nodes, begun) = (Nodes::embedding(row_ms, |_, _, reply| Ok(reply)), Instant::now());
        let fault = infer(&nodes, &texts(1000), limit).await.unwrap_err();
        assert_eq!((fault.code, begun.elapsed().as_secs()), (FaultCode::DeadlineExceededRunning, seconds));
        assert_eq!(fault.message.contains("10 minutes"), seconds == 600, "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_route_is_told_of_a_slow_request_only_if_its_deadline_stands() {
    for (row_ms, limit, is_notified) in [(25, LIMIT, false), (25, TIMEOUT, true), (1_000_000, LIMIT, true)] {
        let (gateway, call) = (gateway(&Nodes::embedding(row_ms, |_, _, reply| Ok(reply))), texts(1000));
        let (now, is_slow) = (Instant::now(), AtomicBool::new(false));
        let transit = Transit::default();
        let large = LargeRequest::new(call.deadline, TIMEOUT, now + limit, false, &transit);
        let outcome = large.infer(&gateway.dispatcher, &call, Some((now + TIMEOUT / 2, &is_slow))).await;
        assert_eq!((is_slow.into_inner(), outcome.is_err()), (is_notified, is_notified));
        assert_eq!(large.deadline() > Instant::now(), !is_notified, "a target's time");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_or_rejected_chunk_runs_again_alone() {
    let nodes = Nodes::embedding(25, |number, call, reply| match number {
        5 => Err(CallError::Lost { node: testing::node_id("weld"), attempts: 1, reason: String::new() }),
        20 => Err(CallError::AllBusy {
            model: call.params.model.clone(),
            nodes: 2,
            retry_after: TIMEOUT,
            reason: String::new(),
        }),
        _ => Ok(reply),
    });
    let call = texts(200);
    assert_echoes(&infer(&nodes, &call, LIMIT).await.unwrap(), &call);
    assert_eq!(nodes.rows().iter().sum::<u64>(), 200 + 2 * 4);
}

#[tokio::test(start_paused = true)]
async fn a_full_cluster_rejects_at_once_and_a_chunk_that_kills_nodes_is_not_repeated() {
    let full = Nodes::embedding(0, |_, _, _| Err(refused(FaultCode::Busy, "full")));
    let fault = infer(&full, &texts(200), LIMIT).await.unwrap_err();
    assert_eq!((fault.code, fault.executed, full.rows().len()), (FaultCode::Busy, Executed::No, 1));

    let deadly = Nodes::embedding(25, |number, _, reply| match number {
        5 => Err(CallError::Lost { node: testing::node_id("weld"), attempts: 2, reason: String::new() }),
        _ => Ok(reply),
    });
    assert_eq!(infer(&deadly, &texts(200), LIMIT).await.unwrap_err().code, FaultCode::Lost);
}

#[tokio::test(start_paused = true)]
async fn a_request_starts_again_when_its_version_is_replaced_unless_it_names_it() {
    let script: Script = |number, call, mut reply| match call.params.version {
        _ if number < 5 => Ok(reply),
        Some(version @ ModelVersion(1)) => {
            Err(CallError::UnknownVersion { model: call.params.model.clone(), version })
        }
        _ => {
            reply.result.version = ModelVersion(2);
            Ok(reply)
        }
    };
    let mut call = texts(200);
    let reply = infer(&Nodes::embedding(25, script), &call, LIMIT).await.unwrap();
    assert_echoes(&reply, &call);
    assert_eq!(reply.result.version, ModelVersion(2));

    call.params.version = Some(ModelVersion(1));
    let fault = infer(&Nodes::embedding(25, script), &call, LIMIT).await.unwrap_err();
    assert_eq!((fault.code, fault.executed), (FaultCode::ModelNotFound, Executed::Maybe));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_fails_on_a_canary_starts_again_on_the_stable_version() {
    let mut nodes = Nodes::new(TaskInfo::EMBED, 25, |number, call, reply| match call.params.version {
        Some(ModelVersion(1)) if number >= 5 => Err(refused(FaultCode::InferenceFailed, "it failed")),
        _ => Ok(reply),
    });
    let (state, from) = (RolloutState::Running, ModelVersion(7));
    let rollout = RolloutInfo { state, from, content: String::new(), at_ms: 0, reason: None };
    nodes.models[0].engine.as_mut().unwrap().rollout = Some(rollout);
    let call = texts(200);
    let reply = infer(&Arc::new(nodes), &call, LIMIT).await.unwrap();
    assert_echoes(&reply, &call);
    assert_eq!(reply.result.version, from);
}

#[tokio::test(start_paused = true)]
async fn what_is_small_invalid_or_not_allowed_by_every_node_runs_whole() {
    let released: fn(&mut EngineInfo) = |engine| engine.declared.parameters.clear();
    let other_file: fn(&mut EngineInfo) = |engine| engine.sha256.push('0');
    let other_settings: fn(&mut EngineInfo) = |engine| engine.tasks[0].settings[0].value.push('0');
    let same: fn(&mut EngineInfo) = |_| {};
    for (change, call) in [
        (released, texts(200)),
        (released, numbers()),
        (other_file, texts(200)),
        (other_settings, texts(200)),
        (same, texts(64)),
        (same, texts(2049)),
    ] {
        let mut nodes = Nodes::new(TaskInfo::EMBED, 0, |_, _, reply| Ok(reply));
        change(nodes.models[1].engine.as_mut().unwrap());
        let nodes = Arc::new(nodes);
        assert_echoes(&infer(&nodes, &call, LIMIT).await.unwrap(), &call);
        assert_eq!(nodes.rows().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_without_a_row_for_each_input_come_from_a_whole_run() {
    let nodes =
        Nodes::embedding(0, |_, call, reply| Ok(predicting(reply, &json!(call.params.inputs[0].shape))));
    let reply = infer(&nodes, &numbers(), LIMIT).await.unwrap();
    assert_eq!((json_of(&reply), nodes.rows().pop()), (json!([100, 25]), Some(100)));
}

#[tokio::test(start_paused = true)]
async fn raw_tensors_of_any_type_are_split() {
    let labels = Tensor::new("x", Datatype::Uint8, vec![100, 100], vec![0_u8; 10_000].into()).unwrap();
    for call in [numbers(), call(None, &[labels])] {
        let nodes = Nodes::embedding(10, |_, _, reply| Ok(reply));
        assert_echoes(&infer(&nodes, &call, LIMIT).await.unwrap(), &call);
        assert_eq!(nodes.rows(), [10; 10]);
    }
}

#[tokio::test(start_paused = true)]
async fn sequences_are_not_split() {
    let mut call = numbers();
    assert!(is_large(&call));
    call.context.session = Some("7".to_owned());
    assert!(!is_large(&call));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_sends_no_more_chunks_and_frees_its_memory() {
    let (nodes, call) = (Nodes::embedding(25, |_, _, reply| Ok(reply)), texts(1000));
    let (gateway, now) = (gateway(&nodes), Instant::now());
    let transit = Transit::default();
    let large = LargeRequest::new(call.deadline, TIMEOUT, now + LIMIT, false, &transit);
    let running = large.infer(&gateway.dispatcher, &call, None);
    assert!(timeout_at(now + Duration::from_millis(250), running).await.is_err());
    sleep(LIMIT).await;
    assert_eq!(nodes.rows(), [4; 5]);
    assert!(gateway.dispatcher.bodies.reserve(GatewayConfig::default().bodies_bytes_max).is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_invalid_text_is_named_by_its_index_in_the_request() {
    let nodes = Nodes::embedding(25, |number, _, reply| match number {
        3 => Err(refused(FaultCode::InvalidParams, "text 2: it is too long")),
        _ => Ok(reply),
    });
    assert_eq!(infer(&nodes, &texts(200), LIMIT).await.unwrap_err().message, "text 14: it is too long");
}

#[tokio::test(start_paused = true)]
async fn a_ranking_is_by_logit_over_all_chunks() {
    // Each document is its logit.
    let nodes = Arc::new(Nodes::new(TaskInfo::RERANK, 0, |_, call, reply| {
        let request = json_of(&reply);
        assert!(request["raw_scores"] == true && !call.params.parameters.contains_key("threshold"));
        let documents = request["documents"].as_array().unwrap();
        let logits = documents.iter().map(|text| text.as_str().unwrap().parse::<i32>().unwrap());
        let mut ranks: Vec<_> = logits.enumerate().collect();
        ranks.sort_by_key(|(_, logit)| -logit);
        let results = ranks.iter().take(4).map(|(index, logit)| json!({"index": index, "score": logit}));
        Ok(predicting(reply, &json!({"results": Vec::from_iter(results), "tokens": documents.len()})))
    }));
    let mut documents = vec!["-9"; 100];
    (documents[1], documents[50], documents[98]) = ("30", "0", "40");
    let mut call = document(&json!({"query": "q", "documents": documents, "top_n": 4}));
    call.params.parameters.insert("threshold".to_owned(), Parameter::Number(0.25));
    let results =
        json!([{"index": 98, "score": 1.0}, {"index": 1, "score": 1.0}, {"index": 50, "score": 0.5}]);
    assert_eq!(
        json_of(&infer(&nodes, &call, LIMIT).await.unwrap()),
        json!({"results": results, "tokens": 100})
    );
    assert_eq!(nodes.rows().len(), 25);
}

#[tokio::test(start_paused = true)]
async fn classified_texts_keep_their_order_and_their_lowest_confidence() {
    let nodes = Arc::new(Nodes::new(TaskInfo::CLASSIFY, 0, |number, _, mut reply| {
        let confidence = Parameter::Number(if number == 7 { 0.25 } else { 0.75 });
        reply.result.parameters.insert(score_report::CONFIDENCE.to_owned(), confidence);
        let results = json!({"results": json_of(&reply)["texts"]});
        Ok(predicting(reply, &results))
    }));
    let texts: Vec<_> = (0..100).map(|at| format!("\"{at}\"\n")).collect();
    let mut call = document(&json!({"texts": texts}));
    let reply = infer(&nodes, &call, LIMIT).await.unwrap();
    assert_eq!(json_of(&reply), json!({"results": texts}));
    assert_eq!(reply.result.parameters[score_report::CONFIDENCE], Parameter::Number(0.25));

    call.params.parameters.insert(Task::CONTENT_TYPE.to_owned(), Parameter::Text("text/plain".to_owned()));
    infer(&nodes, &call, LIMIT).await.unwrap();
    assert_eq!(nodes.rows().len(), 25 + 1, "plain text is one text");
}

#[tokio::test(start_paused = true)]
async fn a_table_fails_if_one_of_its_chunks_does() {
    let nodes = Arc::new(Nodes::new(TaskInfo::TABLE, 0, |_, call, mut reply| {
        let given = |name: &str| match call.params.parameters.get(name) {
            Some(Parameter::Unsigned(count)) => Some(*count),
            _ => None,
        };
        let (skip, count) = (given("chunk_skip_rows").unwrap_or(0), given("chunk_rows").unwrap_or(3));
        if call.params.parameters.contains_key("chunk_time_us") {
            reply.result.parameters.insert("chunk_progress".to_owned(), Parameter::Text("3/10".to_owned()));
        }
        let verdict = if skip == 3 { "NIO" } else { "IO" };
        Ok(predicting(reply, &json!({"rows": Vec::from_iter(skip..skip + count), "verdict": verdict})))
    }));
    let reply = infer(&nodes, &document(&json!(vec![[1.5, 2.5]; 5000])), LIMIT).await.unwrap();
    assert_eq!(json_of(&reply), json!({"rows": [0, 1, 2, 3, 4, 5, 6, 7, 8, 9], "verdict": "NIO"}));
    assert!(reply.result.parameters.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn tensors_that_are_split_and_joined_are_the_same(
        words in prop::collection::vec("[a-z]{0,40}", 16..80),
        width in 3_usize..9,
        sessions in 1_usize..5,
        run_us in prop::collection::vec(0_u64..300_000, 80),
    ) {
        let rows = words.len();
        let numbers: Vec<u8> = (0..rows * width * 2).map(|at| at as u8).collect();
        let numbers = Tensor::new("x", Datatype::Uint16, vec![rows as u64, width as u64], numbers.into()).unwrap();
        let inputs = vec![strings("words", &words), numbers];
        let whole = call(None, &inputs);
        let mut splitter = Splitter::new(whole.clone(), Kind::Tensors, 4).unwrap();
        let mut replies = Vec::new();
        while let Some(chunk) = splitter.next_chunk(sessions, whole.deadline) {
            prop_assert!(split_pieces(chunk.call.params.inputs.clone(), chunk.call.payload.clone()).is_ok());
            let mut reply = echo(&chunk.call);
            reply.report.run_us = run_us[replies.len()];
            replies.push((splitter.finished(&chunk, &mut reply).unwrap(), reply));
        }
        replies.reverse();
        let reply = join(Kind::Tensors, splitter.ranking, None, replies).unwrap();
        prop_assert_eq!(split_tensors(reply.result.outputs, &reply.payload).unwrap(), inputs);
    }
}
