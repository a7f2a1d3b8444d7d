//! Reports the tables of an export that are not imported. Bans are among them.

use super::table::{is_table, read_table};
use super::term::ErlangTerm;
use crate::plan::ImportPlan;
use crate::source::SourceFile;

/// The bans of single clients, and those by a pattern or a network.
pub const EMQX_BAN_TABLES: [&str; 2] = ["emqx_banned", "emqx_banned_rules"];

/// Reports each ban of a table, or else that the table has records.
pub(super) fn report(file: &SourceFile, plan: &mut ImportPlan) -> Result<(), String> {
    let name = file.name.rsplit('/').next().unwrap_or_default();
    let records = read_table(file, name);
    if EMQX_BAN_TABLES.contains(&name) {
        for key in records?.keys() {
            let (kind, values) = key.tagged().unwrap_or_default();
            let place = format!(
                "{kind} {}",
                values.first().and_then(banned).unwrap_or_default()
            );
            let text = "a ban is not imported: remove the user, or add a rule that forbids";
            plan.report.wider(place.trim_end(), text);
        }
    } else if is_table(file) && !records.is_ok_and(|records| records.is_empty()) {
        plan.report.left_out(
            name,
            "a table of the export that has records and is not read",
        );
    }
    Ok(())
}

/// The name, the pattern, the address or the network of a ban.
fn banned(value: &ErlangTerm) -> Option<String> {
    let Some(parts) = value.tuple() else {
        return value.text();
    };
    match parts {
        // Before EMQX 6.1, a pattern comes with its compiled form.
        [_, pattern] => pattern.text(),
        [first, _, ErlangTerm::Integer(bits)] => Some(format!("{}/{bits}", banned(first)?)),
        _ => {
            let is_v4 = parts.len() == 4;
            let text = |part: &ErlangTerm| match part {
                ErlangTerm::Integer(number) if is_v4 => Some(number.to_string()),
                ErlangTerm::Integer(number) => Some(format!("{number:x}")),
                _ => None,
            };
            let texts: Vec<String> = parts.iter().map(text).collect::<Option<_>>()?;
            Some(texts.join(if is_v4 { "." } else { ":" }))
        }
    }
}
