//! Reads the parameter `topic`, as a topic name or as a topic filter.

use std::fmt::Display;
use std::str::FromStr;

use meridian_gateways::http::HttpProblem;

use crate::http::request::Parameters;

pub(super) fn optional_topic<T: FromStr<Err: Display>>(
    parameters: &Parameters,
) -> Result<Option<T>, HttpProblem> {
    let topic = parameters.get("topic").map(T::from_str).transpose();
    topic.map_err(|error| HttpProblem::invalid("topic", error.to_string()))
}

pub(super) fn required_topic<T: FromStr<Err: Display>>(
    parameters: &Parameters,
) -> Result<T, HttpProblem> {
    let missing = || HttpProblem::invalid("topic", "is missing: give one such as sensors/door");
    optional_topic(parameters)?.ok_or_else(missing)
}
