//! The metadata that `lineside models teach` stores in a model's files for the node that serves it.

use serde::{Deserialize, Serialize};

/// The graph metadata key for the region that the graph crops, as `LEFT,TOP,RIGHT,BOTTOM`.
pub const REGION_KEY: &str = "lineside.teaching.region";

/// The graph metadata key for the station's region to which the images were cropped.
pub const STATION_REGION_KEY: &str = "lineside.teaching.station_region";

/// The graph metadata key for the number of bad images used to choose the threshold.
pub const BAD_IMAGES_KEY: &str = "lineside.teaching.bad_images";

/// The graph metadata key for the names of the model's checks, separated by commas. The default is `surface`.
pub const CHECKS_KEY: &str = "lineside.teaching.checks";

/// The graph output with one score per check. The highest is the model's score.
pub const CHECKS_OUTPUT: &str = "check_scores";

/// The graph metadata key for the minimum and maximum aspect ratio (width over height) of an image, as `MIN,MAX`.
pub const PROPORTIONS_KEY: &str = "lineside.teaching.proportions";

/// The file next to the graph that holds the human-readable report. It states the graph's SHA-256.
pub const REPORT_FILE: &str = "report.txt";

/// The maximum size of [`REPORT_FILE`], in bytes, since it is sent with the model's state.
pub const REPORT_BYTES_MAX: u64 = 12 << 10;

/// The region of a camera's image that a model was made for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Framing {
    /// Whether the model crops fixed regions from its input image.
    pub has_region: bool,
    /// The station's region that the model was taught with: left, top, right and bottom.
    pub station_region: Option<[u32; 4]>,
}

impl Framing {
    /// Why the model does not fit a station with this region, as the rest of a sentence about the model.
    #[must_use]
    pub fn misfit(self, region: Option<[u32; 4]>) -> Option<String> {
        let show = |region: Option<[u32; 4]>| {
            region.map_or("the whole image".to_owned(), |edges| format!("{edges:?}"))
        };
        if self.has_region {
            return region.map(|edges| format!("has a region of its own, and gets {edges:?}"));
        }
        (self.station_region != region)
            .then(|| format!("was taught on {}, and gets {}", show(self.station_region), show(region)))
    }
}
