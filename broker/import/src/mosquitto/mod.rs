//! mosquitto: the password file, the ACL file and the configuration.

mod acl;
mod config;
mod listeners;

pub use config::MosquittoConfig;

use crate::password_file::read_password_file;
use crate::plan::ImportPlan;
use crate::source::SourceFile;

/// Translates the files of mosquitto. With `shares_anonymous_rules`, all clients get the topics of
/// anonymous ones.
///
/// # Errors
/// A file has a line that mosquitto refuses.
pub fn import_mosquitto(
    config: Option<&MosquittoConfig>,
    passwords: Option<&SourceFile>,
    acl: Option<&SourceFile>,
    shares_anonymous_rules: bool,
) -> Result<ImportPlan, String> {
    let mut plan = ImportPlan::default();
    plan.settings = config.map(|config| config.translate(&mut plan.report));
    if let Some(file) = passwords {
        read_password_file(file, &["$6$", "$7$", "$argon2id$"], &mut plan)?;
    } else if acl.is_some() {
        let text = "no passwords were given: a rule for a user applies only to a client that has proved the name";
        plan.report.differs("password_file", text);
    }
    let options = acl::AclOptions {
        shares_anonymous_rules,
        is_client_id_the_user: config.is_some_and(MosquittoConfig::is_client_id_the_user),
    };
    match acl {
        Some(file) => plan.rules = Some(acl::read_acl(file, options, &mut plan.report)?),
        None => plan.note_missing_rules("acl_file"),
    }
    Ok(plan)
}
