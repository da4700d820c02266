//! Shortens model lists to fit in a document.
//!
//! An oversized list must never break a stream. The fields that balancers need (name, version, state, slots) are kept
//! longest. Inputs, outputs and engines are dropped first, and can be fetched from the node with `models.get`.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use serde::Serialize;

use crate::{EngineInfo, MemberState, MembersResult, ModelInfo, SharedModels, TaskInfo};

/// The maximum size of a model list in a request, such as a greeting. A request's document is limited to 64 KiB.
pub const REQUEST_LIST_BYTES_MAX: usize = 48 << 10;

/// The maximum size of a model list in a response, whose document is limited to 2 MiB.
pub const ANSWER_LIST_BYTES_MAX: usize = 1536 << 10;

/// In a shortened list, a model's `reason` is truncated to this many characters.
const REASON_CHARS_MAX: usize = 160;

/// Shortens a model list to `bytes_max`, by dropping details of the last models, and then the last models themselves.
/// Returns whether the list is unchanged.
pub fn shorten_models(models: &mut Vec<ModelInfo>, bytes_max: usize) -> bool {
    let mut sizes: Vec<usize> = models.iter().map(document_bytes).collect();
    if sizes.iter().sum::<usize>() <= bytes_max {
        return true;
    }
    // Task settings are only for display, and make up most of a model's size. Drop them first, from the end.
    let mut excess = sizes.iter().sum::<usize>() - bytes_max;
    for (model, size) in models.iter_mut().zip(&mut sizes).rev() {
        drop_task_settings(model);
        let before = std::mem::replace(size, document_bytes(model));
        excess = excess.saturating_sub(before - *size);
        if excess == 0 {
            return false;
        }
    }
    let heads: Vec<ModelInfo> = models.iter().map(head).collect();
    let head_sizes: Vec<usize> = heads.iter().map(document_bytes).collect();
    let mut left = bytes_max.saturating_sub(head_sizes.iter().sum());
    for ((model, head), (size, head_size)) in models.iter_mut().zip(heads).zip(sizes.iter().zip(&head_sizes))
    {
        match left.checked_sub(size.saturating_sub(*head_size)) {
            Some(rest) => left = rest,
            None => *model = head,
        }
    }
    let mut used = 0;
    let fitting = head_sizes.iter().take_while(|size| {
        used += **size;
        used <= bytes_max
    });
    models.truncate(fitting.count());
    false
}

/// Shortens a member list to `bytes_max`. If several nodes describe the same model, the first keeps the details.
pub fn shorten_members(list: &mut MembersResult, bytes_max: usize) {
    if document_bytes(list) <= bytes_max {
        return;
    }
    // Routing does not need the shared models.
    let members = list.members.iter_mut().filter_map(|row| row.member.as_mut());
    for shared in members.filter_map(|member| member.shared.as_mut()) {
        // Stays `Some`, because a client that pushes a model looks for a member that shares.
        **shared = SharedModels::default();
    }
    if document_bytes(list) <= bytes_max {
        return;
    }
    let mut described = BTreeSet::new();
    for model in
        list.members.iter_mut().filter_map(|row| row.member.as_mut()).flat_map(|member| &mut member.models)
    {
        let has_details = !model.inputs.is_empty() || !model.outputs.is_empty();
        if !has_details || !described.insert((model.name.clone(), model.version)) {
            *model = head(model);
        }
    }
    if document_bytes(list) <= bytes_max {
        return;
    }
    for member in list.members.iter_mut().filter_map(|row| row.member.as_mut()) {
        member.models.iter_mut().for_each(drop_task_settings);
    }
    if document_bytes(list) <= bytes_max {
        return;
    }
    for member in list.members.iter_mut().filter_map(|row| row.member.as_mut()) {
        member.models.iter_mut().for_each(|model| *model = head(model));
    }
    let all = document_bytes(list);
    if all <= bytes_max {
        return;
    }
    // Callers need every member in order to connect, so each member gets an equal share of the space for its models.
    let models_bytes = |member: &MemberState| member.models.iter().map(document_bytes).sum::<usize>();
    let members = || list.members.iter().filter_map(|row| row.member.as_ref());
    let rest = all.saturating_sub(members().map(models_bytes).sum());
    let share = bytes_max.saturating_sub(rest) / members().count().max(1);
    for member in list.members.iter_mut().filter_map(|row| row.member.as_mut()) {
        shorten_models(&mut member.models, share);
    }
}

