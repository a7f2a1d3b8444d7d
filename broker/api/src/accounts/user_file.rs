//! The route that imports users from a CSV or XLSX file.

use std::collections::HashMap;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use meridian_auth::password;
use meridian_base::runtime;
use meridian_fleet::spreadsheet::words::key_of;
use meridian_fleet::spreadsheet::{
    ColumnTitles, FileKind, FilePreview, RepeatedKeys, SheetRow, Spreadsheet, without_marks,
};
use meridian_gateways::http::HttpProblem;
use serde::Serialize;
use utoipa::ToSchema;

use super::access::AccountAccess;
use super::import::{CheckedImport, ImportedAccounts};
use super::user_list::UserList;
use super::users::{PASSWORD_BYTES_MAX, WantedUser, hash_of, read_grant, read_hash};
use super::{fields, store};
use crate::http::request::Parameters;
use crate::http::table_file::{self, TableBytes, TableParameters};

/// Passwords in one file. All must be hashed within the time limit of a request.
const PASSWORDS_MAX: usize = 500;

static USER_FILE: FileKind = FileKind {
    columns: &[
        ColumnTitles {
            name: "user",
            certain: "user username login benutzer benutzername usuario nombredeusuario \
                utilisateur nomdutilisateur",
            vague: "name nombre nom",
        },
        ColumnTitles {
            name: "password",
            certain: "password passwort kennwort contrasena clave motdepasse",
            vague: "",
        },
        ColumnTitles {
            name: "password_hash",
            certain: "passwordhash hash",
            vague: "",
        },
        ColumnTitles {
            name: "role",
            certain: "role rolle rol",
            vague: "",
        },
        ColumnTitles {
            name: "regions",
            certain: "regions region regionen regiones",
            vague: "",
        },
    ],
    labels: None,
    secrets: &["password", "password_hash"],
    // An ignored column of regions or tenants would give the users more rights than intended.
    is_strict: true,
    rows_max: 200_000,
};

/// The result of an import of users from a file.
#[derive(Serialize, ToSchema)]
pub(crate) struct ImportedUsers {
    #[serde(flatten)]
    accounts: ImportedAccounts,
    /// With `dry_run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    preview: Option<FilePreview>,
}

/// Why a row is refused. The text follows the name of the user.
#[derive(Debug, Serialize, thiserror::Error)]
#[serde(tag = "code", rename_all = "snake_case")]
enum UserFault {
    #[error("is empty")]
    Empty,
    #[error("is in line {first_line}, too")]
    Repeated { first_line: usize },
    #[error("is new, and needs a password")]
    NoPassword,
    #[error("has a password and a hash: remove one")]
    TwoPasswords,
    #[error("has a password with a space at an end, or with more than {max} bytes")]
    WrongPassword { max: usize },
    #[error("has a role, and needs a password with at least {min} characters")]
    ShortPassword { min: usize },
    #[error("has none of the roles viewer, dispatcher, operator, admin and none")]
    UnknownRole,
    #[error("is refused: {cause}")]
    Refused { cause: String },
}

impl From<HttpProblem> for UserFault {
    fn from(problem: HttpProblem) -> Self {
        let problem = problem.to_json();
        let [field, detail] = ["field", "detail"].map(|name| problem[name].as_str().unwrap_or(""));
        let cause = format!("{}: {detail}", field.trim_start_matches('/'));
        UserFault::Refused { cause }
    }
}

/// A valid row.
struct UserRow {
    name: String,
    wanted: WantedUser,
    password: Option<String>,
}

impl UserRow {
    /// `places` has the index of each column that the file has.
    fn read(
        access: &AccountAccess,
        row: &SheetRow,
        places: &HashMap<&str, usize>,
    ) -> Result<Self, UserFault> {
        let exact = |column: &str| Some(row.cell(*places.get(column)?));
        let cell = |column| {
            exact(column)
                .map(without_marks)
                .filter(|text| !text.is_empty())
        };
        let name = cell("user").ok_or(UserFault::Empty)?;
        fields::check_name(name, "name")?;
        let former = access.accounts().user(&access.user_name(name));
        let had_role = former.as_ref().is_some_and(|user| user.grant.is_some());
        let password = exact("password").filter(|text| !text.is_empty());
        let max = PASSWORD_BYTES_MAX;
        let hash = match (password, cell("password_hash")) {
            (None, None) if former.is_none() => return Err(UserFault::NoPassword),
            (Some(_), Some(_)) => return Err(UserFault::TwoPasswords),
            (Some(text), _) if text.trim() != text || text.len() > max => {
                return Err(UserFault::WrongPassword { max });
            }
            (_, hash) => hash.map(|hash| read_hash(hash, "")).transpose()?,
        };
        let role = cell("role").map(role_named).transpose()?;
        let regions: Option<Vec<String>> = if places.contains_key("regions") {
            cell("regions").map(|text| {
                let names = text
                    .split([',', ';', ' ', '\n'])
                    .filter(|name| !name.is_empty());
                names.map(str::to_owned).collect()
            })
        } else {
            // A file without this column must not open all regions to a user.
            let keeps_regions = !matches!(role, None | Some("none" | "admin"));
            let grant = former.and_then(|user| user.grant).filter(|_| keeps_regions);
            grant.and_then(|grant| Some(grant.regions.names()?.iter().cloned().collect()))
        };
        let grant = read_grant(name, (role, regions.as_deref()), "")?;
        if grant.as_ref().map_or(had_role, Option::is_some)
            && password.is_some_and(password::is_short)
        {
            return Err(UserFault::ShortPassword {
                min: password::ROLE_CHARS_MIN,
            });
        }
        Ok(UserRow {
            name: name.to_owned(),
            wanted: WantedUser { hash, grant },
            password: password.map(str::to_owned),
        })
    }
}

