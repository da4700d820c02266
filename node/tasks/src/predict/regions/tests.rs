//! Regions against the same crops sent as files, with a model that returns its input.

use std::{cell::Cell, fs, path::Path};

use lineside_node_repository::{
    Signature,
    scan::ScannedModel,
    settings::{Folder, Source},
};
use lineside_node_runtime::backend::{Session, Stopper};
use lineside_wire::{Datatype, Fault, FaultCode, InferParams, Task, bytes_elements, bytes_tensor};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::json;

use super::*;
use crate::{predict::image::tests::encode, schema, tasks::Tasks, text::testing::spec};

const SIZE: [u32; 2] = [23, 17];
const WHOLE: Region = [0, 0, SIZE[0], SIZE[1]];
const OPEN: &[i64] = &[-1; 4];
const SMALL: &str = "size = [6, 4]";

/// Gives each row of its input as a vector.
struct Echo {
    signature: Signature,
    graph: ScannedModel,
    threads: usize,
    fault: Option<BatchFault>,
    /// The rows of each run, for each call of `run_each`.
    groups: Vec<Vec<u64>>,
}

#[derive(Clone, Copy)]
enum BatchFault {
    Fails,
    Flattens,
}

impl Echo {
    fn new(input: &[i64]) -> Self {
        let inputs = vec![spec("image", Datatype::Fp32, input)];
        let signature = Signature { inputs, outputs: vec![spec("vector", Datatype::Fp32, &[-1, -1])] };
        Self { signature, graph: ScannedModel::default(), threads: 1, fault: None, groups: Vec::new() }
    }

    fn tasks(&self, keys: &str) -> Tasks {
        let home = tempfile::tempdir().unwrap();
        let (root, file) = (fs::canonicalize(home.path()).unwrap(), Path::new("m/model.toml"));
        fs::create_dir(root.join("m")).unwrap();
        fs::write(root.join(file), format!("[predict]\nembedding = \"pooled\"\n{keys}\n")).unwrap();
        let (_, settings) = Source::read(&root, file, schema()).unwrap();
        let folder = Folder::new(&root, &root.join("m/model.onnx"), file).unwrap();
        Tasks::new(&settings, &self.signature, &folder, &self.graph).unwrap().with_batch_size(4)
    }

    fn of_regions(&mut self, tasks: &Tasks, file: Vec<u8>, regions: &[Region]) -> Vec<Vec<u8>> {
        let request = fit(tasks, file, regions).unwrap();
        let outputs = tasks.run(&request, &mut TaskContext::new(self, &|| Ok(()))).unwrap();
        let documents = bytes_elements(&outputs[0].bytes, outputs[0].shape.elements()).unwrap();
        documents.into_iter().map(<[u8]>::to_vec).collect()
    }

    fn of_files(&mut self, tasks: &Tasks, regions: &[Region], channels: u32) -> Vec<Vec<u8>> {
        let params: InferParams =
            serde_json::from_value(json!({"model": "m", "inputs": [], "task": Task::Predict})).unwrap();
        let one = |region: &Region| {
            let bytes = bytes_tensor([&file(*region, channels, false)[..]]).unwrap();
            let tensor = Tensor::new(Task::IMAGE, Datatype::Bytes, vec![1], bytes.into()).unwrap();
            let request = tasks.fit(&params.model, &self.signature, &params, vec![tensor]).unwrap();
            let outputs = tasks.run(&request, &mut TaskContext::new(&mut *self, &|| Ok(()))).unwrap();
            bytes_elements(&outputs[0].bytes, 1).unwrap()[0].to_vec()
        };
        regions.iter().map(one).collect()
    }

    /// The rows of each run for these regions, whose results are checked.
    fn groups(mut self, keys: &str, regions: &[Region]) -> Vec<Vec<u64>> {
        let tasks = self.tasks(keys);
        let documents = self.of_regions(&tasks, file(WHOLE, 3, false), regions);
        assert_eq!(documents, self.of_files(&tasks, regions, 3));
        self.groups
    }
}

