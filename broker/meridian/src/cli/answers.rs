//! Reads the answers of the HTTP API into types.
//!
//! `api ─► **answers** ─► command`. With `--json`, a command prints the answer as it came, so that
//! the members that this release does not know are not lost.

use meridian_api::answers::{NodeAnswer, ShardAnswer};
use meridian_proto::NodeId;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::CommandResult;
use super::api::{ApiArgs, display};

/// The answer of a route that lists something.
#[derive(Deserialize)]
pub(super) struct AnswerList<T> {
    pub(super) data: Vec<T>,
}

/// The warnings in the answer to a change.
#[derive(Deserialize)]
pub(super) struct ChangeWarnings {
    #[serde(default)]
    pub(super) warnings: Vec<String>,
}

#[derive(Deserialize)]
struct CalledConfig {
    node: CalledNode,
}

#[derive(Deserialize)]
struct CalledNode {
    id: NodeId,
}

/// Reads an answer. The error names the member that cannot be read.
pub(super) fn read<T: DeserializeOwned>(answer: &Value) -> Result<T, String> {
    serde_path_to_error::deserialize(answer).map_err(|error| {
        format!(
            "could not read the answer of the node: {error}; check the address in --api, and use \
             the program of the release that the node runs"
        )
    })
}

/// Reads the elements of a list.
pub(super) fn elements<T: DeserializeOwned>(answer: &Value) -> Result<Vec<T>, String> {
    read(answer).map(|list: AnswerList<T>| list.data)
}

/// Prints the warnings in the answer to a change.
pub(super) fn warn(answer: &Value) -> CommandResult {
    for warning in read::<ChangeWarnings>(answer)?.warnings {
        print_stderr!("meridian: {}", display(&warning));
    }
    Ok(())
}

impl ApiArgs {
    /// Reads the elements of all pages of a list.
    pub(super) fn all<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, String> {
        elements(&self.list(path)?)
    }

    pub(super) fn nodes(&self) -> Result<Vec<NodeAnswer>, String> {
        self.all("/api/v1/nodes")
    }

    pub(super) fn shards(&self) -> Result<Vec<ShardAnswer>, String> {
        self.all("/api/v1/shards")
    }

    /// The number of the node whose API is called. It may differ from `node.id` in its file.
    pub(super) fn called(&self) -> Result<NodeId, String> {
        let config: CalledConfig = read(&self.get("/api/v1/config")?)?;
        Ok(config.node.id)
    }

    /// Prints an answer: as it came with `--json`, and otherwise through `as_text`.
    pub(super) fn print<T: DeserializeOwned>(
        &self,
        answer: &Value,
        as_text: impl FnOnce(T),
    ) -> CommandResult {
        match self.json {
            true => print_stdout!("{answer}"),
            false => as_text(read(answer)?),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::recorded::NODES;

    #[test]
    fn a_node_of_release_0_3_has_a_report_unless_it_is_down() {
        let nodes: Vec<NodeAnswer> = elements(&NODES.parse().unwrap()).unwrap();
        let groups = Vec::from_iter(nodes.iter().map(|node| node.groups().len()));
        assert_eq!(groups, [6, 6, 0]);
    }

    #[test]
    fn the_error_names_the_member_that_cannot_be_read() {
        let renamed = NODES.replace("uptime_s", "uptime").parse().unwrap();
        let error = elements::<NodeAnswer>(&renamed).err().unwrap();
        assert!(
            error.contains("data[0]: missing field `uptime_s`"),
            "{error}"
        );
    }
}
