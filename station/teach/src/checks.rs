//! The checks of a taught model, and which of them are on. Pure.

use std::{fmt, iter};

use serde::{Deserialize, Serialize};

/// One way in which an image is compared with the good ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Check {
    /// Whether each patch looks like some patch of a good image.
    Surface,
    /// Whether the good images have each colour: with [`Self::Presence`] in that place, otherwise anywhere.
    Colour,
    /// Whether each place has what all good images have there, and nothing brighter or darker.
    Presence,
}

/// A distance with a limit of its own. A check fails if one of its measures exceeds its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Measure {
    /// The surface, by single patches: finds small, strong defects.
    Patch,
    /// The surface, by the means of 3 by 3 patches: finds wide, faint defects, which a few odd patches of good images hide.
    Area,
    Colour,
    Presence,
}

/// How far one image is from the good ones, in the order of [`Measure`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Distances(pub(crate) [f32; 4]);

/// Which checks the user has switched on or off. `None` leaves one as it was, or at its default.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Switches {
    /// On by default.
    pub surface: Option<bool>,
    /// On by default.
    pub colour: Option<bool>,
    /// On by default for parts in a fixed position.
    pub presence: Option<bool>,
}

impl Check {
    /// In the order of a report.
    pub const ALL: [Self; 3] = [Self::Surface, Self::Colour, Self::Presence];

    pub(crate) fn measures(self) -> impl Iterator<Item = Measure> {
        iter::once(self.main_measure()).chain((self == Self::Surface).then_some(Measure::Area))
    }

    /// The measure that finds odd images, and whose limit a report lists as the check's.
    pub(crate) const fn main_measure(self) -> Measure {
        match self {
            Self::Surface => Measure::Patch,
            Self::Colour => Measure::Colour,
            Self::Presence => Measure::Presence,
        }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Surface => "surface",
            Self::Colour => "colour",
            Self::Presence => "presence",
        })
    }
}

impl Distances {
    pub(crate) const fn of(self, measure: Measure) -> f32 {
        self.0[measure as usize]
    }
}

impl Switches {
    /// The switch of one check.
    #[must_use]
    pub const fn of(self, check: Check) -> Option<bool> {
        match check {
            Check::Surface => self.surface,
            Check::Colour => self.colour,
            Check::Presence => self.presence,
        }
    }

    /// Sets the open switches as an earlier version had them.
    pub(crate) fn or(self, earlier: &[Check]) -> Self {
        let [surface, colour, presence] =
            Check::ALL.map(|check| self.of(check).or(Some(earlier.contains(&check))));
        Self { surface, colour, presence }
    }

    /// The checks that are on.
    pub(crate) fn checks(self, is_fixed: bool) -> Vec<Check> {
        let is_on = |check: &Check| self.of(*check).unwrap_or(is_fixed || *check != Check::Presence);
        Check::ALL.into_iter().filter(is_on).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Check::*, *};

    #[test]
    fn a_switch_outranks_the_earlier_version_which_outranks_the_images() {
        let open = Switches::default();
        assert_eq!(open.checks(true), Check::ALL);
        assert_eq!(open.checks(false), [Surface, Colour]);
        assert_eq!(open.or(&[Surface]).checks(true), [Surface]);
        assert_eq!(open.or(&Check::ALL).checks(false), Check::ALL);
        let switched = Switches { surface: Some(false), presence: Some(true), ..open };
        assert_eq!(switched.or(&[Surface, Colour]).checks(false), [Colour, Presence]);
    }
}
