//! Formats the cluster's models, as a table or in detail.

use std::{collections::BTreeSet, fmt::Write as _};

use lineside_client::{Roster, Standing};
use lineside_wire::display::printable;
pub(crate) use lineside_wire::versions::specs;
use lineside_wire::{
    EngineInfo, ExecutionInfo, ModelInfo, ModelName, ModelState, NodeId, RolloutState, Task, TaskInfo,
    TextModel, timing::PredictedTime, versions::explain,
};
use serde::Serialize;

use super::super::connect::label;
use crate::output::{Table, size, time_us};

/// A model as the list shows it.
#[derive(Debug, Serialize)]
pub(super) struct ListedModel {
    #[serde(flatten)]
    model: ModelInfo,
    nodes: Vec<NodeModel>,
}

impl ListedModel {
    pub(super) fn is_called(&self, name: &ModelName) -> bool {
        self.model.name == *name
    }

    pub(super) fn predicts(&self) -> bool {
        self.model.tasks.contains(&Task::Predict)
    }

    /// Returns the nodes that serve the model.
    fn serving(&self) -> impl Iterator<Item = &NodeModel> {
        self.nodes.iter().filter(|node| node.serves())
    }

    /// Returns the engine details from each node that serves the model.
    fn engines(&self) -> impl Iterator<Item = &EngineInfo> {
        self.serving().filter_map(|node| node.engine.as_deref())
    }
}

/// A model's state on one node.
#[derive(Debug, Serialize)]
struct NodeModel {
    name: String,
    node: NodeId,
    /// The node's state in the member list.
    standing: String,
    state: ModelState,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The number of calls that the node runs concurrently.
    slots: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    engine: Option<Box<EngineInfo>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    times: Vec<GatewayTime>,
}

/// The time that one gateway predicts for a request on one node.
#[derive(Debug, Serialize)]
struct GatewayTime {
    gateway: String,
    #[serde(flatten)]
    time: PredictedTime,
}

impl NodeModel {
    fn serves(&self) -> bool {
        self.state == ModelState::Ready && self.standing.parse().is_ok_and(Standing::is_present)
    }
}

pub(super) fn models_of(roster: &Roster) -> Vec<ListedModel> {
    let on_nodes = |model: &ModelInfo| {
        let nodes = roster.rows().iter().filter_map(|row| {
            let models = row.member.as_ref()?.models.iter();
            let own =
                models.into_iter().find(|own| own.name == model.name && own.version == model.version)?;
            Some(NodeModel {
                name: label(roster.rows(), row),
                node: row.node,
                standing: row.state.clone(),
                state: own.state,
                reason: own.reason.clone(),
                slots: own.slots,
                engine: own.engine.clone(),
                times: Vec::new(),
            })
        });
        nodes.collect()
    };
    let models = roster.models().iter();
    models.map(|model| ListedModel { nodes: on_nodes(model), model: model.clone() }).collect()
}

/// Adds the gateways' predictions for one model, each to the newest version that its node can serve.
pub(super) fn add_times(models: &mut [ListedModel], times: &[(String, PredictedTime)]) {
    for (gateway, time) in times {
        let versions =
            models.iter_mut().flat_map(|model| &mut model.nodes).filter(|node| node.node == time.node);
        if let Some(node) = versions.max_by_key(|node| node.serves()) {
            node.times.push(GatewayTime { gateway: gateway.clone(), time: *time });
        }
    }
}

/// Adds the models of `all` that no node has, and that a route provides.
pub(super) fn add_routed(models: &mut Vec<ListedModel>, mut all: Vec<ModelInfo>) {
    all.retain(|model| model.slots == 0 && !models.iter().any(|listed| listed.is_called(&model.name)));
    models.extend(all.into_iter().map(|model| ListedModel { model, nodes: Vec::new() }));
}

/// Returns one row per version. Inputs and outputs would make a row too wide for a terminal, so only [`details`] has
/// them.
pub(super) fn table(models: &[ListedModel]) -> Table {
    let head = ["MODEL", "VERSION", "STATE", "SLOTS", "BATCHING", "PROVIDER", "NODES", "REASON"];
    let mut table = Table::new(head).right([3]);
    for listed in models {
        let model = &listed.model;
        let serving: Vec<_> = listed.serving().map(|node| node.name.as_str()).collect();
        let providers: BTreeSet<_> = listed.engines().map(|engine| engine.provider.as_str()).collect();
        table.row([
            model.name.to_string(),
            model.version.to_string(),
            state(model).to_owned(),
            listed.serving().map(|node| node.slots).fold(0, u32::saturating_add).to_string(),
            batching(listed.engines()),
            Vec::from_iter(providers).join(","),
            if listed.nodes.is_empty() { "(route)".to_owned() } else { serving.join(",") },
            reason(model, &listed.nodes),
        ]);
    }
    table
}

