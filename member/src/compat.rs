//! Released functions, as views of their successors.

use crate::{MemberError, Roles, RunOptions, Shutdown, config::Config, run_with_settings};

/// [`run_with_settings`], with the defaults of the settings that [`Config`] lacks.
///
/// # Errors
/// The member cannot start, or a part of it ended by a defect.
pub fn run(config: &Config, roles: Roles, options: &RunOptions) -> Result<Shutdown, MemberError> {
    run_with_settings(&config.clone().into(), roles, options)
}
