//! Compares a taught version with the serving one, and pushes it unless there are objections.

use std::collections::BTreeSet;

use lineside_client::Client;
use lineside_node::{Opening, Sha256};
use lineside_records::{Filter, Record, Verdict};
use lineside_teach_driver::{comparison::Report, store::Store, teaching::Taught};
use lineside_wire::{MemberRow, ModelInfo, ModelName, ModelVersion, method};
use serde::Serialize;

use super::{
    super::{
        compare::{Candidate, Comparer, Subject, text::Text},
        push::{PushReport, Upload},
    },
    TeachArgs, serving,
};
use crate::{
    commands::{connect::members, records::source::Source},
    config::Config,
    exit::{Exit, Failure, Outcome},
    output::{self, Format, Progress},
};

/// The newest records that are replayed, by verdict. Each takes two runs, and a NOK that would pass matters most.
const REPLAYED: [(Verdict, usize); 2] = [(Verdict::Nok, 200), (Verdict::Ok, 50)];

pub(super) struct Publisher<'a> {
    pub(super) args: &'a TeachArgs,
    pub(super) config: &'a Config,
    pub(super) opening: &'a Opening,
    pub(super) store: &'a Store,
    pub(super) taught: &'a Taught,
}

/// The result of publishing a taught version.
#[derive(Default, Serialize)]
pub(super) struct Publication {
    /// One comparison for the model, and one for each pipeline with it as a step, if they have records that were not
    /// used for teaching.
    comparisons: Vec<Report>,
    /// The reasons why the push needs `--accept`.
    objections: Vec<String>,
    pushed: Option<PushReport>,
}

