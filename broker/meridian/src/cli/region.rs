//! `meridian region`: gives regions their own shards, and removes these again.

use clap::Subcommand;
use meridian_api::answers::{NodeAnswer, RegionAnswer, RegionState};

use super::CommandResult;
use super::api::{ApiArgs, display, escaped};
use super::table::{cells, print_list};
use super::wait::Wait;

#[derive(Debug, Subcommand)]
pub(super) enum RegionCommand {
    /// List the regions with their own shard, and their progress
    List(#[command(flatten)] ApiArgs),
    /// Give a region its own shard, online. Returns when all running nodes route its topics there
    Add {
        /// Region name, the second topic level (gps/REGION/…). `us` also covers `us-east` and
        /// `us-west`
        region: String,
        /// Accept characters other than letters, digits, `-`, `_` and `.`
        #[arg(long)]
        any_name: bool,
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove the shard of an empty region, online: one without devices, sessions and retained
    /// messages. Returns when all running nodes route its topics to other shards
    #[command(alias = "remove")]
    Rm {
        /// Region name
        region: String,
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        api: ApiArgs,
    },
}

pub(super) fn run(command: RegionCommand) -> CommandResult {
    match command {
        RegionCommand::List(api) => list(&api),
        RegionCommand::Add {
            region,
            any_name,
            wait,
            api,
        } => {
            let path = format!("/api/v1/regions/{}?any_name={any_name}", escaped(&region));
            api.send("PUT", &path, None)?;
            wait_for_region(&region, &wait, &api)
        }
        RegionCommand::Rm { region, wait, api } => {
            let path = format!("/api/v1/regions/{}", escaped(&region));
            api.send("DELETE", &path, None)?;
            let done = format!("the shard of region {region} was removed");
            wait.until(&api, &done, |api| {
                let regions = api.all("/api/v1/regions")?;
                Ok(left_of(&region, &regions))
            })
        }
    }
}

fn list(api: &ApiArgs) -> CommandResult {
    let headings = ["region", "state", "settled", "came_from", "hashes"];
    let answer = api.list("/api/v1/regions")?;
    print_list(api, &answer, headings, |region: RegionAnswer| {
        let shard = region.shard.as_ref();
        cells![
            region.region,
            region.state,
            shard.map(|shard| shard.settled),
            shard.map(|shard| &shard.came_from),
            shard.map(|shard| &shard.hashes)
        ]
    })
}

/// The state of a region that is being removed; `None` if it is removed.
fn left_of(region: &str, regions: &[RegionAnswer]) -> Option<String> {
    let mut regions = regions.iter();
    let found = regions.find(|found| {
        found.region == region || found.shard.as_ref().is_some_and(|own| own.shard == region)
    })?;
    Some(format!("{region} is {}", display(&found.state)))
}

pub(super) fn wait_for_region(region: &str, wait: &Wait, api: &ApiArgs) -> CommandResult {
    let done = format!("all running nodes route {region} to its shard");
    wait.until(api, &done, |api| {
        let regions = api.all("/api/v1/regions")?;
        let nodes = api.nodes()?;
        Ok(missing_for(region, &regions, &nodes))
    })
}

/// The step that is still missing until all nodes route a region to its own shard.
fn missing_for(region: &str, regions: &[RegionAnswer], nodes: &[NodeAnswer]) -> Option<String> {
    let Some(found) = regions.iter().find(|found| found.region == region) else {
        return Some(format!("{region} is being added"));
    };
    let reports = nodes.iter().filter_map(|node| node.report.as_ref());
    let behind: Vec<String> = reports
        .filter(|node| node.regions_unrouted.iter().any(|name| name == region))
        .map(|node| node.id.to_string())
        .collect();
    if matches!(found.state, RegionState::Active) && behind.is_empty() {
        return None;
    }
    let state = display(&found.state);
    Some(match &behind[..] {
        [] => format!("{region} is {state}"),
        behind => format!("{region} is {state}; not yet on node {}", behind.join(", ")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::answers::read;
    use crate::cli::recorded;

    #[test]
    fn a_region_is_added_when_every_node_that_answers_sends_its_topics_to_its_shard() {
        let nodes = |behind: &Value| {
            [
                recorded::node(json!({ "id": 1, "regions_unrouted": [] })),
                recorded::node(json!({ "id": 2, "regions_unrouted": behind })),
                recorded::node(json!({ "id": 3, "up": false })),
            ]
        };
        let regions = [read(&json!({ "region": "oulu", "state": "active" })).unwrap()];
        assert!(missing_for("oulu", &[], &[]).is_some());
        let progress = missing_for("oulu", &regions, &nodes(&json!(["oulu"])));
        assert_eq!(
            progress.as_deref(),
            Some("oulu is active; not yet on node 2")
        );
        assert_eq!(missing_for("oulu", &regions, &nodes(&json!(["tku"]))), None);
    }

    #[test]
    fn a_region_is_removed_when_the_list_does_not_have_it_under_any_name() {
        let region = json!({
            "region": "olu", "shard": "olu#r2", "state": "removing", "settled": true,
            "came_from": [],
        });
        let regions = [read(&region).unwrap()];
        for name in ["olu", "olu#r2"] {
            let progress = left_of(name, &regions);
            assert_eq!(progress, Some(format!("{name} is removing")));
        }
        assert_eq!(left_of("oulu", &regions), None);
    }
}
