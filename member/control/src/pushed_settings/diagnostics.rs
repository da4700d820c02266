//! The diagnostics about pushed settings: each names a difference and its remedy, and never quotes a secret.

use std::collections::BTreeSet;

use lineside_certs::InvalidRevision;
use lineside_member_config::{NamedFile, Origin, merge::touched_keys};
use lineside_wire::{Diagnostic, RevisionId, SettingsRevision, Severity};

/// The subject of these diagnostics.
pub(super) const SUBJECT: &str = lineside_diagnosis::subject::SETTINGS;

/// Maximum number of keys in one message, because a member's state must fit a greeting.
const KEYS_MAX: usize = 6;

/// Longest reason quoted in a message, in characters.
const REASON_CHARS_MAX: usize = 300;

pub(super) fn rolled_back(revision: &SettingsRevision) -> Diagnostic {
    let keys = list(&touched_keys(&revision.text));
    problem(format!(
        "rolled back settings revision {} ({keys}) and does not retry it: correct these keys and run `lineside config push` again",
        revision.header.id
    ))
}

pub(super) fn invalid(id: RevisionId, reason: &str) -> Diagnostic {
    let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
    problem(format!(
        "cannot apply settings revision {id} ({reason}): fix this machine, or push other settings"
    ))
}

pub(super) fn unverified(id: RevisionId, reason: InvalidRevision) -> Diagnostic {
    problem(format!("rejected settings revision {id}, because {reason}: run `lineside config push` again"))
}

pub(super) fn guarded(is_joining: bool) -> Diagnostic {
    let until = if is_joining {
        "it has received the pushed settings from another member"
    } else {
        "the pushed settings that require them are in force"
    };
    warning(format!("requires API keys as a precaution until {until}"))
}

pub(super) fn waiting() -> Diagnostic {
    warning("waits for its turn to restart with pushed settings".to_owned())
}

pub(super) fn blocked() -> Diagnostic {
    problem(
        "lacks pushed settings, because an unsigned push has not finished: run `lineside config push` again"
            .to_owned(),
    )
}

pub(super) fn unfetched(member: &str) -> Diagnostic {
    problem(format!(
        "cannot fetch the pushed settings of {member}, which differ from its own: check the network between them"
    ))
}

pub(super) fn unwritable(error: &str) -> Diagnostic {
    problem(format!("cannot store pushed settings ({error}): check its data directory"))
}

pub(super) fn drift(keys: &BTreeSet<String>) -> Option<Diagnostic> {
    (!keys.is_empty()).then(|| {
        problem(format!(
            "differs from the pushed settings in {}: run `lineside config push` again",
            list(keys)
        ))
    })
}

pub(super) fn unsigned(keys: &BTreeSet<String>) -> Option<Diagnostic> {
    (!keys.is_empty()).then(|| {
        warning(format!(
            "has pushed settings that machines joining later do not get ({}): run `lineside config push` with them again",
            list(keys)
        ))
    })
}

pub(super) fn overridden(key: &str, origin: &Origin) -> Diagnostic {
    warning(format!("overrides the pushed {key} by the {origin}: remove that and restart it"))
}

pub(super) fn outside(file: &NamedFile) -> Diagnostic {
    warning(format!(
        "has the pushed {} outside secrets/, which a new push cannot change: move {} there and push its name, or \
         add its directory to member.secret_dirs in the member's own settings file",
        file.setting(),
        file.path.display()
    ))
}

fn list(keys: &BTreeSet<String>) -> String {
    let named = keys.iter().take(KEYS_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match keys.len().saturating_sub(KEYS_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn problem(message: String) -> Diagnostic {
    Diagnostic { severity: Severity::Problem, about: SUBJECT.to_owned(), model: None, message }
}

fn warning(message: String) -> Diagnostic {
    Diagnostic { severity: Severity::Warning, ..problem(message) }
}
