//! The fake cluster. Depending on the model's name, it adds, echoes, blocks or fails.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_balancer::{CallError, InferCall, InferReply, TextCall, TextStream};
use lineside_gateway::{
    Administration, Change, InferenceBackend, Invitation, JobBackend, LogControl, Membership, ModelRegistry,
    ModelUpload, Order, PushOptions, PushedModel, Telemetry, management::Management,
};
use lineside_wire::{
    BatchStatistics, BatchingInfo, CallContext, ChangeParams, ChangeResult, ClusterId, ClusterStatus,
    Datatype, EngineInfo, Executed, Fault, FaultCode, InferResult, LoadReport, MemberRow, MembersResult,
    ModelInfo, ModelName, ModelParams, ModelState, ModelStatistics, ModelVersion, NodeChange, NodeId,
    NotReady, Parameters, Role, RunReport, Spent, StatisticsParams, StatisticsResult, Tensor, TensorSpec,
    bytes_tensor, join_tensors, split_tensors, testing,
};
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};

use crate::{manage::FakeBackend, tasks};

pub(crate) const PRESS: NodeId = NodeId::from_bytes([0xa1; 16]);
pub(crate) const WELD: NodeId = NodeId::from_bytes([0xb2; 16]);
pub(crate) const DRILL: NodeId = NodeId::from_bytes([0xc3; 16]);

pub(crate) struct Line {
    /// The shards that called the cluster factory.
    pub(crate) shards: Mutex<Vec<usize>>,
    /// The calls received, each with its payload chunks.
    pub(crate) calls: Mutex<Vec<(InferCall, Vec<Bytes>)>>,
    /// The context of the last generation.
    pub(crate) generation: Mutex<CallContext>,
    /// The numbers of `slow` calls that are blocked, and that were dropped while blocked.
    pub(crate) waiting: AtomicUsize,
    pub(crate) dropped: AtomicUsize,
    /// Each permit releases one `slow` call.
    pub(crate) go: Semaphore,
    pub(crate) is_ready: AtomicBool,
    /// Whether the member list is complete.
    pub(crate) is_complete: AtomicBool,
    /// Whether the models of [`tasks::models`] are listed.
    pub(crate) has_tasks: AtomicBool,
    /// Additional models, which echo their inputs.
    pub(crate) further: Mutex<Vec<ModelInfo>>,
    /// The requested changes, with their deadlines.
    pub(crate) changes: Mutex<Vec<(Change, ChangeParams, Instant)>>,
    /// The operators' commands, each with its target member and its author.
    pub(crate) orders: Mutex<Vec<(Order, NodeId, String)>>,
    /// The log control. Without one, the log level cannot be changed.
    pub(crate) log: Mutex<Option<Arc<Log>>>,
    /// The `seen_ms_ago` of every member. `changed` signals updates.
    pub(crate) seen_ms_ago: AtomicU64,
    pub(crate) changed: watch::Sender<()>,
}

/// A log with a level.
#[derive(Debug)]
pub(crate) struct Log(pub(crate) Mutex<String>);

impl LogControl for Log {
    fn level(&self) -> String {
        self.0.lock().unwrap().clone()
    }

    fn set_level(&self, directives: &str) -> Result<(), String> {
        if directives.contains("broken") {
            return Err("\"broken\" is no directive".to_owned());
        }
        directives.clone_into(&mut self.0.lock().unwrap());
        Ok(())
    }
}

impl Default for Line {
    fn default() -> Self {
        Self {
            shards: Mutex::default(),
            calls: Mutex::default(),
            generation: Mutex::default(),
            waiting: AtomicUsize::new(0),
            dropped: AtomicUsize::new(0),
            go: Semaphore::new(0),
            is_ready: AtomicBool::new(true),
            is_complete: AtomicBool::new(true),
            has_tasks: AtomicBool::new(false),
            further: Mutex::default(),
            changes: Mutex::default(),
            orders: Mutex::default(),
            log: Mutex::default(),
            seen_ms_ago: AtomicU64::new(5),
            changed: watch::Sender::new(()),
        }
    }
}

impl Line {
    /// Sets `seen_ms_ago`, and signals a membership change.
    pub(crate) fn set_seen(&self, ms_ago: u64) {
        self.seen_ms_ago.store(ms_ago, Ordering::SeqCst);
        self.changed.send_replace(());
    }

