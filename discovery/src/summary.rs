//! Summaries: the small, frequent reports that each member gossips about itself.
//!
//! Larger data, such as models and certificate details, is fetched when [`MemberSummary::digest`] changes.
//!
//! Peers relay summaries. One received directly from its owner overrides any relayed one, and an owner skips past a
//! higher sequence number that is attributed to it. A forged summary therefore lasts only until the owner's next one.

use std::{cell::RefCell, collections::BTreeMap, hash::Hasher as _, rc::Rc};

use bytes::{Buf, BufMut};
use fnv::FnvHasher;
use lineside_wire::{EngineInfo, LoadReport, MemberState, ModelInfo, NodeId, TrustStamp};

use crate::{MEMBERS_MAX, identity::Identity};

/// The first byte of a summary. Broadcasts of unknown kinds are ignored.
const SUMMARY_KIND: u8 = 1;

/// Size of the kind, node, epoch, sequence, revision, flags, load, digest and trust stamp.
const SUMMARY_BYTES: usize = 1 + 16 + 8 + 8 + 8 + 1 + 20 + 8 + 16;

/// Size including the digests of shared models and extensions, which are omitted while they are 0.
const LONG_SUMMARY_BYTES: usize = SUMMARY_BYTES + 8 + 8;

/// Maximum size of a summary that is accepted and relayed. Later releases can append fields, but several summaries must
/// still fit one packet.
const SUMMARY_BYTES_MAX: usize = 160;

/// Largest broadcast of any kind: several must fit one packet.
pub(crate) const BROADCAST_BYTES_MAX: usize = 512;

/// Maximum advance of the sequence number in a relayed summary. A member uses about five numbers a second, and one
/// forged summary must not exhaust them.
pub(crate) const SEQUENCE_JUMP_MAX: u64 = 1 << 32;

const FLAG_DRAINING: u8 = 1;
const FLAG_LEAVING: u8 = 2;
const FLAG_GATEWAY: u8 = 4;
const FLAG_CORDONED: u8 = 8;

/// A member's report about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberSummary {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
    /// Orders the summaries of one epoch. Higher is newer.
    pub(crate) sequence: u64,
    /// The revision of the member's state that this summarises.
    pub(crate) revision: u64,
    pub(crate) draining: bool,
    pub(crate) cordoned: bool,
    /// The leave notice: a member that goes down after setting this has left, not failed.
    pub(crate) leaving: bool,
    pub(crate) gateway: bool,
    pub(crate) load: LoadReport,
    /// The [`state_digest`].
    pub(crate) digest: u64,
    /// The member's latest trust list. Peers with an older one fetch it.
    pub(crate) trust: TrustStamp,
    /// The [`shared_digest`]; 0 if the member shares no models.
    pub(crate) shared: u64,
    /// Digest of [`MemberState::extensions`] and of the models' tasks; 0 where there are none.
    pub(crate) extensions: u64,
}

/// Why a summary cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidSummary {
    #[error("a broadcast has {0} bytes; at most {BROADCAST_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("a summary has {0} bytes; {SUMMARY_BYTES} to {SUMMARY_BYTES_MAX} are allowed")]
    Length(usize),
}

