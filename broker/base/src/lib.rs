//! Services of the process that all parts of the broker use: time and tasks, small files, rates,
//! logs and metrics. Nothing here knows shards, sessions or positions.

pub mod audit;
pub mod bucket;
pub mod client_trace;
pub mod clock;
pub mod counters;
pub mod cpu;
pub mod descriptors;
pub mod device_rates;
pub mod free_pages;
pub mod limit_log;
pub mod log_pace;
pub mod log_queue;
pub mod memory;
pub mod operation_error;
pub mod page_room;
pub mod problems;
pub mod random;
pub mod reload;
pub mod request_headers;
pub mod runtime;
pub mod secret;
pub mod small_file;
pub mod startup;
pub mod telemetry;
pub mod throttle;
