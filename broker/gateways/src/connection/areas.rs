//! The client's geo-subscriptions (`$geo/…`): sends the devices in an area, and their changes.
//!
//! `areas ─► **areas** ─► session`. Changes are taken only while the client reads, so it gets the
//! newest position of each device, and none of them waits in a mailbox or a queue. Each connection
//! begins with all devices in the area.

use std::sync::Arc;

use meridian_access::Rights;
use meridian_base::runtime;
use meridian_core::areas::{
    AreaChange, AreaDeviceCount, AreaError, AreaFilter, AreaSubscription, DeviceChange,
    GroupMember, Start,
};
use meridian_core::broker::Broker;
use meridian_core::session::Mail;
use meridian_mqtt::packet::{MessageProperties, PublishProperties, QoS};
use meridian_mqtt::session::Delivery;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;

use super::loss_notice::LOSS_TOPIC;
use super::scope::{SessionScope, count_withheld};
use super::tenant::name_fence;

/// Maximum number of areas that a client follows at a time. Each costs memory for the devices in
/// it, and time for each position.
const AREAS_MAX: usize = 32;
/// Maximum number of changes that go to the session at a time.
const TAKEN_MAX: usize = 128;

/// Whether the client may have a subscription. One to an area needs the right to the topics of the
/// positions.
pub(super) fn may_subscribe(rights: &Rights, filter: &TopicFilter) -> bool {
    match AreaFilter::read(filter) {
        Some(Ok(area)) => rights.may_subscribe(&area.topics),
        Some(Err(_)) | None => filter.as_str() == LOSS_TOPIC || rights.may_subscribe(filter),
    }
}

/// The geo-subscriptions of one connection. Most have none.
#[derive(Default)]
pub(super) struct ClientAreas(Option<Box<FollowedAreas>>);

#[derive(Default)]
struct FollowedAreas {
    all: Vec<FollowedArea>,
    /// Limits the devices in all areas together.
    remembered: Arc<AreaDeviceCount>,
    /// Whether there may be something to take.
    has_news: bool,
}

struct FollowedArea {
    filter: TopicFilter,
    subscription_id: Option<u32>,
    subscription: Arc<AreaSubscription>,
}

impl ClientAreas {
    /// Ends the subscriptions with these filters.
    pub(super) fn forget(&mut self, gone: &[TopicFilter]) {
        if let Some(areas) = &mut self.0 {
            areas.all.retain(|area| !gone.contains(&area.filter));
        }
    }

    /// The filters of all subscriptions.
    pub(super) fn filters(&self) -> Vec<TopicFilter> {
        let all = self.0.iter().flat_map(|areas| &areas.all);
        all.map(|area| area.filter.clone()).collect()
    }

    /// Checks whether an area exists, and whether the client may follow it. `is_new`: the client
    /// does not follow it yet.
    pub(super) fn check(
        &self,
        broker: &Broker,
        area: &AreaFilter,
        is_new: bool,
    ) -> Result<(), AreaError> {
        let followed = self.0.as_ref();
        let followed = followed.map_or(0, |areas| areas.all.len());
        if is_new && (followed >= AREAS_MAX || broker.memory.is_short()) {
            return Err(AreaError::TooMany);
        }
        broker.areas.check(&area.place)
    }

    /// Begins to follow an area. If the client had this subscription and does not want its
    /// beginning again, it goes on.
    pub(super) fn follow(
        &mut self,
        scope: &SessionScope<'_>,
        filter: TopicFilter,
        mut area: AreaFilter,
        (wants_positions, is_new): (bool, bool),
        subscription_id: Option<u32>,
    ) {
        let link = scope.link;
        let areas = self.0.get_or_insert_default();
        let known = areas.all.iter_mut().find(|known| known.filter == filter);
        if let Some(known) = known
            && !wants_positions
            && !is_new
        {
            known.subscription_id = subscription_id;
            return;
        }
        let start = match wants_positions {
            true => Start::Positions,
            false => Start::Changes,
        };
        let (handle, connection) = (Arc::clone(&link.handle), link.connection);
        let wake = move || handle.notify(connection, Mail::AreaChanged);
        area.member = filter.share().map(|_| GroupMember {
            group: filter.clone(),
            client_id: link.handle.client_id.clone(),
        });
        let remembered = Arc::clone(&areas.remembered);
        let subscription = scope.broker.areas.subscribe(area, start, remembered, wake);
        areas.all.retain(|known| known.filter != filter);
        areas.all.push(FollowedArea {
            filter,
            subscription_id,
            subscription,
        });
    }