    pub(crate) fn last_call(&self) -> (InferCall, Vec<Bytes>) {
        self.calls.lock().unwrap().last().cloned().expect("a call")
    }

    async fn hold(&self) {
        struct WaitGuard<'a>(&'a Line, bool);
        impl Drop for WaitGuard<'_> {
            fn drop(&mut self) {
                if !self.1 {
                    self.0.dropped.fetch_add(1, Ordering::SeqCst);
                }
                // Last: tests wait for this, and then read `dropped`.
                self.0.waiting.fetch_sub(1, Ordering::SeqCst);
            }
        }
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let mut guard = WaitGuard(self, false);
        self.go.acquire().await.unwrap().forget();
        guard.1 = true;
    }
}

/// The outputs that a node would give for these inputs.
fn outputs(model: &str, inputs: Vec<Tensor>) -> Result<Vec<Tensor>, Fault> {
    let fp32 = |name: &str, shape: &[u64], values: &[f32]| {
        let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        Tensor::new(name, Datatype::Fp32, shape.to_vec(), bytes.into()).unwrap()
    };
    Ok(match model {
        "add" => {
            let [a, b] = &inputs[..] else {
                return Err(Fault::new(FaultCode::InvalidParams, "add takes the inputs a and b"));
            };
            let pairs = a.bytes.as_chunks().0.iter().zip(b.bytes.as_chunks().0);
            let sums: Vec<f32> =
                pairs.map(|(a, b)| f32::from_le_bytes(*a) + f32::from_le_bytes(*b)).collect();
            vec![fp32("sum", a.shape.dims(), &sums)]
        }
        "nan" => vec![fp32("x", &[2], &[f32::NAN, 1.0])],
        "half" => vec![Tensor::new("x", Datatype::Fp16, vec![1], Bytes::from_static(&[0, 60])).unwrap()],
        "label" => {
            let bytes = bytes_tensor([b"kratzer \"tief\"".as_slice()]).unwrap();
            vec![Tensor::new("label", Datatype::Bytes, vec![1], bytes.into()).unwrap()]
        }
        _ => inputs,
    })
}

/// The engine of a model with dynamic batching.
fn batching_engine() -> EngineInfo {
    EngineInfo {
        sha256: "5a".repeat(32),
        provider: "cpu".to_owned(),
        threads: 1,
        batching: Some(BatchingInfo { max_size: 16, max_delay_us: 250, preferred_sizes: vec![4, 8] }),
        finding: "model.toml says so".to_owned(),
        priority_levels: 3,
        cache_bytes_max: 1 << 20,
        ..EngineInfo::default()
    }
}

impl Line {
    async fn answer(&self, call: InferCall) -> Result<InferReply, CallError> {
        let chunks = call.payload.clone().into_chunks();
        self.calls.lock().unwrap().push((call.clone(), chunks.clone()));
        let model = call.params.model.clone();
        let rejected = |fault: Fault| CallError::Refused { node: PRESS, fault, attempts: 1 };
        match (model.as_str(), call.params.version) {
            ("slow", _) => self.hold().await,
            ("busy", _) => {
                let retry_after = Duration::from_millis(1_200);
                return Err(CallError::AllBusy { model, nodes: 2, retry_after, reason: String::new() });
            }
            ("lost", _) => {
                return Err(CallError::Lost { node: WELD, attempts: 3, reason: "reset".to_owned() });
            }
            ("late", _) => return Err(CallError::Late { attempts: 1, executed: Executed::No }),
            ("loading", _) => {
                return Err(CallError::NoNode { model, reason: "it is being loaded".to_owned() });
            }
            ("stuck", _) => std::future::pending().await,
            ("panics", _) => panic!("a defect that the test ordered"),
            _ if call.params.task.is_some() => {}
            _ if self.further.lock().unwrap().iter().any(|further| further.name == model) => {}
            ("add" | "echo" | "nan" | "half" | "label", None | Some(ModelVersion(1 | 2))) => {}
            ("add", Some(version)) => return Err(CallError::UnknownVersion { model, version }),
            _ => return Err(CallError::UnknownModel { model }),
        }
        let inputs = split_tensors(call.params.inputs.clone(), &chunks.concat().into()).map_err(rejected)?;
        let outputs = match call.params.task {
            Some(task) => tasks::outputs(task, &call, &inputs),
            None => outputs(model.as_str(), inputs),
        };
        let outputs = outputs.map_err(rejected)?;
        let (headers, payload) = join_tensors(&outputs);
        let latest = if call.params.task.is_some() { 1 } else { 2 };
        let version = call.params.version.unwrap_or(ModelVersion(latest));
        Ok(InferReply {
            result: InferResult { model, version, outputs: headers, parameters: Parameters::new() },
            payload: payload.into_chunks().concat().into(),
            report: RunReport {
                node: PRESS,
                load: LoadReport::default(),
                queue_us: 1,
                model_load_us: 0,
                run_us: 2,
                attempts: 2,
                batch: 1,
            },
        })
    }

