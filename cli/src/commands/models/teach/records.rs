//! Takes labelled images from a station's records, and from the set that taught the serving version.

use futures_util::StreamExt as _;
use lineside_records::{Filter, Record, Verdict};
use lineside_teach::{Example, IMAGES_MAX, Label, Origin};
use lineside_teach_driver::store::Store;
use lineside_wire::ModelName;

use super::{Inputs, TeachArgs};
use crate::{
    commands::records::source::Source,
    exit::{Exit, Failure},
    output::{self, Progress},
};

/// The maximum number of model-labelled records of each verdict, newest first. More would outweigh the images that a
/// person has checked.
const MODEL_LABELLED_MAX: usize = 200;

pub(super) struct RecordImporter<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) store: &'a Store,
    pub(super) name: &'a ModelName,
    pub(super) station: &'a str,
}

impl RecordImporter<'_> {
    pub(super) async fn gather(
        &self,
        args: &TeachArgs,
        inputs: &mut Inputs,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let station = self.station;
        let all = Filter { station: Some(station.to_owned()), ..Filter::default() };
        let mut newest = self.source.search(all.clone(), 1);
        if newest.all().await?.is_empty() {
            let what = format!("the station {station} has no records");
            let remedy = "`lineside stations` lists the stations; one keeps records with record = true";
            return Err(Failure::new(Exit::Failure, what, newest.why_empty(), remedy));
        }
        progress.stage(format_args!("fetching the records of {station}"));
        let mut count = self.add(Filter { corrected: Some(true), ..all.clone() }, IMAGES_MAX, inputs).await?;
        for verdict in [Verdict::Ok, Verdict::Nok].into_iter().filter(|_| args.model_labelled) {
            let unconfirmed = Filter {
                corrected: Some(false),
                has_image: Some(true),
                verdicts: vec![verdict],
                ..all.clone()
            };
            count += self.add(unconfirmed, MODEL_LABELLED_MAX, inputs).await?;
        }
        if count == 0 {
            inputs.examples.notes.push(format!(
                "No record of {station} can be used for teaching. Correct or confirm some with \
                 `lineside records correct`, or add --model-labelled."
            ));
        }
        if args.good.is_empty() {
            self.add_earlier(args.model_labelled, inputs).await?;
        }
        Ok(())
    }

    /// Adds the newest matching records, and returns the number added.
    async fn add(&self, filter: Filter, limit: usize, inputs: &mut Inputs) -> Result<usize, Failure> {
        let mut pages = self.source.search(filter, limit);
        let (mut records, mut count) = (pages.all().await?, 0);
        records.retain(|record| self.is_same_product(record));
        if !pages.unreachable().is_empty() {
            // A missing correction could leave a bad part among the good ones.
            let why = format!("{} could not be queried", output::abbreviated_list(&pages.unreachable()));
            let remedy = "bring that member back, or run `lineside records accept-loss` with its name";
            return Err(Failure::new(Exit::Unreachable, "records are missing", why, remedy));
        }
        if pages.has_more() {
            inputs.examples.notes.push(format!("Only the newest {limit} records of one kind are used."));
        }
        let mut images = self.source.images(&records);
        while let Some((record, image)) = images.next().await {
            self.check_whole_image(record)?;
            let name = record.id.to_string();
            let Some((label, origin)) = label(record) else { continue };
            match image {
                Some(Ok(image)) => {
                    let sha256 = self.store.put(&image)?;
                    inputs.recorded_nok.extend((record.verdict == Verdict::Nok).then(|| sha256.clone()));
                    inputs.examples.add(Example { name, sha256, label, origin });
                    count += 1;
                }
                Some(Err(failure)) => inputs.examples.leave_out(name, failure.why().to_owned()),
                None => inputs.examples.leave_out(name, "the record has no image".to_owned()),
            }
        }
        Ok(count)
    }

    /// Returns whether a record belongs to this model's product. Another recipe's parts look different, and would be
    /// taught as good ones.
    fn is_same_product(&self, record: &Record) -> bool {
        let name = self.name.as_str();
        record.recipe.is_none() || record.model == name || steps(record).any(|step| step["model"] == name)
    }

    /// Rejects a record whose image the model has seen only in crops.
    fn check_whole_image(&self, record: &Record) -> Result<(), Failure> {
        if steps(record).any(|step| step["model"] == self.name.as_str() && step["crops"].is_number()) {
            let what = format!("the records of {} cannot teach {}", self.station, self.name);
            let why = format!("they have whole images, and the pipeline {} gives it crops", record.model);
            return Err(Failure::new(
                Exit::Failure,
                what,
                why,
                "put images of single parts into --good and --bad",
            ));
        }
        Ok(())
    }

    /// Adds the images that taught the serving version.
    async fn add_earlier(&self, with_model_labelled: bool, inputs: &mut Inputs) -> Result<(), Failure> {
        let Some(serving) = inputs.serving.as_ref().filter(|serving| serving.is_taught) else {
            return Ok(());
        };
        let set = self.store.load(&serving.sha256).map_err(|why| {
            let what = format!("the images that taught {} {} are not here", self.name, serving.description);
            Failure::new(Exit::Failure, what, why, "run this command where it was taught, or give --good DIR")
        })?;
        inputs.framing = Some(set.framing);
        let mut unconfirmed = 0;
        for image in set.images {
            match image.origin {
                Origin::ModelLabelled if !with_model_labelled => {
                    unconfirmed += usize::from(!inputs.examples.contains(&image.sha256));
                }
                Origin::Correction if self.is_undone(&image).await => {
                    inputs.examples.leave_out(image.name, "its correction has been undone".to_owned());
                }
                Origin::ModelLabelled | Origin::Folder | Origin::Correction => inputs.earlier.push(image),
            }
        }
        if unconfirmed > 0 {
            let note =
                format!("{unconfirmed} model-labelled images of {} are left out.", serving.description);
            inputs.examples.notes.push(note);
        }
        Ok(())
    }

    /// Returns whether an image's correction was undone. The correction of an expired record still counts.
    async fn is_undone(&self, image: &Example) -> bool {
        let Ok(id) = image.name.parse() else { return false };
        self.source.get(&id).await.is_ok_and(|record| record.correction.is_none())
    }
}

/// Returns the steps of a pipeline's prediction.
fn steps(record: &Record) -> impl Iterator<Item = &serde_json::Value> {
    record.prediction.iter().filter_map(|prediction| prediction["steps"].as_array()).flatten()
}

fn label(record: &Record) -> Option<(Label, Origin)> {
    let corrected = record.correction.as_ref().map(|correction| (correction.verdict, Origin::Correction));
    match corrected.unwrap_or((record.verdict, Origin::ModelLabelled)) {
        (Verdict::Ok, origin) => Some((Label::Good, origin)),
        (Verdict::Nok, origin) => Some((Label::Bad, origin)),
        (Verdict::Unsure | Verdict::Error | Verdict::None, _) => None,
    }
}
