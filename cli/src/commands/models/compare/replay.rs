//! `lineside models replay`: a member's child process for a review or a heat map. It fetches records and versions, and
//! writes its result as JSON.

use std::collections::BTreeSet;

use lineside_node::{Opening, Sha256};
use lineside_records::{Filter, PAGE_RECORDS_MAX, Record, Verdict};
use lineside_teach_driver::{
    replay::{Order, Pair, Replay, Setup, as_inspected, taught_images, with_heatmap},
    runner::Runner,
};
use lineside_wire::{ModelName, ModelVersion};

use super::{
    super::{child::Child, push::temporary_directory},
    repository::Repositories,
};
use crate::{
    commands::records::source::Source,
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Progress},
};

/// The newest records of a recipe that are replayed, as (verdict, whether the image is on disk, count). Images in
/// memory come first, because new parts evict them. A NOK that would pass matters most.
const REPLAYED: [(Verdict, bool, usize); 3] =
    [(Verdict::Ok, false, 40), (Verdict::Nok, true, 200), (Verdict::Ok, true, 50)];

/// The maximum number of records of one kind that are searched to find a recipe's records.
const SEARCHED_MAX: usize = 5 * PAGE_RECORDS_MAX;

pub(in crate::commands::models) fn for_member(
    Child { request: order, config, opening, common }: Child<Order>,
) -> Outcome {
    let directory = temporary_directory()?;
    common.run(async move |source, _| {
        let repositories = Repositories::new(source.client(), &config, directory.path());
        let replayer = Replayer { source: &source, repositories, opening: &opening };
        match order {
            Order::Compare { station, pairs } => {
                let mut replays = Vec::new();
                for pair in &pairs {
                    replays.push(Box::pin(replayer.compare(&station, pair)).await?);
                }
                output::json(&replays)?;
            }
            Order::Heatmap { record, setup } => {
                let failed = |why: String| Failure::new(Exit::Failure, why, "", "");
                let image = source.image(&source.get(&record).await?).await?;
                let image = as_inspected(image, setup.region).map_err(|error| failed(error.to_string()))?;
                let (runner, _) = Box::pin(replayer.load("heatmap", &setup)).await?;
                output::json(&runner.predict(&image, with_heatmap()).await.map_err(failed)?.0)?;
            }
        }
        Ok(Exit::Ok)
    })
}

struct Replayer<'a> {
    source: &'a Source<'a>,
    repositories: Repositories<'a>,
    opening: &'a Opening,
}

impl Replayer<'_> {
    async fn compare(&self, station: &str, pair: &Pair) -> Result<Replay, Failure> {
        let (mut replay, mut progress) = (Replay::default(), Progress::for_program());
        let records = self.records(station, pair).await?;
        if records.is_empty() {
            return Ok(replay);
        }
        progress.count("loading", 0, 1);
        let ([before, after], number) = (&pair.setups, pair.numbers[0]);
        let (line, mut taught) = Box::pin(self.load(&format!("line-{number}"), before)).await?;
        let mut draft = None;
        if (&before.model, before.version, &before.taught) != (&after.model, after.version, &after.taught) {
            let (runner, images) = Box::pin(self.load(&format!("draft-{number}"), after)).await?;
            taught.extend(images);
            draft = Some(runner);
        }
        let runners = [&line, draft.as_ref().unwrap_or(&line)];
        for (done, record) in records.iter().enumerate() {
            progress.count("comparing", done, records.len());
            match self.source.image(record).await {
                Ok(image) if taught.contains(&Sha256::of(&image)) => replay.left_out += 1,
                Ok(image) => replay.parts.push(Box::pin(pair.replay(runners, record, &image)).await),
                // The image was evicted from memory after the search.
                Err(_) if record.image_buffered => {}
                Err(_) => replay.skipped += 1,
            }
        }
        Ok(replay)
    }

    async fn records(&self, station: &str, pair: &Pair) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        for (verdict, is_stored, count) in REPLAYED {
            let (station, verdicts) = (Some(station.to_owned()), vec![verdict]);
            let filter = Filter { station, verdicts, has_image: Some(is_stored), ..Filter::default() };
            let (mut pages, wanted) = (self.source.search(filter, SEARCHED_MAX), records.len() + count);
            while records.len() < wanted
                && let Some(page) = pages.next().await?
            {
                records
                    .extend(page.into_iter().filter(|it| pair.is_of(it) && (is_stored || it.image_buffered)));
            }
            records.truncate(wanted);
            if let Some(member) = pages.unreachable().first() {
                let what = format!("{member} could not be queried, so its records are missing");
                return Err(Failure::new(Exit::Unreachable, what, "", ""));
            }
        }
        Ok(records)
    }

    /// Loads a version. Returns its runner, and the hashes of the images that taught it.
    async fn load(&self, folder: &str, setup: &Setup) -> Result<(Runner, BTreeSet<String>), Failure> {
        let name =
            setup.model.parse::<ModelName>().or_fail(Exit::Usage, "the model's name is invalid", "")?;
        let (version, path) =
            (setup.version.map(ModelVersion), setup.taught.as_ref().map(|(path, _)| path.as_path()));
        let (side, folder) = Box::pin(self.repositories.single(folder, (&name, version), path)).await?;
        Ok((Runner::start(&side, &name, self.opening, None).await?, taught_images(&folder)?))
    }
}
