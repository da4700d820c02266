//! What `lineside models teach` leaves in a model's files for the node that serves it.

/// The key of the graph's metadata that has the number of bad images which chose the threshold.
pub const BAD_IMAGES_KEY: &str = "lineside.teaching.bad_images";

/// The file beside the graph that has the report for people. It states the graph's SHA-256.
pub const REPORT_FILE: &str = "report.txt";

/// Largest such file, in bytes: it travels with the model's state.
pub const REPORT_BYTES_MAX: u64 = 12 << 10;
