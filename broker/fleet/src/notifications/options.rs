//! The channels that the configuration has.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_auth::Scope;

use super::mail::MailServer;
use super::service::MessageService;
use crate::push::PushOptions;

/// The settings of `[notifications]`.
#[derive(Debug, Default)]
pub struct NotificationOptions {
    /// The address at which recipients open the dashboard, without a slash at its end.
    pub dashboard_url: Option<String>,
    pub mail: Option<MailServer>,
    /// Services for SMS and chat, by name.
    pub services: BTreeMap<String, Arc<MessageService>>,
    /// The settings of `[push]`.
    pub push: Option<Arc<PushOptions>>,
}

/// The channel of a recipient that the configuration lacks.
#[derive(Debug, thiserror::Error)]
pub enum MissingChannel {
    #[error("needs a mail server: an administrator sets notifications.mail, on all nodes")]
    Mail,
    #[error("needs Web Push: an administrator sets push.key_file, on all nodes")]
    Push,
    #[error("needs the service `{name}`: an administrator adds it to notifications.services")]
    Service { name: String },
}

impl NotificationOptions {
    /// The services that rules of `scope` may use. A tenant has none.
    pub fn services_of(&self, scope: &Scope) -> Vec<&Arc<MessageService>> {
        match scope.tenant() {
            Some(_) => Vec::new(),
            None => self.services.values().collect(),
        }
    }

    pub(super) fn mail(&self) -> Result<&MailServer, MissingChannel> {
        self.mail.as_ref().ok_or(MissingChannel::Mail)
    }

    pub(super) fn service(
        &self,
        name: Option<&str>,
    ) -> Result<&Arc<MessageService>, MissingChannel> {
        let name = name.unwrap_or_default();
        let missing = || MissingChannel::Service {
            name: name.to_owned(),
        };
        self.services.get(name).ok_or_else(missing)
    }
}
