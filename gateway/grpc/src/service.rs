//! The Open Inference Protocol's gRPC service. Each method makes the same cluster calls as its REST route.

use std::sync::Arc;

use lineside_gateway_api::{
    oip::{EXTENSIONS, ModelMetadata},
    rest::{self, IndexRow, LogSettings, ModelConfig, Outcome},
};
use lineside_gateway_core::{
    admission::auth::Permission,
    cluster::{Change, deadline::in_time, models::find},
    errors::{excerpt, invalid},
    gateway::described,
    transport::shared_memory::{RegionStatus, Regions, Registration, served},
};
use lineside_wire::{ChangeParams, Fault, FaultCode, ModelInfo, StatisticsParams};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    call_state::CallState,
    generated::inference::{grpc_inference_service_server::GrpcInferenceService, *},
    models, request, status,
    stream::{self, ResponseStream},
};

/// The service for one call.
pub(super) struct Inference(pub(super) Arc<CallState>);

type GrpcResult<T> = Result<Response<T>, Status>;

/// Returns `UNIMPLEMENTED` with the given reason.
fn not_served<T>(why: &str) -> GrpcResult<T> {
    Err(status::of_fault(Fault::new(FaultCode::MethodNotFound, why)))
}

const NO_CUDA_MEMORY: &str = "CUDA shared memory is not supported: send tensors in the message";

/// Maps an empty string, which protobuf uses for an unset field, to `None`.
fn non_empty(version: &str) -> Option<&str> {
    (!version.is_empty()).then_some(version)
}

impl Inference {
    /// Returns the cluster's models, with the full description of the named one.
    async fn described(&self, name: &str, version: &str) -> Arc<[ModelInfo]> {
        described(&self.0.gateway, name, non_empty(version), self.0.deadline()).await
    }

    /// Returns the shared memory regions, if the caller may use them.
    fn regions(&self) -> Result<&Regions, Status> {
        self.0.may(Permission::Infer, None)?;
        served(&self.0.memory).map(Arc::as_ref).map_err(status::of_fault)
    }

    async fn change(&self, change: Change, name: &str) -> Result<(), Status> {
        let state = &self.0;
        let permission = match change {
            Change::Load => Permission::Load,
            Change::Unload => Permission::Unload,
        };
        state.may(permission, Some(name))?;
        let (model, _) = request::target(name, "").map_err(status::of_fault)?;
        let params = ChangeParams { model, version: None, nodes: Vec::new() };
        let _permit = state.shared().capacity.enter(state.client()).map_err(status::of_fault)?;
        let deadline = state.change_deadline();
        if let Some(caller) = &state.caller {
            state.shared().audit_model(change, name, caller).await;
        }
        let changed = in_time(deadline, state.cluster().change(change, params, deadline)).await;
        let result = changed.map_err(status::of_fault)?;
        match rest::outcome(change, name, &result).map_err(status::of_fault)? {
            Outcome::Done => Ok(()),
            // Some nodes may have begun the change. A retry is harmless, but fails until the cause is fixed.
            Outcome::Failed { error, executed } => Err(status::of_change(&error, executed)),
        }
    }
}

#[tonic::async_trait]
impl GrpcInferenceService for Inference {
    async fn server_live(&self, _: Request<ServerLiveRequest>) -> GrpcResult<ServerLiveResponse> {
        Ok(Response::new(ServerLiveResponse { live: true }))
    }

    async fn server_ready(&self, _: Request<ServerReadyRequest>) -> GrpcResult<ServerReadyResponse> {
        let ready = self.0.shared().ready(self.0.cluster()).is_ok();
        Ok(Response::new(ServerReadyResponse { ready }))
    }

    async fn model_ready(&self, request: Request<ModelReadyRequest>) -> GrpcResult<ModelReadyResponse> {
        let ModelReadyRequest { name, version } = request.into_inner();
        self.0.may(Permission::Models, Some(&name))?;
        let models = self.0.gateway.models();
        // Clients poll models that do not exist yet, so an unknown model is not an error.
        let found = find(&models, &name, non_empty(&version));
        let ready = found.is_ok_and(|model| self.0.gateway.is_ready(model));
        Ok(Response::new(ModelReadyResponse { ready }))
    }

