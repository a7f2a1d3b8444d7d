//! The parts of requests and answers that routes of all subjects share.

pub(crate) mod accept;
pub(crate) mod answer;
pub(crate) mod body_budget;
pub(crate) mod condition;
pub(crate) mod missing_shards;
pub(crate) mod request;
pub(crate) mod route;
pub(crate) mod shared_parameters;
pub(crate) mod table_file;
pub(crate) mod time_limit;
