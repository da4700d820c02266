//! What the detectors have found, and its wording. Pure.

use std::{fmt, time::Duration};

use lineside_wire::image_check::Cause;

/// A finding about a model or a station. It displays as the text for `status`.
#[derive(Clone, Debug, PartialEq)]
pub struct Warning {
    /// The model, or the station's model.
    pub model: String,
    /// `None` where it concerns the model's other requests.
    pub station: Option<String>,
    /// What is wrong.
    pub finding: Finding,
}

/// What is wrong. Shares run from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Finding {
    /// The NOK share has jumped.
    NokRise {
        /// `None` while too few ordinary parts have come.
        usual: Option<f64>,
        /// Of about the last hundred parts.
        present: f64,
    },
    /// No part is NOK any more.
    NokFall {
        /// The share before.
        usual: f64,
    },
    /// A busy station gives no results.
    Silent {
        /// The median time between its results.
        usual_gap: Duration,
        /// The time since the last one.
        silent: Duration,
    },
    /// Many images are near or beyond a limit of the model's image check.
    ImageDrift {
        /// Which one.
        cause: Cause,
    },
}

impl Finding {
    /// All values of [`Self::kind`].
    pub(crate) const KINDS: [&str; 4] = ["nok_rise", "nok_fall", "silent", "image_drift"];

    /// The name in metrics and in the web UI's feed.
    pub(crate) const fn kind(self) -> &'static str {
        match self {
            Self::NokRise { .. } => Self::KINDS[0],
            Self::NokFall { .. } => Self::KINDS[1],
            Self::Silent { .. } => Self::KINDS[2],
            Self::ImageDrift { .. } => Self::KINDS[3],
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.station {
            Some(station) => write!(f, "station {station}")?,
            None => write!(f, "model {}", self.model)?,
        }
        match self.finding {
            Finding::NokRise { usual, present } => {
                write!(f, " finds {} of the parts NOK", percent(present))?;
                if let Some(usual) = usual {
                    write!(f, ", usually {}", percent(usual))?;
                }
                f.write_str(": check the parts, the camera and the light, or set quality.accepted_nok")
            }
            Finding::NokFall { usual } => write!(
                f,
                " finds no NOK part any more, usually {}: check that it still rejects a bad part",
                percent(usual)
            ),
            Finding::Silent { usual_gap, silent } => write!(
                f,
                " has had no part for {}, usually one every {}: check the line and the trigger",
                time(silent),
                time(usual_gap)
            ),
            Finding::ImageDrift { cause } => write!(
                f,
                " gets images that drift towards a limit of its image check ({}): check the light and the lens",
                cause.words()
            ),
        }
    }
}

fn percent(share: f64) -> String {
    let decimals = usize::from(share > 0.0 && share < 0.0995);
    format!("{:.decimals$} %", share * 100.0)
}

fn time(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{} ms", time.as_millis()),
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}
