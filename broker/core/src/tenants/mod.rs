//! The clients of tenants, in all protocols.
//!
//! `CONNECT, request ─► **tenants** ─► client id, rights, limits, meter`.
//!
//! - `topics` says which topics a tenant has. The rights of its clients never go beyond them.
//! - `names` keeps the client ids, groups and fences of tenants apart.
//! - `limits` applies their limits, and counts their messages.

mod limits;
mod names;
mod topics;

pub use limits::{ClientTenant, TenantRates, admits_device, allowed_reports, try_admit_device};
pub use names::{group_of_tenant, own_fence, region_of_app, session_id};
pub use topics::{TENANTS_ROOT, TenantTopicsByUser, has_topic};