    async fn change_on_nodes(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> Result<ChangeResult, Fault> {
        self.changes.lock().unwrap().push((change, params.clone(), deadline));
        let node = |node, name: &str, done, absent, reason: Option<&str>| NodeChange {
            node,
            name: name.to_owned(),
            done,
            absent,
            reason: reason.map(str::to_owned),
        };
        let models = self.models().iter().filter(|model| model.name == params.model).cloned().collect();
        let nodes = match params.model.as_str() {
            "add" | "echo" => {
                vec![node(PRESS, "press", true, false, None), node(WELD, "weld", false, true, None)]
            }
            "torn" => vec![
                node(PRESS, "press", false, false, Some("the file is damaged")),
                node(WELD, "weld", true, false, None),
            ],
            "stuck" => std::future::pending().await,
            _ => vec![node(PRESS, "press", false, true, None), node(WELD, "weld", false, true, None)],
        };
        Ok(ChangeResult { models, nodes })
    }

    async fn sum_statistics(
        &self,
        params: StatisticsParams,
        _deadline: Instant,
    ) -> Result<StatisticsResult, Fault> {
        let spent = |count| Spent { count, ns: 1_000 * count };
        let row = |model: ModelInfo| ModelStatistics {
            name: model.name,
            version: model.version,
            last_inference_ms: 1_700_000_000_000,
            inference_count: 8,
            execution_count: 4,
            success: spent(8),
            fail: spent(1),
            queue: spent(8),
            compute_input: spent(4),
            compute_infer: spent(4),
            compute_output: spent(4),
            cache_hit: spent(0),
            cache_miss: spent(0),
            batches: vec![BatchStatistics {
                batch_size: 2,
                compute_input: spent(4),
                compute_infer: spent(4),
                compute_output: spent(4),
            }],
            cancel: spent(2),
            expired: 1,
            shed: Vec::new(),
            rejected: 3,
            stopped: 1,
            memory_bytes: 1 << 20,
        };
        let wanted = |model: &ModelInfo| {
            params.model.as_ref().is_none_or(|name| *name == model.name)
                && params.version.is_none_or(|version| version == model.version)
        };
        let models = self.models();
        let ready = models.iter().filter(|model| model.state == ModelState::Ready && wanted(model));
        Ok(StatisticsResult { models: ready.cloned().map(row).collect() })
    }
}

/// A model upload that records only the file's length.
struct Upload {
    name: ModelName,
    version: Option<ModelVersion>,
    bytes: usize,
}

impl ModelUpload for Upload {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        self.bytes += bytes.len();
        Box::pin(async { Ok(()) })
    }

    fn step_models(&mut self) -> BoxFuture<'_, Result<Vec<ModelName>, Fault>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn finish(self: Box<Self>, _options: PushOptions) -> BoxFuture<'static, Result<PushedModel, Fault>> {
        Box::pin(async move {
            let version = self.version.unwrap_or(ModelVersion(1)).to_string();
            let manifest = format!("{:064x}", self.bytes);
            Ok(PushedModel { name: self.name.to_string(), version, manifest, inherited: Vec::new() })
        })
    }
}

impl InferenceBackend for Line {
    fn infer<'a>(
        &'a self,
        call: &'a InferCall,
        _: &'a lineside_balancer::Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        let call = call.clone();
        Box::pin(self.answer(call))
    }

    fn generate(&self, call: TextCall) -> BoxFuture<'_, Result<TextStream, CallError>> {
        self.generation.lock().unwrap().clone_from(&call.context);
        Box::pin(async move { crate::language::written(&call) })
    }

    fn tokenize(&self, _: ModelParams, request: Bytes, _: Instant) -> BoxFuture<'_, Result<Bytes, Fault>> {
        let response = if request.windows(8).any(|name| name == b"\"tokens\"") {
            r#"{"content": "a", "prompt": "a"}"#
        } else {
            r#"{"tokens": [1], "count": 1, "max_model_len": 64}"#
        };
        Box::pin(async move { Ok(response.into()) })
    }
}

