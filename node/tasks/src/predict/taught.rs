//! What the files of a taught model say about its errors, and about the images that it takes.

use lineside_wire::teaching::{
    BAD_IMAGES_KEY, Framing, PROPORTIONS_KEY, REGION_KEY, REPORT_BYTES_MAX, REPORT_FILE, STATION_REGION_KEY,
};

use crate::{ModelContext, error::TaskError};

/// Empty for a model that was not taught.
#[derive(Debug, Default)]
pub(super) struct Taught {
    pub(super) missed_defects_unknown: bool,
    pub(super) framing: Option<Framing>,
    pub(super) report: String,
    /// The least and the most width over height.
    proportions: Option<[f32; 2]>,
}

impl Taught {
    pub(super) fn read(model: ModelContext<'_>) -> Self {
        let Some(bad_images) = model.graph.metadata.get(BAD_IMAGES_KEY) else { return Self::default() };
        let report = match model.folder.read(REPORT_FILE, REPORT_BYTES_MAX) {
            Ok(report) if report.contains(&model.graph.sha256) => report,
            // A graph that is pushed by itself inherits the text files of the version before.
            Ok(_) => format!("Its {REPORT_FILE} is that of another model."),
            Err(reason) => format!("Its report is missing: {reason}."),
        };
        let edges = |text: &String| {
            text.split(',').map(|edge| edge.parse().ok()).collect::<Option<Vec<u32>>>()?.try_into().ok()
        };
        let framing = Framing {
            has_region: model.graph.metadata.contains_key(REGION_KEY),
            station_region: model.graph.metadata.get(STATION_REGION_KEY).and_then(edges),
        };
        let proportions = model.graph.metadata.get(PROPORTIONS_KEY).and_then(|text| {
            let (least, most) = text.split_once(',')?;
            Some([least.parse().ok()?, most.parse().ok()?])
        });
        Self { missed_defects_unknown: bad_images == "0", framing: Some(framing), report, proportions }
    }

    /// # Errors
    /// An image of this size shows another view than the one that was taught. Stretched, it might pass.
    pub(super) fn check_view(&self, [width, height]: [u32; 2]) -> Result<(), TaskError> {
        match self.proportions {
            Some([least, most]) if !(least..=most).contains(&(width as f32 / height as f32)) => {
                Err(TaskError::Sent(format!(
                    "an image of {width} x {height} pixels does not show the view that was taught, which is \
                     {least:.2} to {most:.2} times as wide as high: send that view at any resolution, or teach the \
                     model from such images"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }
}
