//! Records the build time, which is a lower bound for the clock (see `src/clock.rs`).

use std::time::{SystemTime, UNIX_EPOCH};

fn main() {
    // Packagers set this variable for reproducible builds.
    const VARIABLE: &str = "SOURCE_DATE_EPOCH";
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    #[expect(clippy::disallowed_methods, reason = "the time of the build")]
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let built: u64 = match std::env::var(VARIABLE) {
        Ok(text) => text.parse().expect("SOURCE_DATE_EPOCH has to be a number of seconds since 1970"),
        Err(_) => now(),
    };
    println!("cargo::rustc-env=LINESIDE_BUILT_AT={built}");
}
