//! The devices of a state that is only read, without the memory that the whole state needs.

use meridian_geo_engine::GeoEngine;

use super::settings::default_settings;
use crate::engine_rules::engine_settings;
use crate::keys;
use crate::store::Reads;

/// Calls `visit` with the name and the region of each device that `store` has.
pub fn for_each_stored_device(store: &dyn Reads, visit: &mut dyn FnMut(&str, &str)) {
    store.scan(keys::DEVICE, &mut |key, value| {
        let Some(device) = keys::name(keys::DEVICE, key) else {
            return;
        };
        // The settings have no effect on a device that gets no fix.
        let mut engine = GeoEngine::new(engine_settings(&default_settings()));
        // A device whose state this version cannot read is unknown to a node, too.
        if engine.restore_device(device, value).is_ok()
            && let Some(region) = engine.region_of(device)
        {
            visit(device, region);
        }
    });
}
