//! The callers of the API, their sessions and their rights.

pub(crate) mod caller;
pub(crate) mod client;
pub(crate) mod cors;
pub(crate) mod guard;
pub(crate) mod permissions;
pub(crate) mod recording;
pub(crate) mod redirect;
pub(crate) mod sessions;
pub(crate) mod sign_in;
mod sign_outs;
