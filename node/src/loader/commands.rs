//! The loader's commands: load, unload, and load on demand.

use std::{collections::BTreeSet, time::Duration};

use lineside_node_repository::{LoadError, VersionId, clipped};
use lineside_node_runtime::backend::{MESSAGE_CHARS_MAX, guarded};
use lineside_wire::{
    ANSWER_LIST_BYTES_MAX, Fault, FaultCode, ModelInfo, ModelName, ModelParams, ModelState, ModelVersion,
    ModelsResult, PayloadBuilder, Withheld, shorten_models,
};
use tracing::{debug, info, warn};

use super::{Command, Loader};
use crate::reload::KnownVersion;

/// How long an unload waits for the version's calls to drain. After this timeout, the memory is freed later.
const UNLOAD_WAIT_MAX: Duration = Duration::from_secs(30);

impl Loader {
    pub(super) fn execute(&mut self, command: Command) {
        let (reply, outcome) = match command {
            Command::Load(params, reply) => (reply, self.load_again(&params)),
            Command::Unload(params, reply) => (reply, self.unload(&params)),
            Command::Demand(id) => return self.load_for_calls(&id),
            Command::Validate { repository, id, is_rollback, reply } => {
                return drop(reply.send(self.validate(&repository, &id, is_rollback)));
            }
        };
        // Before the response, after which a caller expects the pipelines to have followed.
        self.follow_steps();
        match outcome {
            Ok(mut models) => {
                shorten_models(&mut models, ANSWER_LIST_BYTES_MAX);
                reply.answer(&ModelsResult { models }, None, PayloadBuilder::new());
            }
            Err(fault) => reply.fail(&fault, None),
        }
    }

    fn load_again(&mut self, params: &ModelParams) -> Result<Vec<ModelInfo>, Fault> {
        let unreadable = |reason: LoadError| Fault::new(FaultCode::ModelUnavailable, reason.to_string());
        let mut scan = self.scan().map_err(unreadable)?;
        let name = &params.model;
        let present = scan.of(name);
        let requested: Vec<_> =
            present.keys().copied().filter(|version| is_of(params, name, *version)).collect();
        if requested.is_empty() {
            return Err(self.not_in_repository(params));
        }
        let open = |version: &ModelVersion| self.known.get(name)?.get(version)?.open_file.as_ref();
        if let Some(file) = requested.iter().find_map(open) {
            let text =
                format!("{} is open for writing: load it once its writer has closed it", file.display());
            return Err(Fault::new(FaultCode::ModelUnavailable, text));
        }
        for version in &requested {
            let known = self.known_of(name, *version);
            (known.failed, known.unloaded, known.pinned) = (None, None, false);
        }
        let mut chosen = self.chosen(&scan, name);
        if let Some(version) = params.version.filter(|version| !chosen.contains(version)) {
            // An explicitly requested version overrides the version policy.
            self.known_of(name, version).pinned = true;
            chosen.insert(version);
        }
        let tried: BTreeSet<_> = requested.into_iter().filter(|version| chosen.contains(version)).collect();
        let failures = self.load_requested(&mut scan, name, tried.clone());
        self.list_idle_versions(&scan);
        self.last_scan = scan;
        let failed = |version: &ModelVersion| failures.iter().any(|(failed, _)| failed == version);
        // If only some versions failed, the list shows which serve.
        if !tried.is_empty() && tried.iter().all(failed) {
            Err(self.none_loaded(name, &failures))
        } else {
            Ok(self.listed(params))
        }
    }

    fn none_loaded(&self, name: &ModelName, failures: &[(ModelVersion, String)]) -> Fault {
        let reasons = failures.iter().map(|(version, reason)| {
            let kept = match self.context.loaded_models.find(name, Some(*version)) {
                Ok(_) => "; what was loaded before keeps serving",
                Err(_) => "",
            };
            format!("{name} version {version}: {reason}{kept}")
        });
        let mut text = reasons.collect::<Vec<_>>().join("; ");
        let serving = self.context.loaded_models.find(name, None).ok().map(|model| model.id.version);
        if let Some(other) = serving.filter(|version| failures.iter().all(|(failed, _)| failed != version)) {
            text += &format!("; version {other} serves");
        }
        Fault::new(FaultCode::ModelRejected, clipped(&text, MESSAGE_CHARS_MAX))
    }

