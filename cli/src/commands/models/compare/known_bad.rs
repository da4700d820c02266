//! `lineside models replay-known-bad`: a member's child process that tries a new version before it serves.

use std::time::Duration;

use lineside_member::KnownBadOrder;
use lineside_records::{Filter, Record, Verdict};
use lineside_wire::ModelName;
use tokio::time::Instant;

use super::{super::child::Child, Candidate, Comparer, Subject};
use crate::{
    commands::records::source::Source,
    exit::{Exit, Failure, Outcome},
    output::{self, Progress},
};

/// How many of the newest corrected records are searched, and how many of the newest NOK ones.
const SAMPLE_MAX: usize = 100;

/// How long the images of one model are replayed.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(60);

pub(in crate::commands::models) fn for_member(
    Child { request, config, opening, common }: Child<KnownBadOrder>,
) -> Outcome {
    let KnownBadOrder { name, version, folder, replayed } = request;
    let candidate = folder.map_or(Candidate::Version(version), Candidate::Path);
    common.run(async move |source, _| {
        let (mut objection, mut progress) = (None, Progress::start(true));
        for replayed in &replayed {
            let records = sample(&source, replayed).await?;
            if records.is_empty() || objection.is_some() {
                continue;
            }
            let subject =
                Subject { name: &name, replayed, candidate: &candidate, inherits: false, execution: None };
            let mut comparer =
                Box::pin(Comparer::start(source.client(), &subject, &config, &opening, &mut progress))
                    .await?;
            let started = Instant::now();
            for record in records.iter().take_while(|_| started.elapsed() < REPLAY_TIME_MAX) {
                // Newer parts may have evicted the image.
                if let Ok(image) = source.image(record).await {
                    comparer.add(record, &image, &mut progress).await;
                }
            }
            objection = comparer.comparison.passed_bad_parts();
        }
        output::json(&objection)?;
        Ok(Exit::Ok)
    })
}

/// Returns the records that a person confirmed as bad, and then the other NOK ones.
async fn sample(source: &Source<'_>, model: &ModelName) -> Result<Vec<Record>, Failure> {
    let all = Filter { model: Some(model.to_string()), has_image: Some(true), ..Filter::default() };
    let mut records =
        source.search(Filter { corrected: Some(true), ..all.clone() }, SAMPLE_MAX).all().await?;
    records.retain(|record| record.correction.as_ref().is_some_and(|it| it.verdict == Verdict::Nok));
    let uncorrected = Filter { verdicts: vec![Verdict::Nok], corrected: Some(false), ..all };
    records.extend(source.search(uncorrected, SAMPLE_MAX).all().await?);
    Ok(records)
}
