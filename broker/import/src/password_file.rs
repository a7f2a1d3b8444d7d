//! The password files of mosquitto and VerneMQ: a line `NAME:HASH` for each user.

use crate::plan::{ImportPlan, ImportedSecret, ImportedUser};
use crate::source::SourceFile;

/// Takes the users whose hashes begin with one of `formats`. The old broker admits no others.
pub(crate) fn read_password_file(
    file: &SourceFile,
    formats: &[&str],
    plan: &mut ImportPlan,
) -> Result<(), String> {
    let mut users = Vec::new();
    for (place, line) in file.lines()? {
        let (name, hash) = line.split_once(':').unwrap_or_default();
        let hash = hash.trim_ascii();
        if formats.iter().any(|format| hash.starts_with(format)) {
            users.push(ImportedUser {
                place,
                name: name.trim_ascii().to_owned(),
                secret: ImportedSecret::Hash(hash.to_owned()),
            });
        } else {
            let text = "the line is not NAME:HASH with a hash that the old broker accepts";
            plan.report.left_out(&place, text);
        }
    }
    plan.set_users(users);
    Ok(())
}