fn drop_task_settings(model: &mut ModelInfo) {
    for task in model.engine.iter_mut().flat_map(|engine| &mut engine.tasks) {
        (task.settings, task.teaching_report) = Default::default();
    }
}

/// Whether gateways or stations act on the task's output.
fn is_output_needed(task: &TaskInfo) -> bool {
    task.output.as_ref().is_some_and(|output| {
        output.image_check.is_some() || output.missed_defects_unknown || output.framing.is_some()
    })
}

/// Reduces a model's description to the fields that callers route by.
fn head(model: &ModelInfo) -> ModelInfo {
    let engine = model.engine.as_ref().filter(|engine| {
        let EngineInfo { on_demand, stateful, isolation, text, rollout, tasks, .. } = engine.as_ref();
        // These two follow from the model's tasks on the wire.
        let is_shared =
            |task: &TaskInfo| ![TaskInfo::PREDICT, TaskInfo::EMBED].contains(&task.section.as_str());
        tasks.iter().any(|task| is_shared(task) || is_output_needed(task))
            || *on_demand
            || *stateful
            || isolation.is_some()
            || text.is_some()
            || rollout.is_some()
    });
    let engine = engine.map(|engine| {
        let EngineInfo { on_demand, stateful, isolation, sha256, text, rollout, tasks, .. } =
            engine.as_ref().clone();
        // Other nodes isolate the same files.
        let sha256 = if isolation.is_some() { sha256 } else { String::new() };
        Box::new(EngineInfo {
            on_demand,
            stateful,
            isolation,
            sha256,
            text,
            rollout,
            // Gateways route by the section, and check images for a route's targets.
            tasks: tasks
                .into_iter()
                .map(|task| {
                    let output = is_output_needed(&task).then_some(task.output).flatten();
                    TaskInfo { section: task.section, output, ..TaskInfo::default() }
                })
                .collect(),
            ..EngineInfo::default()
        })
    });
    ModelInfo {
        name: model.name.clone(),
        version: model.version,
        state: model.state,
        reason: model.reason.as_ref().map(|reason| reason.chars().take(REASON_CHARS_MAX).collect()),
        inputs: Vec::new(),
        outputs: Vec::new(),
        slots: model.slots,
        tasks: model.tasks.clone(),
        engine,
    }
}

/// Returns the encoded size of `value`, in bytes.
fn document_bytes<T: Serialize>(value: &T) -> usize {
    let mut count = Count(0);
    let mut serializer = rmp_serde::Serializer::new(&mut count).with_struct_map();
    value.serialize(&mut serializer).expect("our own types are serializable");
    count.0
}

/// A writer that counts bytes and discards them.
struct Count(usize);

