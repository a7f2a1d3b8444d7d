//! Stores the objects of an import through the HTTP API.

use meridian_auth::password;
use meridian_fleet::vehicles::doubts::ROW_DOUBTS;
use meridian_import::{ImportPlan, ImportedSecret, ImportedUser, TargetCluster};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::cli::answers::{ChangeWarnings, read};
use crate::cli::api::{ApiArgs, display};
use crate::cli::cluster_users::StoredAccounts;
use crate::cli::progress::with_progress;
use crate::cli::tenants::with_tenant;

/// Each thread that hashes needs 19 MiB.
const THREADS_MAX: usize = 16;
/// Stands for each hash in a call that stores nothing.
const TRIAL_HASH: &str = "$md5$prefix$$AAAAAAAAAAAAAAAAAAAAAA==";

/// The decisions of the operator.
#[derive(Default)]
pub(super) struct StoreOptions<'a> {
    pub(super) rule_set: &'a str,
    pub(super) tenant: Option<&'a str>,
    pub(super) denies_others: bool,
    pub(super) replaces_passwords: bool,
    pub(super) region: Option<&'a str>,
}

/// The section `auth` of the configuration, which only operators and admins of the provider get.
#[derive(Deserialize)]
struct ShownAuth {
    #[serde(default)]
    auth: Value,
}

#[derive(Deserialize)]
struct ShownAuthFiles {
    users_file: Option<Value>,
}

#[derive(Deserialize)]
struct RuleTenant {
    tenant: Option<String>,
}

pub(super) fn has_accounts(plan: &ImportPlan) -> bool {
    !plan.users.is_empty() || plan.rules.is_some()
}

/// Asks for the users and the rules that the import will meet.
pub(super) fn read_cluster(
    plan: &ImportPlan,
    tenant: Option<&str>,
    api: &ApiArgs,
) -> Result<TargetCluster, String> {
    let ShownAuth { auth } = read(&api.get("/api/v1/config")?)?;
    let files: Option<ShownAuthFiles> = read(&auth)?;
    let mut has_namesake_in_file = false;
    if files.is_some_and(|files| files.users_file.is_some()) {
        // No route lists the users of the file, but a trial counts them.
        let entry = |user: &ImportedUser| json!({"name": user.name, "password_hash": TRIAL_HASH});
        let users: Vec<Value> = plan.users.iter().map(entry).collect();
        let body = with_tenant(json!({"users": users, "keep_existing": true}), tenant);
        let trial = api.exchange("POST", "/api/v1/accounts?dry_run=true", &body)?;
        has_namesake_in_file = read::<StoredAccounts>(&trial)?.users_in_file != 0;
    }
    // The rules of other tenants do not reach the imported clients.
    let mut rules = Vec::new();
    for rule in api.all("/api/v1/access-rules?limit=10000")? {
        let owner = read::<RuleTenant>(&rule)?.tenant;
        if tenant.is_none() || owner.is_none() || owner.as_deref() == tenant {
            rules.push(rule);
        }
    }
    Ok(TargetCluster {
        auth,
        users: api.all("/api/v1/users?limit=10000")?,
        rules,
        has_namesake_in_file,
    })
}

/// Makes one call each for accounts, vehicles and fences. Returns the answers by these names.
pub(super) fn store(
    plan: &mut ImportPlan,
    options: &StoreOptions<'_>,
    api: &ApiArgs,
) -> Result<Value, String> {
    let mut answers = Map::new();
    let failed = |answers: &Map<String, Value>, error: String| {
        let stored: Vec<&str> = answers.keys().map(String::as_str).collect();
        match stored.is_empty() {
            true => error,
            false => format!(
                "{error}\nthe {} are stored; the import can be repeated",
                stored.join(" and ")
            ),
        }
    };
    if has_accounts(plan) {
        answers.insert("accounts".to_owned(), store_accounts(plan, options, api)?);
    }
    // Before the fences, which may name their groups.
    if plan.vehicles.count() > 0 {
        let file = plan.vehicles.to_csv(options.region)?;
        // These ids and groups have passed through no spreadsheet, so they are meant as they are.
        let path = format!("/api/v1/vehicles?keep={}", ROW_DOUBTS.join(","));
        let answer = match api.send_text("POST", &path, &file) {
            // A node of release 0.3 has no doubts, and refuses the parameter.
            Err(error) if error.starts_with("keep:") => {
                api.send_text("POST", "/api/v1/vehicles", &file)
            }
            answer => answer,
        };
        let answer = answer.map_err(|error| failed(&answers, error))?;
        answers.insert("vehicles".to_owned(), answer);
    }
    if !plan.fences.is_empty() {
        let collection = json!({"type": "FeatureCollection", "features": plan.fences});
        let answer = api.exchange("POST", "/api/v1/fences", &collection);
        let answer = answer.map_err(|error| failed(&answers, error))?;
        for warning in &read::<ChangeWarnings>(&answer)?.warnings {
            plan.report.differs("fences", &display(warning));
        }
        answers.insert("fences".to_owned(), json!({"put": plan.fences.len()}));
    }
    Ok(answers.into())
}

fn store_accounts(
    plan: &mut ImportPlan,
    options: &StoreOptions<'_>,
    api: &ApiArgs,
) -> Result<Value, String> {
    let users = with_progress(
        || "still hashing passwords".to_owned(),
        || with_hashes(&plan.users),
    )?;
    let body = json!({"users": users, "keep_existing": !options.replaces_passwords});
    let mut body = with_tenant(body, options.tenant);
    if let Some(rules) = &plan.rules {
        body["rules"] = json!(rules);
        body["rule_set"] = json!(options.rule_set);
    }
    let query = if options.denies_others {
        "?deny_others=true"
    } else {
        ""
    };
    let answer = api.exchange("POST", &format!("/api/v1/accounts{query}"), &body)?;
    let stored: StoredAccounts = read(&answer)?;
    if let count @ 1.. = stored.users_in_file {
        let text = format!("this file has {count} of the users too, and its passwords win");
        plan.report.differs("auth.users_file", &text);
    }
    if !options.replaces_passwords && stored.users.unchanged > 0 {
        let text = "users that the cluster has already keep their passwords, unless --replace-passwords is given";
        plan.report.differs("the cluster", text);
    }
    Ok(answer)
}

/// The users as the API takes them. Plain passwords are hashed here, on all processors.
fn with_hashes(users: &[ImportedUser]) -> Result<Vec<Value>, String> {
    let entry = |user: &ImportedUser| -> Result<Value, String> {
        let hash = match &user.secret {
            ImportedSecret::Hash(hash) => hash.clone(),
            ImportedSecret::Plain(plain) => password::hash(plain)?,
        };
        Ok(json!({"name": user.name, "password_hash": hash}))
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let parts = users.chunks(users.len().div_ceil(threads.min(THREADS_MAX)).max(1));
    std::thread::scope(|scope| {
        let workers: Vec<_> = parts
            .map(|part| scope.spawn(move || part.iter().map(entry).collect::<Vec<_>>()))
            .collect();
        let results = workers.into_iter().map(|worker| worker.join());
        results
            .flat_map(|result| result.expect("hashing does not panic"))
            .collect()
    })
}
