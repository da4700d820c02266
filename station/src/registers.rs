//! The register map, and the order in which it is written. Pure. `docs/reference/stations.md` has it as a table.

use std::ops::Range;

use crate::{
    config::{ByteOrder, PartIdConfig},
    machine::{ErrorCode, Outcome, PART_ID_CHARS_MAX, Part, PlcSignals, StationSignals},
};

/// Offsets. The PLC has the first five and the identifier, the station those from the offer on.
pub(crate) const RECIPE: u16 = 3;
const SELECTED: u16 = 4;
pub(crate) const OFFER: u16 = 5;
pub(crate) const HASH: u16 = 6;
const RESULT_RECIPE: u16 = 9;
pub(crate) const READY: u16 = 10;
pub(crate) const RESULT: u16 = 12;
const PART_ID: u16 = 22;

/// The length of the longest map.
pub(crate) const REGISTERS_MAX: usize = PART_ID as usize + PART_ID_CHARS_MAX / 2;

/// The registers that every station writes, from [`READY`] on.
pub(crate) type StationWords = [u16; (PART_ID - READY) as usize];

/// The heartbeat's index in them.
pub(crate) const HEARTBEAT_WORD: usize = 6;

/// The registers that a station uses. It neither reads nor writes those of a feature that is off: they are the PLC's.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RegisterMap {
    pub(crate) has_recipes: bool,
    pub(crate) part_id: Option<PartIdConfig>,
    /// Whether the PLC chooses between this block and another member's.
    pub(crate) has_standby: bool,
}

/// One request of a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) offset: u16,
    pub(crate) values: Vec<u16>,
}

impl RegisterMap {
    /// The length of the whole map.
    pub(crate) fn length(self) -> u16 {
        PART_ID + self.part_id.map_or(0, |id| u16::from(id.length).div_ceil(2))
    }

    /// The registers that the PLC writes.
    pub(crate) fn plc_ranges(self) -> [Range<u16>; 2] {
        let end = if self.has_standby { SELECTED + 1 } else { RECIPE + u16::from(self.has_recipes) };
        [0..end, PART_ID..self.length()]
    }

    /// The length of the map up to the PLC's last register.
    pub(crate) fn plc_length(self) -> u16 {
        let [signals, id] = self.plc_ranges();
        if id.is_empty() { signals.end } else { id.end }
    }

    /// Reads the first [`Self::plc_length`] registers.
    pub(crate) fn decode(self, registers: &[u16]) -> PlcSignals {
        let recipe = if self.has_recipes { registers[usize::from(RECIPE)] } else { 0 };
        let mut part = Part { number: registers[2], recipe, ..Part::default() };
        if let Some(PartIdConfig { length, byte_order }) = self.part_id {
            let bytes = registers[PART_ID.into()..].iter().flat_map(|word| match byte_order {
                ByteOrder::BigEndian => word.to_be_bytes(),
                ByteOrder::LittleEndian => word.to_le_bytes(),
            });
            part.id.iter_mut().zip(bytes).take(length.into()).for_each(|(to, byte)| *to = byte);
        }
        let selected = self.has_standby.then(|| registers[usize::from(SELECTED)] == 1);
        PlcSignals { trigger: Some(registers[0] != 0), acknowledge: registers[1] != 0, part, selected }
    }

    /// All the station's registers.
    pub(crate) fn encode(self, signals: &StationSignals) -> Write {
        let counts = signals.counts;
        let values = [
            signals.offer as u16,
            (signals.hash >> 16) as u16,
            signals.hash as u16,
            // Always in one request with the part number. The result's own request may arrive late, beside another's.
            result(signals),
            signals.recipe,
            signals.ready.into(),
            signals.busy.into(),
            result(signals),
            signals.part,
            signals.result.and_then(Outcome::error).map_or(0, ErrorCode::number),
            score(signals),
            signals.heartbeat,
            // Counters wrap.
            counts.triggers as u16,
            counts.ok as u16,
            counts.nok as u16,
            counts.errors as u16,
            counts.missed as u16,
        ];
        let offset = match self {
            Self { has_standby: true, .. } => OFFER,
            Self { has_recipes: true, .. } => RESULT_RECIPE,
            _ => READY,
        };
        Write { offset, values: values[usize::from(offset - OFFER)..].to_vec() }
    }