impl ModelRegistry for Line {
    fn models(&self) -> Arc<[ModelInfo]> {
        let model = |name: &str, version, state| ModelInfo {
            version: ModelVersion(version),
            reason: (state != ModelState::Ready).then(|| "the file is damaged".to_owned()),
            slots: 1,
            ..testing::model(name, state)
        };
        let one_input = |model: ModelInfo| {
            let spec = TensorSpec { name: "x".into(), datatype: Datatype::Fp32, shape: vec![-1, 2] };
            ModelInfo { inputs: vec![spec], ..model }
        };
        let mut models = vec![
            model("add", 1, ModelState::Ready),
            model("add", 2, ModelState::Ready),
            ModelInfo {
                engine: Some(Box::new(batching_engine())),
                ..one_input(model("echo", 1, ModelState::Ready))
            },
            one_input(model("torn", 1, ModelState::Unavailable)),
        ];
        if self.has_tasks.load(Ordering::SeqCst) {
            models.extend(tasks::models());
        }
        models.extend(self.further.lock().unwrap().iter().cloned());
        models.into()
    }

    fn change(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ChangeResult, Fault>> {
        Box::pin(self.change_on_nodes(change, params, deadline))
    }

    fn receive_model(
        &self,
        name: ModelName,
        version: Option<ModelVersion>,
        _by: String,
    ) -> BoxFuture<'_, Result<Box<dyn ModelUpload>, Fault>> {
        Box::pin(async move { Ok(Box::new(Upload { name, version, bytes: 0 }) as Box<dyn ModelUpload>) })
    }

    fn statistics(
        &self,
        params: StatisticsParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<StatisticsResult, Fault>> {
        Box::pin(self.sum_statistics(params, deadline))
    }
}

impl Membership for Line {
    fn members(&self) -> MembersResult {
        let row = |node, name: &str, state: &str| MemberRow {
            node,
            address: ([127, 0, 0, 1], 7443).into(),
            state: state.to_owned(),
            member: None,
            seen_ms_ago: self.seen_ms_ago.load(Ordering::SeqCst),
            in_flight: 3,
            p95_us: Some(900),
            calls: 40,
            failures: 2,
            ..testing::row(name, Vec::new())
        };
        let members =
            vec![row(PRESS, "press", "alive"), row(WELD, "weld", "down"), row(DRILL, "drill", "suspect")];
        MembersResult { cluster: ClusterId::from_bytes([1; 16]), answered_by: PRESS, members }
    }

    fn status(&self) -> ClusterStatus {
        ClusterStatus {
            cluster: ClusterId::from_bytes([1; 16]),
            answered_by: PRESS,
            alive: 1,
            not_alive: 1,
            models_ready: 3,
            models: 4,
            in_flight: 0,
            slots: 2,
        }
    }

    fn ready(&self) -> Result<(), NotReady> {
        if self.is_ready.load(Ordering::SeqCst) {
            Ok(())
        } else {
            Err(NotReady::Member("no node is alive".to_owned()))
        }
    }

    fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::SeqCst)
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        Some(self.changed.subscribe())
    }
}

impl Telemetry for Line {}

impl Administration for Line {
    fn order(
        &self,
        order: Order,
        member: NodeId,
        by: String,
        _deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Fault>> {
        self.orders.lock().unwrap().push((order, member, by));
        Box::pin(async { Ok(()) })
    }

    fn invite(&self, role: Role, _name: Option<String>) -> BoxFuture<'_, Result<Invitation, Fault>> {
        let line = format!("lineside up --join {role}");
        Box::pin(async { Ok(Invitation { line, id: "1a".to_owned(), expires: 1_800_000_000 }) })
    }

    fn management(&self) -> Option<&dyn Management> {
        Some(&FakeBackend("add"))
    }

    fn log(&self) -> Option<Arc<dyn LogControl>> {
        self.log.lock().unwrap().clone().map(|log| log as Arc<dyn LogControl>)
    }
}

impl JobBackend for Line {}
