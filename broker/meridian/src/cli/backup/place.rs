//! The folder of the backups and the keys to it, as the arguments of a command name them.
//!
//! What they omit comes from `[backup]` in the configuration of a node, so that an operator can
//! restore a lost cluster without knowing these keys.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use meridian_backup::{Archive, ArchiveLocation, Cipher};
use meridian_config::{environment, read_backup_path, read_bucket_keys};
use meridian_settings::SettingsReader;
use meridian_sinks::objects::{BucketKeys, BucketOptions};

/// The folder of all backups.
#[derive(Debug, Default, Args)]
#[command(group(ArgGroup::new("backups").args(["folder", "config"]).required(true).multiple(true)))]
pub(in crate::cli) struct PlaceArgs {
    /// Folder of the backups: a path, or s3://BUCKET/FOLDER. Default: backup.path of --config
    #[arg(value_name = "FOLDER")]
    folder: Option<PathBuf>,
    /// Configuration file of the node on this machine. If FOLDER is its backup.path, or missing,
    /// the access keys and the key of the backups come from this file, too
    #[arg(short, long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// URL of the S3-compatible server. Default: Amazon's server of the region
    #[arg(long, env = "AWS_ENDPOINT_URL", value_name = "URL")]
    endpoint: Option<String>,
    /// Region of the bucket. Default: us-east-1
    #[arg(long, env = "AWS_REGION", value_name = "REGION")]
    s3_region: Option<String>,
    /// Id of the access key
    #[arg(
        long,
        env = "AWS_ACCESS_KEY_ID",
        hide_env_values = true,
        value_name = "ID"
    )]
    access_key_id: Option<String>,
    /// File with the secret access key. Default: the environment variable AWS_SECRET_ACCESS_KEY. A
    /// temporary key also needs the variable AWS_SESSION_TOKEN
    #[arg(long, value_name = "FILE")]
    secret_access_key_file: Option<PathBuf>,
    /// PEM file of the authorities to trust instead of the system's
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Allow http:// to another machine
    #[arg(long)]
    allow_cleartext: bool,
    /// File with the key of encrypted backups. Create it with `openssl rand -hex 32`
    #[arg(long, env = "MERIDIAN_BACKUP_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
}

/// One of the backups in a folder.
#[derive(Debug, Args)]
pub(in crate::cli) struct BackupArgs {
    #[command(flatten)]
    pub(super) place: PlaceArgs,
    /// Name of the backup, after its FOLDER. With --config, the name alone is enough for a backup
    /// in backup.path. `restore` also takes the identity of a cluster. Default: the newest one
    name: Option<String>,
}

/// A folder with backups, and the file of their key.
pub(super) struct BackupFolder {
    pub(super) place: ArchiveLocation,
    key_file: Option<PathBuf>,
}

/// The section `[backup]` of a configuration.
struct Configured {
    folder: PathBuf,
    bucket: BucketKeys,
    key_file: Option<PathBuf>,
}

impl BackupFolder {
    pub(super) fn open(&self) -> Result<Archive, String> {
        let cipher = Cipher::new(self.key_file.as_deref()).map_err(|error| error.to_string())?;
        Archive::open(&self.place, cipher).map_err(|error| error.to_string())
    }
}

impl BackupArgs {
    /// Opens the folder of the backup. Returns also the name of the backup, if the arguments have
    /// one.
    pub(super) fn open(&self) -> Result<(Archive, Option<&str>), String> {
        let (folder, name) = self.find()?;
        Ok((folder.open()?, name))
    }

    fn find(&self) -> Result<(BackupFolder, Option<&str>), String> {
        let configured = self.place.configured()?;
        let first = self.place.folder.as_deref();
        let is_alone = configured.is_some() && self.name.is_none();
        if let Some(name) = first.filter(|_| is_alone).and_then(backup_name) {
            return Ok((self.place.resolve(None, configured)?, Some(name)));
        }
        let folder = self.place.resolve(first, configured)?;
        Ok((folder, self.name.as_deref()))
    }
}

impl PlaceArgs {
    pub(super) fn open(&self) -> Result<Archive, String> {
        self.find()?.open()
    }

    /// Finds the folder that the arguments or the configuration name.
    pub(super) fn find(&self) -> Result<BackupFolder, String> {
        self.resolve(self.folder.as_deref(), self.configured()?)
    }

    fn configured(&self) -> Result<Option<Configured>, String> {
        match &self.config {
            Some(file) => Configured::read(file),
            None => Ok(None),
        }
    }

