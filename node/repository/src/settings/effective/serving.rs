//! The rows of the sections that control serving.

use super::{Row, Section, open, row, written};
use crate::settings::{
    Batching, Cache, Execution, Generate, Instances, ModelLimits, NokDifference, QueueSettings, RolloutSteps,
    Sequence, Settings, Span, Versions, Warmup,
};

/// Returns the sections of a settings file, without those of tasks.
pub fn sections(settings: &Settings) -> Vec<Section> {
    // Declared tensors are not settings. Tasks have their own rows, and the other formats have their own pages.
    let Settings {
        versions,
        copies,
        place,
        rollout,
        rollout_nok_difference,
        keep_loaded,
        idle_timeout,
        instances,
        batching,
        queue,
        execution,
        limits,
        sequence,
        cache,
        warmup,
        generate,
        steps: _,
        verdict: _,
        outputs: _,
        wasm: _,
        tasks: _,
        task_files: _,
        declared: _,
    } = settings;
    let section = |name, about, rows| Section { name, is_there: true, about, rows };
    let no_sequence = Sequence::default();
    vec![
        section(
            "",
            "Versions, placement, rollout and loading.",
            vec![
                self::versions(versions),
                self::copies(*copies),
                self::place(place),
                self::rollout(rollout),
                nok_difference(*rollout_nok_difference),
                self::keep_loaded(*keep_loaded),
                self::idle_timeout(*idle_timeout),
            ],
        ),
        section("instances", "Concurrency.", self::instances(instances)),
        section("batching", "Dynamic batching, along the first dimension.", self::batching(batching)),
        section("queue", "Queue length, priorities and timeout.", self::queue(queue)),
        section("execution", "Execution providers.", self::execution(execution)),
        section("limits", "Limits that reject a request or model before it runs.", self::limits(limits)),
        section("cache", "Response cache.", self::cache(cache)),
        section("warmup", "Warm-up runs at load.", self::warmup(warmup)),
        section("generate", "Generation with a language model.", self::generate(generate)),
        Section {
            name: "sequence",
            is_there: sequence.is_some(),
            about: "State that the node keeps between the requests of a sequence.",
            rows: self::sequence(sequence.as_ref().unwrap_or(&no_sequence)),
        },
    ]
}

fn versions(versions: &Versions) -> Row {
    let about =
        "Versions to serve: `\"latest\"`, `\"all\"`, `{ latest = 2 }` or `[1, 3]`. Each uses its own memory.";
    row("versions", versions, about)
}

fn copies(copies: u16) -> Row {
    let about = "Minimum number of replicas. 0 means all nodes.";
    row("copies", copies, about)
}

fn place(place: &str) -> Row {
    let about = "Required node labels, separated by commas: `\"line=4\"`.";
    row("place", place, about)
}

fn rollout(rollout: &RolloutSteps) -> Row {
    let about = "Canary steps: `\"10%, 50%, 100%\"`, 5 minutes each, or `\"10% 30m\"`, or `\"shadow\"`. If empty, a \
             new version is promoted immediately.";
    row("rollout", rollout, about)
}

fn nok_difference(limit: Option<NokDifference>) -> Row {
    let about =
        "Roll a canary back if its NOK share differs from the serving version's by more percentage points.";
    open(
        NokDifference::KEY,
        limit.and_then(|limit| written(limit.to_string())),
        "a fall by half",
        "\"5%\"",
        about,
    )
}

fn keep_loaded(keep: Option<bool>) -> Row {
    let about = "With `node.on_demand`, load it at once, and never evict it.";
    open("keep_loaded", written(keep), "false", "false", about)
}

fn idle_timeout(timeout: Option<Span>) -> Row {
    let about = "With `node.on_demand`, unload it after this long without a request.";
    open("idle_timeout", written(timeout), "`node.idle_timeout`", "\"10m\"", about)
}

fn instances(Instances { count, threads, spinning }: &Instances) -> Vec<Row> {
    vec![
        open(
            "count",
            written(count),
            "the node's sessions, one per core",
            "2",
            "Sessions, each on its own thread, 1 to 256.",
        ),
        open(
            "threads",
            written(threads),
            "one, and all cores while the node is otherwise idle",
            "1",
            "Intra-op threads per session, 1 to 256.",
        ),
        open(
            "spinning",
            written(spinning),
            "only within a run on all cores",
            "false",
            "Whether idle threads spin between operators.",
        ),
    ]
}

fn batching(Batching { mode, max_size, max_delay, preferred_sizes }: &Batching) -> Vec<Row> {
    vec![
        row(
            "mode",
            mode,
            "`\"auto\"` batches independent rows where that is faster. `\"on\"` states that rows are independent, and \
             batches or fails to load. `\"off\"` never joins or splits rows.",
        ),
        open(
            "max_size",
            written(max_size),
            "as measured at load, 16 with \"on\"",
            "16",
            "Maximum rows per batch, 1 to 1024.",
        ),
        row("max_delay", max_delay, "Time to wait for more requests while a session is idle, up to `10s`."),
        row(
            "preferred_sizes",
            preferred_sizes,
            "Batch sizes that start without waiting: ascending, unique, up to `max_size`.",
        ),
    ]
}