    async fn server_metadata(&self, _: Request<ServerMetadataRequest>) -> GrpcResult<ServerMetadataResponse> {
        Ok(Response::new(ServerMetadataResponse {
            name: "lineside".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            extensions: EXTENSIONS.iter().map(|extension| (*extension).to_owned()).collect(),
        }))
    }

    async fn model_metadata(
        &self,
        request: Request<ModelMetadataRequest>,
    ) -> GrpcResult<ModelMetadataResponse> {
        let ModelMetadataRequest { name, version } = request.into_inner();
        self.0.may(Permission::Models, Some(&name))?;
        let models = self.described(&name, &version).await;
        let model =
            self.0.gateway.find_ready(&models, &name, non_empty(&version)).map_err(status::of_fault)?;
        let metadata = ModelMetadata::of(model, &models).map_err(status::of_fault)?;
        Ok(Response::new(models::metadata(&metadata)))
    }

    async fn model_infer(&self, request: Request<ModelInferRequest>) -> GrpcResult<ModelInferResponse> {
        self.0.infer(request.into_inner()).await
    }

    type ModelStreamInferStream = ResponseStream;

    async fn model_stream_infer(
        &self,
        request: Request<Streaming<ModelInferRequest>>,
    ) -> GrpcResult<ResponseStream> {
        let (metadata, _, requests) = request.into_parts();
        Ok(Response::new(stream::open(Arc::clone(&self.0), metadata.into_headers(), requests)))
    }

    async fn model_config(&self, request: Request<ModelConfigRequest>) -> GrpcResult<ModelConfigResponse> {
        let ModelConfigRequest { name, version } = request.into_inner();
        self.0.may(Permission::Models, Some(&name))?;
        let models = self.described(&name, &version).await;
        let model =
            self.0.gateway.find_ready(&models, &name, non_empty(&version)).map_err(status::of_fault)?;
        Ok(Response::new(ModelConfigResponse { config: Some(models::config(ModelConfig::of(model))) }))
    }

    async fn model_statistics(
        &self,
        request: Request<ModelStatisticsRequest>,
    ) -> GrpcResult<ModelStatisticsResponse> {
        let state = &self.0;
        let ModelStatisticsRequest { name, version } = request.into_inner();
        let requested = (!name.is_empty()).then_some(name.as_str());
        state.may(Permission::Statistics, requested)?;
        let mut params = StatisticsParams::default();
        if let Some(name) = requested {
            find(&state.cluster().models(), name, non_empty(&version)).map_err(status::of_fault)?;
            let (model, version) = request::target(name, &version).map_err(status::of_fault)?;
            params = StatisticsParams { model: Some(model), version };
        }
        let _permit = state.shared().capacity.enter(state.client()).map_err(status::of_fault)?;
        let deadline = state.deadline();
        let stats = in_time(deadline, state.cluster().statistics(params, deadline)).await;
        let stats = stats.map_err(status::of_fault)?;
        let is_visible =
            |model: &ModelStatistics| state.may(Permission::Statistics, Some(&model.name)).is_ok();
        let model_stats = stats.models.into_iter().map(models::statistics).filter(is_visible).collect();
        Ok(Response::new(ModelStatisticsResponse { model_stats }))
    }

    async fn repository_index(
        &self,
        request: Request<RepositoryIndexRequest>,
    ) -> GrpcResult<RepositoryIndexResponse> {
        let state = &self.0;
        let models = self.0.gateway.models();
        state.may(Permission::Models, None)?;
        let is_visible = |row: &IndexRow<'_>| state.may(Permission::Models, Some(row.name)).is_ok();
        let rows = rest::index(&models, request.get_ref().ready).filter(is_visible);
        let models = rows.map(|row| models::index_row(&row)).collect();
        Ok(Response::new(RepositoryIndexResponse { models }))
    }

