//! Shares the list of the sessions that were ended on one node among users and tenants.
//!
//! The list has only ids and times. So the id of a session begins with 16 bits that stand for its
//! tenant, and 16 that stand for its user.

use meridian_auth::Scope;
use meridian_base::random::random;
use ring::digest::{SHA256, digest};

/// Entries that any user may take.
const COMMON_MAX: usize = 4096;
/// The shares of the entries beyond these: the holder, the mask of its ids, and its limit.
const SHARES: [(&str, u64, usize); 3] = [
    ("this user has", u64::MAX << 32, 16),
    (
        "the users of this tenant or provider have",
        u64::MAX << 48,
        512,
    ),
    ("all users have", 0, 4096),
];

/// Why the list has no room for a session.
#[derive(Debug, thiserror::Error)]
#[error(
    "the session stays valid: beyond the {COMMON_MAX} sign-outs that this node keeps for 12 hours, \
     {holder} {limit} more, which is the limit; ask another node, or change the password"
)]
pub(crate) struct SignOutLimit {
    holder: &'static str,
    limit: usize,
}

/// The id for a new session of a caller.
pub(super) fn new_id(scope: &Scope) -> u64 {
    id_of([scope.tenant().map(|tenant| &*tenant.name), scope.user()])
}

fn id_of(tenant_and_user: [Option<&str>; 2]) -> u64 {
    let mut id: [u8; 8] = random();
    for (part, name) in id.chunks_mut(2).zip(tenant_and_user) {
        let hash = digest(&SHA256, name.unwrap_or_default().as_bytes());
        part.copy_from_slice(&hash.as_ref()[..2]);
    }
    u64::from_be_bytes(id)
}

/// Checks that `id` may be added to `ended`, in which each id is followed by its time.
pub(super) fn check_room(ended: &[u64], id: u64) -> Result<(), SignOutLimit> {
    for (holder, mask, limit) in SHARES {
        let beyond = ended.iter().step_by(2).skip(COMMON_MAX);
        if beyond.filter(|other| *other & mask == id & mask).count() >= limit {
            return Err(SignOutLimit { holder, limit });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_user_nor_a_tenant_keeps_others_from_signing_out() {
        let mut ended = Vec::new();
        let mut sign_out = |tenant: &str, user: &str| {
            let id = id_of([Some(tenant), Some(user)]);
            check_room(&ended, id)
                .map(|()| ended.extend([id, 0]))
                .is_ok()
        };
        assert_eq!(
            (0..5000).filter(|_| sign_out("acme", "ann")).count(),
            COMMON_MAX + 16
        );
        assert_eq!(
            (0..600)
                .filter(|at| sign_out("acme", &at.to_string()))
                .count(),
            512 - 16
        );
        assert!(sign_out("zeta", "ann"));
    }
}
