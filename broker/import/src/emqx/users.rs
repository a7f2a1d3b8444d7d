//! The users of EMQX, from a table of its export, or from a file in CSV or JSON as EMQX imports it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::table::{is_table, read_table};
use super::term::ErlangTerm;
use crate::plan::{ImportedSecret, ImportedUser};
use crate::report::ImportReport;
use crate::source::SourceFile;

/// `password_hash_algorithm` of the authenticator, in the words of EMQX. The files do not name it.
#[derive(Debug, Clone, Copy, Default)]
pub struct EmqxHashing<'a> {
    /// `plain`, `md5`, `sha`, `sha256`, `sha512`, `pbkdf2` or `bcrypt`.
    pub name: Option<&'a str>,
    /// `prefix`, `suffix` or `disable`.
    pub salt_position: Option<&'a str>,
    /// The digest of `pbkdf2`.
    pub mac_fun: Option<&'a str>,
    /// The rounds of `pbkdf2`.
    pub iterations: Option<u32>,
}

#[derive(Default)]
struct EmqxUser {
    place: String,
    name: String,
    password: Option<Vec<u8>>,
    hash: Option<Vec<u8>>,
    salt: Vec<u8>,
    is_superuser: bool,
    /// Whether the user exists only for one namespace, listener or gateway.
    is_confined: bool,
}

/// The users, each with whether it is a superuser.
pub(super) fn read_users(
    file: &SourceFile,
    hashing: EmqxHashing<'_>,
    report: &mut ImportReport,
) -> Result<Vec<(ImportedUser, bool)>, String> {
    let found = if is_table(file) {
        from_table(file)?
    } else if file.text()?.trim_start().starts_with('[') {
        from_json(file)?
    } else {
        from_csv(file)?
    };
    let mut users = Vec::new();
    for user in found {
        if user.is_confined {
            report.left_out(&user.place, "a user of one namespace, listener or gateway");
            continue;
        }
        let secret = match (&user.hash, user.password) {
            (Some(hash), _) => hashing.secret(hash, &user.salt)?,
            (None, password) => password.map(ImportedSecret::Plain),
        };
        let (place, name) = (user.place, user.name);
        match secret {
            Some(secret) => users.push((
                ImportedUser {
                    place,
                    name,
                    secret,
                },
                user.is_superuser,
            )),
            None => report.left_out(&place, "the user has no password, or no hash of this kind"),
        }
    }
    Ok(users)
}

fn from_table(file: &SourceFile) -> Result<Vec<EmqxUser>, String> {
    let user = |(key, fields): (ErlangTerm, Vec<ErlangTerm>)| {
        let (group, name) = key.tuple()?.split_first()?;
        let [
            ErlangTerm::Bytes(hash),
            ErlangTerm::Bytes(salt),
            is_superuser,
            ..,
        ] = &fields[..]
        else {
            return None;
        };
        let name = name.first()?.text().unwrap_or_default();
        Some(EmqxUser {
            place: format!("user {name}"),
            name,
            password: None,
            hash: Some(hash.clone()),
            salt: salt.clone(),
            is_superuser: is_superuser.atom() == Some("true"),
            is_confined: group.text()? != "mqtt:global",
        })
    };
    let users: Option<Vec<EmqxUser>> = read_table(file, "emqx_authn_mnesia")?
        .into_iter()
        .map(user)
        .collect();
    users.ok_or_else(|| format!("{}: a user has an unknown form", file.name))
}

/// A user whose fields `field` returns by their names.
fn from_fields(place: String, field: impl Fn(&str) -> Option<String>) -> EmqxUser {
    let bytes = |name| {
        field(name)
            .filter(|text| !text.is_empty())
            .map(String::into_bytes)
    };
    EmqxUser {
        place,
        name: field("user_id").unwrap_or_default(),
        password: bytes("password"),
        hash: bytes("password_hash"),
        salt: bytes("salt").unwrap_or_default(),
        is_superuser: field("is_superuser").as_deref() == Some("true"),
        is_confined: bytes("namespace").is_some(),
    }
}

fn from_json(file: &SourceFile) -> Result<Vec<EmqxUser>, String> {
    let user = |(object, number): (Value, usize)| {
        let field = |name: &str| match &object[name] {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        };
        from_fields(format!("{}, entry {number}", file.name), field)
    };
    Ok(file.objects()?.into_iter().zip(1..).map(user).collect())
}

fn from_csv(file: &SourceFile) -> Result<Vec<EmqxUser>, String> {
    let failed = |error: csv::Error| format!("{}: {error}", file.name);
    let mut builder = csv::ReaderBuilder::new();
    let mut reader = builder
        .trim(csv::Trim::Headers)
        .from_reader(file.text()?.as_bytes());
    let header = reader.headers().map_err(failed)?.clone();
    if !header.iter().any(|title| title == "user_id") {
        return Err(format!(
            "{}: the first line must name the column user_id",
            file.name
        ));
    }
    let mut users = Vec::new();
    for record in reader.records() {
        let record = record.map_err(failed)?;
        let line = record.position().map_or(0, csv::Position::line);
        let field = |name: &str| {
            let column = header.iter().position(|title| title == name)?;
            record.get(column).map(str::to_owned)
        };
        users.push(from_fields(format!("{}:{line}", file.name), field));
    }
    Ok(users)
}

impl EmqxHashing<'_> {
    /// The secret in our notation; `None` if `hash` is none of this algorithm.
    fn secret(&self, hash: &[u8], salt: &[u8]) -> Result<Option<ImportedSecret>, String> {
        let missing = |option: &str| {
            format!("the users have hashes: give {option} as in password_hash_algorithm of EMQX")
        };
        let ours = |name: &str| {
            if name == "sha" {
                "sha1".to_owned()
            } else {
                name.to_owned()
            }
        };
        let text = |head: String, salt: &[u8]| {
            let (salt, digest) = (STANDARD.encode(salt), STANDARD.encode(from_hex(hash)?));
            Some(ImportedSecret::Hash(format!("${head}${salt}${digest}")))
        };
        let name = self.name.ok_or_else(|| missing("--hash"))?;
        if name == "bcrypt" {
            let hash = String::from_utf8(hash.to_vec()).ok();
            return Ok(hash
                .filter(|hash| hash.starts_with("$2"))
                .map(ImportedSecret::Hash));
        }
        if name == "pbkdf2" {
            let parameters = self.mac_fun.zip(self.iterations);
            let (digest, rounds) =
                parameters.ok_or_else(|| missing("--mac-fun and --iterations"))?;
            return Ok(text(format!("pbkdf2-{}${rounds}", ours(digest)), salt));
        }
        let (position, salt) = match self.salt_position {
            Some(position @ ("prefix" | "suffix")) => (position, salt),
            None if !salt.is_empty() => return Err(missing("--salt-position")),
            _ => ("prefix", &[][..]),
        };
        let password = match (name, position) {
            ("plain", "prefix") => hash.strip_prefix(salt),
            ("plain", _) => hash.strip_suffix(salt),
            _ => return Ok(text(format!("{}${position}", ours(name)), salt)),
        };
        Ok(password.map(|password| ImportedSecret::Plain(password.to_vec())))
    }
}

fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    text.chunks(2).map(byte).collect()
}
