//! Connects a node to the other systems in its configuration: sinks send events out, and bridges
//! bring messages in.

pub mod bridges;
pub mod running_sinks;
