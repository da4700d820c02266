//! The rule that a verdict needs a known normalisation of pixels, for a model and for a pipeline. Pure.

use lineside_wire::TaskInfo;

use crate::settings::SettingError;

/// The setting whose origin says whether the normalisation is known.
pub const KEY: &str = "predict.scale";

/// The origin of a scale that nothing states.
pub const GUESSED: &str = "a guess";

/// The usual normalisations, as lines of `[predict]`.
pub const CHOICES: &str = "`scale = 0.003921569` for 0 to 1 (YOLO, RT-DETR); `mean = [0.485, 0.456, 0.406]` and \
    `std = [0.229, 0.224, 0.225]` for ImageNet's (torchvision, DEIMv2 S to X); `mean = [0.5]` and `std = [0.5]` for \
    -1 to 1; `scale = 1` for 0 to 255";

/// The factor from pixels of 0 to 255 to a model's input, where its settings and its exporter's files have none.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PixelScale {
    pub factor: f32,
    pub origin: &'static str,
}

impl PixelScale {
    /// The scale of a legacy model.
    pub const LEGACY: Self = Self { factor: 1.0 / 255.0, origin: "an earlier release" };
}

/// Whether the scale of a task has this origin.
pub fn has_origin(task: &TaskInfo, origin: &str) -> bool {
    task.settings.iter().any(|setting| setting.key == KEY && setting.origin == origin)
}

pub fn has_verdict(task: &TaskInfo) -> bool {
    task.output.as_ref().is_some_and(|output| !output.verdicts.is_empty())
}

/// # Errors
/// One of a model's tasks would give a verdict on a guessed normalisation.
pub fn check(tasks: &[TaskInfo]) -> Result<(), SettingError> {
    if tasks.iter().any(|task| has_verdict(task) && has_origin(task, GUESSED)) {
        let reason = "is missing, and a verdict needs the normalisation of training. Add it to [predict]";
        return Err(SettingError::new(KEY, format!("{reason}: {CHOICES}")));
    }
    Ok(())
}
