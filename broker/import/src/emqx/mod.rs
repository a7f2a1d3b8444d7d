//! EMQX 5 and later: the users of its built-in database, and its rules.

mod acl;
mod conditions;
mod other_tables;
mod table;
mod term;
mod term_text;
mod users;

use std::collections::HashSet;

pub use other_tables::EMQX_BAN_TABLES;
pub use users::EmqxHashing;

use crate::audience::RuleAudience;
use crate::plan::ImportPlan;
use crate::rules::{BOTH, RuleHead, RuleList, SUBSCRIBE};
use crate::source::SourceFile;
use crate::topics::TranslatedTopic;

/// The files of EMQX, and the settings that give them their meaning.
pub struct EmqxFiles<'a> {
    /// The table `emqx_authn_mnesia` of an export, or a file in CSV or JSON.
    pub users: Option<&'a SourceFile>,
    /// The table `emqx_acl` and `acl.conf`, in the order of `authorization.sources`.
    pub acl: &'a [SourceFile],
    /// The other files of the export. Except for [`EMQX_BAN_TABLES`], their beginning is enough.
    pub other_tables: &'a [SourceFile],
    /// The algorithm of the hashes.
    pub hashing: EmqxHashing<'a>,
    /// `user_id_type = clientid`.
    pub are_users_client_ids: bool,
    /// `authorization.no_match = allow`.
    pub allows_unmatched: bool,
}

/// Translates the files of EMQX.
///
/// # Errors
/// A file is damaged, a rule has an unknown form, or the algorithm of the hashes is missing.
pub fn import_emqx(files: &EmqxFiles<'_>) -> Result<ImportPlan, String> {
    let mut plan = ImportPlan::default();
    let mut superusers = HashSet::new();
    if let Some(file) = files.users {
        let found = users::read_users(file, files.hashing, &mut plan.report)?;
        let places = found.iter().filter(|(_, is_superuser)| *is_superuser);
        superusers.extend(places.map(|(user, _)| user.place.clone()));
        plan.set_users(found.into_iter().map(|(user, _)| user).collect());
    }
    for file in files.other_tables {
        other_tables::report(file, &mut plan)?;
    }
    let mut rules = RuleList::default();
    if files.are_users_client_ids {
        bind_client_ids(&mut plan, &mut rules);
    }
    if files.acl.is_empty() && !files.are_users_client_ids {
        plan.note_missing_rules("--acl");
    } else {
        add_rules(files, &superusers, &mut rules, &mut plan)?;
        plan.rules = Some(rules.finish(&mut plan.report));
    }
    let text = "the configuration is not read: other authenticators and sources of rules, namespaces, mountpoints, and the rule engine";
    plan.report.left_out("cluster.hocon", text);
    Ok(plan)
}

/// Keeps each user to the client id that its password has proved in EMQX.
fn bind_client_ids(plan: &mut ImportPlan, rules: &mut RuleList) {
    plan.users.retain(|user| {
        let can_bind = RuleAudience::user(&user.name).lacks.is_none();
        if can_bind {
            rules.bind(&user.name, [user.name.clone()]);
            let text = "user_id_type = clientid: the client must send its id as its user name too";
            plan.report.differs(&user.place, text);
        } else {
            let text = "a user whose client id has *, % or ${, which no rule can bind";
            plan.report.left_out(&user.place, text);
        }
        can_bind
    });
}

/// `superusers` has the places of the users that no rule of EMQX limits.
fn add_rules(
    files: &EmqxFiles<'_>,
    superusers: &HashSet<String>,
    rules: &mut RuleList,
    plan: &mut ImportPlan,
) -> Result<(), String> {
    let report = &mut plan.report;
    let everything = TranslatedTopic::exact("#");
    let head = RuleHead {
        place: "--no-match",
        denies: false,
        audience: &RuleAudience::default(),
        actions: BOTH,
    };
    for user in plan
        .users
        .iter()
        .filter(|user| superusers.contains(&user.place))
    {
        let mut head = RuleHead {
            place: &user.place,
            audience: &RuleAudience::user(&user.name),
            ..head
        };
        rules.add(head, &everything, report);
        head.actions = SUBSCRIBE;
        rules.add(head, &TranslatedTopic::exact("$SYS/#"), report);
    }
    for file in files.acl {
        acl::read_acl(file, rules, report)?;
        let text = "a subscription is refused if a prohibition has any topic in common with it; EMQX refuses it only if the prohibition covers it";
        report.differs(&file.name, text);
    }
    if files.allows_unmatched {
        rules.add(head, &everything, report);
    } else {
        let text = "topics without a rule are forbidden; if EMQX has no_match = allow and clients rely on it, give --no-match allow";
        report.differs(head.place, text);
    }
    Ok(())
}
