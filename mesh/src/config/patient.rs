//! The default timeouts under test.

use std::{cell::Cell, env, time::Duration};

use super::Timing;

/// Timeouts that outlast a freeze of a few seconds on a busy machine.
pub(crate) const PATIENT: Timing = Timing {
    idle: Duration::from_secs(15),
    connect: Duration::from_secs(6),
    progress: Duration::from_secs(15),
    ..Timing::LAN
};

/// The environment variable that makes [`PATIENT`] the default in a member or a command that a test starts.
pub const PATIENT_VARIABLE: &str = "LINESIDE_TEST_PATIENT";

thread_local! {
    static IS_PATIENT: Cell<bool> = Cell::new(env::var_os(PATIENT_VARIABLE).is_some());
}

/// Chooses between [`PATIENT`] and [`Timing::LAN`] for the meshes and clients that this thread creates from now on.
///
/// Each test has a thread of its own, so a test about timeouts can run beside patient ones.
pub fn set_patient(is_patient: bool) {
    IS_PATIENT.set(is_patient);
}

pub(super) fn is_patient() -> bool {
    IS_PATIENT.get()
}
