//! The products that `meridian import` knows, and their files.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use meridian_auth::tls::IdentityField;
use meridian_import::{
    EMQX_BAN_TABLES, EmqxFiles, EmqxHashing, ImportPlan, MosquittoConfig, SourceFile, TraccarFiles,
    import_aws_iot, import_emqx, import_mosquitto, import_traccar, import_vernemq,
};

/// The answers of AWS for 100,000 certificates have about half of this.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// A table of EMQX without records is smaller than this.
const EMPTY_TABLE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("files").required(true).multiple(true))]
pub(in crate::cli) struct MosquittoArgs {
    /// mosquitto.conf. The files that it names are read too
    #[arg(group = "files")]
    config: Option<PathBuf>,
    /// The password file, instead of the one that the configuration names
    #[arg(long, value_name = "FILE", group = "files")]
    passwd: Option<PathBuf>,
    /// The ACL file, instead of the one that the configuration names
    #[arg(long, value_name = "FILE", group = "files")]
    acl: Option<PathBuf>,
    /// Give all clients the topics that the ACL file has for anonymous clients only
    #[arg(long)]
    share_anonymous_rules: bool,
}

impl MosquittoArgs {
    pub(super) fn plan(&self) -> Result<ImportPlan, String> {
        let folder = self
            .config
            .as_deref()
            .and_then(Path::parent)
            .unwrap_or(Path::new(""));
        let config = optional(self.config.as_deref())?;
        let config =
            config.map(|file| MosquittoConfig::read(&file, |name| included(&folder.join(name))));
        let config = config.transpose()?;
        let file = |given: &Option<PathBuf>, option: &str| match (given, &config) {
            (None, Some(config)) => optional(
                config
                    .path(option)?
                    .map(|path| folder.join(path))
                    .as_deref(),
            ),
            _ => optional(given.as_deref()),
        };
        let (passwords, acl) = (
            file(&self.passwd, "password_file")?,
            file(&self.acl, "acl_file")?,
        );
        import_mosquitto(
            config.as_ref(),
            passwords.as_ref(),
            acl.as_ref(),
            self.share_anonymous_rules,
        )
    }
}

/// The files `*.conf` of a folder, in the order of mosquitto.
fn included(folder: &Path) -> Result<Vec<SourceFile>, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    let entries = std::fs::read_dir(folder).map_err(failed)?;
    let paths: Result<Vec<PathBuf>, _> = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect();
    let mut paths = paths.map_err(failed)?;
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "conf"));
    paths.sort_by_key(|path| (path.as_os_str().to_ascii_lowercase(), path.clone()));
    paths.iter().map(|path| read(path)).collect()
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("files").required(true).multiple(true))]
pub(in crate::cli) struct EmqxArgs {
    /// mnesia/emqx_authn_mnesia of an unpacked `emqx ctl data export`, or users in CSV or JSON
    #[arg(long, value_name = "FILE", group = "files")]
    users: Option<PathBuf>,
    /// mnesia/emqx_acl of the export, or acl.conf; repeat it in the order of authorization.sources
    #[arg(long, value_name = "FILE", group = "files")]
    acl: Vec<PathBuf>,
    /// password_hash_algorithm.name of EMQX
    #[arg(long, value_parser = ["plain", "md5", "sha", "sha256", "sha512", "pbkdf2", "bcrypt"])]
    hash: Option<String>,
    /// password_hash_algorithm.salt_position of EMQX
    #[arg(long, value_parser = ["prefix", "suffix", "disable"])]
    salt_position: Option<String>,
    /// password_hash_algorithm.mac_fun of EMQX, for pbkdf2
    #[arg(long, value_parser = ["sha", "sha256", "sha384", "sha512"])]
    mac_fun: Option<String>,
    /// password_hash_algorithm.iterations of EMQX, for pbkdf2
    #[arg(long)]
    iterations: Option<u32>,
    /// user_id_type of EMQX
    #[arg(long, value_parser = ["username", "clientid"], default_value = "username")]
    user_id_type: String,
    /// authorization.no_match of EMQX
    #[arg(long, value_parser = ["deny", "allow"], default_value = "deny")]
    no_match: String,
}