impl MemberSummary {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LONG_SUMMARY_BYTES);
        bytes.put_u8(SUMMARY_KIND);
        bytes.put_slice(self.node.as_bytes());
        bytes.put_u64(self.epoch);
        bytes.put_u64(self.sequence);
        bytes.put_u64(self.revision);
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        bytes.put_u8(
            flag(self.draining, FLAG_DRAINING)
                | flag(self.leaving, FLAG_LEAVING)
                | flag(self.gateway, FLAG_GATEWAY)
                | flag(self.cordoned, FLAG_CORDONED),
        );
        bytes.put_u32(self.load.running);
        bytes.put_u32(self.load.queued);
        bytes.put_u32(self.load.slots);
        bytes.put_u32(self.load.limit);
        bytes.put_u32(self.load.call_us);
        bytes.put_u64(self.digest);
        bytes.put_u64(self.trust.number);
        bytes.put_u64(self.trust.hash);
        if self.shared != 0 || self.extensions != 0 {
            bytes.put_u64(self.shared);
        }
        if self.extensions != 0 {
            bytes.put_u64(self.extensions);
        }
        bytes
    }

    /// Decodes a summary. Returns `Ok(None)` for an unknown kind of broadcast.
    ///
    /// Unknown flags and trailing bytes are ignored. Later releases may use them, and an error would discard the rest
    /// of the packet.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Option<Self>, InvalidSummary> {
        if bytes.len() > BROADCAST_BYTES_MAX {
            return Err(InvalidSummary::TooLong(bytes.len()));
        }
        match bytes.first() {
            Some(&SUMMARY_KIND) if (SUMMARY_BYTES..=SUMMARY_BYTES_MAX).contains(&bytes.len()) => {
                bytes.advance(1);
            }
            Some(&SUMMARY_KIND) | None => return Err(InvalidSummary::Length(bytes.len())),
            Some(_) => return Ok(None),
        }
        let mut node = [0; 16];
        bytes.copy_to_slice(&mut node);
        let epoch = bytes.get_u64();
        let sequence = bytes.get_u64();
        let revision = bytes.get_u64();
        let flags = bytes.get_u8();
        let load = LoadReport {
            running: bytes.get_u32(),
            queued: bytes.get_u32(),
            slots: bytes.get_u32(),
            limit: bytes.get_u32(),
            call_us: bytes.get_u32(),
        };
        Ok(Some(Self {
            node: NodeId::from_bytes(node),
            epoch,
            sequence,
            revision,
            draining: flags & FLAG_DRAINING != 0,
            cordoned: flags & FLAG_CORDONED != 0,
            leaving: flags & FLAG_LEAVING != 0,
            gateway: flags & FLAG_GATEWAY != 0,
            load,
            digest: bytes.get_u64(),
            trust: TrustStamp { number: bytes.get_u64(), hash: bytes.get_u64() },
            shared: bytes.try_get_u64().unwrap_or_default(),
            extensions: bytes.try_get_u64().unwrap_or_default(),
        }))
    }
}

/// The newest summary of every member.
#[derive(Debug)]
pub(crate) struct Summaries {
    own: NodeId,
    newest: BTreeMap<NodeId, MemberSummary>,
    /// The highest `(epoch, sequence)` received in a summary with our own id.
    own_relayed: (u64, u64),
}

impl Summaries {
    pub(crate) fn new(own: NodeId) -> Self {
        Self { own, newest: BTreeMap::new(), own_relayed: (0, 0) }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&MemberSummary> {
        self.newest.get(&node)
    }

    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    /// Returns the highest sequence number that peers attribute to us in `epoch`. Our next summary must exceed it.
    pub(crate) fn own_relayed(&self, epoch: u64) -> u64 {
        if self.own_relayed.0 == epoch { self.own_relayed.1 } else { 0 }
    }

    /// Removes the members that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.newest.retain(|node, _| keep(*node));
    }

    /// Stores a summary if it supersedes the known one, and returns whether it did.
    fn accept(&mut self, summary: MemberSummary, from_owner: bool) -> bool {
        if summary.node == self.own {
            self.own_relayed = self.own_relayed.max((summary.epoch, summary.sequence));
            return false;
        }
        let version = |s: &MemberSummary| (s.epoch, s.sequence);
        match self.newest.get(&summary.node) {
            Some(known) if *known == summary => return false,
            // The owner is authoritative even with a lower number, since the higher one may be forged.
            Some(_) if from_owner => {}
            Some(known) if version(&summary) <= version(known) => return false,
            Some(known)
                if known.epoch == summary.epoch
                    && known.sequence.saturating_add(SEQUENCE_JUMP_MAX) < summary.sequence =>
            {
                return false;
            }
            Some(_) => {}
            // The limit covers down members and their replacements. Any more must be forged.
            None if self.newest.len() >= 2 * MEMBERS_MAX => return false,
            None => {}
        }
        self.newest.insert(summary.node, summary);
        true
    }
}

