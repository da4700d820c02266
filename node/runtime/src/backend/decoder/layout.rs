//! How the KV cache is divided into slots.
//!
//! One run takes slots of one length. So the cache has many short slots, or a few long ones while a long text is among them.

/// What the cache has room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Most texts at once.
    pub slots: usize,
    /// Most tokens of one text; not more than `tokens`.
    pub context: usize,
    /// Most tokens of all slots together.
    pub tokens: usize,
}

/// So many slots of so many tokens each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pub slots: usize,
    pub slot_tokens: usize,
}

/// Another layout, and what stays of the slots of the one before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    pub layout: Layout,
    /// They become the first slots, and keep their order.
    pub kept: Vec<CachedPrefix>,
}

/// The first tokens of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedPrefix {
    pub slot: usize,
    pub tokens: usize,
}

impl Capacity {
    /// For so many texts of a model with this context, where the memory holds `tokens_max` tokens.
    pub fn new(slots: usize, context: usize, tokens_max: usize) -> Self {
        let context = context.min(tokens_max);
        Self { slots, context, tokens: tokens_max.min(slots.saturating_mul(context)) }
    }

    /// As many slots as there can be while the longest text has so many tokens.
    pub fn layout(self, longest: usize) -> Layout {
        let slots = (self.tokens / longest.max(1)).clamp(1, self.slots);
        Layout { slots, slot_tokens: (self.tokens / slots).min(self.context) }
    }

    /// The layout with all slots, which a cache begins with.
    pub fn usual(self) -> Layout {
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
            layouts.map(|layout| (layout.slots, layout.slot_tokens)),
            [(8, 2000), (8, 2000), (7, 2285), (3, 5333), (1, 16_000), (1, 16_000)]
        );
    }

    #[test]
    fn where_all_texts_have_room_for_the_context_no_more_is_taken_and_nothing_changes() {
        let capacity = Capacity::new(8, 2048, 90_000);
        assert_eq!(capacity.tokens, 8 * 2048);
        assert_eq!([capacity.usual(), capacity.layout(2048)], [Layout { slots: 8, slot_tokens: 2048 }; 2]);
    }
}
