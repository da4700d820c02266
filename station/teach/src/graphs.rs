//! The taught model, and its two halves that teaching runs by themselves. Pure.
//!
//! All three are made of the same nodes, so the scores of teaching are those that a node serves.

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

use bytes::Bytes;
use lineside_onnx::{
    Attribute::{Int, Ints, Text},
    FLOAT,
    Length::{self, Is, Varies},
    OnnxGraph, UINT8,
};
use lineside_wire::{Datatype, Tensor, teaching};

use crate::{
    backbone::{Backbone, VECTOR_BYTES, WIDTH},
    bank::{Bank, worst_patches},
    checks::{Check, Distances, Measure},
    layout::{Layout, PATCH, Span},
    threshold::Calibration,
    tones::{self, Envelope, HUES, LIGHTNESS, TONES, floats},
};

/// The input of the model and of [`extractor`]: UINT8, `[1, 3, height, width]`, red first.
pub const IMAGE: &str = "image";

/// The score of the model: 0 to 1. It has the name of anomalib's, like the heat map.
pub const SCORE: &str = "pred_score";

/// The heat map of the model, which covers the whole image.
pub const HEATMAP: &str = "anomaly_map";

/// The inputs of the matcher, all FP32.
const MATCHER_INPUTS: [&str; 6] = ["vectors", "bank", "penalties", "tones", "highest", "lowest"];

/// How many cells decide the distance of colour or presence.
const WORST_CELLS: usize = 3;

/// Added to a pixel's share of the image's mean before the logarithm, so that noise in the dark has no tone.
const DARK_SHARE: f32 = 0.25;

/// What a model keeps of the good images.
#[derive(Debug)]
pub(crate) struct Reference {
    pub(crate) bank: Bank,
    pub(crate) envelope: Envelope,
}

/// The matcher's output for one image.
pub(crate) struct Match {
    /// Each patch's distance to the bank.
    pub(crate) patches: Vec<f32>,
    patch: f32,
    area: f32,
    colour_anywhere: f32,
    colour_in_place: f32,
    pub(crate) presence: f32,
}

/// The names of an image's tones, and of the good images' bounds.
struct Tones<'a> {
    layout: &'a Layout,
    own: &'a str,
    highest: &'a str,
    lowest: &'a str,
}

/// From an image to its features: the patches' vectors, and then the cells' tones.
#[must_use]
pub fn extractor(backbone: &Backbone<'_>, layout: &Layout) -> Vec<u8> {
    let mut graph = OnnxGraph::default();
    let pixels = pixels(&mut graph, layout);
    let both = [backbone.add_to(&mut graph, &pixels, layout.grid), tones_of(&mut graph, &pixels)];
    let both = both.map(|values| flatten(&mut graph, &values));
    let features = concat(&mut graph, &both);
    output(&mut graph, &features, "features", &[Is((feature_bytes(layout) / size_of::<f32>()) as u64)]);
    graph.into_model("extractor", &[], &[])
}

/// The size of the output of [`extractor`].
#[must_use]
pub fn feature_bytes(layout: &Layout) -> usize {
    layout.patches() * VECTOR_BYTES + tones::shape(layout).iter().product::<u64>() as usize * size_of::<f32>()
}

/// From [`Reference::matcher_inputs`] to a [`Match`].
pub(crate) fn matcher(layout: &Layout, has_colour: bool) -> Vec<u8> {
    let mut graph = OnnxGraph::default();
    let [vectors, bank, penalties, own, highest, lowest] = MATCHER_INPUTS;
    graph.input(vectors, FLOAT, &[Is(layout.patches() as u64), Is(WIDTH as u64)]);
    graph.input(bank, FLOAT, &[Varies("n"), Is(WIDTH as u64)]);
    graph.input(penalties, FLOAT, &[Varies("n")]);
    for name in [own, highest, lowest] {
        graph.input(name, FLOAT, &tones::shape(layout).map(Is));
    }
    let patches = distances(&mut graph, &[vectors, bank, penalties]);
    let areas = area_means(&mut graph, &patches, layout.grid);
    let [patch, area] = [&patches, &areas].map(|map| worst(&mut graph, map, worst_patches(layout.patches())));
    let tones = Tones { layout, own, highest, lowest };
    let maps = [
        tones.colour(&mut graph, false),
        tones.colour(&mut graph, true),
        tones.presence(&mut graph, has_colour),
    ];
    let [anywhere, in_place, presence] = maps.map(|map| worst(&mut graph, &map, WORST_CELLS));
    let all = concat(&mut graph, &[patches, patch, area, anywhere, in_place, presence]);
    output(&mut graph, &all, "distances", &[Is(layout.patches() as u64 + 5)]);
    graph.into_model("matcher", &[], &[])
}