/// The broadcast key: a member's new summary replaces its previous one in foca's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SummaryKey(NodeId);

impl foca::Invalidates for SummaryKey {
    fn invalidates(&self, other: &Self) -> bool {
        self == other
    }
}

/// Foca's broadcast handler. Foca gives no access to its handler, so the summaries are shared with
/// [`crate::gossip::Gossip`] on the same thread.
#[derive(Debug)]
pub(crate) struct SummaryHandler(pub(crate) Rc<RefCell<Summaries>>);

impl foca::BroadcastHandler<Identity> for SummaryHandler {
    type Key = SummaryKey;
    type Error = InvalidSummary;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&Identity>,
    ) -> Result<Option<SummaryKey>, InvalidSummary> {
        let Some(summary) = MemberSummary::decode(data)? else { return Ok(None) };
        let Some(sender) = sender else {
            return Ok(Some(SummaryKey(summary.node))); // Our own summary is broadcast but not stored.
        };
        let is_new = self.0.borrow_mut().accept(summary, sender.node == summary.node);
        Ok(is_new.then_some(SummaryKey(summary.node)))
    }
}

/// Returns the digests of the state, its shared models and its extensions, in that order.
pub(crate) fn digests(state: &MemberState) -> [u64; 3] {
    // Extensions have a separate digest. A release that cannot decode them would never match a digest that covers them,
    // and would refetch the state endlessly.
    let mut digest = Fnv::default();
    digest.bytes(&state.extensions().unwrap_or_default());
    for model in &state.models {
        digest.tasks(model);
    }
    let extensions = if digest.0.finish() == Fnv::default().0.finish() { 0 } else { digest.0.finish() };
    [state_digest(state), shared_digest(state), extensions]
}

/// Hashes the rarely changing parts of a state that no summary carries: models, certificate and names.
///
/// FNV-1a is stable across machines and builds. It only has to detect changes, not resist attacks, because each member
/// publishes its own digest.
pub(crate) fn state_digest(state: &MemberState) -> u64 {
    let mut digest = Fnv::default();
    digest.models(&state.models);
    digest.text(&state.name);
    digest.text(&state.software);
    digest.text(&state.http.as_ref().map(ToString::to_string).unwrap_or_default());
    digest.bytes(&state.certificate_expires.to_be_bytes());
    digest.bytes(&state.certificate_generation.to_be_bytes());
    digest.bytes(&[u8::from(state.authority)]);
    // Without problems, the digest equals that of releases that lack this field.
    for (about, problem) in &state.problems {
        digest.text(about);
        digest.text(problem);
    }
    digest.0.finish()
}

/// Hashes a member's shared models. All members must compute each digest alike, or they refetch the state endlessly.
fn shared_digest(state: &MemberState) -> u64 {
    let Some(shared) = &state.shared else { return 0 };
    let mut digest = Fnv::default();
    for copy in &shared.copies {
        digest.text(copy.name.as_str());
        digest.bytes(&copy.version.0.to_be_bytes());
        digest.bytes(copy.manifest.as_bytes());
        digest.bytes(&copy.memory_bytes.to_be_bytes());
        digest.bytes(&copy.since_ms.to_be_bytes());
        digest.bytes(&copy.changed_ms.to_be_bytes());
        digest.bytes(&copy.copies.to_be_bytes());
        digest.text(&copy.place);
        digest.bytes(&[u8::from(copy.by_hand), u8::from(copy.partial), u8::from(copy.serves)]);
    }
    for removal in &shared.removals {
        digest.text(removal.name.as_str());
        digest.bytes(&removal.version.0.to_be_bytes());
        digest.bytes(removal.manifest.as_bytes());
        digest.bytes(&removal.at_ms.to_be_bytes());
        digest.bytes(&[u8::from(removal.restored)]);
    }
    for (label, value) in &shared.labels {
        digest.text(label);
        digest.text(value);
    }
    digest.bytes(&shared.memory_bytes.to_be_bytes());
    digest.0.finish()
}

