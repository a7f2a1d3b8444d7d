//! Prints the report of an import.

use meridian_import::{FindingKind, ImportFinding, ImportPlan};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::cluster_users::{StoredAccounts, StoredCounts};
use crate::cli::terminal::{counted, printable, printable_lines};

/// Places that the text names for one finding. The JSON has all.
const PLACES_MAX: usize = 5;

/// `stored` has the answers of the API, unless nothing was stored.
pub(super) fn as_json(plan: &ImportPlan, stored: Option<&Value>) -> Value {
    let users: Vec<&str> = plan.users.iter().map(|user| user.name.as_str()).collect();
    let findings: Vec<ImportFinding<'_>> = plan.report.findings().collect();
    json!({
        "users": users, "rules": plan.rules, "vehicles": plan.vehicles.count(),
        "fences": plan.fences, "settings": plan.settings, "findings": findings, "stored": stored,
    })
}

/// The answers of the API for the kinds of objects that were stored.
#[derive(Deserialize)]
pub(super) struct StoredImport {
    accounts: Option<StoredAccounts>,
    vehicles: Option<StoredCounts>,
}

/// `, 3 added, 1 changed`
fn changes(counts: &StoredCounts) -> String {
    let all = [
        (counts.added, "added"),
        (counts.changed, "changed"),
        (counts.unchanged, "unchanged"),
        (counts.removed, "removed"),
    ];
    let some = all.into_iter().filter(|(count, _)| *count > 0);
    some.map(|(count, verb)| format!(", {count} {verb}"))
        .collect()
}

pub(super) fn print(plan: &ImportPlan, stored: Option<&StoredImport>) {
    let heading = if stored.is_some() {
        "Taken"
    } else {
        "Would be taken"
    };
    print_stdout!("{heading}:");
    let accounts = stored.and_then(|stored| stored.accounts.as_ref());
    let vehicles = stored.and_then(|stored| stored.vehicles.as_ref());
    let kinds = [
        (plan.users.len(), "user", accounts.map(|all| &all.users)),
        (
            plan.rules.as_ref().map_or(0, Vec::len),
            "access rule",
            accounts.map(|all| &all.rules),
        ),
        (plan.vehicles.count(), "vehicle", vehicles),
        (plan.fences.len(), "fence", None),
    ];
    if kinds.iter().all(|(count, ..)| *count == 0) {
        print_stdout!("  nothing");
    }
    for (count, noun, answer) in kinds.into_iter().filter(|(count, ..)| *count > 0) {
        let changes = answer.map(changes).unwrap_or_default();
        print_stdout!("  {}{changes}", counted(count, noun));
    }
    let mut last = None;
    for ImportFinding { kind, text, places } in plan.report.findings() {
        if last.replace(kind) != Some(kind) {
            let heading = match kind {
                FindingKind::Wider => "Wider than before",
                FindingKind::LeftOut => "Left out",
                FindingKind::Differs => "Differs",
            };
            print_stdout!("\n{heading}:");
        }
        let (named, others) = places.split_at(places.len().min(PLACES_MAX));
        let more = match others.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        print_stdout!(
            "  {}\n      {}{more}",
            printable(text),
            printable(&named.join(", "))
        );
    }
    if let Some(settings) = &plan.settings {
        print_stdout!("\nFor the configuration of each node, which the import does not change:\n");
        print_stdout!("{}", printable_lines(settings.trim_end()));
    }
}