/// The model that serves. It has no nodes of a check that is off.
pub(crate) fn model(
    backbone: &Backbone<'_>,
    layout: &Layout,
    Reference { bank, envelope }: &Reference,
    calibration: &Calibration,
    proportions: Option<&RangeInclusive<f32>>,
) -> Vec<u8> {
    let (mut graph, Calibration { checks, limits, .. }) = (OnnxGraph::default(), calibration);
    let pixels = pixels(&mut graph, layout);
    let (has_colour, has_presence) = (checks.contains(&Check::Colour), checks.contains(&Check::Presence));
    let mut distance_maps = BTreeMap::new();
    if checks.contains(&Check::Surface) {
        let vectors = backbone.add_to(&mut graph, &pixels, layout.grid);
        let bank = graph.floats(&[bank.count() as u64, WIDTH as u64], bank.vectors());
        let patches = distances(&mut graph, &[&vectors, &bank]);
        distance_maps.insert(Measure::Area, area_means(&mut graph, &patches, layout.grid));
        distance_maps.insert(Measure::Patch, patches);
    }
    if has_colour || has_presence {
        let own = tones_of(&mut graph, &pixels);
        let [highest, lowest] = envelope.bounds(None);
        let highest = graph.floats(&tones::shape(layout), &highest);
        let lowest = if has_presence { graph.floats(&tones::shape(layout), &lowest) } else { String::new() };
        let tones = Tones { layout, own: &own, highest: &highest, lowest: &lowest };
        distance_maps.extend(has_colour.then(|| (Measure::Colour, tones.colour(&mut graph, has_presence))));
        distance_maps
            .extend(has_presence.then(|| (Measure::Presence, tones.presence(&mut graph, has_colour))));
    }
    let (mut scores, mut maps) = (Vec::new(), Vec::new());
    for check in checks {
        let (grid, count) = match check {
            Check::Surface => (layout.grid, worst_patches(layout.patches())),
            Check::Colour | Check::Presence => (tones::cells(layout), WORST_CELLS),
        };
        let mut by_measure = Vec::new();
        for measure in check.measures() {
            let limit = graph.scalar(limits[&measure]);
            let relative = graph.node("Div", &[&distance_maps[&measure], &limit], &[]);
            by_measure.push(worst(&mut graph, &relative, count));
            maps.push(heatmap(&mut graph, &relative, grid, layout));
        }
        let highest = maximum(&mut graph, &by_measure);
        scores.push(squash(&mut graph, &highest));
    }
    let scores = concat(&mut graph, &scores);
    let score = graph.node("ReduceMax", &[&scores], &[]);
    output(&mut graph, &score, SCORE, &[Is(1)]);

    let region = maximum(&mut graph, &maps);
    let ([x, y], after) = (layout.map, |span: Span| i64::from(span.whole - span.start - span.length));
    let margins = graph.list(&[0, 0, y.start.into(), x.start.into(), 0, 0, after(y), after(x)]);
    let map = graph.node("Pad", &[&region, &margins], &[]);
    output(&mut graph, &map, HEATMAP, &planes(1, layout.map));
    output(&mut graph, &scores, teaching::CHECKS_OUTPUT, &[Is(checks.len() as u64)]);
    let mut metadata = vec![
        (teaching::BAD_IMAGES_KEY, calibration.bad.len().to_string()),
        (teaching::CHECKS_KEY, Vec::from_iter(checks.iter().map(Check::to_string)).join(",")),
        ("backbone", format!("{} (Meta, Apache-2.0)", Backbone::REPOSITORY)),
    ];
    let regions =
        [(teaching::REGION_KEY, layout.region), (teaching::STATION_REGION_KEY, layout.station_region)];
    metadata.extend(regions.into_iter().filter_map(|(key, region)| Some((key, region?.to_string()))));
    metadata.extend(
        proportions.map(|range| (teaching::PROPORTIONS_KEY, format!("{},{}", range.start(), range.end()))),
    );
    graph.into_model("taught", &[], &metadata)
}

impl Reference {
    /// For a list of images that begins with the `good` ones of this reference. Each of those is left out of it.
    pub(crate) fn matcher_inputs(
        &self,
        layout: &Layout,
        good: usize,
    ) -> impl Fn(usize, &Bytes) -> Vec<Tensor> + Sync {
        let (rows, count) = (Bytes::copy_from_slice(self.bank.vectors()), self.bank.count() as u64);
        let (patches, shape) = (layout.patches(), tones::shape(layout));
        move |image: usize, features: &Bytes| {
            let own = features.slice(patches * VECTOR_BYTES..);
            let [highest, lowest] = self.envelope.bounds((image < good).then(|| floats(&own)).as_deref());
            let inputs = [
                (vec![patches as u64, WIDTH as u64], features.slice(..patches * VECTOR_BYTES)),
                (vec![count, WIDTH as u64], rows.clone()),
                (vec![count], self.bank.penalties(image).into()),
                (shape.to_vec(), own),
                (shape.to_vec(), highest.into()),
                (shape.to_vec(), lowest.into()),
            ];
            let named = MATCHER_INPUTS.into_iter().zip(inputs);
            let tensors = named.map(|(name, (dims, bytes))| Tensor::new(name, Datatype::Fp32, dims, bytes));
            tensors.collect::<Result<Vec<_>, _>>().expect("the features are of this layout")
        }
    }
}

