//! Batches and their files, as OpenAI's clients know them.

pub(crate) mod batches;
pub(crate) mod files;
pub mod input;
pub(crate) mod results;
