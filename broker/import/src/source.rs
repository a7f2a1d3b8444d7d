//! A file of another product.

use serde_json::Value;

/// The content of a file. It has no `Debug`, because it may hold passwords.
pub struct SourceFile {
    /// Its name in the report and in errors.
    pub name: String,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

impl SourceFile {
    pub(crate) fn text(&self) -> Result<&str, String> {
        let text = std::str::from_utf8(&self.bytes)
            .map_err(|_| format!("{}: the file is not UTF-8; convert it first", self.name))?;
        Ok(text.trim_start_matches('\u{feff}'))
    }

    /// The place and the text of each line that is neither empty nor a comment with `#`.
    pub(crate) fn lines(&self) -> Result<Vec<(String, &str)>, String> {
        let lines = self.text()?.lines().map(str::trim_ascii).zip(1..);
        let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        Ok(lines.map(|(line, at)| (self.place(at), line)).collect())
    }

    pub(crate) fn place(&self, line: usize) -> String {
        format!("{}:{line}", self.name)
    }

    /// The JSON documents that follow each other in the file.
    pub(crate) fn documents(&self) -> Result<Vec<Value>, String> {
        let documents = serde_json::Deserializer::from_str(self.text()?).into_iter();
        let documents: Result<Vec<Value>, _> = documents.collect();
        documents.map_err(|error| format!("{}: not JSON: {error}", self.name))
    }

    /// The objects of the JSON arrays that follow each other in the file.
    pub(crate) fn objects(&self) -> Result<Vec<Value>, String> {
        let mut objects = Vec::new();
        for document in self.documents()? {
            match document {
                Value::Array(list) if list.iter().all(Value::is_object) => objects.extend(list),
                _ => return Err(format!("{}: expected a list of objects", self.name)),
            }
        }
        Ok(objects)
    }

    #[cfg(test)]
    pub(crate) fn of(text: &str) -> Self {
        SourceFile {
            name: "file".to_owned(),
            bytes: text.into(),
        }
    }
}

/// The first word of `line`, and the rest without the blanks around it.
pub(crate) fn first_word(line: &str) -> (&str, &str) {
    let (word, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
    (word, rest.trim_ascii())
}
