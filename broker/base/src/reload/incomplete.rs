//! Recognises files of users and rules that were not written to their end, as on a full disk, and
//! that are valid all the same.

use std::path::{Path, PathBuf};

/// The text of a file that is in force.
pub struct LastText {
    path: PathBuf,
    text: String,
}

impl LastText {
    /// Remembers the present text of `path`. A file that cannot be read counts as empty: its loader
    /// reports the error.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        LastText {
            path: path.to_owned(),
            text: std::fs::read_to_string(path).unwrap_or_default(),
        }
    }

    /// Reads the file with `load`, unless it is the text in force, cut off within a line.
    /// `if_emptied` is the next step, if a file that has become empty is to be refused, too.
    ///
    /// # Errors
    /// The file is incomplete, or the error of `load`.
    pub fn load<T>(
        &mut self,
        if_emptied: Option<&str>,
        load: impl FnOnce(&Path) -> Result<T, String>,
    ) -> Result<T, String> {
        let loaded = load(&self.path)?;
        let new = LastText::of(&self.path);
        let file = self.path.display();
        let is_emptied = has_text(&self.text) && !has_text(&new.text);
        if let Some(next_step) = if_emptied.filter(|_| is_emptied) {
            return Err(format!("{file} is empty; was its disk full? {next_step}"));
        }
        if is_cut(&self.text, &new.text) {
            return Err(format!(
                "{file} is the previous version, cut off within line {}; was its disk full? If that is intended, end \
                 the line",
                new.text.lines().count()
            ));
        }
        *self = new;
        Ok(loaded)
    }
}

fn has_text(text: &str) -> bool {
    !text.trim().is_empty()
}

/// A cut at the end of a line cannot be told from the removal of the last entries.
fn is_cut(before: &str, now: &str) -> bool {
    let rest = before.strip_prefix(now);
    let Some((rest_of_line, later_lines)) = rest.and_then(|rest| rest.split_once('\n')) else {
        return false;
    };
    now.rsplit('\n').next().is_some_and(has_text) && has_text(rest_of_line) && has_text(later_lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_that_ends_within_a_line_and_lacks_later_ones_is_cut() {
        let before = "a = 1\n# the next one\nb = 2 # last\n";
        for (now, expected) in [
            ("a = 1\n# the ne", true),
            ("a = 1\n", false),
            ("a = 1", false),
            ("a = 1\n# the next one\nb = 2", false),
            ("a = 2\n# the ne", false),
            ("", false),
            (before, false),
        ] {
            assert_eq!(is_cut(before, now), expected, "{now:?}");
        }
    }
}