impl Match {
    pub(crate) fn read(output: &[u8]) -> Self {
        let values = floats(output);
        let (patches, &[patch, area, colour_anywhere, colour_in_place, presence]) =
            values.split_last_chunk::<5>().expect("the matcher ends with five distances");
        Self { patches: patches.to_vec(), patch, area, colour_anywhere, colour_in_place, presence }
    }

    /// As a model with these checks finds them.
    pub(crate) fn by(&self, checks: &[Check]) -> Distances {
        let colour =
            if checks.contains(&Check::Presence) { self.colour_in_place } else { self.colour_anywhere };
        Distances([self.patch, self.area, colour, self.presence])
    }
}

impl Tones<'_> {
    /// For each cell, how far a hue exceeds that of all good images: near that cell, or anywhere.
    fn colour(&self, graph: &mut OnnxGraph, in_place: bool) -> String {
        let highest = if in_place {
            self.highest_nearby(graph, self.highest)
        } else {
            graph.node("ReduceMax", &[self.highest], &[("axes", Ints(&[2, 3]))])
        };
        excess(graph, self.own, &highest, HUES)
    }

    /// For each cell, how far it is brighter or darker than all good images near it, or how far all near it lacks a tone
    /// that every good image has there.
    fn presence(&self, graph: &mut OnnxGraph, has_colour: bool) -> String {
        let [highest, own] = [self.highest, self.own].map(|tones| self.highest_nearby(graph, tones));
        let added = excess(graph, self.own, &highest, LIGHTNESS);
        // A red lamp may be as bright as its green board. Without the colour check, though, any hue must pass.
        let lacking = excess(graph, self.lowest, &own, if has_colour { 0..TONES } else { LIGHTNESS });
        graph.node("Max", &[&added, &lacking], &[])
    }

    fn highest_nearby(&self, graph: &mut OnnxGraph, tones: &str) -> String {
        let window = [("kernel_shape", Ints(&[3, 3])), ("pads", Ints(&[1, 1, 1, 1]))];
        (0..tones::reach(self.layout))
            .fold(tones.to_owned(), |tones, _| graph.node("MaxPool", &[&tones], &window))
    }
}

/// The region, as the backbone takes it.
fn pixels(graph: &mut OnnxGraph, layout: &Layout) -> String {
    let [x, y] = layout.input;
    graph.input(IMAGE, UINT8, &planes(3, layout.input));
    let starts = graph.list(&[0, 0, y.start.into(), x.start.into()]);
    let ends = graph.list(&[1, 3, (y.start + y.length).into(), (x.start + x.length).into()]);
    let region = graph.node("Slice", &[IMAGE, &starts, &ends], &[]);
    let mut pixels = graph.node("Cast", &[&region], &[("to", Int(FLOAT.cast_signed()))]);
    let size = layout.grid.map(|patches| patches * PATCH);
    if size != [x.length, y.length] {
        pixels = resize(graph, &pixels, 3, size);
    }
    pixels
}

/// The highest of each tone in each cell.
fn tones_of(graph: &mut OnnxGraph, pixels: &str) -> String {
    // One gray level more, for a black image.
    let (mean, one) = (graph.node("ReduceMean", &[pixels], &[]), graph.scalar(1.0));
    let mean = graph.node("Add", &[&mean, &one], &[]);
    let strides = ("strides", Ints(&[2, 2]));
    let blurred = graph.node("AveragePool", &[pixels], &[("kernel_shape", Ints(&[4, 4])), strides]);
    let (shares, dark) = (graph.node("Div", &[&blurred, &mean], &[]), graph.scalar(DARK_SHARE));
    let shares = graph.node("Add", &[&shares, &dark], &[]);
    let logarithms = graph.node("Log", &[&shares], &[]);
    let weights = Vec::from_iter(tones::weights().into_iter().flatten().flat_map(f32::to_le_bytes));
    let weights = graph.floats(&[TONES as u64, 3, 1, 1], &weights);
    let tones = graph.node("Conv", &[&logarithms, &weights], &[]);
    graph.node("MaxPool", &[&tones], &[("kernel_shape", Ints(&[2, 2])), strides])
}

