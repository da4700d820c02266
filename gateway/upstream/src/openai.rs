//! OpenAI's protocol, as a client. Another Lineside is asked for generations and embeddings in the same way.
//!
//! ```text
//! params + prompt ─► request ─► HTTP ─► events ─► completion ─► stream: items as a node sends them
//! ```

mod completion;
mod embeddings;
mod errors;
mod events;
pub mod fuzzing;
mod images;
mod logprobs;
mod models;
mod request;
mod stream;
#[cfg(test)]
mod tests;
mod tool_calls;

pub(crate) use embeddings::embed;
pub(crate) use models::describe;
pub use stream::UpstreamStream;
pub(crate) use stream::generate;

const JSON: &str = "application/json";