    /// Follows the areas of a persistent session from the beginning: the devices in them have
    /// changed while the client was away.
    pub(super) fn follow_again(&mut self, scope: &SessionScope<'_>) {
        let handle = &scope.link.handle;
        let read = |filter: &TopicFilter| {
            let area = AreaFilter::read(filter)?.ok()?;
            Some((filter.clone(), area))
        };
        let filters: Vec<_> = handle.filters.lock().iter().filter_map(read).collect();
        for (filter, area) in filters {
            let route = scope.broker.dispatch.subscriptions.get(handle, &filter);
            let subscription_id = route.and_then(|route| route.options.subscription_id);
            let area = name_fence(scope, area);
            self.follow(scope, filter, area, (true, true), subscription_id);
        }
    }

    /// A geo-subscription has something to take.
    pub(super) fn note_change(&mut self) {
        if let Some(areas) = &mut self.0 {
            areas.has_news = true;
        }
    }

    /// Whether the areas of the client have more devices than it may follow.
    pub(super) fn has_too_many_devices(&self) -> bool {
        let areas = self.0.as_ref().filter(|areas| areas.has_news);
        areas.is_some_and(|areas| areas.all.iter().any(|area| area.subscription.is_over()))
    }

    /// Hands some changes to the session. Returns whether there were any.
    pub(super) fn send_changes(&mut self, scope: &mut SessionScope<'_>) -> bool {
        let Some(areas) = self.0.as_mut().filter(|areas| areas.has_news) else {
            return false;
        };
        let now = runtime::now();
        let room = in_turn(&mut areas.all, TAKEN_MAX, |area| {
            let Some(change) = area.subscription.take() else {
                return false;
            };
            if !scope.context.rights.may_receive(&change.topic) {
                count_withheld();
                return true;
            }
            scope.deliver(delivery(change, area.subscription_id), now);
            true
        });
        areas.has_news = room == 0;
        room < TAKEN_MAX
    }
}

/// Calls `take` for one area after another, for each until it returns false, and at most `room`
/// times together. Returns how often it could still be called. If that is 0, the next call begins
/// with another area, so that a slow client gets the changes of all its areas.
fn in_turn<A>(areas: &mut [A], mut room: usize, mut take: impl FnMut(&A) -> bool) -> usize {
    for area in &*areas {
        while room > 0 && take(area) {
            room -= 1;
        }
    }
    if room == 0 && areas.len() > 1 {
        areas.rotate_left(1);
    }
    room
}

/// The message that tells a client of a change.
fn delivery(change: DeviceChange, subscription_id: Option<u32>) -> Delivery {
    let name = Text::from_static("change");
    let value = Text::from_static(change.change.as_str());
    let properties = MessageProperties {
        user: vec![(name, value)],
        ..Default::default()
    };
    Delivery {
        payload: change.payload().into(),
        qos: QoS::AtMostOnce,
        // The same as for the retained messages of other subscriptions.
        retain: change.change == AreaChange::Present,
        topic: change.topic,
        properties: PublishProperties(Some(Box::new(properties))),
        subscription_ids: subscription_id.into_iter().collect(),
        expires: None,
        packet_id: None,
        handle: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_area_with_endless_changes_does_not_keep_the_others_from_the_client() {
        let mut areas = ["busy", "calm"];
        let mut taken = Vec::new();
        for _ in 0..2 {
            let room = in_turn(&mut areas, 3, |area| {
                let has_more = *area == "busy" || !taken.contains(&"calm");
                taken.extend(has_more.then_some(*area));
                has_more
            });
            assert_eq!(room, 0);
        }
        assert_eq!(taken, ["busy", "busy", "busy", "calm", "busy", "busy"]);
        assert_eq!(in_turn(&mut areas, 3, |_| false), 3);
    }
}
