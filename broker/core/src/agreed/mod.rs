//! Agreements between all nodes of the cluster: the settings that they share, the format of the
//! log, and the topics that their sinks need.

mod log_format;
mod settings;
mod sink_topics;

pub use log_format::{LogFormat, LogVersion};
pub use settings::{Agreed, SharedSettings};
pub use sink_topics::SinkTopics;