impl Publisher<'_> {
    pub(super) fn publish(&self) -> Result<Publication, Failure> {
        let (name, format) = (&self.args.name, self.args.common.format());
        let mut publication = Publication::default();
        let connect = || self.args.common.connect.clone();
        connect()
            .run(async |client| Box::pin(self.examine(client, &mut publication)).await.map(|()| Exit::Ok))?;
        if format == Format::Table {
            publication
                .comparisons
                .iter()
                .try_for_each(|report| output::data(format_args!("\n{}", Text(report))))?;
        }
        if publication.objections.is_empty() || self.args.accept {
            self.taught.keep_images(self.store)?;
            let mut upload = Upload::of(&self.taught.folder, Some(name.clone()))?;
            // The comparisons above have a stricter rule.
            upload.accept = true;
            // Open a new connection, because unloading both versions and reading the files has blocked this thread for
            // seconds.
            connect().run_for(Some(method::MODELS_OFFER), async |client| {
                publication.pushed = Some(Box::pin(upload.push(client, format)).await?);
                Ok(Exit::Ok)
            })?;
        }
        Ok(publication)
    }

    /// Collects the comparisons and objections. Fetches the serving version again, because another may have been pushed
    /// meanwhile.
    async fn examine(&self, client: &Client, publication: &mut Publication) -> Result<(), Failure> {
        let (name, rows) = (&self.args.name, members(client).await?.members);
        if !self.taught.newly_missed.is_empty() {
            publication.objections.push(format!(
                "it passes bad images that were NOK: {}",
                output::abbreviated_list(&self.taught.newly_missed)
            ));
        }
        let Some(serving) = Box::pin(serving::find(client, name, self.store.work())).await? else {
            if models(&rows).any(|model| model.name == *name) {
                publication.objections.push(format!(
                    "the cluster has a model {name} that does not serve, and cannot be compared"
                ));
            }
            return Ok(());
        };
        if !serving.is_taught {
            publication.objections.push(format!("the serving {} was not taught", serving.description));
        }
        for replayed in [name.clone()].into_iter().chain(pipelines_with(&rows, name)) {
            match Box::pin(self.compare(client, &replayed)).await {
                Ok(None) => {}
                Ok(Some(report)) => {
                    publication.objections.extend(report.objections());
                    publication.comparisons.push(report);
                }
                Err(failure) => {
                    publication.objections.push(format!("{replayed} cannot be compared: {}", failure.why()));
                }
            }
        }
        if publication.comparisons.is_empty() && publication.objections.is_empty() {
            let description = &serving.description;
            output::note(format_args!(
                "note: there are no other recorded images to compare it with {description} on"
            ));
        }
        Ok(())
    }

    /// Compares both versions on the records of `replayed`. Returns `None` if all of its recorded images were used for
    /// teaching.
    async fn compare(&self, client: &Client, replayed: &ModelName) -> Result<Option<Report>, Failure> {
        let source = Source::find(client).await?;
        let (mut records, mut more, mut unreachable) = (Vec::<Record>::new(), false, Vec::new());
        for (verdict, limit) in REPLAYED {
            let (model, verdicts) = (Some(replayed.to_string()), vec![verdict]);
            let mut pages =
                source.search(Filter { model, verdicts, has_image: Some(true), ..Filter::default() }, limit);
            records.extend(pages.all().await?);
            more |= pages.has_more();
            unreachable.extend(pages.unreachable());
        }
        if !unreachable.is_empty() {
            return Err(Failure::new(
                Exit::Unreachable,
                format!("{} could not be queried", unreachable[0]),
                "",
                "",
            ));
        }
        let candidate = Candidate::Path(self.taught.folder.clone());
        let subject = Subject {
            name: &self.args.name,
            replayed,
            candidate: &candidate,
            inherits: false,
            execution: None,
        };
        let mut progress = Progress::start(self.args.common.format() == Format::Json);
        // Loading both versions takes seconds, so it is deferred until the first image.
        let mut comparer = None;
        for record in &records {
            let image = source.image(record).await?;
            if self.taught.examples.contains(&Sha256::of(&image)) {
                continue;
            }
            let comparer = match &mut comparer {
                Some(comparer) => comparer,
                None => {
                    progress.stage(format_args!(
                        "comparing it with the serving version, on records of {replayed}"
                    ));
                    let started = Comparer::start(client, &subject, self.config, self.opening, &mut progress);
                    comparer.insert(Box::pin(started).await?)
                }
            };
            comparer.add(record, &image, &mut progress).await;
        }
        let report = comparer.map(|comparer| comparer.report(more, Vec::new())).transpose()?;
        Ok(report.map(Report::of_teaching))
    }
}

impl Publication {
    pub(super) fn version(&self) -> Option<ModelVersion> {
        self.pushed.as_ref().map(PushReport::version)
    }

    /// Prints where the version serves, or fails with the objections.
    pub(super) fn outcome(&self, name: &ModelName, format: Format) -> Outcome {
        match &self.pushed {
            Some(pushed) => pushed.note(format),
            None if self.objections.is_empty() => {}
            None => {
                let remedy = "to push it anyway, run the command again with --accept";
                return Err(Failure::new(
                    Exit::Degraded,
                    format!("{name} is not pushed"),
                    self.objections.join("; "),
                    remedy,
                ));
            }
        }
        Ok(Exit::Ok)
    }
}

fn models(rows: &[MemberRow]) -> impl Iterator<Item = &ModelInfo> {
    rows.iter().flat_map(|row| &row.member).flat_map(|member| &member.models)
}

/// Returns the pipelines that have this model as a step.
fn pipelines_with(rows: &[MemberRow], name: &ModelName) -> BTreeSet<ModelName> {
    let value = format!("\"{name}\"");
    let has_step = |model: &&ModelInfo| {
        let mut settings =
            model.engine.iter().flat_map(|engine| &engine.tasks).flat_map(|task| &task.settings);
        settings.any(|setting| setting.key.starts_with("steps.") && setting.value == value)
    };
    models(rows).filter(has_step).map(|model| model.name.clone()).collect()
}
