//! Rules that tell people of alerts: by mail, in browsers, and through services for SMS or chat.
//!
//! `event log ─► sink ─► pending alerts ─► notifier ─► backlog of a rule ─► channels`. The leader
//! of a shard runs the sink `notifications`, which stores the alerts that a rule selects in the
//! meta group. The leader of the meta group runs the notifier, so the limit of a rule counts for
//! the whole cluster. Each step is stored before the next one, so the next leader continues.

mod backlog;
mod channels;
mod mail;
mod message;
mod mistake;
mod notifier;
mod pending;
mod quiet;
mod rule;
mod service;
mod sink;
mod template;
mod vehicles;
mod words;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use backlog::retry_delay_ms;
pub use backlog::{DeliveryFailure, failures_of};
pub use channels::Channels;
pub(crate) use channels::count;
pub use mail::{MailLogin, MailSecurity, MailServer, OutgoingMail, read_password};
pub use mistake::RuleMistake;
pub use notifier::start;
pub(crate) use notifier::{FailureReports, store_as_leader};
pub(crate) use quiet::{read_time, read_zone};
pub use rule::{AlertRule, Channel, RuleRecipient};
pub(crate) use rule::{check_name, check_recipients};
pub use service::MessageService;
pub use sink::NotificationSink;
pub use template::{BodyFormat, BodyTemplate};
pub(crate) use vehicles::known_vehicle;
pub use vehicles::{KnownVehicle, VehicleChoice};
pub use words::{MessageLanguage, Wording};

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
