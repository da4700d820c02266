//! The names of the methods between members.

/// First call on every connection: a peer is up once it has responded. [`Greeting`](crate::Greeting) both ways.
pub const HELLO: &str = "hello";
/// Responds at once with an empty map, to measure the network round trip.
pub const PING: &str = "ping";
/// Returns the member's [`Health`](crate::Health).
pub const HEALTH: &str = "health";
/// Runs a model: [`InferParams`](crate::InferParams) to [`InferResult`](crate::InferResult), with the tensors in the
/// payload.
pub const INFER: &str = "infer";
/// Generates text: [`GenerateParams`](crate::GenerateParams), with the prompt as the payload, to a streamed result of
/// [`GeneratedItem`](crate::GeneratedItem)s.
pub const GENERATE_TEXT: &str = "generate_text";
/// Tokenizes a prompt on a node, or detokenizes: [`ModelParams`](crate::ModelParams) to an empty map, each with a JSON
/// object as the payload.
pub const TOKENIZE: &str = "tokenize";
/// Lists the models of a node or, on a gateway, of the cluster: [`ModelsResult`](crate::ModelsResult).
pub const MODELS_LIST: &str = "models.list";
/// Describes one model: [`ModelParams`](crate::ModelParams) to [`ModelInfo`](crate::ModelInfo).
pub const MODELS_GET: &str = "models.get";
/// Loads a model from this node's repository: [`ModelParams`](crate::ModelParams) to `ModelsResult`. From a
/// gateway, on every node that has it: [`ChangeParams`](crate::ChangeParams) to
/// [`ChangeResult`](crate::ChangeResult).
pub const MODELS_LOAD: &str = "models.load";
/// Unloads a model from this node or, on a gateway, from all nodes. Params and result are those of `models.load`.
pub const MODELS_UNLOAD: &str = "models.unload";
/// Returns the model statistics of a node or, on a gateway, of the cluster:
/// [`StatisticsParams`](crate::StatisticsParams) to [`StatisticsResult`](crate::StatisticsResult).
pub const MODELS_STATISTICS: &str = "models.statistics";
/// Fetches a version's manifest from a member that holds it: [`ManifestParams`](crate::ManifestParams) to
/// [`ModelManifest`](crate::ModelManifest).
pub const MODELS_MANIFEST: &str = "models.manifest";
/// Lists the pieces that a member holds of a version that it is still fetching:
/// [`ManifestParams`](crate::ManifestParams) to [`HeldPieces`](crate::HeldPieces).
pub const MODELS_PIECES: &str = "models.pieces";
/// Fetches one piece of a version: [`PieceParams`](crate::PieceParams) to an empty map, with the piece as the payload.
pub const MODELS_PIECE: &str = "models.piece";
/// Adds a version to the cluster through a member that shares its models: [`OfferParams`](crate::OfferParams) to
/// [`OfferResult`](crate::OfferResult).
///
/// The payload is the [`ModelManifest`](crate::ModelManifest). The caller repeats the offer after it has uploaded the
/// missing pieces.
pub const MODELS_OFFER: &str = "models.offer";
/// Uploads a piece of an offered version: [`PieceParams`](crate::PieceParams), with the piece as the payload, to an
/// empty map.
pub const MODELS_PUT: &str = "models.put";
/// Removes a model from the cluster, or restores it: [`RemoveParams`](crate::RemoveParams) to
/// [`RemoveResult`](crate::RemoveResult).
pub const MODELS_REMOVE: &str = "models.remove";
/// Puts another version of a model into service: [`RollbackParams`](crate::RollbackParams) to
/// [`RollbackResult`](crate::RollbackResult).
pub const MODELS_ROLLBACK: &str = "models.rollback";
/// The desired state of models, page by page: [`DesiredParams`](crate::DesiredParams) to
/// [`DesiredResult`](crate::DesiredResult).
pub const MODELS_DESIRED: &str = "models.desired";
/// Reports this node's rollouts, or promotes or aborts one: [`RolloutParams`](crate::RolloutParams) to
/// [`RolloutResult`](crate::RolloutResult).
pub const MODELS_ROLLOUT: &str = "models.rollout";
/// Submits a job. All `jobs.` methods use the params and results of the JSON API, encoded in MessagePack.
pub const JOBS_SUBMIT: &str = "jobs.submit";
/// Returns a job by its id.
pub const JOBS_GET: &str = "jobs.get";
/// Lists the caller's jobs, newest first.
pub const JOBS_LIST: &str = "jobs.list";
/// Cancels an unfinished job.
pub const JOBS_CANCEL: &str = "jobs.cancel";
/// Requeues a failed or cancelled job.
pub const JOBS_RETRY: &str = "jobs.retry";
/// Waits for a job to change, and returns it.
pub const JOBS_WATCH: &str = "jobs.watch";
/// Forwards a job request to the gateway that stores the job: [`JobsRequest`](crate::JobsRequest) to
/// [`JobsAnswer`](crate::JobsAnswer).
pub const JOBS_FORWARD: &str = "jobs.forward";
/// Opens a tunnel to this member's job replication server:
/// [`ReplicationConnectParams`](crate::ReplicationConnectParams) to `{}`.
/// The stream then carries the connection's bytes.
pub const JOBS_ENGINE_CONNECT: &str = "jobs.engine.connect";
/// Borrows some of an upstream's daily budget from another gateway.
pub const BUDGET_BORROW: &str = "budget.borrow";
/// Returns the member's [`MemberState`](crate::MemberState).
pub const MEMBER_STATE: &str = "member.state";
/// Drains the member, as SIGTERM does: it rejects new work, finishes its calls, leaves the cluster and exits. `{}` to
/// `{}`, returned at once.
pub const MEMBER_DRAIN: &str = "member.drain";
/// Stops the member from taking new work until `member.undrain`, even across restarts. `{}` to `{}`.
pub const MEMBER_CORDON: &str = "member.cordon";
/// Lets the member take work again. `{}` to `{}`.
pub const MEMBER_UNDRAIN: &str = "member.undrain";
/// Settings that an administrator pushes: [`SettingsParams`](crate::SettingsParams) to
/// [`SettingsResult`](crate::SettingsResult).
pub const MEMBER_SETTINGS: &str = "member.settings";
/// Returns this member's view of the member list: [`MembersResult`](crate::MembersResult).
pub const CLUSTER_MEMBERS: &str = "cluster.members";
/// Streams the member list: one [`MembersResult`](crate::MembersResult) at once and one at each change, until the
/// caller cancels.
pub const CLUSTER_WATCH: &str = "cluster.watch";
/// Returns the last hour's model activity at this gateway: `{}` to [`ActivityResult`](crate::ActivityResult).
pub const GATEWAY_ACTIVITY: &str = "gateway.activity";
/// What a gateway has admitted under its rate limits: `{}` to [`UsageReport`](crate::UsageReport).
pub const GATEWAY_USAGE: &str = "gateway.usage";
/// A summary of the cluster: [`ClusterStatus`](crate::ClusterStatus).
pub const CLUSTER_STATUS: &str = "cluster.status";
/// The state and the counts of a gateway's upstreams and routes.
pub const UPSTREAMS_LIST: &str = "upstreams.list";
/// Makes a gateway send a test request to the targets of its routes.
pub const UPSTREAMS_CHECK: &str = "upstreams.check";
/// Renews the caller's certificate, on a member that holds the CA's key: [`RenewParams`](crate::RenewParams) to
/// [`Enrolled`](crate::Enrolled).
pub const CERTS_RENEW: &str = "certs.renew";
/// Issues an HTTPS certificate for the names that clients dial, on a member that holds the CA's key:
/// [`WebParams`](crate::WebParams) to [`Enrolled`](crate::Enrolled).
pub const CERTS_WEB: &str = "certs.web";
/// Returns the member's current trust list: [`SignedTrust`](crate::SignedTrust).
pub const TRUST_GET: &str = "trust.get";
/// Exchanges a join token for a first certificate. Not a call between members: a method of the protocol
/// `lineside-join/1`. [`JoinParams`](crate::JoinParams) to [`Enrolled`](crate::Enrolled).
pub const ENROL_JOIN: &str = "enrol.join";
/// Renews an expired certificate over `lineside-join/1`: [`RenewExpiredParams`](crate::RenewExpiredParams) to
/// [`Enrolled`](crate::Enrolled).
pub const ENROL_RENEW: &str = "enrol.renew";
/// A notification that cancels a call: [`CancelParams`](crate::CancelParams).
pub const CANCEL: &str = "$/cancelRequest";
