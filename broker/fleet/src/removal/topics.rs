//! The patterns of the topics that belong to a device in this cluster.

use meridian_core::command_receipts::answer_topic;
use meridian_node::node::Node;

const COMMANDS: &str = "cmd/{region}/{device}/#";
/// The topics below `$protobuf/`. Only queues have such messages.
const REPORTS_IN_PROTOBUF: [&str; 4] = [
    "$protobuf/geo/{region}/{device}/position",
    "$protobuf/geo/{region}/{device}/alert/#",
    "$protobuf/geo/{region}/{device}/correction/#",
    "$protobuf/geo/{region}/{device}/figures",
];

/// The patterns beside those of the broker's reports, which each shard knows.
pub(super) fn device_patterns(node: &Node) -> Vec<String> {
    let settings = node.cluster.agreed.settings();
    let device_keys = node.cluster.agreed.device_keys();
    let (of_devices, feeds): (Vec<_>, Vec<_>) = settings
        .inputs
        .iter()
        .partition(|input| input.is_of_one_device());
    let mut inputs: Vec<String> = of_devices.iter().map(ToString::to_string).collect();
    inputs.extend(node.broker.tracking.sink_topics.device_patterns());
    inputs.extend(REPORTS_IN_PROTOBUF.map(String::from));
    let feeds: Vec<String> = feeds
        .iter()
        .filter_map(|feed| feed.for_log(device_keys.by_region))
        .collect();
    if !feeds.is_empty() {
        // The first pattern that matches counts, and that of a feed may match reports.
        let reports = REPORTS_IN_PROTOBUF.map(|report| report.replace("$protobuf/", ""));
        inputs.extend(reports.into_iter().chain(feeds));
    }
    inputs.extend([
        COMMANDS.to_owned(),
        answer_topic("{region}", "{device}", "#"),
    ]);
    inputs
}
