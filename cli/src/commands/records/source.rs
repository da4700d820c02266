//! Reads the cluster's records through one gateway, page by page.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use lineside_client::{Client, Standing};
use lineside_gateway::records::RecordsClient;
use lineside_mesh::Destination;
use lineside_records::{Correction, Filter, PAGE_RECORDS_MAX, Record, RecordId, Search, Verdict};
use lineside_wire::{
    Fault, FaultCode, MemberRow, ModelInfo, ModelParams, TaskInfo, display::printable, method,
    time::since_epoch, wall_clock,
};

use crate::{
    commands::connect::{call_failed, members},
    exit::{Exit, Failure},
    output,
};

/// The number of images that are fetched concurrently, which also limits those in memory.
const CONCURRENT_IMAGES_MAX: usize = 4;

pub(crate) struct Source<'a> {
    client: &'a Client,
    records: RecordsClient,
}

impl<'a> Source<'a> {
    /// Connects to this machine's gateway, or else to any live one.
    pub(crate) async fn find(client: &'a Client) -> Result<Self, Failure> {
        let gateways = members(client).await?.members.into_iter().filter(|row| {
            row.state.parse() == Ok(Standing::Alive)
                && row.member.as_ref().is_some_and(|member| member.gateway)
        });
        let gateway = gateways.min_by_key(|row| row.node != client.node()).ok_or_else(|| {
            let remedy = "start one with `lineside up` or `lineside gateway`";
            Failure::new(
                Exit::Unreachable,
                "cannot read records",
                "gateways keep them, and none is alive",
                remedy,
            )
        })?;
        let to = Destination { node: gateway.node, address: gateway.address };
        Ok(Self { client, records: RecordsClient::new(client.pool().transport().clone(), to) })
    }

    pub(crate) const fn client(&self) -> &'a Client {
        self.client
    }

    /// Begins a search for the newest `limit` records.
    pub(crate) fn search(&self, filter: Filter, limit: usize) -> Pages<'_> {
        let (cursor, unreachable) = (None, BTreeSet::new());
        Pages {
            records: &self.records,
            filter,
            cursor,
            left: limit,
            is_at_end: false,
            recording: true,
            unreachable,
        }
    }

    pub(crate) async fn get(&self, id: &RecordId) -> Result<Record, Failure> {
        self.records.get(id).await.map_err(|fault| failure("cannot read the record", &fault))
    }

    pub(crate) async fn image(&self, record: &Record) -> Result<Bytes, Failure> {
        self.records.image(&record.id).await.map_err(|fault| failure("cannot read the image", &fault))
    }

    /// Streams the records in order, each with its image if it has one.
    pub(crate) fn images<'r>(
        &self,
        records: &'r [Record],
    ) -> impl Stream<Item = (&'r Record, Option<Result<Bytes, Failure>>)> + Unpin {
        let fetch = move |record: &'r Record| {
            Box::pin(async move {
                (record, if record.image.is_some() { Some(self.image(record).await) } else { None })
            })
        };
        stream::iter(records).map(fetch).buffered(CONCURRENT_IMAGES_MAX)
    }

    /// Sets the true verdict, or removes the correction.
    pub(crate) async fn correct(
        &self,
        id: &RecordId,
        verdict: Option<Verdict>,
        label: Option<String>,
    ) -> Result<Record, Failure> {
        let by = crate::commands::connect::local_user();
        let now = since_epoch(wall_clock());
        let time_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let correction = verdict.map(|verdict| Correction { by, time_ms, verdict, label });
        self.records
            .correct(id, correction)
            .await
            .map_err(|fault| failure("the record is not corrected", &fault))
    }

    /// Returns the `predict` task of a model's serving version.
    pub(crate) async fn image_task(&self, name: &str) -> Result<Option<TaskInfo>, Failure> {
        let engine = serving_details(self.client, name).await?.and_then(|model| model.engine);
        Ok(engine.and_then(|engine| engine.tasks.into_iter().find(|task| task.section == TaskInfo::PREDICT)))
    }
}

/// Returns the version of a model that serves requests, with the details of its tasks.
pub(crate) async fn serving_details(client: &Client, name: &str) -> Result<Option<ModelInfo>, Failure> {
    let rows = members(client).await?.members;
    let Some((row, model)) = serving(&rows, name) else { return Ok(None) };
    // A truncated member list omits task settings.
    if model.engine.iter().flat_map(|engine| &engine.tasks).any(|task| !task.settings.is_empty()) {
        return Ok(Some(model.clone()));
    }
    let params = ModelParams { model: model.name.clone(), version: Some(model.version) };
    let response = client.ask_member(row.node, method::MODELS_GET, &params).await;
    response.map(Some).map_err(|error| call_failed(&error))
}

/// Returns the version of a model that serves requests, with a member that has it.
pub(crate) fn serving<'r>(rows: &'r [MemberRow], name: &str) -> Option<(&'r MemberRow, &'r ModelInfo)> {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let models = present
        .flat_map(|row| row.member.iter().flat_map(|member| &member.models).map(move |model| (row, model)));
    models
        .filter(|(_, model)| model.name.as_str() == name && model.takes_requests())
        .max_by_key(|(_, model)| model.precedence())
}

/// A search in progress, newest records first.
pub(crate) struct Pages<'a> {
    records: &'a RecordsClient,
    filter: Filter,
    cursor: Option<RecordId>,
    left: usize,
    is_at_end: bool,
    recording: bool,
    unreachable: BTreeSet<String>,
}

impl Pages<'_> {
    /// Returns the next page, which may be empty. There is always a first one.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Record>>, Failure> {
        if self.is_at_end || self.left == 0 {
            return Ok(None);
        }
        let limit = self.left.min(PAGE_RECORDS_MAX);
        let search = Search { filter: self.filter.clone(), cursor: self.cursor.take(), limit };
        let found = self
            .records
            .search(search)
            .await
            .map_err(|fault| failure("cannot search the records", &fault))?;
        self.left = self.left.saturating_sub(found.page.records.len());
        self.is_at_end = found.page.next.is_none();
        self.cursor = found.page.next;
        self.recording = found.recording;
        self.unreachable.extend(found.unreachable);
        Ok(Some(found.page.records))
    }

    /// Returns the records of all pages.
    pub(crate) async fn all(&mut self) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        while let Some(page) = self.next().await? {
            records.extend(page);
        }
        Ok(records)
    }

    /// Whether older records follow those that were returned.
    pub(crate) const fn has_more(&self) -> bool {
        !self.is_at_end
    }

    /// Returns why no record was found.
    pub(crate) const fn why_empty(&self) -> &'static str {
        if self.recording {
            "no record matches"
        } else {
            "nothing is being recorded: set records.models, see docs/guides/records.md"
        }
    }

    /// Returns the members that could not be queried for at least one page.
    pub(crate) fn unreachable(&self) -> Vec<String> {
        self.unreachable.iter().cloned().collect()
    }

    /// Prints a warning for each member that could not be queried.
    pub(crate) fn warn_of_unreachable(&self) {
        for name in &self.unreachable {
            let name = printable(name);
            output::note(format_args!("warning: {name} could not be queried, so its records are missing"));
        }
    }
}

fn failure(what: &str, fault: &Fault) -> Failure {
    let (exit, remedy) = match fault.code {
        FaultCode::Unreachable | FaultCode::Busy => {
            (Exit::Unreachable, "try again; `lineside status` shows the cluster's health")
        }
        FaultCode::MethodNotFound => (Exit::Failure, "`lineside records` lists the records"),
        _ => (Exit::Failure, ""),
    };
    Failure::new(exit, what, &fault.message, remedy)
}
