//! The names of the methods that only a gateway serves.

/// Streams the state that the web UI shows, over WebSocket.
pub const GATEWAY_WATCH: &str = "gateway.watch";
/// Lists a gateway's recent requests and errors.
pub const REQUESTS_LIST: &str = "requests.list";
/// Returns the image and the response of a recent request, if the gateway retains them.
pub const REQUESTS_GET: &str = "requests.get";
/// Returns what clients have used, at all gateways.
pub const USAGE_QUERY: &str = "usage.query";
/// Creates the command line with which one machine joins the cluster.
pub const TOKENS_CREATE: &str = "tokens.create";
/// Runs a model on an image, a text or a table.
pub const PREDICT: &str = "predict";
/// Creates embeddings of texts.
pub const EMBED: &str = "embed";
/// Sorts documents by their relevance to a query.
pub const RERANK: &str = "rerank";

/// The API key permission to read inspection records and their images.
pub const RECORDS: &str = "records";
/// Marks a verdict as wrong. Also the API key permission to do so.
pub const RECORDS_CORRECT: &str = "records.correct";
/// The API key permission to list, create and revoke keys within the key's own permissions.
pub const KEYS_MANAGE: &str = "keys.manage";
/// The API key permission to see, cancel and retry the jobs of all callers.
pub const JOBS_ALL: &str = "jobs.all";
/// The API key permission to add, change and remove stations, test cameras, and teach.
pub const STATIONS_MANAGE: &str = "stations.manage";
/// Returns the recent lines of a member's log. Also the API key permission to do so.
pub const LOGS_READ: &str = "logs.read";
