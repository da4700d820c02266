//! Tests that rewrite a version's files while it loads or serves.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Once},
    time::Duration,
};

use lineside_node_repository::{
    scan::{ScanError, ScannedModel},
    settings::ModelLimits,
};
use lineside_node_runtime::backend::{Backend, OnnxRuntime, OpenError, OpenedSessions, Options};
use lineside_testing::eventually;
use lineside_wire::ModelVersion;
use tempfile::TempDir;

use super::{
    graph::Network,
    onnx::library,
    test_node::{Request, TestNode, config},
};
use crate::{ModelControl, Node, NodeConfig, Replica};

/// Enough weights for ONNX Runtime to map them.
const COUNT: usize = 1 << 14;

fn weights(value: f32) -> Vec<u8> {
    value.to_le_bytes().repeat(COUNT)
}

/// A repository with the model `part`, which adds external weights of 1, and a cache.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        let network = Network {
            nodes: &[("Add", "", &["x", "w"], &["y"])],
            elsewhere: &[("w", COUNT as u64, "data/weights")],
            ..Network::default()
        };
        fs::create_dir_all(home.path("models/part/1/data")).unwrap();
        fs::write(home.path("models/part/1/model.onnx"), network.to_bytes()).unwrap();
        fs::write(home.weights(), weights(1.0)).unwrap();
        home
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn weights(&self) -> PathBuf {
        self.path("models/part/1/data/weights")
    }

    fn config(&self, sessions: usize) -> NodeConfig {
        let cache = Some(self.path("cache"));
        NodeConfig { library: library(), cache, ..config(&self.path("models"), sessions, 8) }
    }

    fn snapshots(&self) -> usize {
        let processes = fs::read_dir(self.path("cache/snapshots")).into_iter().flatten().flatten();
        processes.flat_map(|entry| fs::read_dir(entry.path().join("files"))).flatten().count()
    }
}

async fn start(config: NodeConfig) -> TestNode {
    let node = TestNode::around(|id| Node::start(config, id).unwrap());
    node.ready().await;
    node
}

/// Returns the distinct weights behind one response.
async fn served(node: &TestNode) -> Vec<f32> {
    let mut sums = node.send(Request::of("part").floats("x", &[1], &[0.0])).await.unwrap().floats("y");
    sums.dedup();
    sums
}

#[tokio::test]
async fn old_weights_serve_until_the_new_ones_are_whole() {
    for sessions in [1, 2] {
        let home = Home::new();
        let control = ModelControl::Watch { settle: Duration::from_millis(20) };
        let node = start(NodeConfig { control, ..home.config(sessions) }).await;
        for bytes in [0, COUNT] {
            fs::write(home.weights(), &weights(2.0)[..bytes]).unwrap();
            assert_eq!(served(&node).await, [1.0]);
        }
        fs::write(home.weights(), weights(2.0)).unwrap();
        eventually("the new weights", async || served(&node).await != [1.0]).await;
        assert_eq!(served(&node).await, [2.0]);
        eventually("the old snapshot's removal", async || home.snapshots() == 1).await;
        node.unload("part").await.unwrap();
        eventually("the last snapshot's removal", async || home.snapshots() == 0).await;
    }
}

#[tokio::test]
async fn a_replica_is_not_copied() {
    let (home, empty) = (Home::new(), tempfile::tempdir().unwrap());
    let mut config = NodeConfig { models: empty.path().to_owned(), ..home.config(1) };
    let (name, repository) = ("part".parse().unwrap(), home.path("models"));
    config.cluster.copies.push(Replica { name, version: ModelVersion(1), repository });
    let node = start(config).await;
    assert_eq!((served(&node).await, home.snapshots()), (vec![1.0], 0));
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Scan,
    Open,
}

/// ONNX Runtime, with a user who replaces the weights once, right after a step of the load.
struct Interrupted {
    runtime: OnnxRuntime,
    after: Step,
    weights: PathBuf,
    once: Once,
}

impl Interrupted {
    fn finished(&self, step: Step) {
        if step == self.after {
            // Another length, because the file's time may be too coarse to differ.
            self.once.call_once(|| fs::write(&self.weights, weights(2.0).repeat(2)).unwrap());
        }
    }
}

impl Backend for Interrupted {
    fn scan(&self, model: &Path, limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
        self.runtime.scan(model, limits).inspect(|_| self.finished(Step::Scan))
    }

    fn open(&self, model: &Path, options: &Options) -> Result<OpenedSessions, OpenError> {
        self.runtime.open(model, options).inspect(|_| self.finished(Step::Open))
    }

    fn library(&self) -> String {
        self.runtime.library()
    }
}

#[tokio::test]
async fn a_load_starts_over_if_its_weights_change() {
    for after in [Step::Scan, Step::Open] {
        let home = Home::new();
        let runtime = OnnxRuntime::load(&library()).unwrap();
        let engine = Arc::new(Interrupted { runtime, after, weights: home.weights(), once: Once::new() });
        let node = TestNode::with_engine(home.config(1), Arc::clone(&engine) as _);
        node.ready().await;
        assert_eq!(served(&node).await, [2.0], "{after:?}");
        let now = engine.scan(&home.path("models/part/1/model.onnx"), &ModelLimits::default()).unwrap();
        assert_eq!(node.state("part", 1).engine.unwrap().sha256, now.sha256, "{after:?}");
    }
}

#[tokio::test]
async fn no_file_of_a_language_model_is_mapped() {
    let home = Home::new();
    let gguf = home.path("models/spell.gguf");
    fs::copy(super::onnx::models().join("test/spell/spell.gguf"), &gguf).unwrap();
    let converted = lineside_node_repository::gguf::convert(&gguf, "", Some(home.0.path())).unwrap();
    fs::rename(converted.graph.parent().unwrap(), home.path("models/exported")).unwrap();
    let node = start(home.config(1)).await;
    for name in ["spell", "exported"] {
        assert!(node.state(name, 1).engine.unwrap().text.is_some(), "{name}");
    }
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    assert!(maps.contains("exported/model.onnx.data"), "its snapshot is mapped");
    assert!(!maps.contains(home.path("models").to_str().unwrap()), "{maps}");

    let tokenizer = home.path("models/exported/tokenizer.json");
    fs::write(&tokenizer, "{").unwrap();
    let fault = node.load("exported").await.unwrap_err();
    assert!(fault.message.contains(tokenizer.to_str().unwrap()), "{fault}");
}