    async fn repository_model_load(
        &self,
        request: Request<RepositoryModelLoadRequest>,
    ) -> GrpcResult<RepositoryModelLoadResponse> {
        let RepositoryModelLoadRequest { model_name, parameters, .. } = request.into_inner();
        if let Some(name) = parameters.keys().next() {
            let text = "settings and files come from the nodes' repositories: a load takes no parameters";
            return Err(status::of_fault(invalid(format!("the parameter {:?}: {text}", excerpt(name)))));
        }
        self.change(Change::Load, &model_name).await?;
        Ok(Response::new(RepositoryModelLoadResponse {}))
    }

    async fn repository_model_unload(
        &self,
        request: Request<RepositoryModelUnloadRequest>,
    ) -> GrpcResult<RepositoryModelUnloadResponse> {
        // `unload_dependents` is ignored: only the named model is unloaded.
        self.change(Change::Unload, &request.get_ref().model_name).await?;
        Ok(Response::new(RepositoryModelUnloadResponse {}))
    }

    async fn system_shared_memory_status(
        &self,
        request: Request<SystemSharedMemoryStatusRequest>,
    ) -> GrpcResult<SystemSharedMemoryStatusResponse> {
        let SystemSharedMemoryStatusRequest { name } = request.into_inner();
        let regions = self.regions()?.status(non_empty(&name)).map_err(status::of_fault)?;
        let to_entry = |RegionStatus { name, key, offset, byte_size }| {
            let region = system_shared_memory_status_response::RegionStatus {
                name: name.clone(),
                key,
                offset,
                byte_size,
            };
            (name, region)
        };
        let regions = regions.into_iter().map(to_entry).collect();
        Ok(Response::new(SystemSharedMemoryStatusResponse { regions }))
    }

    async fn system_shared_memory_register(
        &self,
        request: Request<SystemSharedMemoryRegisterRequest>,
    ) -> GrpcResult<SystemSharedMemoryRegisterResponse> {
        let SystemSharedMemoryRegisterRequest { name, key, offset, byte_size } = request.into_inner();
        let registration = Registration { key, offset, byte_size };
        self.regions()?.register(&name, &registration).map_err(status::of_fault)?;
        Ok(Response::new(SystemSharedMemoryRegisterResponse {}))
    }

    async fn system_shared_memory_unregister(
        &self,
        request: Request<SystemSharedMemoryUnregisterRequest>,
    ) -> GrpcResult<SystemSharedMemoryUnregisterResponse> {
        self.regions()?.unregister(non_empty(&request.into_inner().name));
        Ok(Response::new(SystemSharedMemoryUnregisterResponse {}))
    }

    async fn cuda_shared_memory_status(
        &self,
        _: Request<CudaSharedMemoryStatusRequest>,
    ) -> GrpcResult<CudaSharedMemoryStatusResponse> {
        not_served(NO_CUDA_MEMORY)
    }

    async fn cuda_shared_memory_register(
        &self,
        _: Request<CudaSharedMemoryRegisterRequest>,
    ) -> GrpcResult<CudaSharedMemoryRegisterResponse> {
        not_served(NO_CUDA_MEMORY)
    }

    async fn cuda_shared_memory_unregister(
        &self,
        _: Request<CudaSharedMemoryUnregisterRequest>,
    ) -> GrpcResult<CudaSharedMemoryUnregisterResponse> {
        not_served(NO_CUDA_MEMORY)
    }

    async fn trace_setting(&self, _: Request<TraceSettingRequest>) -> GrpcResult<TraceSettingResponse> {
        not_served(
            "traces have no settings: send a W3C `traceparent` with a call, and it goes on to the node",
        )
    }

    async fn log_settings(&self, request: Request<LogSettingsRequest>) -> GrpcResult<LogSettingsResponse> {
        let state = &self.0;
        let LogSettingsRequest { settings } = request.into_inner();
        let Some(control) = state.cluster().log() else {
            return not_served("the log of this gateway cannot be changed while it runs");
        };
        if !settings.is_empty() {
            state.may(Permission::Logging, None)?;
            let change = models::log_change(settings).map_err(status::of_fault)?;
            let directives = change.apply(&control.level()).map_err(|why| status::of_fault(invalid(why)))?;
            control.set_level(&directives).map_err(|why| status::of_fault(invalid(why)))?;
        }
        let settings = models::log_settings(&LogSettings::of(&control.level()));
        Ok(Response::new(LogSettingsResponse { settings }))
    }
}
