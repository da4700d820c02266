//! The names of the methods that a gateway serves by JSON-RPC alone: no calls between members.

/// What the page shows, as it changes; over WebSocket.
pub const GATEWAY_WATCH: &str = "gateway.watch";
/// The last requests of a gateway, and its last errors.
pub const REQUESTS_LIST: &str = "requests.list";
/// The picture of one of them, with the answer, where the gateway keeps them.
pub const REQUESTS_GET: &str = "requests.get";
/// The line with which one machine joins.
pub const TOKENS_CREATE: &str = "tokens.create";
/// Runs a model on an image, a text or a table.
pub const PREDICT: &str = "predict";
/// Creates embeddings of texts.
pub const EMBED: &str = "embed";
/// Sorts documents by their relevance to a query.
pub const RERANK: &str = "rerank";
