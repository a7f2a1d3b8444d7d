//! Vehicles: the names, plates, groups and drivers of devices.
//!
//! `read`, `edit` and `import` have the operations. `fields` checks the values, and `store` writes
//! them. `file_rows` and `doubts` read files, and `csv_file` writes them. `seen` and
//! `implied_region` apply a scope.

pub mod csv_file;
pub mod doubts;
pub mod edit;
mod error;
pub mod fields;
pub mod file_rows;
mod implied_region;
pub mod import;
pub mod read;
mod seen;
pub mod store;

pub use error::VehicleError;
