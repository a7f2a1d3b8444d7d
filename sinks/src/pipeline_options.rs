//! The settings that all sinks have: filter, size of batches, time limits.

use std::time::Duration;

use crate::filter::Filter;
use crate::sink::Cursors;

/// Settings of a pipeline.
#[derive(Debug, Clone)]
pub struct PipelineOptions {
    /// Selects the events that the sink gets.
    pub filter: Filter,
    /// Whether the sink starts paused; see [`crate::Pipeline::set_paused`].
    pub paused: bool,
    /// The cursors to report until the destination has reported its own. A sink that starts paused
    /// does not ask for them.
    pub cursors: Cursors,
    /// Longest time after which the destination gets its cursors although the sink has only skipped
    /// records since.
    pub cursors_age_max: Duration,
    /// Maximum number of log records in a batch.
    pub batch_max: usize,
    /// Time limit for a write, after which it counts as failed.
    pub write_timeout: Duration,
    /// Pause after the first failure. It doubles with each further one.
    pub retry_min: Duration,
    /// Longest pause between two attempts.
    pub retry_max: Duration,
}

impl Default for PipelineOptions {
    fn default() -> Self {
        PipelineOptions {
            filter: Filter::default(),
            paused: false,
            cursors: Cursors::new(),
            cursors_age_max: Duration::from_secs(10),
            batch_max: 2000,
            write_timeout: Duration::from_secs(30),
            retry_min: Duration::from_millis(100),
            retry_max: Duration::from_secs(30),
        }
    }
}
