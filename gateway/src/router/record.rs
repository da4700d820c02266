//! Records a finished HTTP request in the metrics, the trace and the request logs.

use http::{StatusCode, request::Parts};
use lineside_gateway_core::{
    admission::auth::Caller,
    endpoints,
    errors::Rejection,
    flight::Flight,
    telemetry::{
        metrics::CLIENT_GONE,
        recent::{RequestOutcome, RequestRecord},
    },
    transport::{response::HttpResponse, upload::UploadTimes},
};
use lineside_wire::FaultCode;

use super::{Exchange, Source};

impl Exchange<'_> {
    pub(super) fn count(&self, outcome: &Result<HttpResponse, Rejection>, head: &Parts) {
        let (shared, took) = (&self.shard.shared, self.state.arrived.elapsed());
        let failed;
        let (summary, flight) = match outcome {
            Ok(response) => (RequestOutcome::well(response.status), response.flight.as_ref()),
            Err(rejection) => {
                failed = rejection.flight();
                (rejection.into(), failed.as_ref())
            }
        };
        shared.metrics.count_http(self.route, summary.status, took);
        self.count_for_key(&summary);
        // These routes also accept calls and jobs that have not run on any node.
        let is_inference = self.may_infer && !outcome.as_ref().is_ok_and(|response| response.node.is_none());
        if let Some(model) = self.state.model.get().filter(|_| is_inference) {
            let exists = || self.shard.models_for(model).iter().any(|known| known.name.as_str() == model);
            match self.source {
                Source::Connection(_) => shared.metrics.count_response(model, self.route, &summary, exists),
                // A job that finds the cluster busy runs again, so no client sees a rejection.
                Source::Job { .. } => shared.metrics.responded(model, self.route, summary.status, exists),
            }
        }
        let span = self.span.as_ref().filter(|_| is_inference);
        let record = || {
            let mut record = self.record(flight, &summary);
            record.limit = outcome.as_ref().err().and_then(|rejection| rejection.limit);
            record.load_us += self.state.load_time.get().map_or(0, |time| time.as_micros() as u64);
            record.upload_us =
                head.extensions.get().map_or(0, |upload: &UploadTimes| upload.duration.as_micros() as u64);
            record
        };
        if self.route == endpoints::RPC && outcome.is_ok() && flight.is_some() {
            // The JSON-RPC call has its own record, with the model and status that this response lacks.
            span.inspect(|span| shared.end_span(span, &record()));
        } else if is_inference || self.caller.is_some() {
            let is_notable = is_inference
                || summary.status == StatusCode::TOO_MANY_REQUESTS
                || summary.status == StatusCode::FORBIDDEN;
            let is_listed = is_notable && shared.lists_request(self.caller.as_ref(), flight, &summary, took);
            shared.record_request(is_listed, span, record);
        }
    }

    #[inline]
    fn count_for_key(&self, summary: &RequestOutcome<'_>) {
        if self.counts_for_key {
            self.shard.shared.count_request(self.caller.as_ref(), summary);
        }
        // These only make a job wait.
        let is_busy = || {
            summary.status == StatusCode::TOO_MANY_REQUESTS
                || summary.status == StatusCode::SERVICE_UNAVAILABLE
        };
        // A response without a code passes on a job's result, which was counted when the job ran.
        if summary.code.is_some() && self.may_infer && (self.counts_for_key || !is_busy()) {
            let model = self.state.model.get().map(String::as_str);
            self.shard.shared.count_unsuccessful(self.caller.as_ref(), model, summary);
        }
    }

    #[cold]
    fn count_cancelled(&self) {
        let (shared, took) = (&self.shard.shared, self.state.arrived.elapsed());
        shared.metrics.count_http(self.route, CLIENT_GONE, took);
        let message = Some("the client stopped waiting for the response");
        let summary =
            RequestOutcome { status: CLIENT_GONE, code: Some(FaultCode::Cancelled.name()), message };
        self.count_for_key(&summary);
        let is_listed = self.may_infer && shared.lists_request(self.caller.as_ref(), None, &summary, took);
        shared.record_request(is_listed, None, || self.record(None, &summary));
    }

    fn record(&self, flight: Option<&Flight>, summary: &RequestOutcome<'_>) -> RequestRecord {
        let request = (self.state.id.to_str().unwrap_or_default().to_owned(), self.route, self.state.arrived);
        let mut record = RequestRecord::new(
            self.shard.shared.now_ms(),
            request,
            self.state.model.get().cloned(),
            flight,
            summary,
        );
        record.client = self.caller.as_ref().and_then(Caller::client);
        record.owner = self.caller.as_ref().map(Caller::owner).unwrap_or_default();
        record.other_ids = self.ids.besides(&record.id);
        record
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        if !self.finished {
            self.count_cancelled();
        }
    }
}
