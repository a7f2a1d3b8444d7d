//! Rules that tell people of alerts: by mail, in browsers, and through services for SMS or chat.
//!
//! `event log ─► sink ─► pending alerts ─► notifier ─► backlog of a rule ─► channels`. The leader
//! of a shard runs the sink `notifications`, which stores the alerts that a rule selects in the
//! meta group. The leader of the meta group runs the notifier, so the limit of a rule counts for
//! the whole cluster. Each step is stored before the next one, so the next leader continues.

mod backlog;
mod channels;
mod failures;
mod mail;
mod message;
mod notifier;
mod operations;
mod options;
mod pending;
mod quiet;
mod rule;
mod service;
mod sink;
mod template;
mod transport;
mod vehicles;
mod words;

pub use backlog::DueMessage;
pub(crate) use backlog::retry_delay_ms;
pub(crate) use channels::count;
pub use channels::{ChannelError, Channels};
pub(crate) use failures::FailureReports;
pub use failures::{DeliveryFailure, TestMessage};
pub use mail::{
    MailConnection, MailError, MailLogin, MailPasswordError, MailSecurity, MailServer,
    MailSetupError, OutgoingMail, read_password,
};
pub use notifier::start;
pub use operations::{rule_failures, save_rule, test_rule};
pub use options::{MissingChannel, NotificationOptions};
pub(crate) use quiet::{read_time, read_zone};
pub use rule::{AlertRule, Channel, RuleRecipient};
pub(crate) use rule::{check_name, check_recipients};
pub use service::{MessageService, MessageServiceError};
pub use sink::NotificationSink;
pub use template::{BodyFormat, BodyTemplate, BodyTemplateError};
pub use transport::RuleTransport;
pub(crate) use vehicles::known_vehicle;
pub use vehicles::{KnownVehicle, VehicleChoice};
pub use words::{MessageLanguage, Wording};
