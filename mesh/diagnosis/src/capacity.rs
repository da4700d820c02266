//! Diagnostics about what runs out: a disk, the room for records, the job store and a daily budget.
//!
//! A member measures, and gossips the result. So a message has only rounded figures, which seldom change.

use std::{path::Path, time::Duration};

use lineside_wire::{Diagnostic, Quota, Severity, time};

use super::{member_diagnostic, subject, wording::rough_duration};

/// A job store warns from this fill level, in percent.
const JOBS_WARNING_PERCENT: u64 = 80;
/// From this fill level, a job store rejects all but small jobs.
const JOBS_PROBLEM_PERCENT: u64 = 99;
/// A daily budget warns from this share, in percent, like the alert `LinesideUpstreamBudgetLow`.
const BUDGET_WARNING_PERCENT: u64 = 90;
/// `records.bytes_max` warns if it keeps NOK images for less than this.
const NOK_IMAGES_KEPT_MIN: Duration = Duration::from_hours(7 * 24);

/// Reports the file system of `directory` once its `free` bytes are below `low`, or below its `reserve`.
#[must_use]
pub fn disk(directory: &Path, free: u64, low: u64, reserve: u64) -> Option<Diagnostic> {
    let (directory, reserved) = (directory.display(), reserve >> 20);
    let (severity, message) = if free < reserve {
        let effect = "so it takes no jobs, models or snapshots for backups";
        let state =
            format!("the disk of {directory} is full: less than its reserve of {reserved} MiB is free");
        (Severity::Problem, format!("{state}, {effect}"))
    } else if free < low {
        let effect = format!("Jobs, models and backups fail before its last {reserved} MiB");
        (Severity::Warning, format!("the disk of {directory} is nearly full. {effect}"))
    } else {
        return None;
    };
    let message =
        format!("{message}. Free some space there, or lower `records.bytes_max` if records fill it");
    Some(member_diagnostic(severity, subject::DISK, message))
}

/// Reports that records or their images are deleted early, or will be: on a disk with less `capacity` than `bytes_max`
/// once they have half of it.
///
/// `kept` is the age at which OK images, and at which other images, are being replaced.
#[must_use]
pub fn retention(
    stored: u64,
    capacity: u64,
    bytes_max: u64,
    kept: [Option<Duration>; 2],
    rows_kept: Option<Duration>,
) -> Option<Diagnostic> {
    let age = |age: Duration| rough_duration(age.as_secs());
    let warning = |message| Some(member_diagnostic(Severity::Warning, subject::RETENTION, message));
    if let Some(kept) = rows_kept {
        return warning(format!(
            "at this rate, records fill `records.bytes_max` without any image, and are deleted after {}. Raise it, \
             or lower `records.days_max`",
            age(kept)
        ));
    }
    if bytes_max <= capacity {
        return warning(format!(
            "retention is cut short: new images replace NOK images after {}, and their records stay. Raise \
             `records.bytes_max`",
            age(kept[1].filter(|kept| *kept < NOK_IMAGES_KEPT_MIN)?)
        ));
    }
    let effect = match kept {
        [_, Some(other)] => {
            format!("retention is cut short: new images replace NOK images after {}", age(other))
        }
        [Some(ok), None] => format!("retention is cut short: new images replace OK images after {}", age(ok)),
        [None, None] if stored >= capacity / 2 => "from there, new images replace old ones".to_owned(),
        [None, None] => return None,
    };
    let message = format!(
        "the disk has space for about {} of records, less than `records.bytes_max`; {effect}. Add disk space, or \
         lower `records.bytes_max` or `records.ok_image_share`",
        rough_size(capacity)
    );
    warning(message)
}

