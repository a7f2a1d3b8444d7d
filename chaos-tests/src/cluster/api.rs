//! Queries a node over HTTP.

use std::time::Duration;

use serde_json::Value;

use super::{Node, TOKEN};

/// How long a node may take to answer over HTTP.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a comparison of all copies may take.
const VERIFY_MAX: Duration = Duration::from_secs(30);

impl Node {
    /// A client for many queries, which can be used from another thread.
    #[must_use]
    pub fn api_client(&self) -> ApiClient {
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(ANSWER_TIMEOUT))
            .http_status_as_error(false);
        ApiClient {
            agent: config.build().into(),
            base: format!("http://{}", self.http),
        }
    }

    /// The status of a request for `path` without a token.
    #[must_use]
    pub fn status_without_token(&self, path: &str) -> Option<u16> {
        let client = self.api_client();
        let answer = client.agent.get(format!("{}/{path}", client.base)).call();
        answer.ok().map(|answer| answer.status().as_u16())
    }

    /// The API's answer for the path `what`, if its status is 200.
    #[must_use]
    pub fn get(&self, what: &str) -> Option<Value> {
        let (status, value) = self.api_client().get(what)?;
        (status == 200).then_some(value)
    }

    /// The value of the metric `name`, which has no labels.
    #[must_use]
    pub fn metric(&self, name: &str) -> Option<f64> {
        let (_, text) = self.api_client().request("metrics")?;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value?.parse().ok()
    }

    /// The sum of the counter `name` over all its labels.
    #[must_use]
    pub fn metric_sum(&self, name: &str) -> u64 {
        let (_, text) = self.api_client().request("metrics").unwrap_or_default();
        let lines = text.lines().filter(|line| line.starts_with(name));
        let values = lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok());
        values.sum()
    }

    /// Sends a POST request to the API. Returns the status, if the node answers.
    #[must_use]
    pub fn post(&self, what: &str) -> Option<u16> {
        let request = ureq::post(self.route(what))
            .config()
            .timeout_global(Some(ANSWER_TIMEOUT))
            .http_status_as_error(false)
            .build();
        let request = request.header("Authorization", format!("Bearer {TOKEN}"));
        request
            .send_empty()
            .ok()
            .map(|response| response.status().as_u16())
    }

    /// Sends JSON to the API with PUT. Returns the status, if the node answers.
    #[must_use]
    pub fn put(&self, what: &str, json: &str) -> Option<u16> {
        self.send(ureq::put(self.route(what)), json)
    }

    /// Sends JSON to the API with POST. Returns the status, if the node answers.
    #[must_use]
    pub fn post_json(&self, what: &str, json: &str) -> Option<u16> {
        self.send(ureq::post(self.route(what)), json)
    }

    fn route(&self, what: &str) -> String {
        format!("http://{}/api/v1/{what}", self.http)
    }

    fn send(
        &self,
        request: ureq::RequestBuilder<ureq::typestate::WithBody>,
        json: &str,
    ) -> Option<u16> {
        let request = request
            .config()
            .timeout_global(Some(ANSWER_TIMEOUT))
            .http_status_as_error(false)
            .build();
        let request = request
            .header("Authorization", format!("Bearer {TOKEN}"))
            .header("Content-Type", "application/json");
        request
            .send(json)
            .ok()
            .map(|response| response.status().as_u16())
    }

    /// Whether the node reports that it is ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        matches!(self.readiness(), Some((200, _)))
    }

    /// The status and the text of `/readyz`, if the node answers.
    #[must_use]
    pub fn readiness(&self) -> Option<(u16, String)> {
        self.api_client().request("readyz")
    }

    /// The API's description of a shard.
    #[must_use]
    pub fn shard(&self, name: &str) -> Option<Value> {
        let mut shards = self.get("shards")?;
        let shards = shards["data"].as_array_mut()?;
        shards
            .iter_mut()
            .find(|shard| shard["shard"] == name)
            .map(Value::take)
    }

    pub(super) fn has_all_replicas(&self, voters: usize) -> bool {
        let has_all_voters = |shard: &Value| {
            let voting = shard["voters"].as_object().map(serde_json::Map::len);
            voting == Some(voters) && shard["leader"].is_u64() && shard["joint"] == false
        };
        let shards = self.get("shards");
        let shards = shards.as_ref().and_then(|shards| shards["data"].as_array());
        // The meta group is not in the list of shards.
        let has_meta_voters = |nodes: Value| {
            let nodes = nodes["data"].as_array().into_iter().flatten();
            let mut groups = nodes.filter_map(|node| node["groups"].as_array()).flatten();
            groups.any(|group| group["group"] == "meta" && has_all_voters(group))
        };
        self.is_ready()
            && shards.is_some_and(|shards| shards.iter().all(has_all_voters))
            && self.get("nodes").is_some_and(has_meta_voters)
    }

    /// The result of comparing the replicas of a shard.
    pub(super) fn verify(&self, shard: &str) -> Option<Value> {
        let request = ureq::post(format!("http://{}/api/v1/shards/{shard}/verify", self.http))
            .config()
            .timeout_global(Some(VERIFY_MAX))
            .build();
        let request = request.header("Authorization", format!("Bearer {TOKEN}"));
        let mut response = request.send_empty().ok()?;
        serde_json::from_str(&response.body_mut().read_to_string().ok()?).ok()
    }
}

/// Sends queries to a node over connections that stay open.
pub struct ApiClient {
    agent: ureq::Agent,
    base: String,
}

impl ApiClient {
    /// The status and the JSON of the API's answer for the path `what`, if there is one.
    #[must_use]
    pub fn get(&self, what: &str) -> Option<(u16, Value)> {
        let (status, text) = self.request(&format!("api/v1/{what}"))?;
        Some((status, serde_json::from_str(&text).ok()?))
    }

    fn request(&self, path: &str) -> Option<(u16, String)> {
        let request = self.agent.get(format!("{}/{path}", self.base));
        let request = request.header("Authorization", format!("Bearer {TOKEN}"));
        let mut response = request.call().ok()?;
        let text = response.body_mut().read_to_string().ok()?;
        Some((response.status().as_u16(), text))
    }
}
