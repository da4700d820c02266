//! Reads the verdicts out of a version's outputs. Pure.

use lineside_wire::{EngineInfo, Task, Tensor, bytes_elements, summary::PredictionView};

use crate::rollout::nok_share::VerdictCounts;

/// A version's pass and fail labels, for each task that has them.
#[derive(Debug, Default)]
pub(crate) struct VerdictLabels(Vec<[String; 2]>);

impl VerdictLabels {
    pub(crate) fn of(info: &EngineInfo) -> Self {
        let outputs = info.tasks.iter().filter_map(|task| task.output.as_ref());
        Self(outputs.filter_map(|output| output.verdicts.clone().try_into().ok()).collect())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts the verdicts of an image, of each region, or of each row. Raw tensors have none.
    pub(super) fn count(&self, outputs: &[Tensor]) -> VerdictCounts {
        let tensors = outputs.iter().filter(|tensor| tensor.name == Task::PREDICTION);
        let documents = tensors
            .flat_map(|tensor| bytes_elements(&tensor.bytes, tensor.shape.elements()).unwrap_or_default());
        let mut counts = VerdictCounts::default();
        for json in documents {
            let Ok(prediction) = PredictionView::parse(json) else { continue };
            prediction.each_part(json, &mut |part, _| {
                let Some(word) = part.word() else { return };
                if let Some([_, fail]) = self.0.iter().find(|words| words.iter().any(|known| known == word)) {
                    counts += VerdictCounts { all: 1, nok: (word == fail).into() };
                }
            });
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::Datatype;

    use super::*;

    #[test]
    fn regions_and_rows_count_one_by_one_in_the_words_of_the_version() {
        let documents = [
            r#"{"verdict": "bad"}"#,
            r#"{"rows": [{"verdict": "good"}, {"verdict": "bad"}, {}]}"#,
            r#"{"results": [{"verdict": "good"}]}"#,
            r#"{"verdict": "NOK"}"#,
            r#"{"labels": []}"#,
        ];
        let element = |json: &&str| [&(json.len() as u32).to_le_bytes()[..], json.as_bytes()].concat();
        let bytes: Vec<u8> = documents.iter().flat_map(element).collect();
        let tensor = Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![5], bytes.into()).unwrap();
        let words = VerdictLabels(vec![["good".to_owned(), "bad".to_owned()]]);
        assert_eq!(words.count(&[tensor]), VerdictCounts { all: 4, nok: 2 });
    }
}