/// A 64-bit FNV-1a hasher.
#[derive(Default)]
struct Fnv(FnvHasher);

impl Fnv {
    fn models(&mut self, models: &[ModelInfo]) {
        for model in models {
            self.text(model.name.as_str());
            self.bytes(&model.version.0.to_be_bytes());
            self.text(model.state.as_str());
            self.text(model.reason.as_deref().unwrap_or(""));
            self.bytes(&model.slots.to_be_bytes());
            for task in &model.tasks {
                self.text(task.as_str());
            }
            if let Some(engine) = &model.engine {
                self.engine(engine);
            }
            for (kind, specs) in [(0, &model.inputs), (1, &model.outputs)] {
                for spec in specs {
                    self.bytes(&[kind]);
                    self.text(&spec.name);
                    self.text(spec.datatype.as_str());
                    spec.shape.iter().for_each(|dimension| self.bytes(&dimension.to_be_bytes()));
                }
            }
        }
    }

    /// Hashes a model's task details. Adds nothing if there are none.
    fn tasks(&mut self, model: &ModelInfo) {
        let engine = model.engine.as_ref();
        let Some(engine) =
            engine.filter(|engine| !engine.tasks.is_empty() || !engine.task_rejection.is_empty())
        else {
            return;
        };
        self.text(model.name.as_str());
        self.text(&engine.task_rejection);
        for task in &engine.tasks {
            let settings =
                task.settings.iter().flat_map(|setting| [&setting.key, &setting.value, &setting.origin]);
            [&task.section, &task.kind].into_iter().chain(settings).for_each(|text| self.text(text));
            // The report includes the graph's hash, so it covers `missed_defects_unknown`.
            if !task.teaching_report.is_empty() {
                self.text(&task.teaching_report);
            }
            // Labels can change while the settings stay equal: in their file, or past the end of a truncated value.
            if let Some(output) = &task.output {
                [&output.labels_hash, &output.scores].into_iter().for_each(|text| self.text(text));
                self.bytes(&output.dimensions.to_be_bytes());
            }
        }
    }