/// Formats the batch size limit: `up to 16`, or `up to 4-16` if the nodes differ.
fn batching<'a>(engines: impl Iterator<Item = &'a EngineInfo>) -> String {
    let sizes = engines.filter_map(|engine| engine.batching.as_ref()).map(|batching| batching.max_size);
    let sizes: BTreeSet<_> = sizes.collect();
    match (sizes.first(), sizes.last()) {
        (Some(least), Some(most)) if least == most => format!("up to {most}"),
        (Some(least), Some(most)) => format!("up to {least}-{most}"),
        _ => String::new(),
    }
}

/// Returns why a model does not serve. If it serves on some nodes, returns the reasons of the others.
fn reason(model: &ModelInfo, nodes: &[NodeModel]) -> String {
    if model.state != ModelState::Ready {
        return model.reason.as_deref().map_or("", explain).to_owned();
    }
    let reasons =
        nodes.iter().filter_map(|node| Some(format!("{}: {}", node.name, explain(node.reason.as_ref()?))));
    reasons.collect::<Vec<_>>().join("; ")
}

/// Returns a version's state, with `CANARY` and `FAILED` for running and failed rollouts.
fn state(model: &ModelInfo) -> &'static str {
    match (model.state, model.rollout_state()) {
        (ModelState::Ready, Some(RolloutState::Running)) => "CANARY",
        (ModelState::Unavailable, Some(RolloutState::Back)) => "FAILED",
        (state, _) => state.as_str(),
    }
}

/// Returns all details, as a paragraph for each version.
pub(super) fn details(models: &[ListedModel]) -> String {
    let mut text = String::new();
    for ListedModel { model, nodes } in models {
        let gap = if text.is_empty() { "" } else { "\n" };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{gap}{} version {}: {}", model.name, model.version, state(model));
        line(&mut text, 1, "takes", &specs(&model.inputs));
        line(&mut text, 1, "gives", &specs(&model.outputs));
        let mut tasks: Vec<_> = model.tasks.iter().map(|task| task.as_str()).collect();
        // For a model on nodes, the nodes' own lines show that it generates text.
        if nodes.is_empty() && model.engine.as_ref().is_some_and(|engine| engine.text.is_some()) {
            tasks.insert(0, "generate");
        }
        line(&mut text, 1, "tasks", &tasks.join(", "));
        if nodes.is_empty() {
            line(&mut text, 1, "route", model.reason.as_deref().unwrap_or("see `lineside upstreams`"));
        }
        for node in nodes {
            let standing =
                if node.standing == "alive" { String::new() } else { format!(" ({})", node.standing) };
            line(&mut text, 1, "node", &format!("{}{standing}: {}", node.name, node.state.as_str()));
            line(&mut text, 2, "reason", node.reason.as_deref().map_or("", explain));
            for GatewayTime { gateway, time } in &node.times {
                let [total, link, wait, run] =
                    [time.total_us, time.link_us, time.wait_us, time.run_us].map(|us| time_us(us.into()));
                line(
                    &mut text,
                    2,
                    "time",
                    &format!("{total} from {gateway} (link {link}, wait {wait}, run {run})"),
                );
            }
            if let Some(engine) = &node.engine {
                self::engine(&mut text, engine, node.slots);
            }
        }
    }
    text
}