/// For each cell, the most by which one of these tones is higher in `one` than in `other`, or 0.
fn excess(graph: &mut OnnxGraph, one: &str, other: &str, tones: Range<usize>) -> String {
    let differences = graph.node("Sub", &[one, other], &[]);
    let [start, end, axis] = [tones.start, tones.end, 1].map(|index| graph.list(&[index as i64]));
    let chosen = graph.node("Slice", &[&differences, &start, &end, &axis], &[]);
    let most = graph.node("ReduceMax", &[&chosen], &[("axes", Ints(&[1]))]);
    graph.node("Relu", &[&most], &[])
}

/// The mean of the highest `count` values, as a list of one.
fn worst(graph: &mut OnnxGraph, values: &str, count: usize) -> String {
    let (values, count) = (flatten(graph, values), graph.list(&[count as i64]));
    let [worst, indices] = ["worst", "indices"].map(|name| format!("{values}.{name}"));
    graph.node_with("TopK", "", &[&values, &count], &[&worst, &indices], &[]);
    graph.node("ReduceMean", &[&worst], &[])
}

/// The cosine distance of each vector to its nearest in the bank. `inputs` are vectors, bank and perhaps penalties.
fn distances(graph: &mut OnnxGraph, inputs: &[&str]) -> String {
    let similarities = graph.node("Gemm", inputs, &[("transB", Int(1))]);
    let nearest = graph.node("ReduceMax", &[&similarities], &[("axes", Ints(&[1])), ("keepdims", Int(0))]);
    let one = graph.scalar(1.0);
    let distances = graph.node("Sub", &[&one, &nearest], &[]);
    // Rounding can make a patch more than similar to itself, and a node rejects a negative score.
    graph.node("Relu", &[&distances], &[])
}

/// For each patch, the mean distance of the 3 by 3 patches around it.
fn area_means(graph: &mut OnnxGraph, patches: &str, [columns, rows]: [u32; 2]) -> String {
    let shape = graph.list(&[1, 1, rows.into(), columns.into()]);
    let map = graph.node("Reshape", &[patches, &shape], &[]);
    // Padding with zeros would hide a defect at the edge.
    let margins = graph.list(&[0, 0, 1, 1, 0, 0, 1, 1]);
    let padded = graph.node("Pad", &[&map, &margins], &[("mode", Text("edge"))]);
    graph.node("AveragePool", &[&padded], &[("kernel_shape", Ints(&[3, 3]))])
}

/// One measure's heat map of the region.
fn heatmap(graph: &mut OnnxGraph, relative: &str, [columns, rows]: [u32; 2], layout: &Layout) -> String {
    // Good patches lie not far below the limit. Without the fourth power, a defect would hardly stand out.
    let squared = graph.node("Mul", &[relative, relative], &[]);
    let steep = graph.node("Mul", &[&squared, &squared], &[]);
    let (scores, shape) = (squash(graph, &steep), graph.list(&[1, 1, rows.into(), columns.into()]));
    let patches = graph.node("Reshape", &[&scores, &shape], &[]);
    resize(graph, &patches, 1, layout.map.map(|span| span.length))
}

/// `x / (x + 1)`: 0 to 1, with the limit at 0.5.
fn squash(graph: &mut OnnxGraph, relative: &str) -> String {
    let one = graph.scalar(1.0);
    let sum = graph.node("Add", &[relative, &one], &[]);
    graph.node("Div", &[relative, &sum], &[])
}

fn resize(graph: &mut OnnxGraph, planes: &str, channels: i64, [width, height]: [u32; 2]) -> String {
    let size = graph.list(&[1, channels, height.into(), width.into()]);
    graph.node("Resize", &[planes, "", "", &size], &[("mode", Text("linear"))])
}

fn flatten(graph: &mut OnnxGraph, values: &str) -> String {
    let shape = graph.list(&[-1]);
    graph.node("Reshape", &[values, &shape], &[])
}

fn concat(graph: &mut OnnxGraph, lists: &[String]) -> String {
    graph.node("Concat", &Vec::from_iter(lists.iter().map(String::as_str)), &[("axis", Int(0))])
}

fn maximum(graph: &mut OnnxGraph, tensors: &[String]) -> String {
    graph.node("Max", &Vec::from_iter(tensors.iter().map(String::as_str)), &[])
}

fn planes(channels: u64, [x, y]: [Span; 2]) -> [Length; 4] {
    [1, channels, y.whole.into(), x.whole.into()].map(Is)
}

fn output(graph: &mut OnnxGraph, value: &str, name: &str, shape: &[Length]) {
    graph.node_with("Identity", "", &[value], &[name], &[]);
    graph.output(name, FLOAT, shape);
}
