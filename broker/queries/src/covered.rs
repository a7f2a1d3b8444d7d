//! Decides which events a scope covers, and which parts of them, for past events and for new ones.
//!
//! The first alerts of a device in a new region can name a place and a fence of its former region.

use std::borrow::Cow;

use meridian_auth::{Scope, VisibleRegions};
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_shard::history::TrackReader;
use meridian_shard::log::event::Body;

/// An event as `scope` sees it, if at all.
pub(crate) fn shown_event<'a>(
    node: &Node,
    scope: &Scope,
    event: &'a Body,
) -> Option<Cow<'a, Body>> {
    if !covers_event(scope, event) {
        return None;
    }
    let shown = |alert: Alert| shown_alert(node, scope, alert);
    match event {
        Body::Alert(alert) if !scope.has_all_regions() => {
            let alert = shown((**alert).clone())?;
            Some(Cow::Owned(Body::Alert(Box::new(alert))))
        }
        Body::Correction(whole) if !scope.has_all_regions() => {
            let mut part = whole.clone();
            part.alert = part.alert.and_then(shown);
            part.before = part.before.and_then(shown);
            part.corrects.take_if(|_| part.before.is_none());
            (part.alert.is_some() || part.before.is_some())
                .then_some(Cow::Owned(Body::Correction(part)))
        }
        _ => Some(Cow::Borrowed(event)),
    }
}

/// An alert as `scope` sees it, if at all. It locks the state of the meta group.
pub fn shown_alert(node: &Node, scope: &Scope, mut alert: Alert) -> Option<Alert> {
    let is_hidden = !scope.has_region(&alert.region)
        || !scope.has_all_regions() && FenceAudience::of(node, &alert).excludes(scope.regions());
    hide_previous(scope, &mut alert);
    (!is_hidden).then_some(alert)
}

/// Whether [`locate_previous`] could let `scope` see more of an alert.
pub(crate) fn has_unlocated_previous(scope: &Scope, alert: &Alert) -> bool {
    alert.previous.is_some()
        && alert.previous_in_other_region.is_none()
        && scope.has_region(&alert.region)
        && !scope.has_all_regions()
}

/// Finds the region of `previous` in the track of the device. Release 0.3 has not noted it.
pub(crate) fn locate_previous(track: &TrackReader<'_>, alert: &mut Alert) {
    let point = alert
        .previous
        .as_ref()
        .and_then(|fix| track.last_accepted(fix.ts_ms));
    alert.previous_in_other_region = point.map(|point| *point.region != *alert.region);
}

/// Removes the place in the former region. An alert does not name that region, so only a scope with
/// all regions keeps the place. A place whose region is not known counts as such a place.
pub(crate) fn hide_previous(scope: &Scope, alert: &mut Alert) {
    if alert.previous_in_other_region != Some(false) && !scope.has_all_regions() {
        alert.previous = None;
    }
}

/// The readers that may know of the fence of an alert.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FenceAudience {
    /// Each reader of the alert's region.
    #[default]
    All,
    /// The fence is one of a former region of the device. A reader needs one of these regions.
    Regions(Vec<String>),
}

impl FenceAudience {
    /// It locks the state of the meta group.
    pub fn of(node: &Node, alert: &Alert) -> Self {
        // A change of the fences can take a fence out of the region of the device.
        let named = alert.fence.as_ref();
        let Some(named) = named.filter(|_| !alert.reason().starts_with("fence_")) else {
            return Self::All;
        };
        match node.cluster.meta.lock().fences().get(&named.id) {
            Some((_, fence)) if fence.applies_in(&alert.region) => Self::All,
            Some((_, fence)) if alert.previous_in_other_region() || fence.rev() == named.rev => {
                Self::Regions(fence.regions().iter().map(ToString::to_string).collect())
            }
            None if alert.previous_in_other_region() => Self::Regions(Vec::new()),
            _ => Self::All,
        }
    }

    pub fn excludes(&self, reader: &VisibleRegions) -> bool {
        match self {
            Self::All => false,
            Self::Regions(names) => {
                reader.names().is_some() && !names.iter().any(|name| reader.has(name))
            }
        }
    }
}

fn covers_event(scope: &Scope, event: &Body) -> bool {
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
    use meridian_proto::v1;

    use super::*;

    #[test]
    fn a_scope_with_regions_sees_only_a_previous_place_that_is_known_to_be_in_the_same_region() {
        let hel = Scope::of_owner(None, &VisibleRegions::only(["hel".to_owned()]));
        for (is_other, is_shown) in [(Some(false), true), (Some(true), false), (None, false)] {
            let mut alert = v1::Alert {
                region: "hel".to_owned(),
                previous: Some(v1::Position::default()),
                previous_in_other_region: is_other,
                ..Default::default()
            };
            hide_previous(Scope::cluster(), &mut alert);
            assert_eq!(has_unlocated_previous(&hel, &alert), is_other.is_none());
            hide_previous(&hel, &mut alert);
            assert_eq!(alert.previous.is_some(), is_shown);
        }
    }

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
                Body::Alert(Box::new(alert.clone())),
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
