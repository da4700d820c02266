//! How the cache is divided into rows.
//!
//! One run takes rows of one length. So the cache has many short rows, or a few long ones while a long text is among them.

/// What the cache has room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    /// Most texts at once.
    pub(crate) rows: usize,
    /// Most tokens of one text; not more than `tokens`.
    pub(crate) context: usize,
    /// Most tokens of all rows together.
    pub(crate) tokens: usize,
}

/// So many rows of so many tokens each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) rows: usize,
    pub(crate) row_tokens: usize,
}

/// Another layout, and what stays of the rows of the one before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resize {
    pub(crate) layout: Layout,
    /// They become the first rows, and keep their order.
    pub(crate) kept: Vec<KeptRow>,
}

/// The first tokens of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptRow {
    pub(crate) row: usize,
    pub(crate) tokens: usize,
}

impl Capacity {
    /// For so many texts of a model with this context, where the memory holds `tokens_max` tokens.
    pub(crate) fn new(rows: usize, context: usize, tokens_max: usize) -> Self {
        let context = context.min(tokens_max);
        Self { rows, context, tokens: tokens_max.min(rows.saturating_mul(context)) }
    }

    /// As many rows as there can be while the longest text has so many tokens.
    pub(crate) fn layout(self, longest: usize) -> Layout {
        let rows = (self.tokens / longest.max(1)).clamp(1, self.rows);
        Layout { rows, row_tokens: (self.tokens / rows).min(self.context) }
    }

    /// The layout with all rows, which a cache begins with.
    pub(crate) fn usual(self) -> Layout {
        self.layout(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_leaves_room_for_fewer() {
        let capacity = Capacity::new(8, 32_000, 16_000);
        assert_eq!(capacity.context, 16_000);
        let layouts = [1, 2000, 2001, 5000, 8001, 16_000].map(|longest| capacity.layout(longest));
        assert_eq!(
            layouts.map(|layout| (layout.rows, layout.row_tokens)),
            [(8, 2000), (8, 2000), (7, 2285), (3, 5333), (1, 16_000), (1, 16_000)]
        );
    }

    #[test]
    fn where_all_texts_have_room_for_the_context_no_more_is_taken_and_nothing_changes() {
        let capacity = Capacity::new(8, 2048, 90_000);
        assert_eq!(capacity.tokens, 8 * 2048);
        assert_eq!([capacity.usual(), capacity.layout(2048)], [Layout { rows: 8, row_tokens: 2048 }; 2]);
    }
}
