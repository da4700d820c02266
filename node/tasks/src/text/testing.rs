//! A model folder and a session for the tests of tasks that take texts.

use std::{fs, path::Path, sync::Arc};

use lineside_node_repository::{
    Signature,
    scan::ScannedModel,
    settings::{Folder, Source},
};
use lineside_node_runtime::backend::{RunError, Session, Stopper};
use lineside_wire::{
    Datatype, InferParams, Parameter, Task, Tensor, TensorSpec, bytes_elements, bytes_tensor,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{context::TaskContext, error::TaskError, imply_task, numbers::elements, schema, tasks::Tasks};

pub(crate) fn spec(name: &str, datatype: Datatype, shape: &[i64]) -> TensorSpec {
    TensorSpec { name: name.to_owned(), datatype, shape: shape.to_vec() }
}

/// A cased BERT tokenizer, saved after a call that truncated to 5 tokens.
pub(crate) fn bert() -> Value {
    let vocab = json!({"[PAD]": 0, "[UNK]": 1, "[CLS]": 2, "[SEP]": 3, "pump": 4, "leak": 5, "J\u{fc}r": 6, "##gen": 7, "query": 8});
    json!({
        "version": "1.0", "padding": null, "added_tokens": [], "decoder": null,
        "truncation": {"direction": "Right", "max_length": 5, "strategy": "LongestFirst", "stride": 0},
        "normalizer": {"type": "BertNormalizer", "clean_text": true, "handle_chinese_chars": true, "strip_accents": null, "lowercase": false},
        "pre_tokenizer": {"type": "BertPreTokenizer"},
        "post_processor": {"type": "BertProcessing", "cls": ["[CLS]", 2], "sep": ["[SEP]", 3]},
        "model": {"type": "WordPiece", "vocab": vocab, "unk_token": "[UNK]", "continuing_subword_prefix": "##", "max_input_chars_per_word": 100},
    })
}

/// The output for a token's id and type id. An output of rank 2 is the sum over a text's tokens.
pub(crate) type PerToken = fn(i64, i64) -> Vec<f32>;

pub(crate) struct TestModel {
    home: TempDir,
    signature: Signature,
    per_token: PerToken,
    pub(crate) graph: ScannedModel,
    /// The number of texts in each run so far.
    pub(crate) batches: Vec<usize>,
    /// Whether it computes on a CPU that also inspects parts.
    pub(crate) is_beside_line: bool,
}

impl TestModel {
    pub(crate) fn new(output: &str, shape: &[i64], per_token: PerToken) -> Self {
        let inputs = ["input_ids", "attention_mask", "token_type_ids"]
            .map(|name| spec(name, Datatype::Int64, &[-1, -1]));
        let signature =
            Signature { inputs: inputs.into(), outputs: vec![spec(output, Datatype::Fp32, shape)] };
        let home = tempfile::tempdir().unwrap();
        let model = Self {
            home,
            signature,
            per_token,
            graph: ScannedModel::default(),
            batches: Vec::new(),
            is_beside_line: false,
        };
        model.json("tokenizer.json", &bert());
        model
    }

    pub(crate) fn put(&self, file: &str, bytes: impl AsRef<[u8]>) {
        let path = self.home.path().join("m").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    pub(crate) fn json(&self, file: &str, value: &Value) {
        self.put(file, value.to_string());
    }

    pub(crate) fn remove(&self, file: &str) {
        fs::remove_file(self.home.path().join("m").join(file)).unwrap();
    }

    pub(crate) fn load(&self) -> Result<Tasks, String> {
        let (root, file) = (fs::canonicalize(self.home.path()).unwrap(), Path::new("m/model.toml"));
        let (_, mut settings) = Source::read(&root, file, schema()).map_err(|error| error.to_string())?;
        let folder = Folder::new(&root, &root.join("m/model.onnx"), file).unwrap();
        imply_task(&mut settings, &self.signature, &folder, &self.graph);
        let tasks = Tasks::new(&settings, &self.signature, &folder, &self.graph);
        tasks.map_err(|wrong| format!("{}: {}", wrong.key, wrong.reason))
    }

    /// A setting's effective value and its origin.
    pub(crate) fn setting(&self, key: &str) -> String {
        let settings = self.load().unwrap().info().remove(0).settings;
        let setting = settings.iter().find(|setting| setting.key == key).unwrap();
        format!("{} from {}", setting.value, setting.origin)
    }

    pub(crate) fn embed(&mut self, texts: &[&str], prompt: Option<&str>) -> Result<Vec<f32>, String> {
        let texts: Vec<_> = texts.iter().map(|text| text.as_bytes()).collect();
        let outputs = self.send(Task::Embed, Task::TEXT, &texts, prompt.map(|name| ("prompt", name)))?;
        Ok(elements(&outputs[0]))
    }

    pub(crate) fn predict(&mut self, document: impl AsRef<[u8]>) -> Result<Value, String> {
        let outputs = self.send(Task::Predict, Task::DOCUMENT, &[document.as_ref()], None)?;
        Ok(serde_json::from_slice(bytes_elements(&outputs[0].bytes, 1).unwrap()[0]).unwrap())
    }

    fn send(
        &mut self,
        task: Task,
        input: &str,
        items: &[&[u8]],
        parameter: Option<(&str, &str)>,
    ) -> Result<Vec<Tensor>, String> {
        let tasks = self.load()?;
        let mut params: InferParams =
            serde_json::from_value(json!({"model": "m", "inputs": [], "task": task})).unwrap();
        params
            .parameters
            .extend(parameter.map(|(name, text)| (name.to_owned(), Parameter::Text(text.to_owned()))));
        let bytes = bytes_tensor(items.iter().copied()).unwrap();
        let tensor = Tensor::new(input, Datatype::Bytes, vec![items.len() as u64], bytes.into()).unwrap();
        let request = tasks.fit(&"m".parse().unwrap(), &self.signature, &params, vec![tensor]);
        let request = request.map_err(|fault| fault.to_string())?;
        tasks.run(&request, &mut TaskContext::new(self, &|| Ok(()))).map_err(|error| match error {
            TaskError::Sent(reason) => reason,
            other => format!("{other:?}"),
        })
    }
}

impl Session for TestModel {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        unreachable!("tasks do not stop a run")
    }

    fn is_on_cpu(&self) -> bool {
        self.is_beside_line
    }

    fn expects_part(&self) -> bool {
        self.is_beside_line
    }

    fn run(&mut self, inputs: &[Tensor], _wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let [ids, mask, types] = [0, 1, 2].map(|at| elements::<i64>(&inputs[at]));
        let mut dims = inputs[0].shape.dims().to_vec();
        self.batches.push(dims[0] as usize);
        let token = |at: usize| {
            (self.per_token)(ids[at], types[at]).iter().map(|value| value * mask[at] as f32).collect()
        };
        let mut rows: Vec<Vec<f32>> = (0..ids.len()).map(token).collect();
        let width = rows[0].len();
        if self.signature.outputs[0].shape.len() == 2 {
            let sum = |text: &[Vec<f32>]| (0..width).map(|at| text.iter().map(|row| row[at]).sum()).collect();
            rows = rows.chunks(dims.remove(1) as usize).map(sum).collect();
        }
        dims.push(width as u64);
        let bytes: Vec<u8> = rows.iter().flatten().flat_map(|value| value.to_le_bytes()).collect();
        Ok(vec![Tensor::new("output", Datatype::Fp32, dims, bytes.into())?])
    }
}
