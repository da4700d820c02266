//! Notices images that drift towards a limit of their model's image check. Pure.

use std::collections::VecDeque;

use lineside_wire::image_check::Cause;

/// The last parts that count. Half of them must be near one limit, so that single odd parts raise no warning.
const PARTS: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Drift(VecDeque<Option<Cause>>);

impl Drift {
    pub(crate) fn add(&mut self, near_limit: Option<Cause>) {
        if self.0.len() == PARTS {
            self.0.pop_front();
        }
        self.0.push_back(near_limit);
    }

    pub(crate) fn alarm(&self) -> Option<Cause> {
        let count = |cause: &Cause| self.0.iter().filter(|near| **near == Some(*cause)).count();
        Cause::ALL.into_iter().find(|cause| 2 * count(cause) >= PARTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_last_parts_must_be_near_the_same_limit() {
        let mut drift = Drift::default();
        let mut add = |count: usize, near_limit| {
            (0..count).for_each(|_| drift.add(near_limit));
            drift.alarm()
        };
        assert_eq!([add(9, Some(Cause::OutOfFocus)), add(9, Some(Cause::TooDark))], [None, None]);
        assert_eq!([add(1, Some(Cause::TooDark)), add(10, None)], [Some(Cause::TooDark); 2]);
        assert_eq!(add(1, None), None);
    }
}
