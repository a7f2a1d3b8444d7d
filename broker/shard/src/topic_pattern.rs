//! Patterns of the topics on which devices publish, such as `gps/{region}/{device}/position`.

use std::fmt;

use meridian_mqtt::topic::split_levels;

/// A pattern that names the levels of the region and of the device, as far as topics have them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPattern {
    levels: Vec<Level>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Level {
    Literal(String),
    Region,
    User,
    Device,
    /// `+`: any one level.
    One,
    /// `#`: any number of further levels. Only as the last level.
    Rest,
}

/// The placeholders, as patterns have them.
const PLACEHOLDERS: [(&str, Level); 3] = [
    ("{region}", Level::Region),
    ("{user}", Level::User),
    ("{device}", Level::Device),
];

/// The names in the levels of a topic. None is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicNames<'a> {
    /// `{region}`
    pub region: Option<&'a str>,
    /// `{user}`: the owner of the device, whose name is part of the device's name.
    pub user: Option<&'a str>,
    /// `{device}`
    pub device: Option<&'a str>,
}

/// Why a pattern is invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum PatternError {
    /// `{region}` or `{device}` is missing where both are needed.
    #[error("must contain {{region}} and {{device}}")]
    Incomplete,
    /// A placeholder occurs twice.
    #[error("contains {0} twice: write `+` for a level whose name does not matter")]
    Repeated(&'static str),
    /// A placeholder or wildcard is only a part of a level, or unknown.
    #[error(
        "contains the level `{0}`: a level is a text, or one of {{region}}, {{user}}, {{device}}, `+` and `#`"
    )]
    Level(String),
    /// `{user}` without `{device}`.
    #[error(
        "contains {{user}} without {{device}}: write {{device}} if that level names the device"
    )]
    User,
    /// `#` is not the last level, as in a topic filter.
    #[error("`#` must be the last level of an input pattern")]
    Rest,
}

impl TopicPattern {
    /// Parses a pattern that names the region and the device, and no user. The log has no others.
    ///
    /// # Errors
    /// [`PatternError`].
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        let pattern = Self::of_any(pattern)?;
        match pattern.is_complete() {
            true => Ok(pattern),
            false => Err(PatternError::Incomplete),
        }
    }

    /// Parses a pattern that may lack the region and the device, or name a user.
    ///
    /// # Errors
    /// [`PatternError`].
    pub fn of_any(pattern: &str) -> Result<Self, PatternError> {
        let level = |level: &str| {
            let mut placeholders = PLACEHOLDERS.iter();
            match level {
                "+" => Ok(Level::One),
                "#" => Ok(Level::Rest),
                level => match placeholders.find(|(text, _)| *text == level) {
                    Some((_, placeholder)) => Ok(placeholder.clone()),
                    None if level.contains(['{', '}', '+', '#']) => {
                        Err(PatternError::Level(level.to_owned()))
                    }
                    None => Ok(Level::Literal(level.to_owned())),
                },
            }
        };
        let levels = pattern.split('/').map(level);
        let levels: Vec<Level> = levels.collect::<Result<_, _>>()?;
        let pattern = TopicPattern { levels };
        for (text, placeholder) in &PLACEHOLDERS {
            if pattern.count(placeholder) > 1 {
                return Err(PatternError::Repeated(text));
            }
        }
        if pattern.count(&Level::User) > pattern.count(&Level::Device) {
            return Err(PatternError::User);
        }
        let mut levels = pattern.levels.iter();
        let rest = levels.position(|level| *level == Level::Rest);
        match rest.is_some_and(|at| at + 1 < pattern.levels.len()) {
            true => Err(PatternError::Rest),
            false => Ok(pattern),
        }
    }

    fn count(&self, wanted: &Level) -> usize {
        self.levels.iter().filter(|level| *level == wanted).count()
    }

    /// Whether it names the region and the device, and no user.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let has = |level| self.count(&level) == 1;
        has(Level::Region) && has(Level::Device) && !has(Level::User)
    }

    /// Whether it names the device.
    #[must_use]
    pub fn names_device(&self) -> bool {
        self.count(&Level::Device) == 1
    }

    /// Whether its first differing level matches fewer topics than that of `other`.
    #[must_use]
    pub fn is_narrower_than(&self, other: &Self) -> bool {
        let rank = |level: &Level| match level {
            Level::Literal(_) => 0,
            Level::Region | Level::User | Level::Device => 1,
            Level::One => 2,
            Level::Rest => 3,
        };
        self.levels
            .iter()
            .map(rank)
            .lt(other.levels.iter().map(rank))
    }

    /// Whether the region is the second level and the device the third, if the first level is one
    /// of `roots`.
    #[must_use]
    pub fn has_device_behind_region(&self, roots: &[String]) -> bool {
        match &self.levels[..] {
            [Level::Literal(root), rest @ ..] if roots.contains(root) => {
                matches!(rest, [Level::Region, Level::Device, ..])
            }
            _ => true,
        }
    }

    /// The region and the device of `topic`, if the pattern names both and matches it. Neither may
    /// be an empty level.
    #[must_use]
    pub fn read<'a>(&self, topic: &'a str) -> Option<(&'a str, &'a str)> {
        let names = self.names(topic)?;
        Some((names.region?, names.device?))
    }

    /// The names in the levels of `topic`, if the pattern matches it.
    #[must_use]
    pub fn names<'a>(&self, topic: &'a str) -> Option<TopicNames<'a>> {
        let (mut region, mut user, mut device) = (None, None, None);
        let mut levels = split_levels(topic);
        for wanted in &self.levels {
            if *wanted == Level::Rest {
                levels.by_ref().for_each(drop);
                break;
            }
            let level = levels.next()?;
            let name = match wanted {
                Level::Literal(literal) if literal == level => continue,
                Level::Literal(_) => return None,
                Level::One | Level::Rest => continue,
                Level::Region => &mut region,
                Level::User => &mut user,
                Level::Device => &mut device,
            };
            *name = Some(level).filter(|level| !level.is_empty());
            name.as_ref()?;
        }
        levels.next().is_none().then_some(TopicNames {
            region,
            user,
            device,
        })
    }

    /// The text of a topic filter for the topics of one device, in one region or in all of them.
    pub(crate) fn filter(&self, region: Option<&str>, device: &str) -> String {
        self.to_text(region.unwrap_or("+"), "+", device)
    }

    fn to_text(&self, region: &str, user: &str, device: &str) -> String {
        let levels = self.levels.iter().map(|level| match level {
            Level::Literal(literal) => literal.as_str(),
            Level::Region => region,
            Level::User => user,
            Level::Device => device,
            Level::One => "+",
            Level::Rest => "#",
        });
        levels.collect::<Vec<&str>>().join("/")
    }
}

impl fmt::Display for TopicPattern {
    /// Writes the text that [`TopicPattern::of_any`] reads.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.to_text("{region}", "{user}", "{device}"))
    }
}
