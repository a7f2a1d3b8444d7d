//! Checks the names, roles and regions of accounts, and reads the parameters of their lists.

use meridian_auth::{Grant, Role, Tenant, VisibleRegions};
use meridian_gateways::http::HttpProblem;

use crate::access::caller::{API_TOKEN, NAMED_TOKEN};
use crate::http::answer::Paged;
use crate::http::request::Parameters;

/// Default number of results in one answer.
pub(super) const LIMIT: usize = 100;
/// Largest body with one user, rule or token, bytes.
pub(super) const BODY_MAX: usize = 64 << 10;
/// Longest name of a user or a region, bytes.
const NAME_BYTES_MAX: usize = 256;
/// Longest id of a rule or name of a token, bytes.
pub(super) const ID_BYTES_MAX: usize = 128;
/// Regions of one user or token.
const REGIONS_MAX: usize = 256;

/// Checks the name of a user or a region.
pub(super) fn check_name(name: &str, field: &str) -> Result<(), HttpProblem> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    let detail = format!("must have 1 to {NAME_BYTES_MAX} bytes, and no control characters");
    Err(HttpProblem::invalid(field, detail))
}

/// Refuses the names that tokens have in the audit log.
pub(super) fn check_name_with_role(name: &str, field: &str) -> Result<(), HttpProblem> {
    if name != API_TOKEN && !name.starts_with(NAMED_TOKEN) {
        return Ok(());
    }
    let detail = format!("{name} stands for a token in the audit log: choose another name");
    Err(HttpProblem::invalid(field, detail))
}

/// Checks the id of a rule or the name of a token.
pub(super) fn check_id(id: &str, field: &str) -> Result<(), HttpProblem> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let begins_well = id.starts_with(|c: char| c.is_ascii_alphanumeric());
    if begins_well && id.len() <= ID_BYTES_MAX && id.chars().all(is_allowed) {
        return Ok(());
    }
    let detail = format!(
        "must begin with a letter or a digit, and have at most {ID_BYTES_MAX} letters, digits, `-`, `_` and `.`"
    );
    Err(HttpProblem::invalid(field, detail))
}

/// A role with `regions`, or with all regions if there is no list. `field` names the list.
pub(super) fn grant(
    role: Role,
    regions: Option<&[String]>,
    field: &str,
) -> Result<Grant, HttpProblem> {
    let Some(regions) = regions else {
        return Ok(Grant::new(role, VisibleRegions::default()));
    };
    if regions.len() > REGIONS_MAX {
        let detail = format!("may have at most {REGIONS_MAX} regions");
        return Err(HttpProblem::invalid(field, detail));
    }
    for (at, region) in regions.iter().enumerate() {
        check_name(region, &format!("{field}/{at}"))?;
    }
    let regions = VisibleRegions::only(regions.iter().cloned());
    if role == Role::Admin && regions.names().is_some() {
        let detail = "cannot limit an admin, which sees all regions: choose another role";
        return Err(HttpProblem::invalid(field, detail));
    }
    Ok(Grant::new(role, regions))
}

/// Refuses a grant with a region that `tenant` does not have. `field` names the list.
pub(super) fn check_regions_of(
    tenant: &Tenant,
    grant: &Grant,
    field: &str,
) -> Result<(), HttpProblem> {
    let mut regions = grant.regions.names().into_iter().flatten();
    let Some(region) = regions.find(|region| !tenant.has_region(region)) else {
        return Ok(());
    };
    let detail = format!("the tenant {} has no region {region}", tenant.name);
    Err(HttpProblem::invalid(field, detail))
}

/// The page of a list that a request asks for.
pub(super) struct AccountSearch {
    /// The last name of the previous page.
    pub(super) after: String,
    limit: usize,
    /// In lower case.
    text: String,
}

impl AccountSearch {
    pub(super) fn read(parameters: &Parameters) -> Result<Self, HttpProblem> {
        Ok(AccountSearch {
            after: parameters.get("cursor").unwrap_or_default().to_owned(),
            limit: parameters.limit(LIMIT)?,
            text: parameters.get("q").unwrap_or_default().to_lowercase(),
        })
    }

    /// One more than a page has, which tells that there is a next page.
    pub(super) fn wanted_count(&self) -> usize {
        self.limit + 1
    }

    pub(super) fn finds(&self, text: &str) -> bool {
        self.text.is_empty() || text.to_lowercase().contains(&self.text)
    }

    pub(super) fn page<T>(&self, mut found: Vec<T>, name: fn(&T) -> &str) -> Paged<T> {
        let has_more = found.len() > self.limit;
        found.truncate(self.limit);
        let last = found.last().filter(|_| has_more);
        let cursor = last.map(|last| name(last).to_owned());
        Paged::new(found, cursor)
    }
}
