//! The class of a record's image: a classifier's label, or the verdict of any other model.

use crate::{
    Correction, Record, Verdict,
    export::label::{Labelled, LabelledBy, Model, Unlabelled, decided, name_of},
};

/// Returns the class, with the correction applied. It is users' text: see [`file_name`](crate::export::file_name).
///
/// # Errors
/// The class cannot be known.
pub fn class(record: &Record, model: &Model) -> Result<Labelled, Unlabelled> {
    let Some(correction) = &record.correction else {
        return predicted(record, model).map(|label| Labelled { label, by: LabelledBy::Model });
    };
    if !model.is_classifier {
        return Ok(Labelled { label: correction.verdict.to_string(), by: LabelledBy::Person });
    }
    if let Some(label) = corrected(correction, model) {
        return agreeing(label, correction.verdict, model)
            .map(|label| Labelled { label, by: LabelledBy::Person });
    }
    if correction.verdict != record.verdict {
        return Err(Unlabelled::ClassUnknown);
    }
    // A person has confirmed the verdict, but not the class.
    predicted(record, model).map(|label| Labelled { label, by: LabelledBy::Model })
}

fn predicted(record: &Record, model: &Model) -> Result<String, Unlabelled> {
    let verdict = decided(record)?;
    if !model.is_classifier {
        return if verdict == Verdict::None { Err(Unlabelled::NoVerdict) } else { Ok(verdict.to_string()) };
    }
    // Where every label is a defect, the best one of a good part is still none of its classes.
    if verdict == Verdict::Ok && model.ok_labels.as_ref().is_some_and(Vec::is_empty) {
        return Ok(verdict.to_string());
    }
    let best = record.prediction.as_ref().and_then(|prediction| name_of(&prediction["labels"][0]));
    agreeing(best.ok_or(Unlabelled::IncompletePrediction)?, verdict, model)
}

/// The class that a correction names, or the only one that fits its verdict.
fn corrected(correction: &Correction, model: &Model) -> Option<String> {
    if correction.label.is_some() {
        return correction.label.clone();
    }
    let ok_labels = model.ok_labels.as_ref()?;
    let fitting: Vec<_> = match correction.verdict {
        Verdict::Ok if ok_labels.is_empty() => return Some(Verdict::Ok.to_string()),
        Verdict::Ok => ok_labels.iter().collect(),
        _ if model.labels.len() < model.label_count => return None,
        _ => model.labels.iter().filter(|label| !ok_labels.contains(label)).collect(),
    };
    if let [only] = fitting[..] { Some(only.clone()) } else { None }
}

/// Rejects a class of the model that has the other verdict. A new class can have either.
fn agreeing(label: String, verdict: Verdict, model: &Model) -> Result<String, Unlabelled> {
    match (verdict, model.passes(&label)) {
        (Verdict::Nok, Some(true)) => Err(Unlabelled::Contradiction),
        (Verdict::Ok, Some(false)) if model.labels.contains(&label) => Err(Unlabelled::Contradiction),
        _ => Ok(label),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::export::testing::{correction, record};

    fn classifier(labels: &[&str]) -> Model {
        Model {
            labels: labels.iter().map(ToString::to_string).collect(),
            label_count: labels.len(),
            ok_labels: Some(vec!["good".to_owned()]),
            is_classifier: true,
        }
    }

    fn class_of(
        model: &Model,
        (verdict, label): (&str, &str),
        correction: &Value,
    ) -> Result<String, Unlabelled> {
        let prediction = json!({"labels": [{"label": label, "index": 0, "score": 0.5}]});
        let record = record(json!({"verdict": verdict, "prediction": prediction, "correction": correction}));
        class(&record, model).map(|Labelled { label, by }| format!("{label} by {by:?}"))
    }

    #[test]
    fn a_correction_decides_the_class_only_where_it_is_unambiguous() {
        let (three, two) = (classifier(&["good", "dent", "crack"]), classifier(&["good", "dent"]));
        let (good, dent) = (("ok", "good"), ("nok", "dent"));
        let rows = [
            (&three, dent, Value::Null, Ok("dent by Model")),
            (&three, dent, correction("ok", None), Ok("good by Person")),
            (&three, dent, correction("nok", Some("rust")), Ok("rust by Person")),
            (&three, dent, correction("nok", None), Ok("dent by Model")),
            (&three, good, correction("nok", None), Err(Unlabelled::ClassUnknown)),
            (&two, good, correction("nok", None), Ok("dent by Person")),
            (&three, dent, correction("ok", Some("dent")), Err(Unlabelled::Contradiction)),
            (&three, ("nok", "good"), Value::Null, Err(Unlabelled::Contradiction)),
            (&three, ("unsure", "good"), Value::Null, Err(Unlabelled::NoVerdict)),
            (&Model::default(), good, correction("nok", Some("dent")), Ok("nok by Person")),
        ];
        for (model, found, correction, expected) in rows {
            assert_eq!(
                class_of(model, found, &correction),
                expected.map(str::to_owned),
                "{found:?} {correction}"
            );
        }
    }
}
