//! Reads the filters of geo-subscriptions: `$geo/bbox/{w},{s},{e},{n}/{filter}`,
//! `$geo/circle/{lon},{lat},{m}/{filter}` and `$geo/fence/{id}/{filter}`, each also after
//! `$share/{group}/`.

use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_geo_engine::{Area, Circle, Coordinate, Fence};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;

use crate::router::fence_id;

/// Beginning of the filters.
const PREFIX: &str = "$geo/";
/// The topics of reported positions.
const POSITIONS: &str = "geo/+/+/position";
/// Half the earth's circumference and a little more, metres: everything is within it.
const RADIUS_MAX_M: f64 = 20_100_000.0;

/// The reason why a geo-subscription is refused.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum AreaError {
    /// The filter has none of the known forms.
    #[error(
        "use $geo/bbox/WEST,SOUTH,EAST,NORTH/FILTER, $geo/circle/LON,LAT,METRES/FILTER or \
         $geo/fence/ID/FILTER"
    )]
    Form,
    /// The area is not a list of numbers.
    #[error("the area must be {0} numbers, separated by commas")]
    Numbers(usize),
    /// A coordinate is not on the earth.
    #[error(
        "{lon},{lat} is out of range: write the longitude (-180 to 180) first, then the latitude \
         (-90 to 90)"
    )]
    OutOfRange {
        /// Longitude, degrees.
        lon: f64,
        /// Latitude, degrees.
        lat: f64,
    },
    /// The southern side of a box is above its northern side.
    #[error("the box must be west,south,east,north with south not above north")]
    UpsideDown,
    /// The radius is negative or larger than the earth.
    #[error("the radius must be from 0 to {RADIUS_MAX_M} metres")]
    Radius,
    /// There is no fence with this id.
    #[error("there is no fence {0}")]
    NoFence(String),
    /// The filter selects no positions.
    #[error("{0:?} matches no positions: use {POSITIONS}, or a part of it")]
    NoPositions(String),
    /// The client or the node follows as many areas as it may.
    #[error("too many areas: unsubscribe from one first, or use another node")]
    TooMany,
}

impl AreaError {
    /// The code for SUBACK.
    #[must_use]
    pub fn reason(&self) -> ReasonCode {
        match self {
            AreaError::TooMany => ReasonCode::QuotaExceeded,
            _ => ReasonCode::TopicFilterInvalid,
        }
    }
}

/// The place that a subscription is about.
#[derive(Debug, Clone, PartialEq)]
pub enum SubscribedArea {
    /// West, south, east and north in degrees; with west above east it crosses the antimeridian.
    Box([f64; 4]),
    /// All places up to a distance from a centre.
    Circle(Circle),
    /// The fence with this id.
    Fence(Arc<str>),
}

impl SubscribedArea {
    /// A box: west, south, east and north in degrees.
    ///
    /// # Errors
    /// [`AreaError`].
    pub fn bounded(sides: [f64; 4]) -> Result<Self, AreaError> {
        let [west, south, east, north] = sides;
        coordinate(west, south)?;
        coordinate(east, north)?;
        if south > north {
            return Err(AreaError::UpsideDown);
        }
        Ok(SubscribedArea::Box(sides))
    }

    /// A circle: longitude and latitude in degrees, and the radius in metres.
    ///
    /// # Errors
    /// [`AreaError`].
    pub fn circle([lon, lat, radius_m]: [f64; 3]) -> Result<Self, AreaError> {
        let center = coordinate(lon, lat)?;
        if !(0.0..=RADIUS_MAX_M).contains(&radius_m) {
            return Err(AreaError::Radius);
        }
        Ok(SubscribedArea::Circle(Circle { center, radius_m }))
    }

    /// The area; `None` if its fence does not exist. `fence` is the current one with the id.
    pub(super) fn area<'a>(&self, fence: Option<&'a Fence>) -> Option<Area<'a>> {
        match self {
            SubscribedArea::Box(sides) => Some(Area::Box(*sides)),
            SubscribedArea::Circle(circle) => Some(Area::Circle(*circle)),
            SubscribedArea::Fence(_) => fence.map(Area::Fence),
        }
    }
}

/// A member of a group that shares a geo-subscription.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupMember {
    /// The filter of all members, with the name of the group.
    pub group: TopicFilter,
    /// The member.
    pub client_id: Box<str>,
}

/// The filter of a geo-subscription.
#[derive(Debug, Clone, PartialEq)]
pub struct AreaFilter {
    /// The area.
    pub place: SubscribedArea,
    /// Selects devices by the topics of their positions.
    pub topics: TopicFilter,
    /// Selects devices by their regions.
    pub regions: VisibleRegions,
    /// Selects the devices of one member; `None` if the subscription is not shared.
    pub member: Option<GroupMember>,
}

impl AreaFilter {
    /// Reads a filter that begins with `$geo/`, apart from the name of a group; returns `None` for
    /// all others.
    #[must_use]
    pub fn read(filter: &TopicFilter) -> Option<Result<Self, AreaError>> {
        let text = filter.pattern().strip_prefix(PREFIX)?;
        Some(Self::parse(text))
    }