    /// Adds the keys to `folder`, which is the configured one by default.
    fn resolve(
        &self,
        folder: Option<&Path>,
        configured: Option<Configured>,
    ) -> Result<BackupFolder, String> {
        let configured_folder = configured.as_ref().map(|configured| &*configured.folder);
        let folder = folder.or(configured_folder).map(Path::to_owned).ok_or(
            "the configuration has no backup.path: name the folder of the backups as an argument",
        )?;
        // The keys to another folder would be wrong.
        let (bucket, key_file) = configured
            .filter(|configured| is_same_folder(&configured.folder, &folder))
            .map(|configured| (configured.bucket, configured.key_file))
            .unwrap_or_default();
        Ok(BackupFolder {
            place: self.place(folder, bucket)?,
            key_file: self.key_file.clone().or(key_file),
        })
    }

    fn place(&self, folder: PathBuf, configured: BucketKeys) -> Result<ArchiveLocation, String> {
        let Some(path) = folder.to_str().filter(|path| path.starts_with("s3://")) else {
            return Ok(ArchiveLocation::Disk(folder));
        };
        let keys = self.with_credentials(configured);
        let options = BucketOptions::new(BucketKeys {
            path: path.to_owned(),
            endpoint: self.endpoint.clone().or(keys.endpoint),
            s3_region: self.s3_region.clone().or(keys.s3_region),
            ca: self.ca.clone().or(keys.ca),
            allow_cleartext: self.allow_cleartext || keys.allow_cleartext,
            ..keys
        });
        let options = options.map_err(|(key, what)| match key {
            "path" => format!("{path} {what}"),
            "secret_access_key" => {
                "set AWS_SECRET_ACCESS_KEY, or --secret-access-key-file".to_owned()
            }
            "session_token" => format!("the session token {what}"),
            _ => format!("--{} {what}", key.replace('_', "-")),
        })?;
        Ok(ArchiveLocation::Bucket(Box::new(options)))
    }

    /// Replaces the access key if the arguments have one: its id belongs to its secret and to its
    /// session token.
    fn with_credentials(&self, configured: BucketKeys) -> BucketKeys {
        let has_own = self.access_key_id.is_some() || self.secret_access_key_file.is_some();
        if !has_own && configured.access_key_id.is_some() {
            return configured;
        }
        let secret = match self.secret_access_key_file {
            Some(_) => None,
            None => std::env::var("AWS_SECRET_ACCESS_KEY").ok(),
        };
        BucketKeys {
            access_key_id: self.access_key_id.clone().or(configured.access_key_id),
            secret_access_key: secret,
            secret_access_key_file: self.secret_access_key_file.clone(),
            session_token: std::env::var("AWS_SESSION_TOKEN").ok(),
            session_token_file: None,
            ..configured
        }
    }
}

impl Configured {
    /// Returns `None` if the file names no folder for backups.
    fn read(file: &Path) -> Result<Option<Self>, String> {
        let mut reader = read_config(Some(file))?;
        let folder = read_backup_path(&mut reader, "backup.path");
        let bucket = read_bucket_keys(&mut reader, "backup");
        let key_file = reader.path("backup.key_file");
        if reader.has_mistake("backup") {
            let file = file.display();
            return Err(format!(
                "{file} has a mistake in [backup]: `meridian config check {file}` names it"
            ));
        }
        Ok(folder.map(|folder| Configured {
            folder,
            bucket,
            key_file,
        }))
    }
}

/// The name of a backup, if the only argument is one and not a folder of backups.
fn backup_name(argument: &Path) -> Option<&str> {
    let is_one_name = argument.file_name() == Some(argument.as_os_str());
    let is_folder = argument.is_dir() && !Archive::is_backup(argument);
    let name = argument.to_str();
    name.filter(|_| is_one_name && !is_folder)
}

/// Whether two paths lead to the same folder: one may be relative, or have symbolic links.
fn is_same_folder(a: &Path, b: &Path) -> bool {
    let resolved = |path: &Path| {
        let absolute = std::path::absolute(path);
        without_links(&absolute.unwrap_or_else(|_| path.to_owned()))
    };
    a == b || resolved(a) == resolved(b)
}

/// An absolute path without symbolic links and `..`. Its last folders may not exist yet.
fn without_links(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(found), ..) => found,
        (Err(_), Some(parent), Some(name)) => without_links(parent).join(name),
        (Err(_), ..) => path.to_owned(),
    }
}

