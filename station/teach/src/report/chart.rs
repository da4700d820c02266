//! Histograms of good and bad scores, one line each. Pure.

use crate::THRESHOLD;

/// Bins of a line, so that it fits 80 columns when it is indented.
const BINS: usize = 60;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Least distance from the threshold to each end, as a share of the axis, so that the three numbers have room.
const SIDE_MIN: f32 = 0.2;

/// An axis, and a line for each row that has scores. The threshold lies between two bins.
pub(super) fn chart(rows: &[(&str, Vec<f32>); 2]) -> String {
    let distances = || rows.iter().flat_map(|(_, scores)| scores).map(|score| score - THRESHOLD);
    let (below, above) = (-distances().fold(-0.01, f32::min), distances().fold(0.01, f32::max));
    let left = ((below / (below + above)).clamp(SIDE_MIN, 1.0 - SIDE_MIN) * BINS as f32).round() as usize;
    let right = BINS - left;
    let step = (below / left as f32).max(above / right as f32);
    let [low, high] = [THRESHOLD - step * left as f32, THRESHOLD + step * right as f32];
    let mut text = format!("score {low:<0$.3}{THRESHOLD:.3}{high:>1$.3}\n", left - 2, right - 2);
    for (name, scores) in rows.iter().filter(|(_, scores)| !scores.is_empty()) {
        let mut counts = [0_usize; BINS];
        for score in scores {
            // A score at the threshold passes.
            let bin = left as f32 + ((score - THRESHOLD) / step).ceil() - 1.0;
            counts[(bin as usize).min(BINS - 1)] += 1;
        }
        let tallest = counts.into_iter().max().unwrap_or(0).max(BARS.len() / 2);
        let bar =
            |count: &usize| (count * BARS.len()).div_ceil(tallest).checked_sub(1).map_or(' ', |at| BARS[at]);
        let [passing, failing] =
            [&counts[..left], &counts[left..]].map(|bins| String::from_iter(bins.iter().map(bar)));
        text += format!("{name:<5} {passing}│{failing}").trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_lie_on_their_side_of_the_threshold() {
        let lines = [
            "score 0.400                       0.500                       0.600",
            "good  ▂                            ▄│",
            "bad                                 │▂                            ▂",
        ];
        let chart = chart(&[("good", vec![0.4, 0.499, 0.5]), ("bad", vec![0.5001, 0.6])]);
        assert_eq!(Vec::from_iter(chart.lines()), lines);
    }
}
