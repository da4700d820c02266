//! Links that are too slow for their requests. Pure.

use std::{collections::BTreeMap, time::Duration};

use lineside_diagnosis::{label, subject};
use lineside_mesh::LinkReport;
use lineside_wire::{Diagnostic, MemberRow, NodeId, Severity};
use tokio::time::Instant;

/// How long a link is reported after its last rejection.
const REPORT_DURATION: Duration = Duration::from_secs(60);

/// Minimum interval between updates of the rate in a warning, because each change of a message is gossiped.
const RATE_UPDATE_INTERVAL: Duration = Duration::from_secs(10);

/// The links that have rejected calls.
#[derive(Debug, Default)]
pub(super) struct SlowLinks(BTreeMap<NodeId, SlowLink>);

#[derive(Debug)]
struct SlowLink {
    rejections: u64,
    rejected_at: Instant,
    rate: String,
    rate_updated_at: Instant,
}

impl SlowLinks {
    /// Returns a warning for each link that has rejected a call lately.
    pub(super) fn check(&mut self, rows: &[MemberRow], report: &LinkReport, now: Instant) -> Vec<Diagnostic> {
        let mut before = std::mem::take(&mut self.0);
        let mut warnings = Vec::new();
        for link in report.links.iter().filter(|link| link.rejections > 0) {
            let Some(row) = rows.iter().find(|row| row.node == link.node) else { continue };
            let rejections = link.rejections;
            let slow = match before.remove(&link.node) {
                Some(known) if known.rejections == rejections => known,
                Some(known) if now < known.rate_updated_at + RATE_UPDATE_INTERVAL => {
                    SlowLink { rejections, rejected_at: now, ..known }
                }
                _ => SlowLink {
                    rejections,
                    rejected_at: now,
                    rate: link.rate_text().unwrap_or_default(),
                    rate_updated_at: now,
                },
            };
            if now < slow.rejected_at + REPORT_DURATION {
                let message = format!(
                    "the link to {} carries {}, which is too slow for its load, so requests are rejected. Check the \
                     cable and the switch ports, or send less data (docs/operations/network-sizing.md)",
                    label(rows, row),
                    slow.rate
                );
                let about = subject::LINKS.to_owned();
                warnings.push(Diagnostic { severity: Severity::Warning, about, model: None, message });
            }
            self.0.insert(link.node, slow);
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::Standing;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_link_is_reported_for_a_minute_after_each_rejection() {
        let node = NodeId::from_bytes([2; 16]);
        let row = MemberRow::new(node, ([10, 0, 0, 2], 7443).into(), Standing::Alive);
        let rows = [MemberRow { name: "weld".to_owned(), ..row }];
        let (start, mut links) = (Instant::now(), SlowLinks::default());
        let mut check = |rejections: u64, second| {
            let link = json!({"node": node, "bytes_per_second": 11_750_000, "queued_bytes": 0, "rejections": rejections});
            let report = serde_json::from_str(&json!({"links": [link]}).to_string()).unwrap();
            links.check(&rows, &report, start + Duration::from_secs(second))
        };
        assert_eq!(check(0, 0), []);
        assert!(check(3, 1)[0].message.starts_with("the link to weld carries 94 Mbit/s"));
        assert_eq!([check(3, 60).len(), check(3, 61).len(), check(4, 99).len()], [1, 0, 1]);
    }
}
