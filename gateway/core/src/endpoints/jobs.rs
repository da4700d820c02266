//! Operations on jobs.

use super::{BINARY, EVENTS, Endpoint, FORM, JSON, Operation, operation::JOB_HEADERS};
use crate::admission::auth::Permission;

/// An endpoint for jobs, files or batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    Create,
    List,
    Get,
    Output,
    Cancel,
    Retry,
    Events,
    AllEvents,
    Secret,
    CreateFile,
    ListFiles,
    GetFile,
    FileContent,
    DeleteFile,
    CreateBatch,
    ListBatches,
    GetBatch,
    CancelBatch,
}

const fn get(
    action: JobAction,
    label: &'static str,
    id: &'static str,
    paths: &'static [&'static str],
) -> Operation {
    Operation::get(Endpoint::Jobs(action), label, "Jobs", id, paths).needs(Permission::Infer)
}

const fn post(
    action: JobAction,
    label: &'static str,
    id: &'static str,
    paths: &'static [&'static str],
) -> Operation {
    Operation::post(Endpoint::Jobs(action), label, "Jobs", id, paths).needs(Permission::Infer)
}

pub(super) const OPERATIONS: &[Operation] = &[
    post(
        JobAction::Create,
        "jobs",
        "createPrediction",
        &["/v1/predictions", "/v1/models/{owner}/{model}/predictions"],
    )
    .describe(
        "Submit a job",
        "In the format of Replicate's predictions. Any inference request also becomes a job with the header \
         `Prefer: respond-async`. `Prefer: wait=5` waits up to 5 seconds for the job to finish.",
    )
    .with(&JOB_HEADERS)
    .takes(&[(JSON, "NewJob")])
    .receipt(201)
    .errors(&[404, 409, 422, 501, 503]),
    get(JobAction::List, "jobs", "listPredictions", &["/v1/predictions"])
        .describe("List jobs", "The caller's own jobs, newest first.")
        .with(&["Limit", "Cursor", "JobStatus", "OfIdempotencyKey"])
        .gives(&[(JSON, "Jobs")])
        .errors(&[501, 503]),
    get(JobAction::AllEvents, "jobs_events", "getPredictionsEvents", &["/v1/predictions/events"])
        .describe(
            "Stream events of all your jobs",
            "Each `event: prediction` contains a job without its result. Send its `id` as Last-Event-ID to \
             resume after a disconnect; otherwise the stream starts now.",
        )
        .gives(&[(EVENTS, "Text")]),
    get(JobAction::Get, "job", "getPrediction", &["/v1/predictions/{id}"])
        .describe("Get a job", "Includes the result if it is JSON. Any gateway can return any job.")
        .with(&["After", "WaitMs"])
        .gives(&[(JSON, "Job")])
        .errors(&[404, 410, 501, 503]),
    get(JobAction::Output, "job_output", "getPredictionOutput", &["/v1/predictions/{id}/output"])
        .describe(
            "Get a job's response",
            "Status, headers and body are the same as for a synchronous request.",
        )
        .receipt(202)
        .also(&[(200, "The response, in the format of the job's route.")])
        .errors(&[404, 409, 410, 501, 503]),
    get(JobAction::Events, "job_events", "getPredictionEvents", &["/v1/predictions/{id}/events"])
        .describe(
            "Stream events of a job",
            "Each `event: prediction` contains the whole job. Send its `id` as Last-Event-ID to resume after \
             a disconnect. The stream ends when the job finishes.",
        )
        .gives(&[(EVENTS, "Text")]),
    get(JobAction::Secret, "webhook_secret", "getWebhookSecret", &["/v1/webhooks/default/secret"])
        .describe(
            "Get the webhook signing secret",
            "Each client has its own secret. Signatures follow Standard Webhooks 1.0.0.",
        )
        .gives(&[(JSON, "WebhookSecret")])
        .errors(&[501]),
    post(JobAction::CreateFile, "files", "createFile", &["/v1/files"])
        .describe(
            "Upload a file",
            "The requests of a batch, one per line: `custom_id`, `method`, `url` and `body`.",
        )
        .takes(&[(FORM, "FileForm")])
        .gives(&[(JSON, "File")])
        .errors(&[501, 503]),
    get(JobAction::ListFiles, "files", "listFiles", &["/v1/files"])
        .describe("List files", "Newest first.")
        .with(&["Limit", "AfterId"])
        .gives(&[(JSON, "Files")])
        .errors(&[501, 503]),
    get(JobAction::GetFile, "file", "retrieveFile", &["/v1/files/{id}"])
        .describe("Get a file", "")
        .gives(&[(JSON, "File")])
        .errors(&[404, 410, 501, 503]),
    get(JobAction::DeleteFile, "file", "deleteFile", &["/v1/files/{id}"])
        .deletes()
        .describe("Delete a file", "Batches that were created from it continue.")
        .gives(&[(JSON, "DeletedFile")])
        .errors(&[404, 409, 410, 501, 503]),
    get(JobAction::FileContent, "file_content", "downloadFile", &["/v1/files/{id}/content"])
        .describe("Get a file's content", "The output file of a batch has one line per completed request.")
        .gives(&[(BINARY, "Binary")])
        .errors(&[404, 410, 501, 503]),
    post(JobAction::CreateBatch, "batches", "createBatch", &["/v1/batches"])
        .describe(
            "Submit a batch",
            "Each line of the input file becomes a job. `url` can be any inference route.",
        )
        .takes(&[(JSON, "NewBatch")])
        .gives(&[(JSON, "Batch")])
        .errors(&[501, 503]),
    get(JobAction::ListBatches, "batches", "listBatches", &["/v1/batches"])
        .describe("List batches", "Newest first.")
        .with(&["Limit", "AfterId"])
        .gives(&[(JSON, "Batches")])
        .errors(&[501, 503]),
    get(JobAction::GetBatch, "batch", "retrieveBatch", &["/v1/batches/{id}"])
        .describe("Get a batch", "Includes the number of completed requests.")
        .gives(&[(JSON, "Batch")])
        .errors(&[404, 410, 501, 503]),
    post(JobAction::CancelBatch, "batch_cancel", "cancelBatch", &["/v1/batches/{id}/cancel"])
        .describe("Cancel a batch", "Completed results are kept.")
        .gives(&[(JSON, "Batch")])
        .errors(&[404, 410, 501, 503]),
    post(JobAction::Cancel, "job_cancel", "cancelPrediction", &["/v1/predictions/{id}/cancel"])
        .describe("Cancel a job", "A running job is stopped. A finished job is unchanged.")
        .gives(&[(JSON, "Job")])
        .errors(&[404, 410, 501, 503]),
    post(JobAction::Retry, "job_retry", "retryPrediction", &["/v1/predictions/{id}/retry"])
        .describe("Retry a job", "For a failed or cancelled job. It gets the full number of attempts again.")
        .gives(&[(JSON, "Job")])
        .errors(&[404, 410, 501, 503]),
];
