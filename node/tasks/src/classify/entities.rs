//! Named entities, as transformers' pipeline finds them with `aggregation_strategy="first"`.
//!
//! A word has the best label of its first token. Neighbouring words of one type form an entity, unless the later one is
//! tagged `B-`. Unlike there, any space or punctuation ends a word, and in scripts without spaces each token is one, as
//! with `"simple"`.

use std::ops::{Not, Range};

use lineside_node_repository::settings::SettingError;
use lineside_wire::{Tensor, score_report::ScoreReport};
use serde::Serialize;

use super::{Classifier, Classify, ClassifyRequest};
use crate::{
    context::TaskContext,
    error::TaskError,
    scores::{Activation, Scoring, best_first, top},
    text::{
        TEXTS_MAX, prepare_each,
        settings::Side,
        tokenizer::{Sequence, Span, TextTokenizer, truncated},
    },
};

/// The label of words outside any entity.
const OUTSIDE: &str = "O";

/// Most windows of a request: it then costs no more than one of the most texts.
const WINDOWS_MAX: usize = TEXTS_MAX;

#[derive(Debug)]
pub(super) struct EntityHead {
    /// Tokens that two windows share. Without it, a long text is truncated.
    stride: Option<usize>,
    threshold: Option<f32>,
    scoring: Scoring,
}

/// What the model reads of a request: a sequence for each window of each text.
#[derive(Default)]
struct Windows {
    sequences: Vec<Sequence>,
    /// For each sequence, the index of its text and the spans of its tokens.
    spans: Vec<(usize, Vec<Span>)>,
    texts: usize,
}

#[derive(Serialize)]
struct Entities<'a> {
    entities: Vec<Entity<'a>>,
    #[serde(skip_serializing_if = "Not::not")]
    truncated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Entity<'a> {
    label: &'a str,
    score: f32,
    text: &'a str,
    /// In characters.
    start: usize,
    end: usize,
}

impl EntityHead {
    /// # Errors
    /// The stride is too large for the model's length.
    pub(super) fn new(
        settings: &Classify,
        tokenizer: &TextTokenizer,
        has_activation: bool,
    ) -> Result<Self, SettingError> {
        let stride = settings.stride.map(|stride| stride as usize);
        // No token then runs more than twice.
        let stride_max = tokenizer.room(false) / 2;
        if stride.is_some_and(|stride| stride > stride_max) {
            return Err(SettingError::new(
                "classify.stride",
                format!("is more than half a window, {stride_max} tokens"),
            ));
        }
        let scoring = Scoring { activation: Activation::Softmax, is_in_graph: has_activation };
        Ok(Self { stride, threshold: settings.threshold, scoring })
    }

    pub(super) fn run(
        &self,
        classifier: &Classifier,
        request: &ClassifyRequest,
        turn: &mut TaskContext<'_>,
    ) -> Result<Vec<Tensor>, TaskError> {
        let unsupported = [("text_pair", request.pair.is_some()), ("top_k", request.top_k.is_some())];
        if let Some((name, _)) = unsupported.iter().find(|(_, is_sent)| *is_sent) {
            return Err(TaskError::Sent(format!("{name} does not apply to named entities: leave it out")));
        }
        let Classifier { model, labels, .. } = classifier;
        let mut windows = Windows::default();
        let truncated = prepare_each(&request.texts, "text", turn, |text| {
            windows.add(text, &model.tokenizer, self.stride)
        })?;
        let mut found = vec![Vec::new(); windows.sequences.len()];
        model.run(&windows.sequences, turn, |at, row| {
            classifier.check(row)?;
            let logits = row.values.chunks_exact(row.width).skip(model.tokenizer.leading.len());
            found[at] = group(&words(&windows.spans[at].1, logits, self.scoring, labels));
            Ok(())
        })?;
        turn.finish(|| {
            let mut of_texts = vec![Vec::new(); request.texts.len()];
            windows.spans.iter().zip(found).for_each(|((text, _), found)| of_texts[*text].push(found));
            let threshold = request.threshold.or(self.threshold).unwrap_or(0.0);
            let merged: Vec<_> = of_texts.into_iter().map(merge).collect();
            let scores = merged.iter().flatten().map(|entity| entity.score);
            let report = request.report.band.map(|band| ScoreReport::scores(scores, band));
            let result = |((entities, text), truncated): ((Vec<_>, _), _)| {
                let mut entities = with_texts(entities, String::as_str(text));
                entities.retain(|entity| threshold <= entity.score);
                Entities { entities, truncated }
            };
            request.respond(
                &merged.into_iter().zip(&request.texts).zip(truncated).map(result).collect::<Vec<_>>(),
                report,
            )
        })
    }
}

impl Windows {
    /// Adds the windows of the next text. Returns whether it was truncated.
    fn add(
        &mut self,
        text: &str,
        tokenizer: &TextTokenizer,
        stride: Option<usize>,
    ) -> Result<bool, TaskError> {
        let (ids, spans) = tokenizer.spans(text)?;
        let room = tokenizer.room(false);
        // Windows cover the text whole, so the side only matters without them.
        let (kept, side) = match stride {
            Some(_) => (ids.len(), Side::Right),
            None => (room, tokenizer.truncation_side),
        };
        let (kept_ids, spans) = (truncated(&ids, kept, side), truncated(&spans, kept, side));
        for range in ranges(kept_ids.len(), room, stride.unwrap_or(0)) {
            if self.sequences.len() == WINDOWS_MAX {
                return Err(TaskError::Sent(format!(
                    "the request needs more than {WINDOWS_MAX} windows: send fewer texts"
                )));
            }
            self.sequences.push(tokenizer.sequence(&kept_ids[range.clone()], None, side)?.0);
            self.spans.push((self.texts, spans[range].to_vec()));
        }
        self.texts += 1;
        Ok(kept_ids.len() < ids.len())
    }
}

