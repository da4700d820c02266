//! What `lineside models teach` leaves in a model's files for the node that serves it.

use serde::{Deserialize, Serialize};

/// The key of the graph's metadata that has the region which the graph cuts out, as `LEFT,TOP,RIGHT,BOTTOM`.
pub const REGION_KEY: &str = "lineside.teaching.region";

/// The same for the station's region to which the images were cropped.
pub const STATION_REGION_KEY: &str = "lineside.teaching.station_region";

/// The key of the graph's metadata that has the number of bad images which chose the threshold.
pub const BAD_IMAGES_KEY: &str = "lineside.teaching.bad_images";

/// The key of the graph's metadata that names its checks, separated by commas. Models of 0.4.0 lack it.
pub const CHECKS_KEY: &str = "lineside.teaching.checks";

/// The graph's output that has a score for each of them. The highest is the model's score.
pub const CHECKS_OUTPUT: &str = "check_scores";

/// The key of the graph's metadata that has the least and the most width over height of an image, as `LEAST,MOST`.
pub const PROPORTIONS_KEY: &str = "lineside.teaching.proportions";

/// The file beside the graph that has the report for people. It states the graph's SHA-256.
pub const REPORT_FILE: &str = "report.txt";

/// Largest such file, in bytes: it travels with the model's state.
pub const REPORT_BYTES_MAX: u64 = 12 << 10;

/// Which part of a camera's image a model was made for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Framing {
    /// Whether it cuts fixed regions out of the image that it gets.
    pub has_region: bool,
    /// The station's region that it was taught with: left, top, right and bottom.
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
