//! The outer outlines of a binary mask, by the border following of Suzuki and Abe. Pure.
//!
//! The points are those of OpenCV's `findContours` with `RETR_EXTERNAL` and `CHAIN_APPROX_SIMPLE`.

use std::cmp::Reverse;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cell {
    /// Not set, and connected to the frame.
    Outside,
    /// Not set, and not known to be outside: in the end, a hole.
    Clear,
    Set,
    /// Inside an outline that has been traced.
    Traced,
}

/// The outlines as `[x, y]` of pixels, the largest first. Holes, and what lies in them, have none.
pub(super) fn outlines(
    width: usize,
    height: usize,
    is_set: impl Fn(usize, usize) -> bool,
) -> Vec<Vec<[usize; 2]>> {
    // A frame of one pixel gives every pixel of the mask eight neighbours.
    let line = width + 2;
    let mut cells = vec![Cell::Clear; line * (height + 2)];
    for y in 0..height {
        for x in (0..width).filter(|x| is_set(*x, y)) {
            cells[(y + 1) * line + x + 1] = Cell::Set;
        }
    }
    let down = line as isize;
    // Counterclockwise from the east.
    let steps = [1, 1 - down, -down, -1 - down, -1, down - 1, down, down + 1];
    flood(&mut cells, 0, &[1, -down, -1, down], |cell| cell == Cell::Clear, Cell::Outside);
    let mut outlines = Vec::new();
    for start in 0..cells.len() {
        if cells[start] == Cell::Set {
            let points = trace(&cells, start, steps).into_iter().map(|at| [at % line - 1, at / line - 1]);
            outlines.push(points.collect::<Vec<_>>());
            flood(&mut cells, start, &steps, |cell| matches!(cell, Cell::Set | Cell::Clear), Cell::Traced);
        }
    }
    outlines.sort_by_cached_key(|outline| Reverse(twice_area(outline)));
    outlines
}

fn flood(cells: &mut [Cell], start: usize, steps: &[isize], is_open: impl Fn(Cell) -> bool, mark: Cell) {
    cells[start] = mark;
    let mut pending = vec![start];
    while let Some(at) = pending.pop() {
        for next in steps.iter().map(|step| at.wrapping_add_signed(*step)) {
            if cells.get(next).copied().is_some_and(&is_open) {
                cells[next] = mark;
                pending.push(next);
            }
        }
    }
}

/// The cells where the border turns, from a region's first cell in reading order.
fn trace(cells: &[Cell], start: usize, steps: [isize; 8]) -> Vec<usize> {
    let neighbour = |at: usize, direction: usize| at.wrapping_add_signed(steps[direction]);
    let is_set = |at: usize, direction: usize| cells[neighbour(at, direction)] == Cell::Set;
    // Clockwise from the west: the border's last cell.
    let Some(mut back) = [3, 2, 1, 0, 7, 6, 5].into_iter().find(|direction| is_set(start, *direction)) else {
        return vec![start];
    };
    let last = neighbour(start, back);
    let mut corners = Vec::new();
    let mut at = start;
    loop {
        let onward =
            (1..8).map(|turn| (back + turn) % 8).find(|direction| is_set(at, *direction)).unwrap_or(back);
        if onward != (back + 4) % 8 {
            corners.push(at);
        }
        let next = neighbour(at, onward);
        if (at, next) == (last, start) {
            return corners;
        }
        (at, back) = (next, (onward + 4) % 8);
    }
}

fn twice_area(outline: &[[usize; 2]]) -> u64 {
    let edges = outline.iter().zip(outline.iter().cycle().skip(1));
    edges.map(|([x0, y0], [x1, y1])| (x0 * y1) as i64 - (x1 * y0) as i64).sum::<i64>().unsigned_abs()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn drawn(rows: &[&str]) -> Vec<Vec<[usize; 2]>> {
        outlines(rows[0].len(), rows.len(), |x, y| rows[y].as_bytes()[x] == b'#')
    }

    #[test]
    fn outlines_are_those_of_opencv() {
        let large = vec![[1, 0], [1, 2], [0, 3], [1, 2], [3, 2], [4, 1], [3, 0]];
        assert_eq!(drawn(&[".###..", ".#.##.", ".###..", "#....#"]), [large, vec![[5, 3]]]);
        let island = drawn(&["#####", "#...#", "#.#.#", "#...#", "#####"]);
        assert_eq!(island, [[[0, 0], [0, 4], [4, 4], [4, 0]]]);
    }

    proptest! {
        #[test]
        fn outlines_lie_on_the_mask_and_span_it(mask in prop::collection::vec(any::<bool>(), 63)) {
            let points = outlines(9, 7, |x, y| mask[y * 9 + x]).concat();
            prop_assert!(points.iter().all(|[x, y]| mask[y * 9 + x]));
            let rightmost = (0..63).filter(|at| mask[*at]).map(|at| at % 9).max();
            prop_assert_eq!(points.iter().map(|[x, _]| *x).max(), rightmost);
        }
    }
}