    /// The requests that change the PLC's registers from `before`, if that is known, to `after`.
    ///
    /// Where a request `is_atomic`, one does. Elsewhere the PLC may see any mix of a request's old and new words, so the
    /// result is 0 while the words that belong to it change.
    pub(crate) fn writes(
        self,
        before: Option<&StationSignals>,
        after: &StationSignals,
        is_atomic: bool,
    ) -> Vec<Write> {
        if before == Some(after) {
            return Vec::new();
        }
        // A station that has just lost its recipes must not leave a number there.
        let has_recipes = self.has_recipes || before.is_some_and(|before| before.recipe != 0);
        let mut all = Self { has_recipes, ..self }.encode(after);
        let identity = |signals: &StationSignals| (signals.result, signals.deadline);
        if is_atomic || before.map(identity) == Some(identity(after)) {
            return vec![all];
        }
        let only_result = |value| Write { offset: RESULT, values: vec![value] };
        let clear = before.is_none_or(|before| before.result.is_some()).then(|| only_result(0));
        all.values[usize::from(RESULT - all.offset)] = 0;
        let set = after.result.map(|_| only_result(result(after)));
        clear.into_iter().chain([all]).chain(set).collect()
    }
}

pub(crate) fn station_words(signals: &StationSignals) -> StationWords {
    let values = RegisterMap::default().encode(signals).values;
    std::array::from_fn(|at| values[at])
}

/// Whether a station of any release can have left these words, also if a write was torn or the PLC has changed a part.
///
/// Zeros fit every word, so each word that is not 0 needs others that explain it.
pub(crate) fn is_plausible(words: &StationWords) -> bool {
    let [ready, busy, result, part, error, score, heartbeat, triggers, ok, nok, errors, missed] = *words;
    // A program that has lost the heartbeat may set an error of its own.
    let is_in_range =
        ready <= 1 && busy <= 1 && result <= 3 && (error <= 255 || result == 3) && score <= i16::MAX as u16;
    let is_explained = if [triggers, ok, nok, errors] != [0; 4] {
        let unfinished = triggers.wrapping_sub(ok).wrapping_sub(nok).wrapping_sub(errors);
        // A power cut may have torn a write, between the counts of two parts.
        unfinished == busy || heartbeat != 0 && matches!(unfinished, 0..=2 | u16::MAX)
    } else if heartbeat == 0 {
        // A station's first write.
        words[1..] == [0; 11]
    } else {
        // It has had no part, or the counters have wrapped or were cleared.
        missed == 0
            && matches!((result, part, error, score), (0, 0, 0, 0) | (1 | 2, _, 0, _) | (3, _, 1.., 0))
    };
    is_in_range && is_explained
}

/// Whether a member can have left these words, which are those from [`OFFER`] on.
pub(crate) fn is_plausible_offer(words: &[u16]) -> bool {
    matches!(words, [0..=3, _, _, 0..=3])
}

fn result(signals: &StationSignals) -> u16 {
    signals.result.map_or(0, Outcome::number)
}

