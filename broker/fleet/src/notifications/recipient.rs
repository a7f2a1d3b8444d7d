//! The recipients of rules and reports, and their check against the channels of the node.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::mail::{MailError, read_address};
use super::options::{MissingChannel, NotificationOptions};
use crate::saved::RuleMistake;

const RECIPIENTS_MAX: usize = 20;
const ADDRESS_BYTES_MAX: usize = 254;

/// The receiver of messages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleRecipient {
    pub channel: Channel,
    /// For the channel `service`: its name in the configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub service: Option<String>,
    /// A mail address, the name of the user of browsers, or the value of `{{to}}` for a service.
    #[serde(default)]
    pub to: String,
}

/// The way of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Channel {
    Mail,
    Browser,
    Service,
    Page,
}

impl Channel {
    pub fn as_str(self) -> &'static str {
        match self {
            Channel::Mail => "mail",
            Channel::Browser => "browser",
            Channel::Service => "service",
            Channel::Page => "page",
        }
    }
}

impl RuleRecipient {
    pub fn by_mail(address: &str) -> Self {
        RuleRecipient {
            channel: Channel::Mail,
            service: None,
            to: address.to_owned(),
        }
    }

    fn check(&self, options: &NotificationOptions) -> Result<(), RecipientMistake> {
        if self.to.len() > ADDRESS_BYTES_MAX || self.to.contains(char::is_control) {
            return Err(RecipientMistake::NotOneLine);
        }
        match self.channel {
            Channel::Mail | Channel::Browser | Channel::Page if self.service.is_some() => {
                Err(RecipientMistake::NeedlessService)
            }
            Channel::Mail => {
                options.mail()?;
                read_address(&self.to)?;
                Ok(())
            }
            Channel::Browser if options.push.is_none() => Err(MissingChannel::Push.into()),
            Channel::Page if !self.to.is_empty() => Err(RecipientMistake::NeedlessAddress),
            Channel::Browser | Channel::Page => Ok(()),
            Channel::Service => match options.service(self.service.as_deref())?.needs_address() {
                true if self.to.is_empty() => Err(RecipientMistake::NoAddress),
                _ => Ok(()),
            },
        }
    }
}

/// Why the node cannot send to a recipient.
#[derive(Debug, thiserror::Error)]
enum RecipientMistake {
    #[error("must be one line of at most {ADDRESS_BYTES_MAX} bytes")]
    NotOneLine,
    #[error("may name a service only with the channel `service`")]
    NeedlessService,
    #[error("needs an address for this service")]
    NoAddress,
    #[error("may have no address with the channel `page`: remove `to`")]
    NeedlessAddress,
    #[error("is in the list twice")]
    Repeated,
    #[error(transparent)]
    Channel(#[from] MissingChannel),
    #[error(transparent)]
    Mail(#[from] MailError),
}

/// Checks the list of recipients in a field.
pub(crate) fn check_recipients(
    field: &str,
    recipients: &[RuleRecipient],
    options: &NotificationOptions,
) -> Result<(), RuleMistake> {
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        let detail = format!("must have from 1 to {RECIPIENTS_MAX} recipients");
        return Err(RuleMistake::new(field, detail));
    }
    for (at, recipient) in recipients.iter().enumerate() {
        let checked = match recipients[..at].contains(recipient) {
            true => Err(RecipientMistake::Repeated),
            false => recipient.check(options),
        };
        checked.map_err(|error| RuleMistake::new(format!("{field}/{at}"), error.to_string()))?;
    }
    Ok(())
}
