//! `meridian user`: a users file with argon2id hashes, or the users of the cluster.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use meridian_auth::{Grant, UserRecord, VisibleRegions, password, read_users, users_to_text};
use meridian_settings::SettingsReader;

use super::api::ApiArgs;
use super::arguments::{API_OPTIONS, has_option};
use super::terminal::printable;
use super::{CommandResult, cluster_users, wrong_usage};

/// The file without `--file`, in the working directory.
const DEFAULT_FILE: &str = "users.toml";
/// The configuration of the package's service.
const SERVICE_CONFIG: &str = "/etc/meridian/meridian.toml";

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user, or change the password. Asks for the password, or reads it from the first line
    /// of standard input
    Add {
        /// Name of the user
        name: String,
        /// Also set its role in the HTTP API: viewer, dispatcher, operator, admin, or none
        #[arg(long)]
        role: Option<String>,
        /// Region that the user sees; may be repeated. Default: all regions
        #[arg(long = "region", value_name = "REGION", requires = "role")]
        regions: Vec<String>,
        /// Its tenant, if its name does not end with @TENANT. Implies --cluster
        #[arg(long, conflicts_with = "file")]
        tenant: Option<String>,
        #[command(flatten)]
        place: UserPlace,
    },
    /// Remove a user
    Rm {
        /// Name of the user
        name: String,
        #[command(flatten)]
        place: UserPlace,
    },
    /// Show the role of a user in the HTTP API and the dashboard, or set it. A user without a role
    /// can use MQTT only. As soon as a user has a role, the HTTP API requires a sign-in
    Role {
        /// Name of the user
        name: String,
        /// New role: viewer, dispatcher, operator, admin, or none
        role: Option<String>,
        /// Region that the user sees; may be repeated. Default: all regions
        #[arg(long = "region", value_name = "REGION", requires = "role")]
        regions: Vec<String>,
        #[command(flatten)]
        place: UserPlace,
    },
    /// List the names of all users
    List {
        /// Also show their roles in the HTTP API, and their regions
        #[arg(long)]
        roles: bool,
        /// Only the users of this tenant. Implies --cluster
        #[arg(long, conflicts_with = "file")]
        tenant: Option<String>,
        #[command(flatten)]
        place: UserPlace,
    },
    /// Copy the users of a file into the cluster, with their passwords and roles
    Import {
        /// A users file, or a table (.csv, .tsv, .xlsx) with the columns user, password, role and
        /// regions
        file: PathBuf,
        /// The tenant that gets the users. They keep their names
        #[arg(long)]
        tenant: Option<String>,
        #[command(flatten)]
        layout: cluster_users::TableLayout,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct UserPlace {
    /// Path of the users file
    #[arg(long, default_value = DEFAULT_FILE)]
    file: PathBuf,
    /// The users of the cluster, through the HTTP API, instead of a file
    #[arg(long, conflicts_with = "file")]
    cluster: bool,
    #[command(flatten)]
    api: ApiArgs,
}

impl UserPlace {
    /// The API, if the command is about the cluster. The environment does not decide that: scripts
    /// that change a file may have `MERIDIAN_API` for other commands.
    fn cluster(&self) -> Option<&ApiArgs> {
        let is_cluster = self.cluster || has_option(&API_OPTIONS) || has_option(&["--tenant"]);
        if is_cluster && has_option(&["--file"]) {
            wrong_usage("--file changes a file, and calls no API: remove one of the options");
        }
        is_cluster.then_some(&self.api)
    }
}

/// The users of a file, by name.
type UsersFile = BTreeMap<String, UserRecord>;

pub(super) fn run(command: UserCommand) -> CommandResult {
    let grant = |role: Option<String>, regions| {
        role.map(|role| read_grant(&role, regions).unwrap_or_else(|mistake| wrong_usage(&mistake)))
    };
    match command {
        UserCommand::Add {
            name,
            role,
            regions,
            tenant,
            place,
        } => add(&place, (name, tenant), grant(role, regions)),
        UserCommand::Rm { name, place } => {
            if let Some(api) = place.cluster() {
                return cluster_users::remove(api, &name);
            }
            let mut users = read(&place.file)?;
            let removed = users.remove(&name);
            removed.ok_or_else(|| unknown(&place.file, &name))?;
            write(&place.file, &users)
        }
        UserCommand::Role {
            name,
            role,
            regions,
            place,
        } => role_of(&place, &name, grant(role, regions)),
        UserCommand::List {
            roles,
            tenant,
            place,
        } => {
            let grants = match place.cluster() {
                Some(api) => cluster_users::grants(api, tenant.as_deref())?,
                None => {
                    let users = read(&place.file)?.into_iter();
                    users.map(|(name, user)| (name, user.grant)).collect()
                }
            };
            match roles {
                true => list_roles(&grants, place.api.json),
                false => list_names(&grants, place.api.json),
            }
            Ok(())
        }
        UserCommand::Import {
            file,
            tenant,
            layout,
            api,
        } => import(&api, &file, layout, tenant),
    }
}

fn import(
    api: &ApiArgs,
    file: &Path,
    layout: cluster_users::TableLayout,
    tenant: Option<String>,
) -> CommandResult {
    let ending = file.extension().unwrap_or_default().to_ascii_lowercase();
    if matches!(
        ending.to_str(),
        Some("csv" | "tsv" | "xlsx" | "xls" | "ods")
    ) || has_option(&["--encoding", "--sheet", "--header", "--columns"])
    {
        let table = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        return cluster_users::import_table(api, &table, layout, tenant);
    }
    let hint = "if the file is a table, its name must end with .csv, .tsv or .xlsx";
    let users = read(file).map_err(|error| format!("{error}\n{hint}"))?;
    if users.is_empty() {
        return Err(format!("{} is missing, or has no users", file.display()));
    }
    cluster_users::import(api, &users, tenant.as_deref())
}

fn unknown(file: &Path, name: &str) -> String {
    format!("{} has no user {name}", file.display())
}

/// The outer `None` of `grant` keeps the role.
fn add(
    place: &UserPlace,
    (name, tenant): (String, Option<String>),
    grant: Option<Option<Grant>>,
) -> CommandResult {
    let new_password = || match read_password()? {
        password if password.is_empty() => {
            Err("an empty password is refused: enter at least one character".to_owned())
        }
        password => Ok(password),
    };
    if let Some(api) = place.cluster() {
        return cluster_users::put(
            api,
            (&name, tenant.as_deref()),
            Some(new_password()?),
            grant,
        );
    }
    let mut users = read(&place.file)?;
    let had_roles = has_roles(&users);
    let entered = new_password()?;
    let hash = password::hash(entered.as_bytes())?;
    let grant = grant.unwrap_or_else(|| users.get(&name).and_then(|known| known.grant.clone()));
    if grant.is_some() && password::is_short(&entered) {
        return Err(password::short_refusal(&printable(&name)));
    }
    warn_of_mqtt(&name, grant.as_ref());
    users.insert(name, UserRecord { hash, grant });
    write_roles(&place.file, &users, had_roles)
}

/// Sets the role of a user, or prints it if `grant` is `None`.
fn role_of(place: &UserPlace, name: &str, grant: Option<Option<Grant>>) -> CommandResult {
    let print = |grant: Option<&Grant>| print_stdout!("{}", describe_grant(grant));
    if let Some(api) = place.cluster() {
        let known = cluster_users::grant(api, name)?;
        if grant.is_some() {
            return cluster_users::put(api, (name, None), None, grant);
        }
        print(known.as_ref());
        return Ok(());
    }
    let mut users = read(&place.file)?;
    let had_roles = has_roles(&users);
    let user = users.get_mut(name);
    let user = user.ok_or_else(|| unknown(&place.file, name))?;
    let Some(grant) = grant else {
        print(user.grant.as_ref());
        return Ok(());
    };
    warn_of_mqtt(name, grant.as_ref());
    user.grant = grant;
    write_roles(&place.file, &users, had_roles)
}

/// A command that changes a file does not know the access rules of the nodes.
fn warn_of_mqtt(name: &str, grant: Option<&Grant>) {
    if grant.is_some_and(|grant| grant.regions.names().is_some()) {
        print_stderr!(
            "meridian: regions limit only the HTTP API: over MQTT, user {} can use the topics of \
             all regions unless access rules prevent that",
            printable(name)
        );
    }
}

fn has_roles(users: &UsersFile) -> bool {
    users.values().any(|user| user.grant.is_some())
}

/// Writes the file, and says if it has got its first role.
fn write_roles(file: &Path, users: &UsersFile, had_roles: bool) -> CommandResult {
    write(file, users)?;
    if !had_roles && has_roles(users) {
        print_stderr!(
            "meridian: nodes with this file now require a sign-in for the HTTP API, on loopback too"
        );
    }
    Ok(())
}

fn list_names(users: &BTreeMap<String, Option<Grant>>, json: bool) {
    let names: Vec<&String> = users.keys().collect();
    if json {
        print_stdout!("{}", serde_json::json!(names));
        return;
    }
    for name in names {
        print_stdout!("{}", printable(name));
    }
}

fn read_grant(role: &str, regions: Vec<String>) -> Result<Option<Grant>, String> {
    if role == "none" {
        return match regions.is_empty() {
            true => Ok(None),
            false => Err("--region has no effect without a role".to_owned()),
        };
    }
    let role = role.parse()?;
    let regions = match regions.is_empty() {
        true => VisibleRegions::default(),
        false => VisibleRegions::only(regions),
    };
    Ok(Some(Grant::new(role, regions)))
}

/// A role with its regions, such as `viewer of hel, oulu`.
fn describe_grant(grant: Option<&Grant>) -> String {
    let Some(grant) = grant else {
        return "none".to_owned();
    };
    match grant.regions.names() {
        None => grant.role.to_string(),
        Some(names) => {
            let names: Vec<String> = names.iter().map(|name| printable(name)).collect();
            format!("{} of {}", grant.role, names.join(", "))
        }
    }
}

fn list_roles(users: &BTreeMap<String, Option<Grant>>, json: bool) {
    if json {
        let user = |(name, grant): (&String, &Option<Grant>)| {
            let grant = grant.as_ref();
            serde_json::json!({
                "user": name, "role": grant.map(|grant| grant.role),
                "regions": grant.and_then(|grant| grant.regions.names()),
            })
        };
        let all: Vec<serde_json::Value> = users.iter().map(user).collect();
        print_stdout!("{}", serde_json::json!(all));
        return;
    }
    print_stdout!("user\trole");
    for (name, grant) in users {
        print_stdout!("{}\t{}", printable(name), describe_grant(grant.as_ref()));
    }
}

/// On a terminal, asks twice without an echo; otherwise reads one line from standard input.
fn read_password() -> Result<String, String> {
    let failed = |error: std::io::Error| format!("could not read the password: {error}");
    if !std::io::stdin().is_terminal() {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).map_err(failed)?;
        return Ok(line.trim_end_matches(['\r', '\n']).to_owned());
    }
    let password = rpassword::prompt_password("password: ").map_err(failed)?;
    let again = rpassword::prompt_password("once more: ").map_err(failed)?;
    if password == again {
        Ok(password)
    } else {
        Err("the two passwords differ".into())
    }
}