    /// Hashes a model's engine settings.
    ///
    /// Load warnings and isolation are omitted: they change only with other fields or the model's reason, and a release
    /// that lacks a hashed field would refetch the state endlessly.
    fn engine(&mut self, engine: &EngineInfo) {
        for text in [&engine.sha256, &engine.provider, &engine.finding] {
            self.text(text);
        }
        self.bytes(&[u8::from(engine.on_demand), u8::from(engine.stateful)]);
        self.bytes(&[engine.priority_levels, engine.default_priority]);
        self.text(&engine.versions.as_ref().map(ToString::to_string).unwrap_or_default());
        self.bytes(&engine.rows_max.to_be_bytes());
        let batch_size = engine.batching.as_ref().map_or(0, |batching| batching.max_size);
        self.bytes(&engine.threads.to_be_bytes());
        self.bytes(&batch_size.to_be_bytes());
        let EngineInfo { file_bytes, memory_bytes, cache_bytes_max, sequence_idle_us, .. } = engine;
        for bytes in [file_bytes, memory_bytes, cache_bytes_max, sequence_idle_us] {
            self.bytes(&bytes.to_be_bytes());
        }
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    /// Hashes a string with a length prefix, so that the boundary between adjacent strings is unambiguous.
    fn text(&mut self, text: &str) {
        // The prefix has eight bytes on 32-bit targets too.
        self.bytes(&u64::try_from(text.len()).unwrap_or(u64::MAX).to_be_bytes());
        self.bytes(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ModelState, ModelVersion, SharedModels, Task, TaskInfo, VersionPolicy};
    use proptest::prelude::*;

    use super::*;
    use crate::test_support::{model, state_of};

    /// Behind kind, node, epoch, sequence and revision.
    const FLAGS_AT: usize = 1 + 16 + 8 + 8 + 8;

    const PRESS: NodeId = NodeId::from_bytes([1; 16]);
    const WELD: NodeId = NodeId::from_bytes([2; 16]);

    fn summary(node: NodeId, epoch: u64, sequence: u64) -> MemberSummary {
        MemberSummary {
            node,
            epoch,
            sequence,
            revision: 0,
            draining: false,
            cordoned: false,
            leaving: false,
            gateway: false,
            load: LoadReport::default(),
            digest: 0,
            trust: TrustStamp::default(),
            shared: 0,
            extensions: 0,
        }
    }

    fn summaries() -> impl Strategy<Value = MemberSummary> {
        let numbers = any::<(u64, u64, u64, u64, u64, u64)>();
        (any::<[u8; 16]>(), numbers, any::<(bool, bool, bool)>(), any::<(u32, u32, u32)>()).prop_map(
            |(node, numbers, flags, load)| MemberSummary {
                node: NodeId::from_bytes(node),
                epoch: numbers.0,
                sequence: numbers.1,
                revision: numbers.2,
                draining: flags.0,
                cordoned: flags.0,
                leaving: flags.1,
                gateway: flags.2,
                load: LoadReport {
                    running: load.0,
                    queued: load.1,
                    slots: load.2,
                    limit: load.0 ^ load.1,
                    call_us: load.1 ^ load.2,
                },
                digest: numbers.3,
                trust: TrustStamp { number: numbers.4, hash: numbers.5 },
                shared: numbers.3 | 1,
                extensions: numbers.3 | 2,
            },
        )
    }

    #[test]
    fn the_layout_is_the_one_that_is_written_down() {
        // docs/internals/member-protocol.md specifies these bytes.
        let summary = MemberSummary {
            draining: true,
            cordoned: false,
            gateway: true,
            load: LoadReport { running: 1, queued: 2, slots: 3, limit: 4, call_us: 5 },
            digest: 0x0d0d,
            trust: TrustStamp { number: 7, hash: 0x0abc },
            ..summary(WELD, 5, 9)
        };
        let hex: String = summary.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        let node = "02".repeat(16);
        assert_eq!(
            hex,
            format!(
                "01{node}00000000000000050000000000000009000000000000000005\
                 00000001000000020000000300000004000000050000000000000d0d00000000000000070000000000000abc"
            )
        );
    }

    #[test]
    fn one_that_says_more_is_passed_on_to_those_who_understand_it() {
        use foca::BroadcastHandler as _;
        let tag = crate::identity::ClusterTag(7);
        let sender = Identity::new(tag, WELD, "10.0.0.2:7443".parse().unwrap(), 2);
        let heard = Rc::new(RefCell::new(Summaries::new(PRESS)));
        let said = MemberSummary { shared: 7, extensions: 9, ..summary(WELD, 2, 5) };
        let later = [said.encode(), vec![0xa5; 8]].concat();
        // Foca passes on the bytes of whatever was news, as they came.
        let key = SummaryHandler(Rc::clone(&heard)).receive_item(&later, Some(&sender));
        assert_eq!(key, Ok(Some(SummaryKey(WELD))));
        assert_eq!(heard.borrow().get(WELD), Some(&said));
    }

    #[test]
    fn only_newer_hearsay_is_news() {
        let mut summaries = Summaries::new(PRESS);
        assert!(summaries.accept(summary(WELD, 2, 5), false));
        for old in [summary(WELD, 2, 5), summary(WELD, 2, 4), summary(WELD, 1, 9)] {
            assert!(!summaries.accept(old, false), "{old:?} was taken for news");
        }
        assert!(summaries.accept(summary(WELD, 3, 0), false));
    }

    #[test]
    fn the_owner_outranks_a_forged_summary() {
        let mut summaries = Summaries::new(PRESS);
        assert!(summaries.accept(summary(WELD, u64::MAX, u64::MAX), false));
        assert!(summaries.accept(summary(WELD, 2, 5), true));
        assert_eq!(summaries.get(WELD).map(|s| s.sequence), Some(5));
    }

    #[test]
    fn hearsay_of_a_number_far_past_the_owners_is_not_believed() {
        let mut summaries = Summaries::new(PRESS);
        assert!(summaries.accept(summary(WELD, 2, 5), false));
        assert!(!summaries.accept(summary(WELD, 2, u64::MAX), false));
        assert!(!summaries.accept(summary(WELD, 2, 6 + SEQUENCE_JUMP_MAX), false));
        assert!(summaries.accept(summary(WELD, 2, 5 + SEQUENCE_JUMP_MAX), false));
        assert!(summaries.accept(summary(WELD, 2, u64::MAX), true), "what the owner says of itself is true");
    }

    #[test]
    fn nobody_else_can_speak_for_us() {
        let mut summaries = Summaries::new(PRESS);
        assert!(!summaries.accept(summary(PRESS, 2, 70), false));
        assert_eq!(summaries.get(PRESS), None);
        assert_eq!(summaries.own_relayed(2), 70);
        assert_eq!(summaries.own_relayed(3), 0);
    }

    #[test]
    fn invented_members_cannot_fill_the_memory() {
        let mut summaries = Summaries::new(PRESS);
        let invented = |n: u128| summary(NodeId::from_bytes(n.to_be_bytes()), 1, 1);
        assert_eq!((1000..5000).filter(|n| summaries.accept(invented(*n), false)).count(), 2 * MEMBERS_MAX);
    }

    #[test]
    fn shared_models_have_a_digest_of_their_own_which_earlier_releases_do_not_read() {
        let state = state_of(2, 1);
        let shared = SharedModels { memory_bytes: 7, ..SharedModels::default() };
        let sharing = MemberState { shared: Some(Box::new(shared)), ..state.clone() };
        assert_eq!(state_digest(&sharing), state_digest(&state));
        assert_eq!(shared_digest(&state), 0);
        assert_ne!(shared_digest(&sharing), 0);
        assert_eq!(summary(WELD, 1, 1).encode().len(), SUMMARY_BYTES);
    }

    #[test]
    fn tasks_change_only_the_digest_that_released_members_do_not_read() {
        let with = |sections: &[&str]| {
            let task = |section: &&str| TaskInfo { section: (*section).to_owned(), ..TaskInfo::default() };
            let engine = EngineInfo { tasks: sections.iter().map(task).collect(), ..EngineInfo::default() };
            let models = vec![ModelInfo { engine: Some(Box::new(engine)), ..model("weld") }];
            digests(&MemberState { models, ..state_of(2, 1) })
        };
        let [none, table, rerank] = [&[][..], &[TaskInfo::TABLE], &[TaskInfo::RERANK]].map(with);
        assert!(none[..2] == table[..2] && table[..2] == rerank[..2]);
        assert!(none[2] == 0 && table[2] != 0 && table[2] != rerank[2]);
    }

    #[test]
    fn a_digest_tells_every_slow_change_and_no_fast_one() {
        let mut state = state_of(2, 1);
        state.models = vec![model("add")];
        let digest = state_digest(&state);
        let add = &state.models[0];
        let with_engine = |engine| vec![ModelInfo { engine: Some(Box::new(engine)), ..add.clone() }];
        let models = [
            vec![],
            vec![ModelInfo { name: "adds".parse().unwrap(), ..add.clone() }],
            vec![ModelInfo { version: ModelVersion(2), ..add.clone() }],
            vec![ModelInfo { state: ModelState::Unavailable, ..add.clone() }],
            vec![ModelInfo { reason: Some("damaged".into()), ..add.clone() }],
            vec![ModelInfo { slots: 7, ..add.clone() }],
            vec![ModelInfo { tasks: vec![Task::Embed], ..add.clone() }],
            with_engine(EngineInfo::default()),
            with_engine(EngineInfo { on_demand: true, ..EngineInfo::default() }),
            with_engine(EngineInfo { versions: Some(VersionPolicy::All), ..EngineInfo::default() }),
            with_engine(EngineInfo { rows_max: 8, ..EngineInfo::default() }),
            with_engine(EngineInfo { sha256: "00".into(), ..EngineInfo::default() }),
        ];
        let other_models = models.map(|models| MemberState { models, ..state.clone() });
        let others = [
            MemberState { name: "weld".into(), ..state.clone() },
            MemberState { software: "0.2.0".into(), ..state.clone() },
            MemberState { http: Some(state.address), ..state.clone() },
            MemberState { certificate_expires: 7, ..state.clone() },
            MemberState { certificate_generation: 2, ..state.clone() },
            MemberState { problems: [("models".into(), "gone".into())].into(), ..state.clone() },
            MemberState { authority: true, ..state.clone() },
        ];
        for changed in other_models.iter().chain(&others) {
            assert_ne!(state_digest(changed), digest, "{changed:?}");
        }
        let load = LoadReport { running: 9, queued: 9, slots: 9, limit: 0, call_us: 0 };
        let trust = TrustStamp { number: 9, hash: 9 };
        let fast = MemberState { load, trust, draining: true, gateway: true, revision: 9, epoch: 9, ..state };
        assert_eq!(state_digest(&fast), digest);
    }

    #[test]
    fn an_empty_summary_is_refused() {
        assert_eq!(MemberSummary::decode(&[]), Err(InvalidSummary::Length(0)));
    }

    proptest! {
        #[test]
        fn every_summary_comes_back_as_it_was(summary in summaries()) {
            let bytes = summary.encode();
            prop_assert_eq!(bytes.len(), LONG_SUMMARY_BYTES);
            prop_assert_eq!(MemberSummary::decode(&bytes), Ok(Some(summary)));
        }

        #[test]
        fn a_summary_that_is_cut_or_far_too_long_is_refused(summary in summaries(), bytes in 0..SUMMARY_BYTES) {
            let whole = summary.encode();
            // Cut anywhere, also where a summary without a trust list would end.
            prop_assert_eq!(MemberSummary::decode(&whole[..bytes]), Err(InvalidSummary::Length(bytes)));
            let long = [&whole[..], &[0; SUMMARY_BYTES_MAX + 1 - LONG_SUMMARY_BYTES]].concat();
            prop_assert_eq!(MemberSummary::decode(&long), Err(InvalidSummary::Length(SUMMARY_BYTES_MAX + 1)));
            // Another kind is other news, and none of ours.
            let mut other = whole;
            other[0] = SUMMARY_KIND + 1;
            prop_assert_eq!(MemberSummary::decode(&other), Ok(None));
        }

        #[test]
        fn what_a_later_release_says_besides_does_not_keep_this_one_from_reading_the_rest(
            summary in summaries(),
            more in prop::collection::vec(any::<u8>(), 0..=SUMMARY_BYTES_MAX - LONG_SUMMARY_BYTES),
            flags in 0..16_u8,
        ) {
            let mut later = [summary.encode(), more].concat();
            later[FLAGS_AT] |= flags << 4;
            prop_assert_eq!(MemberSummary::decode(&later), Ok(Some(summary)));
        }

        #[test]
        fn no_bytes_can_make_the_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = MemberSummary::decode(&bytes);
        }
    }
}
