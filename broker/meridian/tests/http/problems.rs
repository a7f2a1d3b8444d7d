//! The problems of the cluster: one list for the API and for `meridian cluster status`.

use serde_json::{Value, json};

use super::meridian;
use super::users::{call, get, password, viewer_and_admin};
use crate::support::Broker;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

#[test]
fn only_operators_see_the_problems_of_sinks() {
    let folder = tempfile::tempdir().unwrap();
    let users = viewer_and_admin(folder.path());
    let broker = Broker::start(&format!(
        "[auth]\nusers_file = {users:?}\napi_token = \"{TOKEN}\"\n\
         [sinks.log]\ntype = \"file\"\npath = \"events.ndjson\"\n"
    ));
    let (viewer, admin) = (password("ann"), password("bob"));
    let (status, _) = call(&broker, "POST", "sinks/log/pause", &admin, &Value::Null);
    assert_eq!(status, 204);
    let paused = |user: &str| {
        let (status, answer) = get(&broker, "problems", user);
        assert_eq!(status, 200, "{answer}");
        let mut problems = answer["data"].as_array().unwrap().iter();
        problems.find(|one| one["code"] == "sink_paused").cloned()
    };
    broker.until("the sink is paused", || paused(&admin).is_some());
    let problem = paused(&admin).unwrap();
    assert_eq!(problem["values"]["names"], json!(["log"]));
    assert_eq!(paused(&viewer), None);
    assert_eq!(get(&broker, "problems", "").0, 401);

    let api = format!("http://127.0.0.1:{}", broker.http);
    let (_, shown, error) = meridian(&["cluster", "status", "--api", &api, "--token", TOKEN]);
    assert!(
        shown.contains("\n! the sink log is paused"),
        "{shown}{error}"
    );
}