fn queue(QueueSettings { max, priority_levels, default_priority, timeout }: &QueueSettings) -> Vec<Row> {
    vec![
        open(
            "max",
            written(max),
            "the node's queue_max, which bounds those of all models",
            "64",
            "Maximum queued requests for this model.",
        ),
        row(
            "priority_levels",
            priority_levels,
            "Number of priorities, up to 16, with 1 as the highest. 0 disables them.",
        ),
        open(
            "default_priority",
            written(default_priority),
            "the lowest",
            "1",
            "Priority of requests without one.",
        ),
        open(
            "timeout",
            written(timeout),
            "no limit but the request's deadline",
            "\"1s\"",
            "Maximum time in the queue.",
        ),
    ]
}

fn execution(
    Execution { providers, precision, options, optimization, cache, automatic: _ }: &Execution,
) -> Vec<Row> {
    vec![
        row(
            "providers",
            providers,
            "Execution providers in order of preference: `cpu`, `cuda`, `tensorrt`, `openvino` and others.",
        ),
        open(
            "precision",
            written(precision),
            "FP32",
            "\"bf16\"",
            "Precision in which `openvino` computes: `\"fp32\"`, `\"bf16\"` or `\"fp16\"`.",
        ),
        row("options", options, "ONNX Runtime's options per provider: `{ cuda = { device_id = 1 } }`."),
        row(
            "optimization",
            optimization,
            "Graph optimisation: `\"all\"`, `\"extended\"`, `\"basic\"` or `\"off\"`. Lower levels load faster \
             and run slower.",
        ),
        row("cache", cache, "Keep the optimised model and compiled engines in `node.model_cache`."),
    ]
}

fn limits(ModelLimits { max_shape, elements_max, domains }: &ModelLimits) -> Vec<Row> {
    vec![
        row(
            "max_shape",
            max_shape,
            "Largest shape per input, with all dimensions: `{ image = [8, 3, 640, 640] }`.",
        ),
        open(
            "elements_max",
            written(elements_max),
            "no limit but the request size",
            "1000000",
            "Maximum elements of all inputs together.",
        ),
        row("domains", domains, "Operator domains allowed besides ONNX's and Microsoft's."),
    ]
}

fn sequence(Sequence { states, idle_timeout, max }: &Sequence) -> Vec<Row> {
    let example = "[{ input = \"state\", output = \"stateN\" }]";
    vec![
        open(
            "states",
            Some(states).filter(|states| !states.is_empty()).and_then(written),
            "none (required)",
            example,
            "State tensors: `[{ input = \"state\", output = \"stateN\" }]`, each with an optional initial \
             `shape`.",
        ),
        row("idle_timeout", idle_timeout, "Idle time after which a sequence is dropped."),
        row("max", max, "Concurrent sequences. Further ones are rejected as busy."),
    ]
}

fn cache(Cache { bytes_max, lifetime }: &Cache) -> Vec<Row> {
    vec![
        row(
            "bytes_max",
            bytes_max,
            "Cache size per node, up to 1 TiB, for deterministic models only. 0 disables the cache.",
        ),
        open(
            "lifetime",
            written(lifetime),
            "until evicted, or the version is unloaded",
            "\"10m\"",
            "Maximum age of an entry.",
        ),
    ]
}

fn generate(
    Generate { texts_max, tokens_max, cache_bytes_max, threads, spinning, reasoning }: &Generate,
) -> Vec<Row> {
    vec![
        row("texts_max", texts_max, "Concurrent generations, 1 to 64. More than 8 adds little throughput."),
        open(
            "tokens_max",
            written(tokens_max),
            "the model's own context",
            "2048",
            "Maximum tokens of prompt and response together.",
        ),
        row("cache_bytes_max", cache_bytes_max, "KV cache size for all generations together."),
        open(
            "threads",
            written(threads),
            "as measured at load",
            "2",
            "Compute threads, 1 to 256. They run at low priority.",
        ),
        open(
            "spinning",
            written(spinning),
            "as measured at load",
            "false",
            "Whether threads spin within a token. Faster for small models, but uses more CPU.",
        ),
        open(
            "reasoning",
            written(reasoning),
            "separate",
            "\"inline\"",
            "`separate` returns reasoning in a field of its own; `inline` leaves it in the text.",
        ),
    ]
}

fn warmup(Warmup { runs, shape }: &Warmup) -> Vec<Row> {
    vec![
        row("runs", runs, "Warm-up runs per session, 0 to 1000. With 0, the first request is slower."),
        row(
            "shape",
            shape,
            "Shape per input. By default the first dimension is 1 and other dynamic ones are 64, or 1 if that \
             fails.",
        ),
    ]
}