fn role_named(word: &str) -> Result<&'static str, UserFault> {
    let none = word.eq_ignore_ascii_case("none").then_some("none");
    (none.or(key_of("access.role.", word))).ok_or(UserFault::UnknownRole)
}

/// The valid rows of a file.
struct UserRows {
    list: UserList,
    /// The passwords to hash, each with the index of its user. At most one beyond the limit.
    passwords: Vec<(usize, String)>,
}

fn read_rows(access: &AccountAccess, sheet: Spreadsheet) -> (UserRows, FilePreview) {
    let Spreadsheet { rows, mut preview } = sheet;
    let places: HashMap<&str, usize> = preview.columns.iter().copied().zip(0..).collect();
    let name_in = |row: &SheetRow| without_marks(row.cell(places["user"])).to_owned();
    let mut repeated = RepeatedKeys::among(rows.count(), rows.iter().map(|row| name_in(&row)));
    let (mut list, mut passwords) = (UserList::with_capacity(rows.count()), Vec::new());
    for row in rows.into_rows() {
        let name = name_in(&row);
        let first_line = repeated.first_line(&name, row.line);
        let cell = Some(("user", name.as_str()));
        match UserRow::read(access, &row, &places) {
            Ok(user) if first_line == row.line => {
                passwords.extend(user.password.map(|text| (list.users.len(), text)));
                passwords.truncate(PASSWORDS_MAX + 1);
                list.push(user.name, user.wanted);
            }
            Ok(_) => preview.refuse(row.line, cell, UserFault::Repeated { first_line }),
            Err(fault) => preview.refuse(row.line, cell, fault),
        }
    }
    (UserRows { list, passwords }, preview)
}

/// The users with their hashes.
async fn hashed(mut rows: UserRows, is_trial: bool) -> Result<UserList, HttpProblem> {
    if rows.passwords.len() > PASSWORDS_MAX {
        let detail = format!(
            "the file has more than {PASSWORDS_MAX} passwords: divide it, or use the column \
             password_hash"
        );
        return Err(HttpProblem::too_large("/", detail));
    }
    let mut last_hash = None;
    for (at, password) in rows.passwords {
        // A trial stores nothing, so one hash can stand for all.
        if !is_trial || last_hash.is_none() {
            last_hash = Some(hash_of(password).await?);
        }
        rows.list.users[at].1.hash.clone_from(&last_hash);
    }
    Ok(rows.list)
}

/// Add or change the users of a CSV or XLSX file, or change nothing.
///
/// The columns are `user`, `password` or `password_hash`, `role` and `regions`. Other users stay.
/// Mistakes are answered like those in a file of vehicles. The body may have 32 MiB, and 500
/// passwords that are not hashed.
#[utoipa::path(
    post, path = "/api/v1/users", operation_id = "importUsers",
    params(
        TableParameters,
        ("tenant" = Option<String>, Query, description = "The tenant that gets all users"),
    ),
    request_body(content = inline(TableBytes), content_type = "application/octet-stream"),
    responses(
        (status = 200, body = ImportedUsers, description = "The result"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn import(
    access: AccountAccess,
    parameters: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    let (body, _share) = table_file::read(body, access.scope()).await?;
    let choices = table_file::choices(&parameters, &USER_FILE, &[])?;
    let is_trial = parameters.boolean("dry_run")? == Some(true);
    let sheet = Spreadsheet::read(body, &USER_FILE, choices).await;
    let sheet = sheet.ok_or_else(|| {
        let detail = format!("the file has more than {} users", USER_FILE.rows_max);
        HttpProblem::too_large("/", detail)
    })?;
    let reader = access.clone();
    let (rows, preview) = runtime::blocking(move || read_rows(&reader, sheet)).await;
    let accounts = if preview.mistakes.is_empty() {
        let users = hashed(rows, is_trial).await?;
        let tenant = parameters.get("tenant").filter(|name| !name.is_empty());
        let checked = CheckedImport::of_users(users, tenant.or(access.tenant_name()));
        let changed = store::change(&access, move |access| {
            let (mut plan, result) = checked.plan(access)?;
            plan.is_trial = is_trial;
            Ok((plan, result))
        });
        changed.await?
    } else if is_trial {
        ImportedAccounts::default()
    } else {
        return Ok(table_file::refusal(preview.mistakes));
    };
    let (object, preview) = (accounts.audited(), is_trial.then(|| preview.finished()));
    let result = ImportedUsers { accounts, preview };
    Ok((Extension(object), Json(result)).into_response())
}
