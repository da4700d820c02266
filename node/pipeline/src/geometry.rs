//! Crops, tiles, and the merging of boxes across tiles. Boxes are left, top, right, bottom.

use lineside_wire::prediction::Detection;

/// The key `tiles` of a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tiles {
    pub(crate) size: [u32; 2],
    pub(crate) overlap: f64,
    /// The intersection over the smaller area from which boxes merge.
    pub(crate) merge: f64,
    pub(crate) whole_image: Option<bool>,
}

impl Tiles {
    /// The number of tiles, and the tiles row by row. Lazy, since small tiles of a large image are millions.
    pub(crate) fn layout(self, image: [u32; 2]) -> (usize, impl Iterator<Item = [u32; 4]>) {
        let (columns, rows) = (self.spans(0, image[0]), self.spans(1, image[1]));
        let count = columns.len().saturating_mul(rows.len());
        let row = move |(top, bottom)| columns.clone().map(move |(left, right)| [left, top, right, bottom]);
        (count, rows.flat_map(row))
    }

    /// Where the tiles begin and end along one axis.
    fn spans(self, axis: usize, length: u32) -> impl ExactSizeIterator<Item = (u32, u32)> + Clone {
        let size = self.size[axis];
        let stride = size - (self.overlap * f64::from(size)) as u32;
        let last = length.saturating_sub(size);
        (0..last.div_ceil(stride) + 1).map(move |at| {
            let start = at.saturating_mul(stride).min(last);
            (start, start + size.min(length))
        })
    }
}

/// The whole pixels that cover a box and its margin. `None` if no part of the box is in the image.
pub(crate) fn crop(corners: [f64; 4], margin: f64, image: [u32; 2]) -> Option<[u32; 4]> {
    let span = |start: f64, end: f64, length: u32| {
        let (length, extra) = (f64::from(length), margin * (end - start));
        // NaN fails every comparison.
        let is_visible = start < end && start < length && 0.0 < end && extra.is_finite();
        is_visible.then(|| ((start - extra).floor().max(0.0) as u32, (end + extra).ceil().min(length) as u32))
    };
    let (left, right) = span(corners[0], corners[2], image[0])?;
    let (top, bottom) = span(corners[1], corners[3], image[1])?;
    Some([left, top, right, bottom])
}

/// Greedy non-maximum merging, by label. `boxes` and the result are best first.
pub(crate) fn merge(boxes: Vec<Detection>, overlap_min: f64) -> Vec<Detection> {
    // Sorted by their left edges, the boxes that can touch one lie in a short run.
    let mut by_left: Vec<(f64, usize)> = boxes.iter().map(|one| one.corners[0]).zip(0..).collect();
    by_left.sort_by(|a, b| a.0.total_cmp(&b.0));
    let width_max = boxes.iter().map(|one| one.corners[2] - one.corners[0]).fold(0.0, f64::max);

    let mut open: Vec<_> = boxes.into_iter().map(Some).collect();
    let mut merged = Vec::new();
    for best in 0..open.len() {
        let Some(mut kept) = open[best].take() else { continue };
        let first = by_left.partition_point(|(left, _)| *left < kept.corners[0] - width_max);
        let near = by_left[first..].iter().take_while(|(left, _)| *left < kept.corners[2]).map(|(_, at)| *at);
        let matches = |other: &Detection| {
            other.index == kept.index && overlap(kept.corners, other.corners) >= overlap_min
        };
        let mut matched: Vec<usize> = near.filter(|at| open[*at].as_ref().is_some_and(matches)).collect();
        matched.sort_unstable();
        for other in matched.into_iter().filter_map(|at| open[at].take()) {
            // A rotated box must stay inside its hull. SAHI also tests again, against the box as it has grown.
            if kept.rotated.is_none() && overlap(kept.corners, other.corners) >= overlap_min {
                let ([a, b, c, d], [e, f, g, h]) = (kept.corners, other.corners);
                kept.corners = [a.min(e), b.min(f), c.max(g), d.max(h)];
                kept.polygons.extend(other.polygons);
            }
        }
        merged.push(kept);
    }
    merged
}

/// The intersection over the smaller area; 0 for a box without area.
fn overlap(a: [f64; 4], b: [f64; 4]) -> f64 {
    let area = |[left, top, right, bottom]: [f64; 4]| (right - left).max(0.0) * (bottom - top).max(0.0);
    let shared = area([a[0].max(b[0]), a[1].max(b[1]), a[2].min(b[2]), a[3].min(b[3])]);
    if shared > 0.0 { shared / area(a).min(area(b)) } else { 0.0 }
}