impl EmqxArgs {
    /// The tables beside the given files.
    fn other_tables(&self) -> Result<Vec<SourceFile>, String> {
        let given = Vec::from_iter(self.users.iter().chain(&self.acl));
        let mut tables = Vec::new();
        for folder in BTreeSet::from_iter(given.iter().map(|path| path.with_file_name("."))) {
            let failed = |path: &Path, error| format!("{}: {error}", path.display());
            for entry in std::fs::read_dir(&folder).map_err(|error| failed(&folder, error))? {
                let path = entry.map_err(|error| failed(&folder, error))?.path();
                let is_given = given.iter().any(|one| one.file_name() == path.file_name());
                let name = path
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned();
                if EMQX_BAN_TABLES.contains(&&*name) {
                    tables.push(read(&path)?);
                } else if name.starts_with("emqx_") && !is_given && path.is_file() {
                    let mut bytes = Vec::new();
                    std::fs::File::open(&path)
                        .and_then(|file| file.take(EMPTY_TABLE_BYTES_MAX).read_to_end(&mut bytes))
                        .map_err(|error| failed(&path, error))?;
                    tables.push(SourceFile { name, bytes });
                }
            }
        }
        tables.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(tables)
    }

    pub(super) fn plan(&self) -> Result<ImportPlan, String> {
        let acl: Result<Vec<SourceFile>, String> = self.acl.iter().map(|path| read(path)).collect();
        import_emqx(&EmqxFiles {
            users: optional(self.users.as_deref())?.as_ref(),
            acl: &acl?,
            other_tables: &self.other_tables()?,
            hashing: EmqxHashing {
                name: self.hash.as_deref(),
                salt_position: self.salt_position.as_deref(),
                mac_fun: self.mac_fun.as_deref(),
                iterations: self.iterations,
            },
            are_users_client_ids: self.user_id_type == "clientid",
            allows_unmatched: self.no_match == "allow",
        })
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("files").required(true).multiple(true))]
pub(in crate::cli) struct VernemqArgs {
    /// vmq.passwd
    #[arg(long, value_name = "FILE", group = "files")]
    passwd: Option<PathBuf>,
    /// vmq.acl
    #[arg(long, value_name = "FILE", group = "files")]
    acl: Option<PathBuf>,
}

impl VernemqArgs {
    pub(super) fn plan(&self) -> Result<ImportPlan, String> {
        let (passwords, acl) = (
            optional(self.passwd.as_deref())?,
            optional(self.acl.as_deref())?,
        );
        import_vernemq(passwords.as_ref(), acl.as_ref())
    }
}

pub(super) fn aws_iot_plan(file: &Path) -> Result<ImportPlan, String> {
    import_aws_iot(&read(file)?, |der| {
        let name = IdentityField::CommonName.read(&der.into())?;
        Some(name.as_str().to_owned())
    })
}

pub(super) fn traccar_plan(folder: &Path) -> Result<ImportPlan, String> {
    let file = |name: &str| if_present(&folder.join(name));
    import_traccar(&TraccarFiles {
        devices: &read(&folder.join("devices.json"))?,
        groups: file("groups.json")?.as_ref(),
        geofences: file("geofences.json")?.as_ref(),
        drivers: file("drivers.json")?.as_ref(),
        links: file("links.json")?.as_ref(),
    })
}

fn optional(path: Option<&Path>) -> Result<Option<SourceFile>, String> {
    path.map(read).transpose()
}

fn if_present(path: &Path) -> Result<Option<SourceFile>, String> {
    let exists = path
        .try_exists()
        .map_err(|error| format!("{}: {error}", path.display()))?;
    optional(exists.then_some(path))
}

fn read(path: &Path) -> Result<SourceFile, String> {
    let (name, mut bytes) = (path.display().to_string(), Vec::new());
    let file = std::fs::File::open(path);
    let read = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Ok(count) if count as u64 <= FILE_BYTES_MAX => Ok(SourceFile { name, bytes }),
        Ok(_) => Err(format!(
            "{name}: the file has more than {FILE_BYTES_MAX} bytes"
        )),
        Err(error) => Err(format!(
            "cannot read {name}: {error}; check its path and its owner"
        )),
    }
}
