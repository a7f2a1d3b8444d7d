//! The application for fleets, with one module for each feature.
//!
//! `API ─► **fleet** ─► meta group, queries`. The records of all features are in the meta group. A
//! feature with background work has a function `start`. Nothing here serves HTTP.

// Most public fields have a name and a type that say all, and the comment of a field of a schema
// becomes a part of the OpenAPI document.
#![allow(missing_docs)]

pub mod acknowledgements;
mod alert_log;
pub mod commands;
pub mod critical_alerts;
mod critical_record;
pub mod fences;
mod job_record;
pub mod jobs;
pub mod links;
pub mod named_device;
pub mod notifications;
pub mod places;
pub mod push;
pub mod removal;
pub mod reports;
pub mod saved;
pub mod severities;
pub mod spreadsheet;
pub mod vehicles;