impl Write for Count {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClusterId, Datatype, EncodedFrame, Limits, MemberRow, ModelState, ModelsResult, NodeId,
        PayloadBuilder, RequestId, Standing, TensorSpec, testing,
    };

    fn model(number: usize) -> ModelInfo {
        let spec = TensorSpec { name: "x".repeat(60), datatype: Datatype::Fp32, shape: vec![-1; 8] };
        ModelInfo {
            inputs: vec![spec; 4],
            outputs: Vec::new(),
            slots: 1,
            engine: Some(Box::new(EngineInfo { sha256: "ab".repeat(32), ..EngineInfo::default() })),
            ..testing::model(&format!("weld-{number}"), ModelState::Ready)
        }
    }

    #[test]
    fn a_list_that_fits_is_left_as_it_is() {
        let mut models: Vec<_> = (0..9).map(model).collect();
        let before = models.clone();
        assert!(shorten_models(&mut models, REQUEST_LIST_BYTES_MAX));
        assert_eq!(models, before);
    }

    #[test]
    fn details_go_before_models_and_the_first_keep_theirs() {
        let mut models: Vec<_> = (0..300).map(model).collect();
        assert!(!shorten_models(&mut models, REQUEST_LIST_BYTES_MAX));
        assert_eq!(models.len(), 300);
        assert!(models[0].engine.is_some() && models[299].engine.is_none() && models[299].slots == 1);
        let mut models: Vec<_> = (0..5000).map(model).collect();
        assert!(!shorten_models(&mut models, REQUEST_LIST_BYTES_MAX));
        assert!((400..5000).contains(&models.len()), "{}", models.len());
        let result = ModelsResult { models };
        let frame = EncodedFrame::response(RequestId(1), &result, None, PayloadBuilder::new());
        assert!(frame.len() < 50 << 10, "{}", frame.len());
    }

    #[test]
    fn settings_of_tasks_go_first_and_their_sections_stay() {
        let setting = crate::EffectiveSetting { value: "x".repeat(100), ..Default::default() };
        let task = TaskInfo {
            section: TaskInfo::TABLE.to_owned(),
            kind: "x".repeat(20),
            settings: vec![setting; 30],
            ..TaskInfo::default()
        };
        let engine = Some(Box::new(EngineInfo { tasks: vec![task], ..EngineInfo::default() }));
        let all: Vec<_> =
            (0..1024).map(|number| ModelInfo { engine: engine.clone(), ..model(number) }).collect();
        let task = |model: &ModelInfo| model.engine.as_ref().unwrap().tasks[0].clone();

        let mut models = all.clone();
        assert!(!shorten_models(&mut models, ANSWER_LIST_BYTES_MAX));
        assert!(document_bytes(&models) <= ANSWER_LIST_BYTES_MAX + 3 && models.len() == 1024);
        assert!(models[..150] == all[..150] && task(&models[1023]).settings.is_empty());
        assert!(models.iter().all(|model| !model.inputs.is_empty()));

        shorten_models(&mut models, REQUEST_LIST_BYTES_MAX);
        assert!(document_bytes(&models) <= REQUEST_LIST_BYTES_MAX + 3 && models.len() > 100);
        assert!(models.iter().all(|model| task(model).section == TaskInfo::TABLE));
    }

    /// Builds a list of 256 members with `models` models each, whose names are padded by `name_length`.
    fn members(models: usize, name_length: usize) -> MembersResult {
        let named = |of: usize, number: usize| ModelInfo {
            name: format!("{of}-{number}-{}", "x".repeat(name_length)).parse().unwrap(),
            ..model(number)
        };
        let row = |of: usize| {
            let state =
                testing::member(&format!("machine-{of}"), (0..models).map(|n| named(of, n)).collect());
            MemberRow {
                member: Some(state),
                ..MemberRow::new(
                    NodeId::from_bytes([of as u8; 16]),
                    ([10, 0, 0, 1], 7443).into(),
                    Standing::Alive,
                )
            }
        };
        let own = NodeId::from_bytes([0; 16]);
        MembersResult {
            cluster: ClusterId::from_bytes([9; 16]),
            answered_by: own,
            members: (0..256).map(row).collect(),
        }
    }

    #[test]
    fn a_list_of_256_members_fits_an_answer_whatever_they_serve() {
        for (models, name_length) in [(64, 8), (64, 50), (200, 50)] {
            let mut list = members(models, name_length);
            shorten_members(&mut list, ANSWER_LIST_BYTES_MAX);
            let frame = EncodedFrame::response(RequestId(1), &list, None, PayloadBuilder::new());
            let limit = Limits::default().answer_bytes_max as usize;
            assert!(frame.len() <= limit, "{models} models: {} bytes", frame.len());
            let served = list.members.iter().map(|row| row.member.as_ref().unwrap().models.len());
            assert_eq!(list.members.len(), 256);
            assert!(served.clone().all(|count| 20 <= count), "{models}: {:?}", served.min());
            assert!((models, name_length) != (64, 8) || served.clone().all(|count| count == 64));
        }
    }

    #[test]
    fn what_a_call_makes_ready_stays_known_as_that() {
        let on_demand = EngineInfo { on_demand: true, finding: "x".repeat(900), ..EngineInfo::default() };
        let one = ModelInfo { engine: Some(Box::new(on_demand)), ..model(0) };
        let mut models = vec![one; 100];
        shorten_models(&mut models, REQUEST_LIST_BYTES_MAX);
        let last = models[99].engine.as_ref().unwrap();
        assert!(last.on_demand && last.finding.is_empty());
    }
}
