//! How the KV cache is divided into slots.
//!
//! All slots in a run have the same length. So the cache has many short slots, or a few long ones while it holds a long
//! sequence.

/// The KV cache's capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// The maximum number of concurrent sequences.
    pub slots: usize,
    /// The maximum number of tokens in one sequence. It does not exceed `tokens`.
    pub context: usize,
    /// The maximum number of tokens in all slots together.
    pub tokens: usize,
}

/// The number of slots, and the length of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pub slots: usize,
    pub slot_tokens: usize,
}

/// A new layout, and the contents to retain from the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    pub layout: Layout,
    /// The prefixes to retain. They move to the first slots, and keep their order.
    pub kept: Vec<CachedPrefix>,
}

/// The first tokens of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedPrefix {
    pub slot: usize,
    pub tokens: usize,
}

impl Capacity {
    /// Returns the capacity for `slots` sequences of up to `context` tokens, if the memory holds `tokens_max` tokens.
    pub fn new(slots: usize, context: usize, tokens_max: usize) -> Self {
        let context = context.min(tokens_max);
        Self { slots, context, tokens: tokens_max.min(slots.saturating_mul(context)) }
    }

    /// Returns the layout with the most slots that each hold at least `longest` tokens.
    pub fn layout(self, longest: usize) -> Layout {
        let slots = (self.tokens / longest.max(1)).clamp(1, self.slots);
        Layout { slots, slot_tokens: (self.tokens / slots).min(self.context) }
    }

    /// Returns the initial layout, which has all slots.
    pub fn usual(self) -> Layout {
        self.layout(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sequence_reduces_the_number_of_slots() {
        let capacity = Capacity::new(8, 32_000, 16_000);
        assert_eq!(capacity.context, 16_000);
        let layouts = [1, 2000, 2001, 5000, 8001, 16_000].map(|longest| capacity.layout(longest));
        assert_eq!(
            layouts.map(|layout| (layout.slots, layout.slot_tokens)),
            [(8, 2000), (8, 2000), (7, 2285), (3, 5333), (1, 16_000), (1, 16_000)]
        );
    }

    #[test]
    fn the_layout_is_fixed_if_every_slot_holds_the_full_context() {
        let capacity = Capacity::new(8, 2048, 90_000);
        assert_eq!(capacity.tokens, 8 * 2048);
        assert_eq!([capacity.usual(), capacity.layout(2048)], [Layout { slots: 8, slot_tokens: 2048 }; 2]);
    }
}
