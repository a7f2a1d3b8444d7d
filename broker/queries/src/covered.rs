//! Decides which events a scope covers, for past events and for new ones.

use meridian_auth::Scope;
use meridian_shard::log::event::Body;

pub(crate) fn covers_event(scope: &Scope, event: &Body) -> bool {
    let region = match event {
        Body::Position(position) => &position.region,
        Body::Alert(alert) => &alert.region,
        Body::Correction(of) => of.alert.as_ref().map_or(&of.region, |alert| &alert.region),
        Body::Figures(figures) => &figures.region,
        // The topic of a message need not name a region.
        Body::Message(_) | Body::Returned(_) => return scope.regions().names().is_none(),
    };
    scope.has_region(region)
}

#[cfg(test)]
mod tests {
    use meridian_auth::VisibleRegions;
    use meridian_proto::v1;

    use super::*;

    #[test]
    fn a_scope_with_regions_covers_only_their_events_and_no_messages() {
        let hel = Scope::of_owner(None, &VisibleRegions::only(["hel".to_owned()]));
        for name in ["hel", "oulu"] {
            let region = || name.to_owned();
            let alert = v1::Alert {
                region: region(),
                ..Default::default()
            };
            for event in [
                Body::Position(v1::EnrichedPosition {
                    region: region(),
                    ..Default::default()
                }),
                Body::Alert(alert.clone()),
                Body::Correction(Box::new(v1::Correction {
                    alert: Some(alert),
                    ..Default::default()
                })),
                Body::Figures(v1::Figures {
                    region: region(),
                    ..Default::default()
                }),
            ] {
                assert_eq!(covers_event(&hel, &event), name == "hel", "{event:?}");
            }
        }
        let message = Body::Message(Default::default());
        assert!(!covers_event(&hel, &message));
        assert!(covers_event(Scope::cluster(), &message));
    }
}
