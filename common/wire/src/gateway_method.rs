//! The names of the methods that only a gateway serves.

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

/// A right of API keys: to read inspection records and their images.
pub const RECORDS: &str = "records";
/// A right of API keys, and its method: to mark a verdict as wrong.
pub const RECORDS_CORRECT: &str = "records.correct";
/// A right of API keys: to list, create and revoke keys within its own rights.
pub const KEYS_MANAGE: &str = "keys.manage";
/// A right of API keys: to see, cancel and retry the jobs of all callers.
pub const JOBS_ALL: &str = "jobs.all";
/// A right of API keys: to add, change and remove stations, test cameras, and teach.
pub const STATIONS_MANAGE: &str = "stations.manage";
