//! The result of the checks of rules and report schedules.

/// A wrong field of a rule or a report schedule.
#[derive(Debug)]
pub struct RuleMistake {
    /// A JSON pointer.
    pub field: String,
    pub detail: String,
}

impl RuleMistake {
    pub fn new(field: impl Into<String>, detail: impl Into<String>) -> Self {
        RuleMistake {
            field: field.into(),
            detail: detail.into(),
        }
    }
}
