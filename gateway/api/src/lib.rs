//! The HTTP APIs of the gateway. They decode and encode; the core's inference service does the rest.
//!
//! | API | modules |
//! |---|---|
//! | Open Inference Protocol | `infer`, `generate_fields`, `rest`, and the pure codec `oip` |
//! | images, texts and tables | `predict` |
//! | Cohere, Jina and TEI | `rerank` |
//! | OpenAI | `openai` |
//! | Ollama | `ollama` |
//!
//! Binary tensors are slices of one buffer, the request's body or the node's response: they are never copied.

#![expect(missing_docs, reason = "items are public for the gateway's other crates only")]

pub mod fields;
mod generate_fields;
pub mod infer;
pub mod oip;
pub mod ollama;
pub mod openai;
pub mod predict;
pub mod rerank;
pub mod rest;
mod schema_refs;
pub mod tokenize;
