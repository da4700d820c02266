//! What a prediction decides, in a form that can be stored and compared. Pure.

use std::collections::BTreeMap;

use lineside_wire::fingerprint;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::prediction::{AnyPrediction, Content, Item, each_item};

/// Longest decision: it is kept with a job, and may be a header's value.
const DECISION_BYTES_MAX: usize = 128;

/// These cannot be confused with a label, whose parentheses are escaped.
const NOTHING: &str = "(none)";
const UNREADABLE: &str = "(unreadable)";

/// Returns what a prediction decides, as at most 128 visible ASCII characters. Two predictions disagree if theirs differ.
///
/// For each row or text that is the verdict, or else the best label, the number of boxes or entities of each label, or
/// whether it is anomalous. A reranker decides its best document. Regressions and embeddings decide nothing.
pub fn decision(document: &[u8]) -> String {
    match whole(document) {
        None => UNREADABLE.to_owned(),
        Some(text) if text.is_empty() => NOTHING.to_owned(),
        Some(text) if text.len() > DECISION_BYTES_MAX => format!("#{}", fingerprint([text.as_str()])),
        Some(text) => text,
    }
}

fn whole(document: &[u8]) -> Option<String> {
    let mut text = String::new();
    let mut best_document = None;
    AnyPrediction::read(document)?.each_part(|content, verdict| {
        let part = match (verdict, content) {
            (Some(verdict), _) => escaped(verdict),
            (None, Content::Labels(list)) => {
                let mut best = None;
                each_item(list, |label| keep_best(&mut best, label.score.0, name(&label)))?;
                best.map(|(_, name)| name).unwrap_or_default()
            }
            (None, Content::Boxes(list) | Content::Entities(list)) => {
                let mut counts = BTreeMap::<String, usize>::new();
                each_item(list, |item| *counts.entry(name(&item)).or_default() += 1)?;
                counts.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(",")
            }
            (None, Content::Anomaly(anomaly)) => {
                if anomaly.anomalous { "anomalous" } else { "normal" }.to_owned()
            }
            (None, Content::Class(label, _)) => escaped(label),
            (None, Content::Rank(index, score)) => {
                keep_best(&mut best_document, score, index);
                return Some(());
            }
            (None, Content::Regression | Content::Embedding) => return Some(()),
        };
        text.push_str(if text.is_empty() { "" } else { ";" });
        text.push_str(if part.is_empty() { NOTHING } else { &part });
        Some(())
    })?;
    Some(best_document.map_or(text, |(_, index)| index.to_string()))
}

/// A tie goes to the smaller name, so that the order of the list does not matter.
fn keep_best<T: Ord>(best: &mut Option<(f32, T)>, score: f32, name: T) {
    if best.as_ref().is_none_or(|(top, holder)| *top < score || (*top == score && name < *holder)) {
        *best = Some((score, name));
    }
}

/// Two models may number the same labels differently, so the index counts only without a label.
fn name(item: &Item) -> String {
    item.label.as_deref().map_or_else(|| item.index.unwrap_or_default().to_string(), escaped)
}

/// Percent-encoding, which keeps labels apart from the separators.
fn escaped(label: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(label, ESCAPED).to_string()
}
