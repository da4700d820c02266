//! Rules for the operators that turn texts into counts of their words, as scikit-learn's vectorizers are exported.

use super::{
    call::{Call, Shapes},
    layers,
    shape::Dim,
};

/// Whether the operator passes a tokenizer's padding on, or ignores it.
pub(super) fn takes_padding(call: &Call<'_>) -> bool {
    match (call.operator(), call.shape(0)) {
        ("Flatten" | "Identity", _) => true,
        // A padding character that is not in the vocabulary matches no n-gram.
        ("TfIdfVectorizer", Some([_, Dim::Padded(pad)])) => {
            call.operation.attribute("pool_strings").is_some_and(|pool| pool.characters >> pad & 1 == 0)
        }
        _ => false,
    }
}

pub(super) fn string_normalizer(call: &Call<'_>) -> Shapes {
    // Stop words are removed, which changes the length. A matrix is accepted only with a single row.
    let has_stop_words = call.operation.attribute("stopwords").is_some_and(|words| words.count > 0);
    layers::same_shape(call).filter(|shapes| !has_stop_words && shapes[0].len() == 1)
}

pub(super) fn tokenizer(call: &Call<'_>) -> Shapes {
    let &[pad @ ..128] = call.text("pad_value") else { return None };
    // Empty texts get their start and end marks only if another text in the batch has tokens.
    let shape = call.shape(0).filter(|_| call.int("mark", 0) == 0)?;
    Some(vec![[shape, &[Dim::Padded(pad)]].concat()])
}

pub(super) fn tf_idf(call: &Call<'_>) -> Shapes {
    // A 1-D input is a single sequence.
    let [rows, _] = *call.shape(0)? else { return None };
    Some(vec![vec![rows, Dim::Unknown]])
}