impl Session for Echo {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        unreachable!("a task stops no run")
    }

    fn threads(&self) -> usize {
        self.threads
    }

    fn run(&mut self, inputs: &[Tensor], _wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let Tensor { shape, bytes, .. } = &inputs[0];
        let rows = match (shape.dims(), self.fault) {
            ([2..=u64::MAX, _, _, _], Some(BatchFault::Fails)) => {
                return Err(RunError::Failed("cannot reshape".to_owned()));
            }
            ([rows, _, _, _], None) => *rows,
            _ => 1,
        };
        Ok(vec![Tensor::new("vector", Datatype::Fp32, vec![rows, shape.elements() / rows], bytes.clone())?])
    }

    fn run_each(&mut self, batches: &[Vec<Tensor>], wanted: &[usize]) -> Result<Vec<Vec<Tensor>>, RunError> {
        let rows = |inputs: &Vec<Tensor>| match inputs[0].shape.dims() {
            [rows, _, _, _] => *rows,
            _ => 1,
        };
        self.groups.push(batches.iter().map(rows).collect());
        batches.iter().map(|inputs| self.run(inputs, wanted)).collect()
    }
}

/// A region of one endless noisy image, as a PNG or BMP file.
fn file([left, top, right, bottom]: Region, channels: u32, is_bmp: bool) -> Vec<u8> {
    let byte = |x: u32, y: u32| ((x * 7919 + y * 104_729).wrapping_mul(2_654_435_761) >> 24) as u8;
    // Transparency that varies would give a warning for the image, but not for each crop.
    let sample = move |x: u32, y: u32| if channels == 4 && x % 4 == 3 { 77 } else { byte(x, y) };
    let row = |y| (left * channels..right * channels).map(move |x| sample(x, y));
    let bytes: Vec<u8> = (top..bottom).flat_map(row).collect();
    encode([right - left, bottom - top], channels, &bytes, is_bmp)
}

fn fit(tasks: &Tasks, file: Vec<u8>, regions: &[Region]) -> Result<crate::tasks::Request, Fault> {
    let image = Arc::new(DecodedImage::decode(file.into()).unwrap());
    tasks.fit_regions(&"m".parse().unwrap(), image, regions.to_vec())
}

fn region() -> impl Strategy<Value = Region> {
    (0..SIZE[0], 0..SIZE[1], 0..SIZE[0], 0..SIZE[1])
        .prop_map(|(x, y, u, v)| [x.min(u), y.min(v), x.max(u) + 1, y.max(v) + 1])
}

/// Different regions of one size.
fn tiles(count: u32) -> Vec<Region> {
    (0..count).map(|at| [at % 10, at / 10 % 10, at % 10 + 5, at / 10 % 10 + 5]).collect()
}

proptest! {
    #[test]
    fn a_region_gives_what_its_crop_gives_as_a_file(
        regions in vec(region(), 0..6), channels in select(vec![1_u32, 3, 4]), is_bmp in any::<bool>(),
        filter in select(vec!["nearest", "bilinear", "linear", "float", "bicubic", "lanczos"]),
        order in select(vec!["rgb", "bgr", "gray"]), layout in select(vec!["nchw", "nhwc"]),
        resize in select(vec![
            SMALL, "size = [6, 4]\nresize = 'fit'", "size = [8, 8]\nresize = 'fit'\nstride = 2",
            "size = [6, 4]\nresize = 'crop'", "resize = 'shortest'\nresize_short = 4\nresize_long = 12",
        ]),
    ) {
        let mut model = Echo::new(OPEN);
        let tasks = model.tasks(&format!("filter = '{filter}'\nchannels = '{order}'\nlayout = '{layout}'\n{resize}"));
        let documents = model.of_regions(&tasks, file(WHOLE, channels, is_bmp), &regions);
        prop_assert_eq!(documents, model.of_files(&tasks, &regions, channels));
    }
}

#[test]
fn crops_are_batched_only_where_the_graph_allows_it() {
    assert_eq!(Echo::new(OPEN).groups(SMALL, &tiles(6)), [[4], [2]]);
    assert_eq!(Echo::new(&[1, 3, 4, 6]).groups("", &tiles(2)), [[1], [1]]);
    assert_eq!(
        Echo::new(&[-1, -1, 3]).groups(SMALL, &tiles(2)),
        [[1], [1]],
        "its first dimension is the height"
    );
    let mut quantized = Echo::new(OPEN);
    quantized.graph.is_dynamically_quantized = true;
    assert_eq!(quantized.groups(SMALL, &tiles(2)), [[1], [1]]);
}