pub(crate) fn score(signals: &StationSignals) -> u16 {
    // The cast saturates. The limit keeps the score positive in a PLC's signed INT.
    signals.score.map_or(0, |score| ((score * 1000.0).round() as u16).min(i16::MAX as u16))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::{collection::vec, prelude::*};

    use crate::machine::Counts;

    use super::*;

    const RECIPES: RegisterMap = RegisterMap { has_recipes: true, part_id: None, has_standby: false };

    #[test]
    fn registers_follow_the_reference() {
        let signals = StationSignals {
            busy: true,
            result: Some(Outcome::Error(ErrorCode::Truncated)),
            part: 4711,
            recipe: 6,
            score: Some(0.9876),
            heartbeat: 77,
            counts: Counts { triggers: 65_536 + 9, ok: 2, nok: 3, errors: 4, missed: 5 },
            ..StationSignals::default()
        };
        let values = [6, 0, 1, 3, 4711, 10, 988, 77, 9, 2, 3, 4, 5];
        assert_eq!(RECIPES.encode(&signals), Write { offset: 9, values: values.to_vec() });
        assert_eq!(
            RegisterMap::default().encode(&signals),
            Write { offset: 10, values: values[1..].to_vec() }
        );
    }

    #[test]
    fn standby_words_follow_the_reference() {
        let map = RegisterMap { has_standby: true, ..RegisterMap::default() };
        let (offer, result) = (crate::machine::Offer::HandOver, Some(Outcome::Nok));
        let signals = StationSignals { offer, hash: 0x1234_5678, result, part: 7, ..Default::default() };
        let Write { offset, values } = map.encode(&signals);
        assert_eq!((offset, &values[..9]), (5, &[2, 0x1234, 0x5678, 2, 0, 0, 0, 2, 7][..]));
        assert!(is_plausible_offer(&values[..4]) && !is_plausible_offer(&[1500, 0, 0, 0]));
        assert_eq!((map.plc_length(), map.decode(&[0, 0, 0, 0, 1]).selected), (5, Some(true)));
        assert_eq!(RECIPES.decode(&[0, 0, 0, 0, 1]).selected, None);
    }

    #[test]
    fn station_that_has_lost_its_recipes_clears_their_register_once() {
        let idle = StationSignals::default();
        let (held, busy) = (StationSignals { recipe: 2, ..idle }, StationSignals { busy: true, ..idle });
        let offset = |before| RegisterMap::default().writes(Some(before), &idle, true)[0].offset;
        assert_eq!([offset(&held), offset(&busy)], [RESULT_RECIPE, READY]);
    }

    #[test]
    fn score_saturates() {
        let register = |value| score(&StationSignals { score: Some(value), ..Default::default() });
        assert_eq!(
            [register(-3.0), register(f64::NAN), register(40.0), register(1e9)],
            [0, 0, 32_767, 32_767]
        );
    }

    #[test]
    fn what_a_station_leaves_is_plausible() {
        for (cause, words) in [
            ("killed in its first beat", [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            ("stopped without a part", [0, 0, 0, 0, 0, 0, 900, 0, 0, 0, 0, 0]),
            ("killed in its first inspection", [0, 1, 0, 0, 0, 0, 900, 1, 0, 0, 0, 0]),
            ("stopped in an inspection", [0, 0, 3, 77, 14, 0, 900, 500, 490, 9, 1, 3]),
            ("killed before the result's request", [0, 0, 0, 77, 8, 0, 900, 500, 490, 9, 1, 0]),
            ("triggered by its camera", [1, 0, 1, 77, 0, 998, 900, 500, 490, 9, 1, 0]),
            ("heartbeat wrapped or cleared", [0, 0, 2, 77, 0, 998, 0, 500, 490, 9, 1, 0]),
            ("triggers wrapped", [1, 0, 0, 0, 0, 0, 900, 4, 65_000, 539, 1, 0]),
            ("triggers wrapped in an inspection", [0, 1, 0, 0, 0, 0, 900, 0, 65_535, 0, 0, 0]),
            ("counters wrapped or cleared", [0, 0, 1, 77, 0, 998, 900, 0, 0, 0, 0, 0]),
            ("torn in the flags", [1, 1, 0, 0, 0, 0, 900, 500, 490, 9, 1, 0]),
            ("torn in the counters", [0, 0, 1, 77, 0, 998, 900, 500, 491, 9, 1, 0]),
            ("result cleared by the PLC", [0, 0, 0, 77, 0, 998, 900, 500, 490, 9, 1, 0]),
            ("NOK set by the PLC", [0, 0, 2, 77, 14, 0, 900, 500, 490, 9, 1, 0]),
            ("error set by the PLC", [0, 0, 3, 0, 9999, 0, 900, 500, 490, 9, 1, 0]),
        ] {
            assert!(is_plausible(&words), "{cause}");
        }
    }

    #[test]
    fn set_points_are_not_plausible() {
        for words in
            [[1; 12], [2; 12], [1, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1], [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11]]
        {
            assert!(!is_plausible(&words), "{words:?}");
        }
        // One INT, or a REAL in either order of its words: 100.0 and 12.3.
        let values: [&[u16]; 7] =
            [&[1], &[3], &[80], &[1500], &[0x42c8, 0], &[0x4144, 0xcccd], &[0xcccd, 0x4144]];
        for value in values {
            for at in (0..12).step_by(value.len()) {
                let mut words = StationWords::default();
                words[at..at + value.len()].copy_from_slice(value);
                // These two are also what a station without a part leaves.
                let is_ambiguous = at == 0 && value == [1] || at == HEARTBEAT_WORD && words[at + 1] == 0;
                assert_eq!(is_plausible(&words), is_ambiguous, "{words:?}");
            }
        }
    }

    #[test]
    fn recipe_and_identifier_are_read_only_where_they_are_set() {
        let mut registers = [0x4142; REGISTERS_MAX];
        registers[..4].copy_from_slice(&[1, 0, 7, 2]);
        let read = |map: RegisterMap| {
            let part = map.decode(&registers[..map.plc_length().into()]).part;
            (map.plc_length(), part.recipe, part.name())
        };
        let with_id = |length, byte_order| RegisterMap {
            part_id: Some(PartIdConfig { length, byte_order }),
            ..RECIPES
        };
        assert_eq!(read(RegisterMap::default()), (3, 0, "7".to_owned()));
        assert_eq!(read(RECIPES), (4, 2, "7".to_owned()));
        assert_eq!(read(with_id(3, ByteOrder::BigEndian)), (24, 2, "ABA".to_owned()));
        assert_eq!(read(with_id(32, ByteOrder::LittleEndian)), (38, 2, "BA".repeat(16)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        /// The PLC looks after each single word, which a request changes from either end.
        #[test]
        fn torn_write_never_shows_a_result_with_another_parts_words(steps in vec((0_usize..4, any::<[bool; 3]>()), 1..12)) {
            let start = tokio::time::Instant::now().into_std();
            // From an earlier connection.
            let (mut memory, mut before, mut part) = ([1; 22], None, 1);
            let mut whole = vec![[1; 5]];
            let shown = |memory: &[u16; 22]| [9, 12, 13, 14, 15].map(|at| memory[at]);
            for (kind, [is_next_part, is_backwards, is_reconnected]) in steps {
                part += u16::from(is_next_part);
                let result = [None, Some(Outcome::Ok), Some(Outcome::Nok), Some(Outcome::Error(ErrorCode::Deadline))][kind];
                let (deadline, score) = (start + Duration::from_secs(part.into()), Some(f64::from(part) / 1000.0));
                let idle = StationSignals { counts: Counts { triggers: 1, ok: 1, ..Counts::default() }, ..Default::default() };
                let after = result.map_or(idle, |_| {
                    StationSignals { result, part, recipe: part, score, deadline: Some(deadline), ..idle }
                });
                let expected = RECIPES.encode(&after).values;
                whole.push([0, 3, 4, 5, 6].map(|at| expected[at]));
                for Write { offset, values } in RECIPES.writes(before.as_ref().filter(|_| !is_reconnected), &after, false) {
                    let mut words: Vec<_> = (usize::from(offset)..).zip(values).collect();
                    if is_backwards {
                        words.reverse();
                    }
                    for (at, value) in words {
                        memory[at] = value;
                        prop_assert!(memory[12] == 0 || whole[whole.len() - 2..].contains(&shown(&memory)));
                    }
                    prop_assert!(before.is_none() || is_plausible(memory.last_chunk().unwrap()));
                }
                prop_assert_eq!((&memory[..9], &memory[9..]), (&[1; 9][..], &expected[..]));
                before = Some(after);
            }
        }
    }
}