fn engine(text: &mut String, engine: &EngineInfo, slots: u32) {
    let EngineInfo {
        sha256,
        file_bytes,
        memory_bytes,
        provider,
        precision: _,
        threads,
        batching: _,
        finding,
        versions,
        rows_max,
        priority_levels,
        default_priority,
        cache_bytes_max,
        stateful,
        sequence_idle_us: _,
        on_demand,
        warnings,
        // The node's reason already shows this.
        declared: _,
        isolation: _,
        rollout,
        text: language,
        tasks,
        task_rejection,
    } = engine;
    let provider =
        ExecutionInfo::of(engine).map_or_else(|| provider.clone(), |execution| execution.to_string());
    let threads = if *threads == 1 { "one thread".to_owned() } else { format!("{threads} threads") };
    match language {
        Some(TextModel { context, rows, token_bytes, chats, calls_tools, reasons, .. }) => {
            let abilities = match (*chats, *calls_tools) {
                (true, true) => "chat, tool calling",
                (true, false) => "chat",
                (false, _) => "text completion",
            };
            let reasons = if *reasons { ", reasoning" } else { "" };
            let texts = format!(
                "{abilities}{reasons}, {rows} at once, of at most {context} tokens of {} each",
                size(*token_bytes)
            );
            line(text, 2, "generates", &texts);
            line(text, 2, "runs", &format!("on {provider}, with {threads}"));
        }
        // A model that waits for its first request has no session, and its files have not been read.
        None if provider.is_empty() => {}
        None => {
            line(text, 2, "runs", &format!("on {provider}, {slots} at once, with {threads} each"));
            line(text, 2, "batching", &batching_text(engine));
        }
    }
    line(text, 2, "finding", finding);
    let size_unless_zero = |bytes: u64| if bytes == 0 { String::new() } else { size(bytes) };
    line(text, 2, "memory", &size_unless_zero(*memory_bytes));
    line(text, 2, "cache", &size_unless_zero(*cache_bytes_max));
    let priorities = match priority_levels {
        0 => String::new(),
        levels => format!("{levels}, {default_priority} by default"),
    };
    line(text, 2, "priorities", &priorities);
    line(
        text,
        2,
        "rows",
        &if *rows_max == 0 { String::new() } else { format!("at most {rows_max} per request") },
    );
    if let Some(rollout) = rollout {
        let state = match rollout.state {
            RolloutState::Running => "is a canary beside",
            RolloutState::Proved => "passed its canary beside",
            RolloutState::Back => "failed as a canary beside",
        };
        line(text, 2, "rollout", &format!("{state} version {}", rollout.from));
    }
    line(text, 2, "versions", &versions.as_ref().map(ToString::to_string).unwrap_or_default());
    line(text, 2, "sequences", if *stateful { "their state is kept here" } else { "" });
    line(text, 2, "on demand", if *on_demand { "loaded on its first request" } else { "" });
    if !sha256.is_empty() {
        line(text, 2, "files", &format!("{}, sha256 {sha256}", size(*file_bytes)));
    }
    for line in task_lines(tasks, task_rejection) {
        // A command keeps its own indentation, so that it can be pasted.
        let _ = match line {
            TaskLine::Fact(fact) => writeln!(text, "    {fact}"),
            TaskLine::Command(command) => writeln!(text, "{command}"),
        };
    }
    for warning in warnings.iter().filter(|warning| *warning != task_rejection) {
        line(text, 2, "warning", warning);
    }
}

/// A line about a model's tasks, without control characters.
pub(super) enum TaskLine {
    Fact(String),
    /// Part of a shell command.
    Command(String),
}

/// Returns lines for each task, with its settings and their origins, or for the reason that there is none.
pub(super) fn task_lines(tasks: &[TaskInfo], rejection: &str) -> Vec<TaskLine> {
    let mut facts = Vec::new();
    for TaskInfo { section, kind, settings, .. } in tasks {
        // A truncated member list omits the kinds.
        facts.push(format!("task: {}", if kind.is_empty() { section } else { kind }));
        let settings = settings.iter();
        facts.extend(
            settings.map(|setting| format!("  {} = {} ({})", setting.key, setting.value, setting.origin)),
        );
    }
    let mut rejection = rejection.lines();
    facts.extend(rejection.next().map(|reason| format!("no task: {reason}")));
    let facts = facts.iter().map(|fact| TaskLine::Fact(printable(fact)));
    facts.chain(rejection.map(|command| TaskLine::Command(printable(command)))).collect()
}

/// Describes an engine's batching.
pub(super) fn batching_text(engine: &EngineInfo) -> String {
    if let Some(text) = &engine.text {
        return format!("up to {} concurrent generations", text.rows);
    }
    let Some(batching) = &engine.batching else { return "no batching".to_owned() };
    let mut text = format!("up to {} rows", batching.max_size);
    if batching.max_delay_us > 0 {
        let _ = write!(text, ", waiting {} us for more", batching.max_delay_us);
    }
    if !batching.preferred_sizes.is_empty() {
        let _ = write!(text, ", preferring {:?}", batching.preferred_sizes);
    }
    text
}

