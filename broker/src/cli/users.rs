//! `meridian user`: a users file with argon2id hashes.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use clap::Subcommand;
use meridian_auth::{Grant, UserRecord, VisibleRegions, read_users, users_to_text};
use meridian_settings::SettingsReader;

use super::terminal::printable;
use super::{CommandResult, wrong_usage};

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
        /// Path of the users file
        #[arg(long, default_value = DEFAULT_FILE)]
        file: PathBuf,
    },
    /// Remove a user
    Rm {
        /// Name of the user
        name: String,
        /// Path of the users file
        #[arg(long, default_value = DEFAULT_FILE)]
        file: PathBuf,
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
        /// Path of the users file
        #[arg(long, default_value = DEFAULT_FILE)]
        file: PathBuf,
    },
    /// List the names of all users
    List {
        /// Also show their roles in the HTTP API, and their regions
        #[arg(long)]
        roles: bool,
        /// Path of the users file
        #[arg(long, default_value = DEFAULT_FILE)]
        file: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// The users of a file, by name.
type UsersFile = BTreeMap<String, UserRecord>;

pub(super) fn run(command: UserCommand) -> CommandResult {
    match command {
        UserCommand::Add { name, file } => {
            let mut users = read(&file)?;
            let password = read_password()?;
            if password.is_empty() {
                return Err("an empty password is refused: enter at least one character".into());
            }
            let hash = Argon2::default()
                .hash_password(password.as_bytes())
                .map_err(|error| error.to_string())?;
            let hash = hash.to_string();
            // A new password does not change the role.
            let grant = users.get(&name).and_then(|known| known.grant.clone());
            users.insert(name, UserRecord { hash, grant });
            write(&file, &users)
        }
        UserCommand::Rm { name, file } => {
            let mut users = read(&file)?;
            users
                .remove(&name)
                .ok_or_else(|| format!("{} has no user {name}", file.display()))?;
            write(&file, &users)
        }
        UserCommand::Role {
            name,
            role,
            regions,
            file,
        } => {
            let mut users = read(&file)?;
            let is_first = users.values().all(|user| user.grant.is_none());
            let user = users.get_mut(&name);
            let user = user.ok_or_else(|| format!("{} has no user {name}", file.display()))?;
            let Some(role) = role else {
                print_stdout!("{}", describe_grant(user.grant.as_ref()));
                return Ok(());
            };
            user.grant = read_grant(&role, regions).unwrap_or_else(|mistake| wrong_usage(&mistake));
            let has_role = user.grant.is_some();
            write(&file, &users)?;
            if is_first && has_role {
                print_stderr!(
                    "meridian: nodes with this file now require a sign-in for the HTTP API, on loopback too"
                );
            }
            Ok(())
        }
        UserCommand::List { roles, file, json } => {
            let users = read(&file)?;
            if roles {
                list_roles(&users, json);
                return Ok(());
            }
            let names: Vec<&String> = users.keys().collect();
            if json {
                print_stdout!("{}", serde_json::json!(names));
            } else {
                names
                    .iter()
                    .for_each(|name| print_stdout!("{}", printable(name)));
            }
            Ok(())
        }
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

fn list_roles(users: &UsersFile, json: bool) {
    if json {
        let user = |(name, user): (&String, &UserRecord)| {
            let grant = user.grant.as_ref();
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
    for (name, user) in users {
        print_stdout!(
            "{}\t{}",
            printable(name),
            describe_grant(user.grant.as_ref())
        );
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
