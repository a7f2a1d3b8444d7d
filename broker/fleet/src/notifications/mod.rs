//! Rules that tell people of alerts: in the dashboard, by mail, in browsers, by SMS or chat.
//!
//! `event log ─► sink ─► pending alerts ─► notifier ─► backlog of a rule ─► channels`. The leader
//! of a shard runs the sink `notifications`, which stores the alerts that a rule selects in the
//! meta group. The leader of the meta group runs the notifier, so the limit of a rule counts for
//! the whole cluster. Each step is stored before the next one, so the next leader continues.

mod backlog;
mod channels;
mod erasure;
mod failures;
mod hours;
mod mail;
mod mail_login;
mod mail_turns;
mod message;
mod notifier;
mod operations;
mod options;
mod page;
mod pending;
mod preview;
mod progress;
mod queue;
mod quiet;
mod recipient;
mod retry;
mod rule;
mod sending;
mod service;
mod sink;
mod summary;
mod survey;
mod template;
mod test_rates;
mod transport;
mod vehicles;
mod words;

pub(crate) use channels::count;
pub use channels::{ChannelError, Channels};
pub use erasure::erase;
pub(crate) use failures::FailureReports;
pub use failures::{DeliveryFailure, TestMessage};
pub use mail::{MailConnection, MailError, MailSecurity, MailServer, MailSetupError, OutgoingMail};
pub use mail_login::{MailLogin, MailLoginError, MailPasswordError, read_password};
pub(crate) use mail_turns::MailLane;
pub use notifier::start;
pub use operations::{rule_failures, save_rule, test_rule};
pub use options::{MissingChannel, NotificationOptions};
pub use page::{RuleMessage, page_rules_since_ms, rule_messages};
pub use preview::{RulePreview, RulePreviewError, preview_rule};
pub use queue::DueMessage;
pub(crate) use quiet::{read_time, read_zone};
pub(crate) use recipient::check_recipients;
pub use recipient::{Channel, RuleRecipient};
pub use retry::RetryPause;
pub(crate) use retry::{REFUSED_PAUSE_MS, retry_delay_ms};
pub use rule::AlertRule;
pub(crate) use rule::check_name;
pub use service::{MessageService, MessageServiceError};
pub use sink::NotificationSink;
pub use template::{BodyFormat, BodyTemplate, BodyTemplateError};
pub use test_rates::{TestRates, TooManyTests};
pub use transport::RuleTransport;
pub use vehicles::{KnownVehicle, VehicleChoice};
pub use words::{MessageLanguage, Wording};