/// Appends a line of [`details`], unless the value is empty. Names and reasons come from other machines, so control
/// characters are replaced to protect the terminal.
fn line(text: &mut String, depth: usize, key: &str, value: &str) {
    if !value.is_empty() {
        let value = printable(value);
        let _ = writeln!(text, "{:1$}{key}: {value}", "", depth * 2);
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::BatchingInfo;

    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    fn run(max_size: Option<u32>) -> ModelInfo {
        let engine = EngineInfo {
            sha256: "ab".to_owned(),
            file_bytes: 2048,
            memory_bytes: 3 << 20,
            provider: "cpu".to_owned(),
            threads: 1,
            batching: max_size.map(|max_size| BatchingInfo { max_size, ..BatchingInfo::default() }),
            finding: "16 rows run 5.9 times as fast".to_owned(),
            warnings: vec!["model_warmup is not \u{1b}read".to_owned()],
            ..EngineInfo::default()
        };
        ModelInfo { engine: Some(Box::new(engine)), ..model("add", ModelState::Ready) }
    }

    fn cells(line: &str) -> Vec<&str> {
        line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
    }

    #[test]
    fn the_list_shows_where_a_model_serves_and_where_it_cannot() {
        let mut weld = rows::row("weld", vec![model("add", ModelState::Ready)]);
        weld.state = "down".to_owned();
        let list = rows::list(vec![
            rows::row("glue", vec![model("add", ModelState::Unavailable)]),
            rows::row("press", vec![run(Some(16))]),
            weld,
        ]);
        let models = models_of(&Roster::new(list));
        let text = table(&models).to_string();
        let expected = ["add", "1", "READY", "2", "up to 16", "cpu", "press", "glue: it is no ONNX model"];
        assert_eq!(cells(text.lines().nth(1).unwrap()), expected);
        let json = serde_json::to_value(&models).unwrap();
        assert_eq!(json[0]["name"], "add");
        assert_eq!(json[0]["nodes"][2]["standing"], "down");
        assert_eq!(json[0]["nodes"][1]["engine"]["provider"], "cpu");
    }

    #[test]
    fn tasks_are_shown_with_the_origin_of_each_value() {
        let [key, value, origin] = ["predict.mean", "[0.5]", "preprocessor_config.json"].map(str::to_owned);
        let settings = vec![lineside_wire::EffectiveSetting { key, value, origin }];
        let task = TaskInfo {
            section: "predict".to_owned(),
            kind: "image classification".to_owned(),
            settings,
            ..TaskInfo::default()
        };
        let mut text = String::new();
        engine(&mut text, &EngineInfo { tasks: vec![task], ..EngineInfo::default() }, 1);
        let expected =
            "    task: image classification\n      predict.mean = [0.5] (preprocessor_config.json)\n";
        assert!(text.ends_with(expected), "{text}");
        let task_rejection = "apply \u{1b}with:\ncat <<'EOF'\nEOF".to_owned();
        engine(&mut text, &EngineInfo { task_rejection, ..EngineInfo::default() }, 1);
        assert!(text.ends_with("    no task: apply ?with:\ncat <<'EOF'\nEOF\n"), "{text}");
    }

    #[test]
    fn sizes_have_one_decimal_place() {
        let texts = [0, 1023, 1024, 1536, (3 << 20) + (1 << 19), u64::MAX].map(size);
        assert_eq!(texts[..5], ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "3.5 MiB"]);
        assert!(texts[5].ends_with("GiB"), "{texts:?}");
    }

    #[test]
    fn different_batch_sizes_are_shown_as_a_range() {
        let infos = |sizes: &[Option<u32>]| {
            let members = sizes.iter().enumerate();
            let members = members.map(|(at, size)| rows::row(&format!("n{at}"), vec![run(*size)])).collect();
            let models = models_of(&Roster::new(rows::list(members)));
            batching(models[0].engines())
        };
        assert_eq!(infos(&[Some(16), Some(16)]), "up to 16");
        assert_eq!(infos(&[Some(16), Some(4), None]), "up to 4-16");
        assert_eq!(infos(&[None]), "");
    }

    #[test]
    fn a_model_that_is_not_loaded_yet_shows_no_empty_figures() {
        let engine = EngineInfo { on_demand: true, ..EngineInfo::default() };
        let waiting = ModelInfo { engine: Some(Box::new(engine)), ..model("add", ModelState::Ready) };
        let text = details(&models_of(&Roster::new(rows::list(vec![rows::row("press", vec![waiting])]))));
        assert!(
            text.contains("on demand: ") && !text.contains("runs:") && !text.contains("files:"),
            "{text}"
        );
    }

    #[test]
    fn details_show_the_inputs_and_each_nodes_engine() {
        let list = rows::list(vec![rows::row("press", vec![run(Some(16))])]);
        let text = details(&models_of(&Roster::new(list)));
        for line in [
            "add version 1: READY",
            "  takes: a:FP32[-1,2] b:FP32[-1,2]",
            "  node: press: READY",
            "    runs: on cpu (fp32), 2 at once, with one thread each",
            "    batching: up to 16 rows",
            "    finding: 16 rows run 5.9 times as fast",
            "    memory: 3.0 MiB",
            "    files: 2.0 KiB, sha256 ab",
            "    warning: model_warmup is not ?read",
        ] {
            assert!(text.lines().any(|printed| printed == line), "{line}: {text}");
        }
        assert!(!text.contains("sequences") && !text.contains("cache"), "{text}");
    }
}
