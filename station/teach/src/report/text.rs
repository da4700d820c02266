//! The report for people. Its length is bounded, because it travels with the model's state. Pure.

use std::fmt::{self, Formatter};

use lineside_wire::display::printable;

use super::{Report, chart::chart};
use crate::{
    Check, Example, Origin, THRESHOLD,
    earlier::{Changes, Scored},
};

/// Most entries of a list.
const LISTED_MAX: usize = 4;

/// The unusual good images that are named.
const UNUSUAL: usize = 3;

/// Longest entry and longest note, in bytes.
const ENTRY_BYTES_MAX: usize = 240;
const NOTE_BYTES_MAX: usize = 300;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.summary(f)?;
        let scores = |images: &[Scored]| images.iter().map(|image| image.score).collect();
        writeln!(f, "\n{}", chart(&[("good", scores(&self.good)), ("bad", scores(&self.bad))]))?;
        self.threshold_table(f)?;
        if self.missed_defects_unknown {
            writeln!(f, "\nWithout bad images, nothing is known about missed defects. A model like this")?;
            writeln!(f, "can miss most of them: teach again with --bad, or with corrected records.")?;
        } else {
            writeln!(f, "\nThese rates hold only for the kinds of defect that the bad images show.")?;
        }
        if self.overlap {
            writeln!(f, "\nGood and bad scores overlap, so every threshold makes errors. What helps: light")?;
            writeln!(f, "that shows the defect, a --region, a larger --size, or a trained model.")?;
        }
        self.blind_spots(f)?;
        list(f, "Changes from the version before", self.changes.iter().flat_map(changes))?;
        self.images(f)?;
        writeln!(f, "\nmodel.onnx: sha256 {}", self.model_sha256)
    }
}

impl Report {
    fn summary(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ([width, height], [across, down]) = (self.image_size, self.patch_pixels);
        let (good, bad) = (self.good.len(), self.bad.len());
        writeln!(f, "Taught from {good} good and {bad} bad images of {width} x {height} pixels.")?;
        writeln!(f, "Checks: {}.", Vec::from_iter(self.checks.iter().map(Check::to_string)).join(", "))?;
        if let Some(region) = self.station_region {
            writeln!(f, "They are a station's region {region}. Other callers must crop their images alike.")?;
        }
        let [good, bad] = [&self.good, &self.bad].map(|images| {
            images.iter().filter(|image| image.example.origin == Origin::ModelLabelled).count()
        });
        if good + bad > 0 {
            writeln!(
                f,
                "{good} good and {bad} bad ones are model-labelled: nobody has confirmed their verdicts."
            )?;
        }
        if let Some(region) = self.region {
            writeln!(f, "The model sees only the region {region}.")?;
        }
        writeln!(
            f,
            "One patch covers {across:.0} x {down:.0} camera pixels. A smaller defect may not show."
        )?;
        if let Some(region) = self.proposed_region {
            writeln!(f, "The parts seem small. To find more defects, teach again with --region {region},")?;
            writeln!(f, "after you have checked that it holds all of every part.")?;
        }
        writeln!(f, "One part takes {:.0} ms on one core of the machine that taught.", self.part_ms)?;
        self.notes.iter().try_for_each(|note| writeln!(f, "{}", abridged(note, NOTE_BYTES_MAX)))
    }

    fn blind_spots(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nWhat this model cannot see:")?;
        writeln!(f, "  A wrong dimension, and a defect that the light does not show.")?;
        for check in Check::ALL {
            let text = match (check, self.checks.contains(&check)) {
                // The limit leaves room for parts that are shifted or turned.
                (Check::Surface, true) if self.fixed_position => {
                    "A faint defect, unless --bad has one like it."
                }
                (Check::Surface | Check::Colour, true) => continue,
                (Check::Surface, false) => "Scratches, dents and cracks: add --surface.",
                (Check::Colour, false) => "A wrong colour: add --colour.",
                (Check::Presence, true) => {
                    "A component that is less than a patch out of place, or looks like its surroundings."
                }
                (Check::Presence, false) if self.fixed_position => {
                    "A missing, moved or swapped component, or a turned part: add --presence."
                }
                (Check::Presence, false) => {
                    "A missing, moved or swapped component: that needs parts in a fixed position."
                }
            };
            writeln!(f, "  {text}")?;
        }
        Ok(())
    }

