//! Hostile, broken and unusual clients against the real binary. The tests name the rows S… of the
//! list of attacks in docs/internals/promises.md.

pub(crate) mod access;
mod bytes;
mod connecting;
mod crowds;
mod nodes;
mod rates;
mod refusals;
mod retained;
mod service;
mod slow;
mod tls;
mod tokens;