fn read(file: &Path) -> Result<UsersFile, String> {
    match std::fs::read_to_string(file) {
        Ok(text) => read_users(&text).map_err(|error| format!("{}: {error}", file.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(UsersFile::new()),
        Err(error) => Err(format!("{}: {error}", file.display())),
    }
}

/// Replaces the file completely or not at all. Its owner, group and permissions stay, so that a
/// broker that runs as another user can still read it; a new file is readable by its owner only.
fn write(file: &Path, users: &UsersFile) -> CommandResult {
    let failed = |error: std::io::Error| format!("{}: {error}", file.display());
    // If the name is a symbolic link, its target is replaced.
    let target = match std::fs::canonicalize(file) {
        Ok(target) => target,
        Err(error) if error.kind() == ErrorKind::NotFound => file.to_owned(),
        Err(error) => return Err(failed(error)),
    };
    let known = match std::fs::metadata(&target) {
        Ok(known) => Some(known),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(failed(error)),
    };
    let partial = PathBuf::from(format!("{}.partial", target.display()));
    match std::fs::remove_file(&partial) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let replaced = write_partial(&partial, known.as_ref(), users)
        .and_then(|()| std::fs::rename(&partial, &target).map_err(failed));
    if replaced.is_err() {
        // The error that is reported is why the file was not replaced; the partial file is removed
        // by the next attempt at the latest.
        let _left_behind = std::fs::remove_file(&partial);
    } else if known.is_none() && rustix::process::geteuid().is_root() {
        print_stderr!(
            "meridian: created {file}, owned by root; if the broker runs as another user: chown USER {file}",
            file = printable(&file.display().to_string())
        );
    }
    if replaced.is_ok()
        && file == Path::new(DEFAULT_FILE)
        && let Some(note) = unread_note(file, known.is_none(), Path::new(SERVICE_CONFIG))
    {
        print_stderr!("meridian: {}", printable(&note));
    }
    replaced
}

/// Says that no node reads `file`: the operator may be in the wrong folder. `config` is the
/// configuration of this machine's service, if it has one.
fn unread_note(file: &Path, is_new: bool, config: &Path) -> Option<String> {
    let file = file.canonicalize().ok()?;
    let of_service = || {
        let text = std::fs::read_to_string(config).ok()?;
        let mut reader = SettingsReader::parse(&text, []).ok()?;
        reader.path_from("auth.users_file", config.parent()?)
    };
    match of_service() {
        Some(read) if read.canonicalize().is_ok_and(|read| read == file) => None,
        Some(read) => Some(format!(
            "the node of {} does not read {}: repeat the command with --file {}",
            config.display(),
            file.display(),
            read.display()
        )),
        None => is_new.then(|| {
            format!(
                "{} is a new file: a node reads it only if auth.users_file names it",
                file.display()
            )
        }),
    }
}

fn write_partial(partial: &Path, known: Option<&Metadata>, users: &UsersFile) -> CommandResult {
    let failed = |error: std::io::Error| format!("{}: {error}", partial.display());
    let text = users_to_text(users)?;
    let mut options = std::fs::OpenOptions::new();
    let mut out = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(partial)
        .map_err(failed)?;
    if let Some(known) = known {
        let new = out.metadata().map_err(failed)?;
        if (new.uid(), new.gid()) != (known.uid(), known.gid()) {
            fchown(&out, Some(known.uid()), Some(known.gid())).map_err(|error| {
                format!(
                    "the users file belongs to user {} and group {}, which this user cannot keep ({error}): run the command as root or as the owner",
                    known.uid(),
                    known.gid()
                )
            })?;
        }
        out.set_permissions(known.permissions()).map_err(failed)?;
    }
    out.write_all(text.as_bytes())
        .and_then(|()| out.sync_all())
        .map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_file_in_another_folder_is_told_from_that_of_the_service() {
        let (service, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let config = service.path().join("meridian.toml");
        let [read, other] = [&service, &home].map(|folder| folder.path().join(DEFAULT_FILE));
        std::fs::write(&read, "").unwrap();
        std::fs::write(&other, "").unwrap();
        assert_eq!(unread_note(&other, false, &config), None, "no service");
        std::fs::write(&config, "[auth]\nusers_file = \"users.toml\"").unwrap();
        assert_eq!(unread_note(&read, true, &config), None);
        let note = unread_note(&other, false, &config).unwrap();
        let option = format!("--file {}", read.display());
        assert!(note.ends_with(&option), "{note}");
    }
}
