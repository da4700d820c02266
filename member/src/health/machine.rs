//! Reports what is wrong with this machine itself: its clock, keepalived, and the files that its settings name. Pure.

use std::{net::IpAddr, time::Duration};

use lineside_diagnosis::{CLOCK_APART_MAX, subject};
use lineside_wire::{Diagnostic, Severity};

use crate::config::NamedFile;

/// Reports a system clock that is far `behind` the last recorded time.
pub(super) fn clock(behind: Option<Duration>) -> Option<Diagnostic> {
    // Round to whole days, because each change of a message is gossiped.
    let message = match behind.filter(|behind| *behind >= CLOCK_APART_MAX)?.as_secs() / 86_400 {
        0 => "its clock is behind the last recorded time".to_owned(),
        days => format!("its clock is over {} h behind the last recorded time", days * 24),
    };
    let message =
        format!("{message}, so records and jobs get wrong times: set the clock, and check its battery");
    Some(Diagnostic { severity: Severity::Problem, about: subject::CLOCK.to_owned(), model: None, message })
}

pub(super) fn no_keepalived(ip: IpAddr) -> Diagnostic {
    let message = format!(
        "keepalived does not check this gateway, so {ip} cannot move to it: install keepalived and curl, and start it \
         with the output of `lineside config keepalived` there"
    );
    Diagnostic { severity: Severity::Warning, about: subject::VIRTUAL_IP.to_owned(), model: None, message }
}

pub(super) fn empty_file(file: &NamedFile) -> Diagnostic {
    let message =
        format!("{} is empty: fill it, or remove the setting {}", file.path.display(), file.setting());
    Diagnostic { severity: Severity::Warning, about: subject::SECRETS.to_owned(), model: None, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_far_behind_is_a_problem() {
        assert_eq!(clock(None), None);
        assert_eq!(clock(Some(Duration::from_secs(299))), None);
        let problem = clock(Some(Duration::from_secs(50 * 3600))).unwrap();
        assert!(problem.severity == Severity::Problem && problem.message.contains("over 48 h behind"));
    }
}
