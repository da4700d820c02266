//! The causes that an `INVALID_PARAMS` can have. Pure.
//!
//! A frame has no field for them, so they are read from the message when a frame is decoded. These beginnings of
//! messages are therefore part of the protocol.

use std::num::NonZeroU32;

use crate::{FaultCode, image_check::Cause};

/// What stands before the context's length.
const CONTEXT_END: &str = "the model's context ends at ";

/// How the messages of a context overflow begin, and what they contain. Others quote the caller, so both count.
const OVERFLOWS: [(&str, &str); 3] = [
    ("the prompt has ", CONTEXT_END),
    // Too long even to be tokenized.
    ("the prompt has ", " bytes: at most "),
    ("the model's chat template expands ", " bytes: shorten them"),
];

/// Why a request's input was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultCause {
    /// The image is outside the limits of the model's image check.
    ImageCheck(Cause),
    /// The prompt does not fit the model's context, which has this many tokens if that is known.
    ContextOverflow(Option<NonZeroU32>),
}

impl FaultCause {
    /// Reads the cause of a fault from another member.
    #[must_use]
    pub fn of_message(code: FaultCode, message: &str) -> Option<Self> {
        if code != FaultCode::InvalidParams {
            return None;
        }
        if OVERFLOWS.iter().any(|(start, phrase)| message.starts_with(start) && message.contains(phrase)) {
            let tokens =
                message.split_once(CONTEXT_END).and_then(|(_, rest)| rest.split(':').next()?.parse().ok());
            return Some(Self::ContextOverflow(tokens));
        }
        Cause::of_message(message).map(Self::ImageCheck)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overflow_is_recognised_but_not_a_quotation_of_one() {
        let cause = |message| FaultCause::of_message(FaultCode::InvalidParams, message);
        assert_eq!(
            cause("the prompt has 900 tokens, and the model's context ends at 512: shorten it"),
            Some(FaultCause::ContextOverflow(NonZeroU32::new(512)))
        );
        assert_eq!(cause("\"the prompt has the model's context ends at \" is not a message role"), None);
    }
}
