//! The names of the methods between members.

/// First call on every connection: a peer is up once it has answered. [`Greeting`](crate::Greeting) both ways.
pub const HELLO: &str = "hello";
/// Answers an empty map at once: the round trip of the network alone.
pub const PING: &str = "ping";
/// [`Health`](crate::Health).
pub const HEALTH: &str = "health";
/// Runs a model: [`InferParams`](crate::InferParams) to [`InferResult`](crate::InferResult), tensors behind.
pub const INFER: &str = "infer";
/// Writes a text: [`GenerateParams`](crate::GenerateParams) with the prompt behind, to a streamed result of
/// [`GeneratedItem`](crate::GeneratedItem)s.
pub const GENERATE_TEXT: &str = "generate_text";
/// Tokenizes a prompt on a node, or detokenizes: [`ModelParams`](crate::ModelParams) to an empty map, each with a
/// JSON object behind.
pub const TOKENIZE: &str = "tokenize";
/// The models here (a gateway: in the cluster): [`ModelsResult`](crate::ModelsResult).
pub const MODELS_LIST: &str = "models.list";
/// One model: [`ModelParams`](crate::ModelParams) to [`ModelInfo`](crate::ModelInfo).
pub const MODELS_GET: &str = "models.get";
/// Loads a model from this node's repository: [`ModelParams`](crate::ModelParams) to `ModelsResult`. From a
/// gateway, on every node that has it: [`ChangeParams`](crate::ChangeParams) to
/// [`ChangeResult`](crate::ChangeResult).
pub const MODELS_LOAD: &str = "models.load";
/// Unloads a model from this node, or from all: as `models.load`.
pub const MODELS_UNLOAD: &str = "models.unload";
/// What the models here have done (a gateway: those of the cluster): [`StatisticsParams`](crate::StatisticsParams) to
/// [`StatisticsResult`](crate::StatisticsResult).
pub const MODELS_STATISTICS: &str = "models.statistics";
/// How a version is made of files and pieces, of a member that has it: [`ManifestParams`](crate::ManifestParams) to
/// [`ModelManifest`](crate::ModelManifest).
pub const MODELS_MANIFEST: &str = "models.manifest";
/// Which pieces a member has of a version that it is fetching itself: [`ManifestParams`](crate::ManifestParams) to
/// [`HeldPieces`](crate::HeldPieces).
pub const MODELS_PIECES: &str = "models.pieces";
/// One piece of a version: [`PieceParams`](crate::PieceParams) to an empty map, the bytes behind.
pub const MODELS_PIECE: &str = "models.piece";
/// Brings a version into the cluster by way of a member that shares its models: [`OfferParams`](crate::OfferParams), its
/// [`ModelManifest`](crate::ModelManifest) behind, to [`OfferResult`](crate::OfferResult). Again, when all that was
/// missing was sent.
pub const MODELS_OFFER: &str = "models.offer";
/// A piece of what was offered: [`PieceParams`](crate::PieceParams), the bytes behind, to an empty map.
pub const MODELS_PUT: &str = "models.put";
/// Removes a model from the cluster, or brings it back: [`RemoveParams`](crate::RemoveParams) to
/// [`RemoveResult`](crate::RemoveResult).
pub const MODELS_REMOVE: &str = "models.remove";
/// Puts another version of a model into service: [`RollbackParams`](crate::RollbackParams) to
/// [`RollbackResult`](crate::RollbackResult).
pub const MODELS_ROLLBACK: &str = "models.rollback";
/// The desired state of models, page by page: [`DesiredParams`](crate::DesiredParams) to
/// [`DesiredResult`](crate::DesiredResult).
pub const MODELS_DESIRED: &str = "models.desired";
/// How new versions do on this node beside the ones before, and a person's word on it:
/// [`RolloutParams`](crate::RolloutParams) to [`RolloutResult`](crate::RolloutResult).
pub const MODELS_ROLLOUT: &str = "models.rollout";
/// Hands in a job. The params and results of all `jobs.` methods are JSON's, in MessagePack.
pub const JOBS_SUBMIT: &str = "jobs.submit";
/// One job, by its id.
pub const JOBS_GET: &str = "jobs.get";
/// The caller's jobs, the latest first.
pub const JOBS_LIST: &str = "jobs.list";
/// Cancels a job that has not ended.
pub const JOBS_CANCEL: &str = "jobs.cancel";
/// Has a job run again that failed or was cancelled.
pub const JOBS_RETRY: &str = "jobs.retry";
/// One job, once it has changed.
pub const JOBS_WATCH: &str = "jobs.watch";
/// A request about jobs, from the gateway that got it to the one that keeps them:
/// [`JobsRequest`](crate::JobsRequest) to [`JobsAnswer`](crate::JobsAnswer).
pub const JOBS_FORWARD: &str = "jobs.forward";
/// A connection with the server here that keeps copies of jobs: [`EngineConnectParams`](crate::EngineConnectParams) to `{}`,
/// then the stream carries its bytes.
pub const JOBS_ENGINE_CONNECT: &str = "jobs.engine.connect";
/// Asks another gateway for a part of an upstream's daily budget; `docs/PROTOCOL.md` has its params and result.
pub const BUDGET_BORROW: &str = "budget.borrow";
/// What a member says of itself: [`MemberState`](crate::MemberState).
pub const MEMBER_STATE: &str = "member.state";
/// Finishes what runs here, takes nothing new, leaves the cluster and ends: as SIGTERM. `{}` to `{}`, at once.
pub const MEMBER_DRAIN: &str = "member.drain";
/// Takes no new work here, until `member.undrain`, a new start included. `{}` to `{}`.
pub const MEMBER_CORDON: &str = "member.cordon";
/// Takes work again. `{}` to `{}`.
pub const MEMBER_UNDRAIN: &str = "member.undrain";
/// Settings that an administrator pushes: [`SettingsParams`](crate::SettingsParams) to
/// [`SettingsResult`](crate::SettingsResult).
pub const MEMBER_SETTINGS: &str = "member.settings";
/// The members as this one sees them: [`MembersResult`](crate::MembersResult).
pub const CLUSTER_MEMBERS: &str = "cluster.members";
/// The same as a streamed result: one [`MembersResult`](crate::MembersResult) at once and one at each change, until
/// the caller cancels.
pub const CLUSTER_WATCH: &str = "cluster.watch";
/// What a gateway's own callers had models do in the last hour: `{}` to [`ActivityResult`](crate::ActivityResult).
pub const GATEWAY_ACTIVITY: &str = "gateway.activity";
/// What a gateway has admitted under its rate limits: `{}` to [`UsageReport`](crate::UsageReport).
pub const GATEWAY_USAGE: &str = "gateway.usage";
/// A summary of the cluster: [`ClusterStatus`](crate::ClusterStatus).
pub const CLUSTER_STATUS: &str = "cluster.status";
/// The state and the counts of a gateway's upstreams and routes.
pub const UPSTREAMS_LIST: &str = "upstreams.list";
/// Has a gateway send a test request to the targets of its routes.
pub const UPSTREAMS_CHECK: &str = "upstreams.check";
/// A new certificate for the caller, which it asks of a member with the authority's key:
/// [`RenewParams`](crate::RenewParams) to [`Enrolled`](crate::Enrolled).
pub const CERTS_RENEW: &str = "certs.renew";
/// A certificate for HTTPS with names that clients dial, asked of a member with the authority's key:
/// [`WebParams`](crate::WebParams) to [`Enrolled`](crate::Enrolled).
pub const CERTS_WEB: &str = "certs.web";
/// Whom the cluster trusts, as the asked member knows it: [`SignedTrust`](crate::SignedTrust).
pub const TRUST_GET: &str = "trust.get";
/// A first certificate for a token. Not a call between members: a method of the protocol `lineside-join/1`.
/// [`JoinParams`](crate::JoinParams) to [`Enrolled`](crate::Enrolled).
pub const ENROL_JOIN: &str = "enrol.join";
/// The same for a certificate that is over: [`RenewExpiredParams`](crate::RenewExpiredParams) to the same.
pub const ENROL_RENEW: &str = "enrol.renew";
/// Notification: the caller no longer wants the call with this id. [`CancelParams`](crate::CancelParams).
pub const CANCEL: &str = "$/cancelRequest";
