//! Vehicles: the names, plates, groups and drivers of devices.
//!
//! `read`, `edit` and `import` have the operations. `fields` checks the values, and `store` writes
//! them. `csv_file` reads and writes files. `seen` and `implied_region` apply a scope.

pub mod csv_file;
pub mod edit;
mod error;
pub mod fields;
mod implied_region;
pub mod import;
pub mod read;
mod seen;
pub mod store;

pub use error::VehicleError;
