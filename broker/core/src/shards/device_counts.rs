//! Counts publishes by the device that their fixes belong to.

use compact_str::CompactString;
use foldhash::HashMap;

/// For each device, by its key, the number of its publishes.
#[derive(Debug, Default)]
pub(crate) struct DeviceCounts(HashMap<CompactString, usize>);

impl DeviceCounts {
    /// Whether there are publishes of `device`.
    pub(crate) fn has(&self, device: &str) -> bool {
        self.0.contains_key(device)
    }

    /// Counts a publish of `device`.
    pub(crate) fn add(&mut self, device: &str) {
        match self.0.get_mut(device) {
            Some(count) => *count += 1,
            None => {
                self.0.insert(device.into(), 1);
            }
        }
    }

    /// Removes a publish of `device` from the count.
    pub(crate) fn remove(&mut self, device: &str) {
        if let Some(count) = self.0.get_mut(device) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(device);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_known_until_its_last_publish_is_removed() {
        let mut counts = DeviceCounts::default();
        for device in ["truck", "truck", "van"] {
            counts.add(device);
        }
        counts.remove("truck");
        counts.remove("van");
        assert!(counts.has("truck") && !counts.has("van"));
        counts.remove("truck");
        assert!(!counts.has("truck"));
    }
}