/// Windows of `room` tokens that overlap by `stride`, which is less, and cover `count` tokens.
fn ranges(count: usize, room: usize, stride: usize) -> impl Iterator<Item = Range<usize>> {
    let starts =
        (0..count).step_by(room - stride).take_while(move |start| *start == 0 || start + stride < count);
    starts.map(move |start| start..count.min(start + room))
}

/// Each word with its tag, such as `B-PER`, as the label.
fn words<'a, 'b>(
    spans: &[Span],
    logits: impl Iterator<Item = &'b [f32]>,
    scoring: Scoring,
    labels: &'a [String],
) -> Vec<Entity<'a>> {
    let mut words: Vec<Entity<'a>> = Vec::new();
    for (&Span { start, end, is_subword }, logits) in spans.iter().zip(logits) {
        if let Some(word) = words.last_mut().filter(|_| is_subword) {
            word.end = end;
            continue;
        }
        let mut scores = logits.to_vec();
        scoring.apply(&mut scores);
        let best = top(&scores, 1, |a, b| best_first(f64::from(*a), f64::from(*b)))[0];
        words.push(Entity { label: &labels[best], score: scores[best], text: "", start, end });
    }
    words
}

/// The label in a response for a tag: `PER` for `B-PER`.
pub(super) fn entity_type(tag: &str) -> &str {
    tag.split_once('-').map_or(tag, |(_, kind)| kind)
}

/// Joins words into entities, whose score is the mean of theirs.
fn group<'a>(words: &[Entity<'a>]) -> Vec<Entity<'a>> {
    let kind = |word: &Entity<'a>| {
        word.label.strip_prefix("B-").or(word.label.strip_prefix("I-")).unwrap_or(word.label)
    };
    let entity = |words: &[Entity<'a>]| Entity {
        label: entity_type(words[0].label),
        score: words.iter().map(|word| word.score).sum::<f32>() / words.len() as f32,
        end: words[words.len() - 1].end,
        ..words[0]
    };
    let groups = words.chunk_by(|before, word| kind(before) == kind(word) && !word.label.starts_with("B-"));
    groups.map(entity).filter(|entity| entity.label != OUTSIDE).collect()
}

/// The entities of a text's windows. Of two that overlap, the longer stays, or else the one with the higher score.
fn merge(mut windows: Vec<Vec<Entity<'_>>>) -> Vec<Entity<'_>> {
    if windows.len() == 1 {
        return windows.remove(0);
    }
    let mut entities = windows.concat();
    entities.sort_by_key(|entity| entity.start);
    let rank = |entity: &Entity<'_>| (entity.end.saturating_sub(entity.start), entity.score);
    entities.dedup_by(|entity, kept| {
        let overlaps = entity.start < kept.end;
        if overlaps && rank(entity) > rank(kept) {
            *kept = *entity;
        }
        overlaps
    });
    entities
}

fn with_texts<'a>(mut entities: Vec<Entity<'a>>, text: &'a str) -> Vec<Entity<'a>> {
    let bytes: Vec<usize> = text.char_indices().map(|(at, _)| at).collect();
    let byte = |character: usize| bytes.get(character).copied().unwrap_or(text.len());
    for entity in &mut entities {
        entity.text = text.get(byte(entity.start)..byte(entity.end)).unwrap_or_default();
    }
    entities
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn neighbours_of_one_type_join_unless_the_later_begins_an_entity() {
        let tags =
            [("B-PER", 0.5), ("I-PER", 1.0), ("B-PER", 1.0), ("O", 1.0), ("I-LOC", 1.0), ("I-ORG", 1.0)];
        let word = |(at, (label, score))| Entity { label, score, text: "", start: at, end: at + 1 };
        let entities = group(&tags.into_iter().enumerate().map(word).collect::<Vec<_>>());
        let entities: Vec<_> =
            entities.iter().map(|own| (own.label, own.score, own.start, own.end)).collect();
        assert_eq!(
            entities,
            [("PER", 0.75, 0, 2), ("PER", 1.0, 2, 3), ("LOC", 1.0, 4, 5), ("ORG", 1.0, 5, 6)]
        );
    }

    proptest! {
        #[test]
        fn windows_cover_the_text_and_each_adds_to_it(count in 1_usize..100, room in 1_usize..20, stride in 0_usize..10) {
            let stride = stride.min(room / 2);
            let ranges: Vec<_> = ranges(count, room, stride).collect();
            prop_assert_eq!((ranges[0].start, ranges[ranges.len() - 1].end), (0, count));
            for pair in ranges.windows(2) {
                prop_assert!(pair[0].len() == room && pair[0].end == pair[1].start + stride && pair[0].end < pair[1].end);
            }
        }
    }
}
