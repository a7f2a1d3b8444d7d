//! Vehicles: the names, plates, groups and drivers of devices.
//!
//! `fields` checks the values, and `store` writes them. `csv_file` reads and writes files. `seen`
//! and `implied_region` apply the regions of a caller.

pub mod csv_file;
pub mod fields;
pub mod implied_region;
pub mod seen;
pub mod store;
