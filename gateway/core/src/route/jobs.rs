//! Operations about jobs.

use super::{BINARY, EVENTS, Endpoint, FORM, JSON, Operation, operation::OF_JOBS};
use crate::auth::Permission;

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
    post(JobAction::Create, "jobs", "createPrediction", &[
        "/v1/predictions",
        "/v1/models/{owner}/{model}/predictions",
    ])
    .says(
        "Hand in a job",
        "In the form of Replicate's predictions. Any request that runs a model becomes a job, too, with the header \
         `Prefer: respond-async`. `Prefer: wait=5` holds the answer for up to so many seconds while the job runs.",
    )
    .with(&OF_JOBS)
    .takes(&[(JSON, "NewJob")])
    .receipt(201)
    .refuses(&[404, 409, 422, 501, 503]),
    get(JobAction::List, "jobs", "listPredictions", &["/v1/predictions"])
        .says("Your jobs", "The latest first; those of the key that asks, and of no other.")
        .with(&["Limit", "Cursor", "JobStatus"])
        .gives(&[(JSON, "Jobs")])
        .refuses(&[501, 503]),
    get(JobAction::AllEvents, "jobs_events", "getPredictionsEvents", &["/v1/predictions/events"])
        .says(
            "The changes of all your jobs, as events",
            "Each `event: prediction` has the document of a job without its result, and its `id` resumes the stream after \
             a break (Last-Event-ID). Without one, the stream begins now.",
        )
        .gives(&[(EVENTS, "Text")]),
    get(JobAction::Get, "job", "getPrediction", &["/v1/predictions/{id}"])
        .says("One job", "With its result, where that is JSON. Every gateway answers for every job.")
        .with(&["After", "WaitMs"])
        .gives(&[(JSON, "Job")])
        .refuses(&[404, 410, 501, 503]),
    get(JobAction::Output, "job_output", "getPredictionOutput", &["/v1/predictions/{id}/output"])
        .says(
            "The answer to its request",
            "Status, headers and bytes are those that the same request would have had at once.",
        )
        .receipt(202)
        .also(&[(200, "The answer, in the form of its route.")])
        .refuses(&[404, 409, 410, 501, 503]),
    get(JobAction::Events, "job_events", "getPredictionEvents", &["/v1/predictions/{id}/events"])
        .says(
            "The changes of a job, as events",
            "Each `event: prediction` has the whole document, and its `id` resumes the stream after a break \
             (Last-Event-ID). The last one is that of its end.",
        )
        .gives(&[(EVENTS, "Text")]),
    get(JobAction::Secret, "webhook_secret", "getWebhookSecret", &["/v1/webhooks/default/secret"])
        .says(
            "What webhooks are checked with",
            "Each key has a secret of its own, by Standard Webhooks 1.0.0.",
        )
        .gives(&[(JSON, "WebhookSecret")])
        .refuses(&[501]),
    post(JobAction::CreateFile, "files", "createFile", &["/v1/files"])
        .says("Hand in a file", "With the requests of a batch, a line each: `custom_id`, `method`, `url` and `body`.")
        .takes(&[(FORM, "FileForm")])
        .gives(&[(JSON, "File")])
        .refuses(&[501, 503]),
    get(JobAction::ListFiles, "files", "listFiles", &["/v1/files"])
        .says("Your files", "The latest first.")
        .with(&["Limit", "AfterId"])
        .gives(&[(JSON, "Files")])
        .refuses(&[501, 503]),
    get(JobAction::GetFile, "file", "retrieveFile", &["/v1/files/{id}"])
        .says("One file", "")
        .gives(&[(JSON, "File")])
        .refuses(&[404, 410, 501, 503]),
    get(JobAction::DeleteFile, "file", "deleteFile", &["/v1/files/{id}"])
        .deletes()
        .says("Delete a file", "Batches that were made of it go on.")
        .gives(&[(JSON, "DeletedFile")])
        .refuses(&[404, 409, 410, 501, 503]),
    get(JobAction::FileContent, "file_content", "downloadFile", &["/v1/files/{id}/content"])
        .says("Its content", "The file that a batch makes has a line for each request that was answered.")
        .gives(&[(BINARY, "Binary")])
        .refuses(&[404, 410, 501, 503]),
    post(JobAction::CreateBatch, "batches", "createBatch", &["/v1/batches"])
        .says(
            "Hand in a batch",
            "Each line of its file becomes a job. `url` may be that of any request that runs a model.",
        )
        .takes(&[(JSON, "NewBatch")])
        .gives(&[(JSON, "Batch")])
        .refuses(&[501, 503]),
    get(JobAction::ListBatches, "batches", "listBatches", &["/v1/batches"])
        .says("Your batches", "The latest first.")
        .with(&["Limit", "AfterId"])
        .gives(&[(JSON, "Batches")])
        .refuses(&[501, 503]),
    get(JobAction::GetBatch, "batch", "retrieveBatch", &["/v1/batches/{id}"])
        .says("One batch", "With how many of its requests are answered.")
        .gives(&[(JSON, "Batch")])
        .refuses(&[404, 410, 501, 503]),
    post(JobAction::CancelBatch, "batch_cancel", "cancelBatch", &["/v1/batches/{id}/cancel"])
        .says("Cancel a batch", "What is answered stays.")
        .gives(&[(JSON, "Batch")])
        .refuses(&[404, 410, 501, 503]),
    post(JobAction::Cancel, "job_cancel", "cancelPrediction", &["/v1/predictions/{id}/cancel"])
        .says("Cancel a job", "What runs is stopped. One that has ended stays as it is.")
        .gives(&[(JSON, "Job")])
        .refuses(&[404, 410, 501, 503]),
    post(JobAction::Retry, "job_retry", "retryPrediction", &["/v1/predictions/{id}/retry"])
        .says("Run a job again", "One that failed or was cancelled, with all its tries before it.")
        .gives(&[(JSON, "Job")])
        .refuses(&[404, 410, 501, 503]),
];
