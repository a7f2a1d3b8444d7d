//! Work on a store without its groups: backups, recovery, and reading the stored states.

pub(crate) mod backup;
pub(crate) mod recovery;
pub(crate) mod stored_states;