#[test]
fn only_crops_of_one_input_size_share_a_batch() {
    let regions = [[0, 0, 5, 5], [1, 1, 9, 9], [0, 0, 10, 5]];
    assert_eq!(Echo::new(OPEN).groups("resize = 'shortest'\nresize_short = 4", &regions), [[2, 1]]);
}

#[test]
fn crops_run_alone_after_a_batch_did_not_work() {
    for fault in [BatchFault::Fails, BatchFault::Flattens] {
        assert_eq!(Echo { fault: Some(fault), ..Echo::new(OPEN) }.groups(SMALL, &tiles(2)), [[2], [1], [1]]);
    }
}

#[test]
fn idle_cores_get_a_bounded_number_of_batches_at_once() {
    let groups = Echo { threads: 2, ..Echo::new(OPEN) }.groups(SMALL, &tiles(70));
    assert_eq!(groups, [vec![4; 8], vec![4; 8], vec![4, 2]]);
}

#[test]
fn crops_that_are_resized_side_by_side_keep_their_order() {
    // Large enough for a second thread, with a small input.
    let (whole, regions) = ([0, 0, 1100, 700], [[0, 0, 1090, 700], [10, 0, 1100, 690]]);
    let mut model = Echo::new(OPEN);
    let tasks = model.tasks(SMALL);
    let alone = model.of_regions(&tasks, file(whole, 3, true), &regions);
    model.threads = 2;
    assert_eq!(model.of_regions(&tasks, file(whole, 3, true), &regions), alone);
    assert_ne!(alone[0], alone[1]);
}

#[test]
fn a_group_of_large_inputs_is_bounded_in_bytes() {
    let model = Echo::new(&[-1, 3, 640, 640]);
    let settings = toml::from_str("embedding = 'pooled'").unwrap();
    let home = tempfile::tempdir().unwrap();
    let root = fs::canonicalize(home.path()).unwrap();
    let folder = Folder::new(&root, &root.join("model.onnx"), Path::new("model.toml")).unwrap();
    let context = crate::ModelContext {
        signature: &model.signature,
        folder: &folder,
        graph: &model.graph,
        analysis: &Default::default(),
    };
    let regions = [[0, 0, 640, 640]; 1000];
    assert_eq!(Predictor::new(&settings, context).unwrap().next_group(&regions, 1000).0.len(), 10);
}

#[test]
fn the_rest_is_not_run_once_nobody_waits() {
    let mut model = Echo::new(OPEN);
    let tasks = model.tasks(SMALL);
    let request = fit(&tasks, file(WHOLE, 3, false), &tiles(1000)).unwrap();
    let checks = Cell::new(0);
    let wanted = || match checks.replace(checks.get() + 1) {
        0..4 => Ok(()),
        _ => Err(Fault::new(FaultCode::Cancelled, "cancelled")),
    };
    let outcome = tasks.run(&request, &mut TaskContext::new(&mut model, &wanted));
    assert!(matches!(outcome, Err(TaskError::Stopped(_))));
    assert_eq!(model.groups, [[4], [4]]);
}

#[test]
fn bad_regions_and_models_without_images_are_rejected() {
    let tasks = Echo::new(OPEN).tasks(SMALL);
    let rejection =
        |tasks, region| fit(tasks, file(WHOLE, 1, false), &[WHOLE, region]).unwrap_err().to_string();
    for region in [[3, 3, 3, 9], [3, 9, 8, 3], [0, 0, 24, 17], [0, 0, 23, 18], [0, 0, u32::MAX, u32::MAX]] {
        assert!(rejection(&tasks, region).contains("is empty, or leaves the image of 23 x 17"), "{region:?}");
    }
    let plain = Tasks::default();
    assert!(rejection(&plain, WHOLE).contains("m takes no images"));
}