/// Reports a job store by the `percent` of its limits that is in use.
#[must_use]
pub fn job_store(percent: u64) -> Option<Diagnostic> {
    let (severity, state) = match percent {
        JOBS_PROBLEM_PERCENT.. => (Severity::Problem, "is full, and rejects new jobs".to_owned()),
        JOBS_WARNING_PERCENT.. => (Severity::Warning, format!("is over {JOBS_WARNING_PERCENT} % full")),
        _ => return None,
    };
    let message = format!(
        "its job store {state}: raise `jobs.count_max` or `jobs.bytes_max`, or lower `jobs.keep_failures`, which also keeps \
         results that nobody has fetched"
    );
    Some(member_diagnostic(severity, subject::JOB_STORE, message))
}

/// Reports that one gateway has `used` most of an upstream's daily `limit`.
#[must_use]
pub fn budget(upstream: &str, unit: &str, used: u64, limit: u64) -> Option<Diagnostic> {
    (used.saturating_mul(100) > limit.saturating_mul(BUDGET_WARNING_PERCENT)).then(|| {
        let message = format!(
            "over {BUDGET_WARNING_PERCENT} % of today's {unit} for {upstream} are used: see `lineside upstreams`"
        );
        member_diagnostic(Severity::Warning, subject::BUDGETS, message)
    })
}

/// Reports that a client has `used` most or all of a quota, which `returns` at this time in seconds since 1970.
#[must_use]
pub fn quota(client: &str, quota: Quota, used: u64, returns: u64) -> Option<Diagnostic> {
    (used.saturating_mul(100) > quota.amount.saturating_mul(BUDGET_WARNING_PERCENT)).then(|| {
        let part =
            if used < quota.amount { format!("over {BUDGET_WARNING_PERCENT} %") } else { "all".to_owned() };
        let returns = &time::text(returns * 1000)[..10];
        let message = format!(
            "{client} has used {part} of its quota {quota}, which returns on {returns}: see `lineside usage`"
        );
        member_diagnostic(Severity::Warning, subject::QUOTAS, message)
    })
}

/// Formats bytes, rounded down to one digit.
fn rough_size(bytes: u64) -> String {
    let (count, unit) = if bytes >= 2 << 30 { (bytes >> 30, "GiB") } else { (bytes >> 20, "MiB") };
    let step = 10_u64.pow(count.checked_ilog10().unwrap_or(0));
    format!("{} {unit}", count / step * step)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn severity(diagnostic: Option<Diagnostic>) -> Option<Severity> {
        diagnostic.map(|diagnostic| diagnostic.severity)
    }

    #[test]
    fn disk_and_job_store_warn_before_they_reject() {
        let expected = [None, Some(Severity::Warning), Some(Severity::Problem)];
        assert_eq!([120, 40, 39].map(|free| severity(disk(Path::new("/data"), free, 120, 40))), expected);
        assert_eq!([79, 80, 99].map(|percent| severity(job_store(percent))), expected);
        assert_eq!([90, 91].map(|used| severity(budget("hq", "tokens", used, 100))), expected[..2]);
    }

    #[test]
    fn retention_warns_halfway_and_then_gives_the_age_of_replaced_images() {
        let message = |stored, bytes_max, kept| {
            retention(stored * MIB, 590 * MIB, bytes_max * MIB, kept, None)
                .map(|diagnostic| diagnostic.message)
        };
        assert_eq!((message(294, 10_240, [None; 2]), message(400, 500, [None; 2])), (None, None));
        assert!(message(295, 10_240, [None; 2]).unwrap().contains("space for about 500 MiB of records"));
        let [hours, days] = [3 * 3600, 4 * 86_400].map(|seconds| Some(Duration::from_secs(seconds)));
        assert!(message(590, 10_240, [hours, None]).unwrap().contains("replace OK images after 3h"));
        assert!(message(590, 10_240, [hours, days]).unwrap().contains("replace NOK images after 4d"));
        assert_eq!(message(490, 500, [hours, None]), None, "OK images are a sample anyway");
        assert!(message(490, 500, [hours, days]).unwrap().ends_with("Raise `records.bytes_max`"));
        assert!(retention(0, MIB, MIB, [None; 2], days).unwrap().message.contains("deleted after 4d"));
    }
}