    /// Reads the text after `$geo/`.
    fn parse(text: &str) -> Result<Self, AreaError> {
        let mut parts = text.splitn(3, '/');
        let (Some(kind), Some(area), Some(topics)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(AreaError::Form);
        };
        let place = match kind {
            "bbox" => SubscribedArea::bounded(numbers(area)?)?,
            "circle" => SubscribedArea::circle(numbers(area)?)?,
            "fence" => SubscribedArea::Fence(fence_id(area).into()),
            _ => return Err(AreaError::Form),
        };
        let topics = position_topics(topics)?;
        Ok(AreaFilter {
            place,
            topics,
            regions: VisibleRegions::default(),
            member: None,
        })
    }
}

/// Reads a filter that selects devices by the topics of their positions. The returned filter
/// matches nothing else, so `#` needs no right to other topics.
///
/// # Errors
/// [`AreaError::NoPositions`].
pub fn position_topics(text: &str) -> Result<TopicFilter, AreaError> {
    let positions = TopicFilter::from_static(POSITIONS);
    let has_positions =
        |filter: &TopicFilter| filter.share().is_none() && filter.overlaps(&positions);
    let filter = text.parse::<TopicFilter>().ok().filter(has_positions);
    let narrowed = filter.and_then(|filter| {
        let asked = filter.levels().take_while(|level| *level != "#");
        let asked = asked.chain(std::iter::repeat("+"));
        let both = positions.levels().zip(asked);
        let narrower = both.map(|(own, asked)| if own == "+" { asked } else { own });
        let levels: Vec<&str> = narrower.collect();
        levels.join("/").parse().ok()
    });
    narrowed.ok_or_else(|| AreaError::NoPositions(text.to_owned()))
}

/// The filter that selects all devices.
#[must_use]
pub fn all_positions() -> TopicFilter {
    TopicFilter::from_static(POSITIONS)
}

fn coordinate(lon: f64, lat: f64) -> Result<Coordinate, AreaError> {
    Coordinate::from_degrees(lat, lon).ok_or(AreaError::OutOfRange { lon, lat })
}

fn numbers<const N: usize>(text: &str) -> Result<[f64; N], AreaError> {
    let numbers: Result<Vec<f64>, _> = text.split(',').map(str::parse::<f64>).collect();
    let numbers = numbers.ok().and_then(|numbers| numbers.try_into().ok());
    numbers.ok_or(AreaError::Numbers(N))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(filter: &str) -> Option<Result<AreaFilter, AreaError>> {
        AreaFilter::read(&filter.parse().expect("a topic filter"))
    }

    #[test]
    fn areas_are_read_from_topic_filters() {
        let boxed = read("$geo/bbox/179.5,-1,-179.5,1/geo/hel/+/position");
        let expected = AreaFilter {
            place: SubscribedArea::Box([179.5, -1.0, -179.5, 1.0]),
            topics: TopicFilter::from_static("geo/hel/+/position"),
            regions: VisibleRegions::default(),
            member: None,
        };
        assert_eq!(boxed, Some(Ok(expected)));
        let shared = read("$share/g/$geo/bbox/179.5,-1,-179.5,1/geo/hel/+/position");
        assert_eq!(shared, boxed);
        for (text, expected) in [
            ("#", POSITIONS),
            ("geo/hel/#", "geo/hel/+/position"),
            ("+/+/bus/+", "geo/+/bus/position"),
        ] {
            let topics = position_topics(text).map(|topics| topics.to_string());
            assert_eq!(topics, Ok(expected.to_owned()), "{text}");
        }
        let center = Coordinate::from_degrees(60.17, 24.94).expect("a place");
        let place = |filter| read(filter).expect("it is one").map(|read| read.place);
        let circle = Circle {
            center,
            radius_m: 500.0,
        };
        let read_circle = place("$geo/circle/24.94,60.17,500/#");
        assert_eq!(read_circle, Ok(SubscribedArea::Circle(circle)));
        let fence = place("$geo/fence/relation%2F8398090/geo/#");
        assert_eq!(fence, Ok(SubscribedArea::Fence("relation/8398090".into())));
        assert_eq!(read("geo/+/+/position"), None);
    }

    #[test]
    fn a_wrong_area_is_refused_with_the_reason() {
        let no_positions = |filter: &str| AreaError::NoPositions(filter.to_owned());
        for (filter, expected) in [
            ("$geo/bbox/1,2,3,4", AreaError::Form),
            ("$geo/box/1,2,3,4/#", AreaError::Form),
            ("$geo/#", AreaError::Form),
            ("$geo/bbox/1,2,3/#", AreaError::Numbers(4)),
            ("$geo/circle/1,2,three/#", AreaError::Numbers(3)),
            ("$geo/circle/1,2,-3/#", AreaError::Radius),
            ("$geo/circle/1,2,NaN/#", AreaError::Radius),
            ("$geo/bbox/1,4,3,2/#", AreaError::UpsideDown),
            (
                "$geo/bbox/1,2,3,91/#",
                AreaError::OutOfRange {
                    lon: 3.0,
                    lat: 91.0,
                },
            ),
            ("$geo/bbox/1,2,3,4/gps/#", no_positions("gps/#")),
            ("$geo/bbox/1,2,3,4/", no_positions("")),
            ("$share/g/$geo/bbox/1,2,3/#", AreaError::Numbers(4)),
        ] {
            assert_eq!(read(filter), Some(Err(expected)), "{filter}");
        }
    }
}
