//! `meridian shard recover`: says what may be lost, asks, and continues a shard without a majority.

use meridian_api::answers::{RECOVERY_FAILED, RECOVERY_RUNS, ShardRecoveryPlan};
use meridian_backup::time_text;
use meridian_proto::NodeId;

use crate::cli::CommandResult;
use crate::cli::answers::read;
use crate::cli::api::{ApiArgs, escaped};
use crate::cli::recovery::confirm;
use crate::cli::terminal::{counted, printable};
use crate::cli::wait::Wait;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RecoverArgs {
    /// Name of the shard
    shard: String,
    /// Take the newest backup although a replica is left, because that replica is older
    #[arg(long)]
    from_backup: bool,
    /// Go on without asking. Acknowledged messages may be lost
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &RecoverArgs) -> CommandResult {
    let RecoverArgs { shard, api, .. } = args;
    let path = format!("/api/v1/shards/{}/recovery", escaped(shard));
    let plan = api.get(&format!("{path}?from_backup={}", args.from_backup))?;
    let plan: ShardRecoveryPlan = read(&plan)?;
    for line in possible_loss(shard, &plan).lines() {
        print_stdout!("{}", printable(line));
    }
    if !args.accept_loss {
        confirm(&format!("recover {shard}"))?;
    }
    let called = api.called()?;
    let accepted = format!("{path}?source={}", escaped(&plan.source));
    api.send("POST", &accepted, None)?;
    let done = format!(
        "{shard} has a leader again. Remove each lost node that `meridian cluster status` still \
         lists with `meridian cluster evict NODE`, so that other nodes get its replicas"
    );
    (args.wait).until(api, &done, |api| progress(api, called, shard))
}

/// The step for which the recovery waits; `None` at its end.
fn progress(api: &ApiArgs, called: NodeId, shard: &str) -> Result<Option<String>, String> {
    let nodes = api.nodes()?;
    let reports = || nodes.iter().filter_map(|node| node.report.as_ref());
    let of_called = reports().filter(|report| report.id == called);
    for problem in of_called.flat_map(|report| &report.problems) {
        let text = format!("node {called}: {}", problem.reason);
        match problem.code.as_str() {
            RECOVERY_FAILED => return Err(text),
            RECOVERY_RUNS => return Ok(Some(text)),
            _ => {}
        }
    }
    let waits = reports().find(|report| {
        let group = report.group(shard);
        report.id == called && group.is_none_or(|group| group.raft.leader.is_none())
    });
    Ok(waits.map(|_| format!("{shard} has no leader yet")))
}

fn possible_loss(shard: &str, plan: &ShardRecoveryPlan) -> String {
    let time = time_text(plan.complete_until);
    let mut text = match &plan.backup {
        Some(name) => format!(
            "{shard} will continue from the backup {name}, with the data of {time},\n\
             and with later changes as far as the copy of the log has them.\n"
        ),
        None => format!(
            "{shard} will continue from the replica of node {}, whose last change is of {time}.\n",
            plan.source
        ),
    };
    for warning in &plan.warnings {
        text += &format!("Warning: {warning}\n");
    }
    if plan.lacking_events > 0 {
        let events = counted(plan.lacking_events, "event");
        text += &format!("Other nodes have heard of {events} after that change.\n");
    }
    if plan.lacking_days > 0 {
        let days = counted(plan.lacking_days, "past day");
        text += &format!("The replica lacks {days} of the history, which may be lost, too.\n");
    }
    text += "\nLater positions, messages and changes of sessions in this shard may be lost, although they\n\
             were acknowledged. Devices that were deleted later may return. Other shards lose nothing.\n";
    if !plan.absent_nodes.is_empty() {
        let nodes = Vec::from_iter(plan.absent_nodes.iter().map(NodeId::to_string));
        text += &format!(
            "\nNo answer from node {}. If these nodes still have their disks, cancel and start them.\n\
             After the recovery, they delete their data of {shard} when they return. If they still run\n\
             behind a broken network, stop them first: all that they accept for {shard} is lost.\n",
            nodes.join(", ")
        );
    }
    text
}
