//! The part of the accounts that a caller manages: all of them, or those of its tenant.
//!
//! `caller ─► **access** ─► users, rules, tokens, tenants`. Each name that a tenant gives is made
//! one of its own here. So it cannot even ask for an object of another tenant.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use meridian_auth::{ClusterAccounts, Scope, Tenant};
use meridian_gateways::http::HttpProblem;

use super::fields;
use crate::Api;
use crate::access::caller::{Caller, CallerProof};
use crate::http::request::Parameters;

/// See the module.
#[derive(Clone)]
pub(crate) struct AccountAccess {
    pub(crate) api: Arc<Api>,
    pub(super) proof: CallerProof,
    scope: Scope,
}

impl FromRequestParts<Arc<Api>> for AccountAccess {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpProblem> {
        let extensions = &parts.extensions;
        let found = extensions.get::<Caller>().zip(extensions.get());
        let (caller, proof) = found.ok_or_else(HttpProblem::unauthorised)?;
        Ok(AccountAccess {
            api: Arc::clone(api),
            proof: CallerProof::clone(proof),
            scope: caller.scope().clone(),
        })
    }
}

impl AccountAccess {
    pub(crate) fn scope(&self) -> &Scope {
        &self.scope
    }

    pub(crate) fn accounts(&self) -> &ClusterAccounts {
        self.api.node.broker.auth.cluster()
    }

    pub(super) fn tenant_name(&self) -> Option<&str> {
        self.scope.tenant().map(|tenant| &*tenant.name)
    }

    /// The tenant of this name, if the caller may know of it.
    pub(crate) fn known_tenant(&self, name: &str) -> Option<Arc<Tenant>> {
        let is_known = self.tenant_name().is_none_or(|own| own == name);
        let tenant = self.accounts().tenant(name);
        tenant.filter(|tenant| is_known && !tenant.removed)
    }

    /// The tenant that `field` of a request names, or else that of the caller.
    pub(super) fn owner(
        &self,
        named: Option<&str>,
        field: &str,
    ) -> Result<Option<Arc<Tenant>>, HttpProblem> {
        let Some(name) = named.or(self.tenant_name()) else {
            return Ok(None);
        };
        let unknown = || HttpProblem::invalid(field, format!("there is no tenant {name}"));
        self.known_tenant(name).map(Some).ok_or_else(unknown)
    }

    /// The tenant to which a list is limited.
    pub(super) fn listed(
        &self,
        parameters: &Parameters,
    ) -> Result<Option<Arc<Tenant>>, HttpProblem> {
        self.owner(parameters.get("tenant"), "tenant")
    }

    /// The whole name of the user that the caller means.
    pub(super) fn user_name(&self, given: &str) -> String {
        let Some(own) = self.tenant_name() else {
            return given.to_owned();
        };
        match self.accounts().tenant_of_user(given) {
            Some(tenant) if *tenant.name == *own => given.to_owned(),
            _ => format!("{given}@{own}"),
        }
    }

    /// The whole id of the rule or the token that the caller means.
    pub(super) fn id(&self, given: &str) -> String {
        self.scope.whole_id(given)
    }

    /// Checks the id of a new rule or token, which is in `field`. Returns it whole, with its
    /// tenant. `named` is the member `tenant` of the request.
    pub(super) fn new_id(
        &self,
        (given, field): (&str, &str),
        named: Option<&str>,
    ) -> Result<(String, Option<Arc<Tenant>>), HttpProblem> {
        let in_id = || self.known_tenant(given.split_once(':')?.0);
        let Some(tenant) = self.owner(named, "/tenant")?.or_else(in_id) else {
            fields::check_id(given, field)?;
            return Ok((given.to_owned(), None));
        };
        fields::check_id(tenant.short_id(given), field)?;
        Ok((tenant.own_id(given), Some(tenant)))
    }
}