    fn threshold_table(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let cells = Vec::from_iter(self.thresholds.iter().map(|row| {
            [
                row.good_rejected.to_string(),
                row.bad_missed.map_or("unknown".to_owned(), |rate| rate.to_string()),
            ]
        }));
        let [good, bad] = [0, 1].map(|column| cells.iter().map(|row| row[column].len()).fold(10, usize::max));
        writeln!(f, "THRESHOLD     {:good$}  {:bad$}  RULE", "GOOD REJECTED", "BAD MISSED")?;
        for (row, [rejected, missed]) in self.thresholds.iter().zip(&cells) {
            let chosen = if row.chosen { "chosen" } else { "" };
            writeln!(f, "{:.3} {chosen:6}  {rejected:good$}  {missed:bad$}  {}", row.threshold, row.rule)?;
        }
        writeln!(f, "\nIn brackets: the share to expect of new parts, with 95 % confidence.")?;
        writeln!(f, "* Optimistic, because these images chose the threshold.")?;
        writeln!(f, "To use another threshold, set it in model.toml. That needs no teaching.")
    }

    fn images(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let line = |image: &Scored| {
            let origin = if image.example.origin == Origin::ModelLabelled { " (model-labelled)" } else { "" };
            format!("{:.3}  {}{origin}", image.score, image.example.name)
        };
        list(
            f,
            "The most unusual good images, which may show bad parts",
            self.good.iter().take(UNUSUAL).map(line),
        )?;
        list(f, "Bad images that pass", self.bad.iter().filter(|image| image.score <= THRESHOLD).map(line))?;
        let pairs = self.near_duplicates.iter().map(|[one, other]| format!("{one} and {other}"));
        list(f, "Near duplicates, which flatter the figures and make the threshold too strict", pairs)?;
        let kept = self.odd.iter().filter(|image| image.kept);
        let kept = kept.map(|image| format!("{}: its {} is odd", image.name, image.check));
        list(f, "Odd good images that were kept, so that such parts pass", kept)?;
        // From the last, so that an odd image does not hide behind files that are no images.
        list(
            f,
            "Left out",
            self.left_out.iter().rev().map(|image| format!("{}: {}", image.name, image.reason)),
        )
    }
}

fn changes(changes: &Changes) -> Vec<String> {
    let mut checks = Vec::from_iter(changes.checks_added.iter().map(|check| format!("{check} is now on")));
    checks.extend(changes.checks_removed.iter().map(|check| format!("{check} is now off")));
    for (check, ratio) in changes.limits.iter().filter(|(_, ratio)| 0.005 < (**ratio - 1.0).abs()) {
        let way = if *ratio < 1.0 { "lower, so stricter" } else { "higher, so more lenient" };
        checks.push(format!("the limit of {check} is {:.0} % {way}", (*ratio - 1.0).abs() * 100.0));
    }
    let verdicts = |words: &str, images: &[Example]| {
        let named =
            Vec::from_iter(images.iter().map(|image| format!("{} ({})", image.name, image.label.as_str())));
        format!("Images that {words}: {}. {}", images.len(), named.join(", ")).trim_end().to_owned()
    };
    vec![
        format!("Images added: {}. Removed: {}.", changes.images_added, changes.images_removed),
        format!("Checks: {}.", if checks.is_empty() { "the same".to_owned() } else { checks.join("; ") }),
        verdicts("now pass", &changes.now_passing),
        verdicts("are now rejected", &changes.now_rejected),
    ]
}

/// Writes nothing for an empty list.
fn list(f: &mut Formatter<'_>, title: &str, mut entries: impl Iterator<Item = String>) -> fmt::Result {
    for (at, entry) in entries.by_ref().take(LISTED_MAX).enumerate() {
        if at == 0 {
            writeln!(f, "\n{title}:")?;
        }
        writeln!(f, "  {}", abridged(&entry, ENTRY_BYTES_MAX))?;
    }
    match entries.count() {
        0 => Ok(()),
        more => writeln!(f, "  and {more} more, which report.json lists"),
    }
}

/// A file's name may hold anything.
fn abridged(text: &str, bytes_max: usize) -> String {
    let end = text.floor_char_boundary(bytes_max);
    printable(&text[..end]) + if end < text.len() { "..." } else { "" }
}
