//! Lasting problems of a node that do not make it unready.
//!
//! `any part ─► **problems** ─► log, metric, GET nodes ─► cluster status, dashboard`. A part may
//! report its problem each time that it meets it. The log has only the beginning and the end.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The present problems of one node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Problems {
    /// By code, then by subject.
    present: Arc<Mutex<BTreeMap<&'static str, BTreeMap<String, Remedy>>>>,
}

/// A problem of a node, and how an operator solves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Remedy {
    /// The kind of problem.
    pub code: String,
    /// The problem in words.
    pub reason: String,
    /// The next step for the operator.
    pub next_step: String,
}

impl Problems {
    /// Records a problem until it is [resolved](Problems::resolve). A repeated report replaces the
    /// texts.
    ///
    /// `code` names the kind of problem, and is a label of the metric. `subject` tells problems of
    /// one kind apart, such as the name of a file, and may be empty. Operators see only `reason`
    /// and `next_step`, so `reason` names the subject, too.
    pub fn report(&self, code: &'static str, subject: &str, reason: String, next_step: String) {
        let mut present = self.present.lock();
        let of_code = present.entry(code).or_default();
        if !of_code.contains_key(subject) {
            tracing::warn!(code, reason, next_step, "This node has a problem");
        }
        of_code.insert(
            subject.to_owned(),
            Remedy {
                code: code.to_owned(),
                reason,
                next_step,
            },
        );
        measure(code, of_code.len());
    }

    /// Ends a problem. Does nothing if there is no such problem.
    pub fn resolve(&self, code: &'static str, subject: &str) {
        let mut present = self.present.lock();
        let Some(of_code) = present.get_mut(code) else {
            return;
        };
        if of_code.remove(subject).is_some() {
            tracing::info!(code, subject, "A problem of this node has ended");
            measure(code, of_code.len());
        }
    }

    /// The present problems as a list, for the API.
    #[must_use]
    pub fn remedies(&self) -> Vec<Remedy> {
        let present = self.present.lock();
        present
            .values()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect()
    }
}

fn measure(code: &'static str, count: usize) {
    metrics::gauge!("meridian_problems", "code" => code).set(count as f64);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_problem_is_listed_once_with_its_newest_text_until_it_is_resolved() {
        let problems = Problems::default();
        let report = |subject: &str, reason: &str| {
            let (reason, next_step) = (reason.to_owned(), "correct it".to_owned());
            problems.report("file_refused", subject, reason, next_step);
        };
        report("users", "line 3");
        report("users", "line 4");
        report("rules", "line 5");
        problems.resolve("file_refused", "rules");
        problems.resolve("file_refused", "keys");
        problems.resolve("another_code", "users");
        let left = json!({ "code": "file_refused", "reason": "line 4", "next_step": "correct it" });
        assert_eq!(json!(problems.remedies()), json!([left]));
        assert_eq!(Problems::default().remedies(), []);
    }
}