    fn unload(&mut self, params: &ModelParams) -> Result<Vec<ModelInfo>, Fault> {
        let known = self.listed(params);
        if known.is_empty() {
            return Err(self.not_in_repository(params));
        }
        for info in known {
            let id = VersionId { name: info.name, version: info.version };
            let stamps = self.last_scan.stamps(&id).cloned();
            let known = self.known_of(&id.name, id.version);
            let unloaded = stamps.or_else(|| known.loaded.take());
            *known = KnownVersion { unloaded, ..KnownVersion::default() };
            let Some(model) = self.context.loaded_models.set_inactive(&id, ModelState::Unloading, None)
            else {
                self.context.loaded_models.set_inactive(
                    &id,
                    ModelState::Unavailable,
                    Some(Withheld::Unloaded.reason()),
                );
                continue;
            };
            let ended = model.ended();
            drop(model);
            self.rebind_pipelines();
            if !ended.within(UNLOAD_WAIT_MAX) {
                warn!(model = %id.name, version = %id.version, "calls are still running on an unloaded \
                    model");
            }
            self.context.loaded_models.set_inactive(
                &id,
                ModelState::Unavailable,
                Some(Withheld::Unloaded.reason()),
            );
            self.context.loaded_models.withdraw_files(&id);
            info!(model = %id.name, version = %id.version, "unloaded");
        }
        Ok(self.listed(params))
    }

    fn load_for_calls(&mut self, id: &VersionId) {
        let Some(pending_loads) = self.context.pending_loads.clone() else { return };
        let Some(is_optional) = pending_loads.is_load_optional(id) else {
            return debug!(model = %id.name, version = %id.version, "not loaded: no request is waiting for it");
        };
        self.is_load_optional = is_optional;
        let outcome = guarded(|| self.load_one(id)).map_err(LoadError::from).flatten().map_err(|reason| {
            let text = format!("{} version {} could not be loaded: {reason}", id.name, id.version);
            Fault::new(FaultCode::ModelUnavailable, clipped(&text, MESSAGE_CHARS_MAX))
        });
        self.is_load_optional = false;
        pending_loads.done(id, outcome.as_ref().copied(), is_optional);
    }

    fn load_one(&mut self, id: &VersionId) -> Result<(), LoadError> {
        let serves = |loader: &Self| loader.context.loaded_models.find(&id.name, Some(id.version)).map(drop);
        if serves(self).is_ok() {
            return Ok(());
        }
        let mut scan = self.scan()?;
        self.known_of(&id.name, id.version).requested = true;
        let failures = self.reconcile(&mut scan, &id.name);
        self.list_idle_versions(&scan);
        self.last_scan = scan;
        match failures.into_iter().find(|(version, _)| *version == id.version) {
            Some((_, reason)) => Err(LoadError::Files(reason)),
            None => serves(self).map_err(|fault| LoadError::Files(fault.message)),
        }
    }

    fn listed(&self, params: &ModelParams) -> Vec<ModelInfo> {
        let of = |info: &ModelInfo| is_of(params, &info.name, info.version);
        self.context.loaded_models.versions().into_iter().filter(of).collect()
    }

    fn not_in_repository(&self, params: &ModelParams) -> Fault {
        let model = &params.model;
        let version = params.version.map(|version| format!(" version {version}")).unwrap_or_default();
        let mut text = format!("{} holds no {model}{version}", self.context.opener.repository.display());
        let refused = self.context.loaded_models.refused();
        if let Some(near) = refused.iter().find(|refused| refused.listed_as().as_ref() == Some(model)) {
            text += &format!(", but {near}");
        }
        Fault::new(FaultCode::ModelNotFound, clipped(&text, MESSAGE_CHARS_MAX))
    }
}

fn is_of(params: &ModelParams, name: &ModelName, version: ModelVersion) -> bool {
    params.model == *name && params.version.is_none_or(|wanted| wanted == version)
}
