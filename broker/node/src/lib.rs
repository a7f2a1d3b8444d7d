//! One node: built from its parts, started and stopped in order; its backups, and its
//! notifications for people.

// Most public fields are handles whose type says all, so a comment could only repeat their name.
#![allow(missing_docs)]

mod alert_log;
pub mod backup;
pub mod node;
pub mod notifications;
pub mod places;
pub mod push;
pub mod tenant_bill;
