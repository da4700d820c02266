//! The abstract value that the proof tracks: a tensor's shape and, for a small tensor, its elements.

use crate::graph::{Literal, NUMBERS_MAX};

/// The highest rank, chosen so that the elements of every shape are tracked.
pub(super) const RANK_MAX: usize = NUMBERS_MAX;

/// The length of an axis, or an element of a tensor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dim {
    Fixed(i64),
    /// The row count times this factor. As an axis, each row owns that many consecutive entries.
    Rows(i64),
    /// Independent of the rows and their number. Two of these need not be equal.
    Unknown,
    /// The token count of the longest row. Shorter rows are padded with this ASCII character.
    Padded(u8),
}

pub(super) type Shape = Vec<Dim>;

/// The default is a shared value of unknown rank.
#[derive(Clone, Debug, Default)]
pub(super) struct Value {
    pub(super) shape: Option<Shape>,
    /// The elements in row-major order, tracked for every small tensor of a fixed shape.
    pub(super) elements: Option<Vec<Dim>>,
}

impl From<Option<i64>> for Dim {
    fn from(length: Option<i64>) -> Self {
        length.map_or(Self::Unknown, Self::Fixed)
    }
}

impl Dim {
    pub(super) const fn is_rows(self) -> bool {
        matches!(self, Self::Rows(_))
    }

    pub(super) const fn fixed(self) -> Option<i64> {
        if let Self::Fixed(length) = self { Some(length) } else { None }
    }

    /// Merges this axis with the next one. `None` if that interleaves rows, or gives each an unknown share.
    pub(super) fn merge(self, inner: Self) -> Option<Self> {
        match (self, inner) {
            (Self::Fixed(1), dim) => Some(dim),
            (Self::Rows(factor), Self::Fixed(length @ 1..)) => factor.checked_mul(length).map(Self::Rows),
            (Self::Rows(_) | Self::Padded(_), _) | (_, Self::Rows(_) | Self::Padded(_)) => None,
            (Self::Fixed(outer), Self::Fixed(inner)) => outer.checked_mul(inner).map(Self::Fixed),
            _ => Some(Self::Unknown),
        }
    }

    fn broadcast(self, other: Self) -> Option<Self> {
        match (self, other) {
            (Self::Fixed(1), dim) | (dim, Self::Fixed(1)) => Some(dim),
            _ if self == other => Some(self),
            (Self::Unknown, dim @ Self::Fixed(_)) | (dim @ Self::Fixed(_), Self::Unknown) => Some(dim),
            // Against any other axis, a row would get the entry at its position in the batch.
            _ => None,
        }
    }
}

impl Value {
    pub(super) fn of_shape(shape: Shape) -> Self {
        let small = |dim: Dim| usize::try_from(dim.fixed()?).ok().filter(|length| *length <= NUMBERS_MAX);
        // An empty tensor can have a long axis too.
        let count = flatten(&shape).and_then(small).filter(|_| shape.iter().all(|dim| small(*dim).is_some()));
        Self { shape: Some(shape), elements: count.map(|count| vec![Dim::Unknown; count]) }
    }

    pub(super) fn of_literal(Literal { dims, elements, .. }: &Literal) -> Self {
        let mut value = Self::of_shape(dims.iter().copied().map(Dim::Fixed).collect());
        if let (Some(tracked), Some(elements)) = (&mut value.elements, elements) {
            *tracked = elements.iter().copied().map(Dim::from).collect();
        }
        value
    }

    pub(super) fn has_rows(&self) -> bool {
        self.shape.as_deref().and_then(row_axis).is_some()
    }

    pub(super) fn is_padded(&self) -> bool {
        self.shape.iter().flatten().any(|dim| matches!(dim, Dim::Padded(_)))
    }

    pub(super) fn has_row_count(&self) -> bool {
        self.elements.iter().flatten().any(|element| element.is_rows())
    }
}

pub(super) fn is_valid(shape: &[Dim]) -> bool {
    shape.len() <= RANK_MAX && !shape.iter().any(|dim| matches!(dim, Dim::Fixed(..0)))
}

pub(super) fn row_axis(shape: &[Dim]) -> Option<usize> {
    shape.iter().position(|dim| dim.is_rows())
}

/// Merges these axes into one.
pub(super) fn flatten(dims: &[Dim]) -> Option<Dim> {
    dims.iter().copied().try_fold(Dim::Fixed(1), Dim::merge)
}

/// The sum of these lengths.
pub(super) fn sum(dims: impl IntoIterator<Item = Dim>) -> Dim {
    dims.into_iter().try_fold(0_i64, |sum, dim| sum.checked_add(dim.fixed()?)).into()
}

/// NumPy's broadcasting, which aligns shapes at their last axes.
pub(super) fn broadcast(one: &[Dim], other: &[Dim]) -> Option<Shape> {
    let (long, short) = if one.len() < other.len() { (other, one) } else { (one, other) };
    let padded = std::iter::repeat_n(&Dim::Fixed(1), long.len() - short.len()).chain(short);
    long.iter().zip(padded).map(|(one, other)| one.broadcast(*other)).collect()
}

/// Resolves an axis or index, which counts from the end if it is negative.
pub(super) fn index(index: i64, length: usize) -> Option<usize> {
    let index = if index < 0 { index + length as i64 } else { index };
    usize::try_from(index).ok().filter(|index| *index < length)
}

/// Resolves an axis that an operator works along. `None` if it holds the rows.
pub(super) fn inner_axis(axis: i64, shape: &[Dim]) -> Option<usize> {
    index(axis, shape.len()).filter(|axis| !shape[*axis].is_rows())
}