/// Reads a configuration without checking it as a whole: the files that it names may be missing
/// until a backup is restored.
pub(super) fn read_config(file: Option<&Path>) -> Result<SettingsReader, String> {
    let Some(file) = file else {
        return SettingsReader::parse("", environment()?).map_err(|mistake| mistake.to_string());
    };
    let named = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    let text = std::fs::read_to_string(file).map_err(|error| named(&error))?;
    let reader = SettingsReader::parse(&text, environment()?).map_err(|mistake| named(&mistake))?;
    Ok(reader.in_folder(file.parent().unwrap_or(Path::new(""))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"
[backup]
path = "s3://fleet/backups"
endpoint = "https://minio.example:9000"
access_key_id = "meridian"
secret_access_key = "hunter2"
key_file = "backup.key"
"#;

    fn found(text: &str, folder: Option<&str>) -> Result<(String, Option<PathBuf>), String> {
        let etc = tempfile::tempdir().unwrap();
        let config = etc.path().join("meridian.toml");
        std::fs::write(&config, text).unwrap();
        let arguments = PlaceArgs {
            folder: folder.map(PathBuf::from),
            config: Some(config),
            ..PlaceArgs::default()
        };
        let found = arguments.find()?;
        let key = found.key_file.map(|file| {
            let below = file.strip_prefix(etc.path());
            below.unwrap().to_owned()
        });
        Ok((format!("{:?}", found.place), key))
    }

    #[test]
    fn the_configuration_has_the_folder_and_the_keys_to_it() {
        for folder in [
            None,
            Some("s3://fleet/backups"),
            Some("s3://fleet/backups/"),
        ] {
            let (place, key) = found(CONFIG, folder).unwrap();
            assert!(place.contains("https://minio.example:9000"), "{place}");
            assert_eq!(key, Some("backup.key".into()));
        }
    }

    #[test]
    fn another_folder_is_not_opened_with_the_configured_keys() {
        let (place, key) = found(CONFIG, Some("/mnt/copies")).unwrap();
        assert_eq!((&*place, key), ("Disk(\"/mnt/copies\")", None));
    }

    #[test]
    fn the_configured_folder_has_its_key_by_any_path() {
        let folders = tempfile::tempdir().unwrap();
        let folders = folders.path().canonicalize().unwrap();
        std::fs::create_dir(folders.join("backups")).unwrap();
        std::os::unix::fs::symlink(folders.join("backups"), folders.join("link")).unwrap();
        let current = std::env::current_dir().unwrap();
        let to_root: PathBuf = current.components().skip(1).map(|_| "..").collect();
        let relative = to_root.join(folders.strip_prefix("/").unwrap());
        for (configured, given, has_key) in [
            ("backups", relative.join("backups"), true),
            ("backups", folders.join("link"), true),
            // `create` makes this folder.
            ("new", relative.join("new"), true),
            ("backups", relative.join("copies"), false),
        ] {
            let path = folders.join(configured);
            let text = format!("[backup]\npath = {path:?}\nkey_file = \"backup.key\"\n");
            let (_, key) = found(&text, given.to_str()).unwrap();
            assert_eq!(key.is_some(), has_key, "{}", given.display());
        }
    }

    #[test]
    fn one_argument_is_the_name_of_a_configured_backup_unless_it_is_a_folder_of_backups() {
        let etc = tempfile::tempdir().unwrap();
        let config = etc.path().join("meridian.toml");
        std::fs::write(&config, CONFIG).unwrap();
        let backup = "20260102T030405Z-node1";
        // The tests run in the folder of the crate.
        let named = |folder: &str, name: Option<&str>, config: Option<&PathBuf>| {
            let arguments = BackupArgs {
                place: PlaceArgs {
                    folder: Some(folder.into()),
                    config: config.cloned(),
                    ..PlaceArgs::default()
                },
                name: name.map(str::to_owned),
            };
            let (folder, name) = arguments.find().unwrap();
            (folder.place.to_string(), name.map(str::to_owned))
        };
        let configured = Some(&config);
        for (folder, name, config, expected) in [
            (
                backup,
                None,
                configured,
                ("s3://fleet/backups", Some(backup)),
            ),
            (
                "s3://fleet/backups",
                None,
                configured,
                ("s3://fleet/backups", None),
            ),
            ("/mnt/copies", None, configured, ("/mnt/copies", None)),
            ("src", None, configured, ("src", None)),
            ("copies/", None, configured, ("copies/", None)),
            ("copies", Some(backup), configured, ("copies", Some(backup))),
            ("copies", None, None, ("copies", None)),
        ] {
            let expected = (expected.0.to_owned(), expected.1.map(str::to_owned));
            assert_eq!(named(folder, name, config), expected, "{folder}");
        }
    }

    #[test]
    fn a_configuration_without_a_folder_or_with_a_mistake_is_named() {
        for (text, expected) in [
            ("[node]\nid = 1\n", "has no backup.path"),
            ("[backup]\npath = true\n", "config check"),
            ("[backup]\npath = = 1\n", "meridian.toml: line 2"),
        ] {
            let reason = found(text, None).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
