//! The valid users of an import, in little memory.

use meridian_auth::VisibleRegions;
use meridian_fleet::spreadsheet::RepeatedKeys;

use super::users::WantedUser;

/// Lists of regions that the users share. A list of its own needs ten times the memory of its text.
const SHARED_REGIONS_MAX: usize = 128;

/// See the module.
pub(super) struct UserList {
    pub(super) users: Vec<(Box<str>, WantedUser)>,
    regions: Vec<VisibleRegions>,
}

impl UserList {
    pub(super) fn with_capacity(count: usize) -> Self {
        UserList {
            users: Vec::with_capacity(count),
            regions: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, name: String, mut wanted: WantedUser) {
        if let Some(Some(grant)) = &mut wanted.grant {
            match self.regions.iter().find(|known| **known == grant.regions) {
                Some(known) => grant.regions = known.clone(),
                None if self.regions.len() < SHARED_REGIONS_MAX => {
                    self.regions.push(grant.regions.clone())
                }
                None => {}
            }
        }
        self.users.push((name.into(), wanted));
    }

    /// The index of the first user that has the name of an earlier one.
    pub(super) fn first_repetition(&self) -> Option<usize> {
        let names = || self.users.iter().map(|(name, _)| &**name);
        let mut repeated = RepeatedKeys::among(self.users.len(), names().map(str::to_owned));
        names()
            .enumerate()
            .position(|(at, name)| repeated.first_line(name, at) != at)
    }

    pub(super) fn sorted(mut self) -> Vec<(Box<str>, WantedUser)> {
        self.users.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.users
    }
}
