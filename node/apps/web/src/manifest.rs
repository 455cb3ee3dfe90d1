//! Tells what a pasted text is: Kubernetes objects, in one document or several, or a Compose file.

use serde::Serialize;
use serde_json::Value;

/// The most objects in one text. The dashboard tries each in requests of its own.
pub const MAX_OBJECTS: usize = 500;

/// What a text holds.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct ParsedManifest {
    /// Its objects, each with `apiVersion`, `kind` and a name.
    pub objects: Vec<Value>,
    /// Whether it is a Compose file instead.
    pub compose: bool,
}

/// Why a text is no manifest.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// It is no YAML.
    #[error("{0}")]
    Unreadable(String),
    /// An object lacks a field.
    #[error("the document at line {0} needs a text for {1}; a Compose file needs services instead")]
    Incomplete(usize, &'static str),
    /// A value of a Secret or a ConfigMap would lose text, which YAML reads as a tag or a comment.
    #[error("line {line}: YAML drops text that begins with ! or #; put the value of {key} in quotes")]
    UnquotedValue { line: usize, key: String },
    /// It has too many objects.
    #[error("the text has more than {MAX_OBJECTS} objects; apply it with kubectl")]
    TooMany,
}

/// Reads a text. `decode` reads one YAML document.
///
/// # Errors
/// At the first document that is no object.
pub fn parse(text: &str, decode: impl Fn(&str) -> Result<Value, String>) -> Result<ParsedManifest, ManifestError> {
    let mut objects = Vec::new();
    for (line, document) in documents(text.trim_start_matches('\u{feff}')) {
        // A failure is repeated at its own line, so that the message counts as the user does.
        let value = decode(document).or_else(|_| decode(&format!("{}{document}", "\n".repeat(line - 1))));
        let mut value = value.map_err(ManifestError::Unreadable)?;
        if objects.is_empty() && value.get("kind").is_none() && value.get("services").is_some() {
            return Ok(ParsedManifest { compose: true, ..ParsedManifest::default() });
        }
        let is_list = value["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
        let items = value.get_mut("items").and_then(Value::as_array_mut).filter(|_| is_list).map(std::mem::take);
        for object in items.unwrap_or_else(|| vec![value]).into_iter().filter(|object| !object.is_null()) {
            if let Some(field) = lacking(&object) {
                return Err(ManifestError::Incomplete(line, field));
            }
            if let Some((index, key)) = unquoted_value(&object, document) {
                return Err(ManifestError::UnquotedValue { line: line + index, key: key.to_owned() });
            }
            if objects.len() == MAX_OBJECTS {
                return Err(ManifestError::TooMany);
            }
            objects.push(object);
        }
    }
    Ok(ParsedManifest { objects, compose: false })
}

/// The first field that an object's path needs, and that is no text or would lead elsewhere.
fn lacking(object: &Value) -> Option<&'static str> {
    let is_step = |value: &Value| value.as_str().is_some_and(|text| !matches!(text, "" | "." | ".."));
    let namespace = &object["metadata"]["namespace"];
    let fields = [
        ("apiVersion", is_step(&object["apiVersion"])),
        ("kind", is_step(&object["kind"])),
        ("metadata.name", is_step(&object["metadata"]["name"])),
        ("metadata.namespace", namespace.is_null() || *namespace == "" || is_step(namespace)),
    ];
    fields.into_iter().find(|(_, is_there)| !is_there).map(|(field, _)| field)
}

/// The index of the first line in which a Secret or a ConfigMap has lost the start of a value, and the value's key.
fn unquoted_value<'a>(object: &'a Value, document: &str) -> Option<(usize, &'a str)> {
    if object["kind"] != "Secret" && object["kind"] != "ConfigMap" {
        return None;
    }
    let mut values = ["data", "stringData"].into_iter().filter_map(|field| object[field].as_object()).flatten();
    values.find_map(|(key, value)| {
        let text = if value.is_null() { "" } else { value.as_str()? };
        let index =
            document.lines().position(|line| after_key(line, key).is_some_and(|rest| has_lost_start(rest, text)))?;
        Some((index, key.as_str()))
    })
}

/// What follows `key:` in a line.
fn after_key<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    let (before, rest) = line.split_once(&format!("{key}: "))?;
    (before.trim().is_empty() || before.trim_end().ends_with(['{', ','])).then(|| rest.trim())
}

/// Whether `decoded` is what remains of `written` without a tag or a comment. YAML's own tags, such as `!!str`, are meant as tags.
fn has_lost_start(written: &str, decoded: &str) -> bool {
    if written.starts_with('#') {
        return decoded.is_empty();
    }
    written.starts_with('!') && !written.starts_with("!!") && written.ends_with(decoded)
}

/// Each document with the number of its first line. `---` at the start of a line never belongs to a value.
fn documents(text: &str) -> Vec<(usize, &str)> {
    let (mut all, mut first_line, mut start, mut end) = (Vec::new(), 1, 0, 0);
    for (index, line) in text.split_inclusive('\n').enumerate() {
        if line.strip_prefix("---").is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n'])) {
            all.push((first_line, &text[start..end]));
            (first_line, start) = (index + 1, end);
        }
        end += line.len();
    }
    all.push((first_line, &text[start..]));
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn read(text: &str) -> Result<ParsedManifest, ManifestError> {
        parse(text, |document| skein_kube::body::decode_yaml(document.as_bytes()).map_err(|status| status.message))
    }

    fn map(name: &str) -> String {
        format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}")
    }

    #[test]
    fn documents_and_lists_give_their_objects_in_order() {
        let text = format!("# a\n---\n{}\n---\n--- {}\n---\nkind: List\nitems: [{}]", map("a"), map("b"), map("c"));
        let objects = read(&text).unwrap().objects;
        assert_eq!(
            Vec::from_iter(objects.iter().filter_map(|object| object["metadata"]["name"].as_str())),
            ["a", "b", "c"]
        );
        assert!(read("services:\n  web: {image: nginx}").unwrap().compose);
    }

    #[test]
    fn a_value_that_yaml_would_drop_is_rejected() {
        let secret = |values: &str| {
            read(&format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: a}}\nstringData:\n  {values}"))
        };
        for values in ["pin: !pa55", "pin: #pa55", "pin: !pa55 word", "{a: b, pin: !pa55 }"] {
            assert_eq!(secret(values), Err(ManifestError::UnquotedValue { line: 5, key: "pin".into() }), "{values}");
        }
        for values in
            ["pin: '!pa55'", "pin: ''", "pin: !!str 12", "pin: a # !b", "pin: |\n    pin: !secret a", "pin: # a\n    b"]
        {
            assert!(secret(values).is_ok(), "{values}");
        }
    }

    #[test]
    fn what_is_no_object_is_rejected_with_its_line() {
        assert_eq!(read(&format!("{}\n---\nhello", map("a"))), Err(ManifestError::Incomplete(2, "apiVersion")));
        assert_eq!(read(&map("..")), Err(ManifestError::Incomplete(1, "metadata.name")));
        assert!(read(&format!("{}\n---\na: *b", map("a"))).unwrap_err().to_string().contains("line 3"));
        assert_eq!(read(&format!("--- {}\n", map("a")).repeat(MAX_OBJECTS + 1)), Err(ManifestError::TooMany));
    }
}
