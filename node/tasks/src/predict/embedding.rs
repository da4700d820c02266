//! An image's vector. Pure.

use lineside_wire::prediction::Prediction;

use super::{Output, settings::Embedding};
use crate::error::TaskError;

/// Longest vector: eight times the widest image encoder's. Anything longer is a flattened feature map.
const WIDTH_MAX: usize = 65_536;

/// # Errors
/// The output does not have the shape that the pooling needs, or is not finite.
pub(super) fn decode(output: &Output, pooling: Embedding) -> Result<Prediction<f32>, TaskError> {
    let Output { values, dims } = output;
    let mean = |sum: f64, count: u64| (sum / count as f64) as f32;
    let embedding: Vec<f32> = match (pooling, &dims[..]) {
        _ if values.is_empty() => Vec::new(),
        (Embedding::Pooled, _) if dims.iter().filter(|dim| **dim > 1).count() <= 1 => values.clone(),
        (Embedding::Cls, &[1, _, width]) => values[..width as usize].to_vec(),
        (Embedding::Mean, &[1, tokens, width]) => {
            let column = |at| values[at..].iter().step_by(width as usize).copied().map(f64::from);
            (0..width as usize).map(|at| mean(column(at).sum(), tokens)).collect()
        }
        (Embedding::Mean, &[1, _, height, width]) => {
            let channels = values.chunks_exact((height * width) as usize);
            channels
                .map(|channel| mean(channel.iter().copied().map(f64::from).sum(), height * width))
                .collect()
        }
        _ => Vec::new(),
    };
    if !(1..=WIDTH_MAX).contains(&embedding.len()) {
        return Err(TaskError::Outputs(format!(
            "its output has the shape {dims:?}: embedding = \"pooled\" takes [1, width], \"cls\" and \"mean\" take \
             [1, tokens, width], for a width of up to {WIDTH_MAX}"
        )));
    }
    if !embedding.iter().all(|value| value.is_finite()) {
        return Err(TaskError::Outputs("its vector holds a value that is not a number".to_owned()));
    }
    Ok(Prediction { embedding: Some(embedding), ..Prediction::default() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::predict::parsed;

    #[test]
    fn each_pooling_reads_its_shape() {
        let decoded = |dims: &[u64], pooling| decode(&Output::of(dims, &[1.0, 2.0, 5.0, 8.0]), pooling);
        assert_eq!(parsed(decoded(&[1, 2, 2], Embedding::Cls)), json!({"embedding": [1.0, 2.0]}));
        assert_eq!(parsed(decoded(&[1, 2, 2], Embedding::Mean))["embedding"], json!([3.0, 5.0]));
        assert_eq!(parsed(decoded(&[1, 2, 1, 2], Embedding::Mean))["embedding"], json!([1.5, 6.5]));
        assert_eq!(
            parsed(decoded(&[1, 4, 1, 1], Embedding::Pooled))["embedding"],
            json!([1.0, 2.0, 5.0, 8.0])
        );
        assert!(decoded(&[1, 2, 2], Embedding::Pooled).is_err());
        assert!(decoded(&[1, 4], Embedding::Cls).is_err());
    }
}
