//! Generates a JSON Schema (draft 2020-12) from a configuration schema, for editors and external validators.
//!
//! The schema describes a YAML document as it looks when converted to JSON: tags are removed, and scalars
//! have the types of the YAML core schema. A tagged value is therefore valid if it matches the schema of any
//! allowed tag. The JSON Schema accepts everything that the tools' own validator accepts. It also accepts
//! slightly more, because it cannot see tags or included files.

use serde_json::{Map, Value as Json, json};

use super::schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigStructSchema, ConfigValueSchema,
    YamlMappingKeyConstraint, YamlTagSchema,
};

/// JSON types of all non-null scalars, for values that are read verbatim as strings.
const SCALAR_TYPES: [&str; 3] = ["string", "number", "boolean"];
/// A regular expression that matches the name of a YAML file. A text editor that validates a configuration
/// does not resolve the `!*Include` tag, so it sees a file name in place of the included value.
const INCLUDED_FILE_PATTERN: &str = "\\.ya?ml$";

/// Returns the JSON Schema for documents of type `kind`, with the URL `id` and the name `title`.
pub fn json_schema(id: &str, title: &str, kind: &ConfigValueSchema) -> Json {
    let mut writer = JsonSchemaBuilder::default();
    let mut root = match writer.kind(kind) {
        Json::Object(root) => root,
        other => Map::from_iter([("const".to_string(), other)]),
    };
    root.insert(
        "$schema".into(),
        json!("https://json-schema.org/draft/2020-12/schema"),
    );
    root.insert("$id".into(), json!(id));
    root.insert("title".into(), json!(title));
    root.insert("$defs".into(), Json::Object(writer.definitions));
    Json::Object(root)
}

/// Builds a JSON Schema. Each struct schema and each set of allowed YAML tags is defined once in `$defs` and
/// referenced by name. Repeated uses of the same schema are recognized by its memory address.
#[derive(Default)]
struct JsonSchemaBuilder {
    definition_names: Vec<(*const (), String)>,
    definitions: Map<String, Json>,
}

impl JsonSchemaBuilder {
    fn kind(&mut self, kind: &ConfigValueSchema) -> Json {
        match kind {
            ConfigValueSchema::Text => json!({ "type": SCALAR_TYPES }),
            ConfigValueSchema::Bool => json!({ "enum": [true, false, "true", "false"] }),
            ConfigValueSchema::Number { min, max } | ConfigValueSchema::Integer { min, max } => {
                number(*min, *max)
            }
            ConfigValueSchema::IpAddress | ConfigValueSchema::IpNetwork => json!({ "type": "string" }),
            ConfigValueSchema::Anything => json!({}),
            ConfigValueSchema::Seconds { max } => {
                let fraction = json!({ "type": "number", "minimum": 0, "maximum": max });
                any_of(&[number(0, *max), fraction, string_matching(DURATION_PATTERN)])
            }
            // A text editor that validates the file may read the octal mode `0755` as the decimal number 755.
            // Use the octal digits of `max` as a decimal limit, so that the editor does not flag the mode as
            // too large.
            ConfigValueSchema::Mode { max } => number(0, format!("{max:o}").parse().unwrap_or(*max)),
            ConfigValueSchema::Digits => any_of(&[
                json!({"type": "integer", "minimum": 0}),
                string_matching("^[0-9]+$"),
            ]),
            ConfigValueSchema::Duration { .. } => any_of(&[
                json!({"type": "integer", "minimum": 0}),
                string_matching(DURATION_PATTERN),
            ]),
            ConfigValueSchema::Path(rule) => path(*rule),
            ConfigValueSchema::PathDefault(default) => {
                json!({ "type": [SCALAR_TYPES[0], SCALAR_TYPES[1], SCALAR_TYPES[2], "null"], "default": default })
            }
            ConfigValueSchema::IdRange => any_of(&[
                json!({"type": "integer", "minimum": 0, "maximum": u32::MAX - 1}),
                string_matching("^\\s*[0-9]+\\s*(-\\s*[0-9]+\\s*)?$"),
            ]),
            ConfigValueSchema::Choice(words) => choice(words),
            ConfigValueSchema::List(element) => self.list(element, 0),
            ConfigValueSchema::NonEmptyList(element) => self.list(element, 1),
            ConfigValueSchema::Map(rule, value) => self.map(*rule, value),
            ConfigValueSchema::Nullable(kind) => or_null(self.kind(kind)),
            ConfigValueSchema::ShellOrCommand => {
                let words = self.list(&ConfigValueSchema::Text, 1);
                any_of(&[json!({ "type": SCALAR_TYPES }), words])
            }
            ConfigValueSchema::Or(kind, variants) => any_of(&[self.kind(kind), self.tagged(variants)]),
            ConfigValueSchema::Structure(structure) => self.structure(structure),
            ConfigValueSchema::Tagged { variants, .. } => self.tagged(variants),
            ConfigValueSchema::Nothing => json!({ "type": "null" }),
        }
    }

    /// Returns the JSON Schema of a list. An item may itself be a list, because the `!*Unpack` tag splices a
    /// nested list into its parent. Null counts as an empty list.
    fn list(&mut self, element: &ConfigValueSchema, min_items: usize) -> Json {
        let element = self.kind(element);
        let items = any_of(&[element.clone(), json!({ "type": "array", "items": element })]);
        let list = json!({ "type": "array", "items": items });
        match min_items {
            0 => or_null(list),
            _ => json!({ "type": "array", "items": list["items"], "minItems": min_items }),
        }
    }

    fn map(&mut self, rule: YamlMappingKeyConstraint, value: &ConfigValueSchema) -> Json {
        let value = self.kind(value);
        let mut map = json!({ "type": "object", "additionalProperties": value });
        let names = match rule {
            YamlMappingKeyConstraint::Any => None,
            YamlMappingKeyConstraint::Path(rule) => path_pattern(rule).map(str::to_string),
            YamlMappingKeyConstraint::FileName(_) => Some("^[^/]+$".to_string()),
            YamlMappingKeyConstraint::Port => Some("^[0-9xa-fA-F_o]+$".to_string()),
        };
        if let Some(pattern) = names {
            map["propertyNames"] = json!({ "pattern": format!("{pattern}|^<<$") });
        }
        map["properties"] = json!({ "<<": {} });
        any_of(&[
            map,
            json!({ "type": "null" }),
            string_matching(INCLUDED_FILE_PATTERN),
        ])
    }

    fn structure(&mut self, structure: &'static ConfigStructSchema) -> Json {
        let address = std::ptr::from_ref(structure).cast();
        self.reference("structure", address, |writer| writer.definition(structure))
    }

    fn tagged(&mut self, variants: &'static [YamlTagSchema]) -> Json {
        self.reference("tags", variants.as_ptr().cast(), |writer| {
            writer.tag_alternatives(variants)
        })
    }

    fn reference(
        &mut self,
        prefix: &str,
        address: *const (),
        define: impl FnOnce(&mut JsonSchemaBuilder) -> Json,
    ) -> Json {
        let existing = self
            .definition_names
            .iter()
            .find(|(existing, _)| *existing == address);
        let name = match existing {
            Some((_, name)) => name.clone(),
            None => {
                let name = format!("{prefix}{}", self.definition_names.len() + 1);
                self.definition_names.push((address, name.clone()));
                let definition = define(self);
                self.definitions.insert(name.clone(), definition);
                name
            }
        };
        json!({ "$ref": format!("#/$defs/{name}") })
    }

    fn definition(&mut self, structure: &'static ConfigStructSchema) -> Json {
        let mut properties = Map::from_iter([("<<".to_string(), json!({}))]);
        let mut required_keys = Vec::new();
        for key in structure.iter() {
            self.property(key, &mut properties);
            if key.default == ConfigKeyDefault::Required {
                required_keys.push(spellings(key));
            }
        }
        let mut object = json!({
            "type": "object",
            "properties": properties,
            "patternProperties": { "^_": {} },
            "additionalProperties": false,
        });
        if !required_keys.is_empty() {
            let either = |names: &Vec<String>| match &names[..] {
                [name] => json!({ "required": [name] }),
                names => any_of(
                    &names
                        .iter()
                        .map(|n| json!({ "required": [n] }))
                        .collect::<Vec<_>>(),
                ),
            };
            // A YAML merge key (`<<`) may supply the required keys, and the JSON Schema cannot check that.
            // Accept any mapping that has a merge key.
            let all_required = json!({ "allOf": required_keys.iter().map(either).collect::<Vec<_>>() });
            object["anyOf"] = json!([all_required, { "required": ["<<"] }]);
        }
        let mut forms = vec![
            object,
            json!({ "type": "null" }),
            string_matching(INCLUDED_FILE_PATTERN),
        ];
        if structure.scalar.is_some() {
            forms.push(json!({ "type": SCALAR_TYPES }));
        }
        any_of(&forms)
    }

    /// Adds `key` to `properties` twice, spelled with dashes and with underscores. Editors suggest only the
    /// spelling with dashes.
    fn property(&mut self, key: &'static ConfigKeySchema, properties: &mut Map<String, Json>) {
        let mut schema = self.kind(&key.kind);
        if matches!(
            key.default,
            ConfigKeyDefault::Null | ConfigKeyDefault::TextOrNull(_)
        ) {
            schema = or_null(schema);
        }
        let mut described = match schema.get("$ref") {
            Some(_) => json!({ "allOf": [schema] }),
            None => schema.clone(),
        };
        described["description"] = json!(key.doc);
        if let Some(default) = default_value(&key.default) {
            described["default"] = default;
        }
        let names = spellings(key);
        if let [dashed, underscored] = &names[..] {
            let text = format!("Alternative spelling of {dashed}.");
            let other = json!({ "description": text, "doNotSuggest": true, "allOf": [schema] });
            properties.insert(underscored.clone(), other);
        }
        if let Some(name) = names.into_iter().next() {
            properties.insert(name, described);
        }
    }

    fn tag_alternatives(&mut self, variants: &'static [YamlTagSchema]) -> Json {
        let mut forms: Vec<Json> = Vec::new();
        for variant in variants {
            let mut form = self.kind(&variant.kind);
            if form.get("$ref").is_some() {
                form = json!({ "title": format!("!{}", variant.tag), "description": variant.doc, "allOf": [form] });
            }
            if !forms.contains(&form) {
                forms.push(form);
            }
        }
        forms.push(string_matching(INCLUDED_FILE_PATTERN));
        any_of(&forms)
    }
}

/// Returns the name of `key` with dashes, followed by the name with underscores if that differs.
fn spellings(key: &ConfigKeySchema) -> Vec<String> {
    let dashed = key.name.replace('_', "-");
    if dashed == key.name {
        vec![dashed]
    } else {
        vec![dashed, key.name.to_string()]
    }
}

fn any_of(forms: &[Json]) -> Json {
    json!({ "anyOf": forms })
}

fn or_null(schema: Json) -> Json {
    any_of(&[schema, json!({ "type": "null" })])
}

fn string_matching(pattern: &str) -> Json {
    json!({ "type": "string", "pattern": pattern })
}

/// Matches a duration (see [`super::duration`]) or a bare number of seconds.
const DURATION_PATTERN: &str = "^\\s*([0-9]+\\s*[A-Za-z]+\\s*)+$|^[0-9]+$";

/// Returns the schema of an integer, which may also be written as a string with a base prefix, underscores or
/// a unit.
fn number(min: i64, max: i64) -> Json {
    any_of(&[
        json!({ "type": "integer", "minimum": min, "maximum": max }),
        string_matching("^\\s*[-+]?(0[xob])?[0-9a-fA-F_]+\\s*([KMGT]iB?|ki|k|M|G|T)?\\s*$"),
    ])
}

fn path(rule: ConfigPathConstraint) -> Json {
    match path_pattern(rule) {
        None => json!({ "type": SCALAR_TYPES }),
        Some(pattern) if rule == ConfigPathConstraint::Absolute => string_matching(pattern),
        Some(pattern) => any_of(&[string_matching(pattern), json!({ "type": ["number", "boolean"] })]),
    }
}

fn path_pattern(rule: ConfigPathConstraint) -> Option<&'static str> {
    match rule {
        ConfigPathConstraint::Any => None,
        ConfigPathConstraint::Absolute => Some("^/"),
        ConfigPathConstraint::Home => Some("^(/|~(/|$))"),
        ConfigPathConstraint::Relative => Some("^(?!/)(?!(.*/)?\\.\\.(/|$))"),
    }
}

fn choice(words: &[&str]) -> Json {
    let mut all: Vec<String> = words.iter().map(|w| w.replace('_', "-")).collect();
    all.extend(words.iter().filter(|w| w.contains('_')).map(ToString::to_string));
    json!({ "enum": all })
}

fn default_value(default: &ConfigKeyDefault) -> Option<Json> {
    Some(match default {
        ConfigKeyDefault::Required | ConfigKeyDefault::Null => return None,
        ConfigKeyDefault::Bool(flag) => json!(flag),
        ConfigKeyDefault::Number(number) => json!(number),
        ConfigKeyDefault::Text(text) | ConfigKeyDefault::TextOrNull(text) => json!(text),
        ConfigKeyDefault::Tag(word) => json!(word.replace('_', "-")),
        ConfigKeyDefault::Words(words) => json!(words),
        ConfigKeyDefault::List => json!([]),
        ConfigKeyDefault::Map => json!({}),
        ConfigKeyDefault::Ids(end) => json!([format!("0-{}", end.saturating_sub(1))]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::schema::{optional, required, variant};

    const INNER: ConfigStructSchema = ConfigStructSchema {
        keys: &[&[
            required("run_it", ConfigValueSchema::ShellOrCommand, "What."),
            optional("size", ConfigValueSchema::Number { min: 1, max: 9 }, "How large."),
        ]],
        scalar: Some("run_it"),
    };
    const TAGGED: ConfigValueSchema = ConfigValueSchema::Tagged {
        variants: &[
            variant("A", ConfigValueSchema::Structure(&INNER), "An A."),
            variant("B", ConfigValueSchema::Text, "A B."),
            variant("C", ConfigValueSchema::Text, "A C."),
        ],
        default: None,
    };

    #[test]
    fn keys_have_both_spellings_and_a_description() {
        let schema = json_schema("https://x", "X", &ConfigValueSchema::Structure(&INNER));
        let object = &schema["$defs"]["structure1"]["anyOf"][0];
        assert_eq!(object["properties"]["run-it"]["description"], "What.");
        assert_eq!(object["properties"]["run_it"]["doNotSuggest"], true);
        assert_eq!(object["additionalProperties"], false);
        let needed = &object["anyOf"][0]["allOf"][0]["anyOf"];
        assert_eq!(needed[0]["required"][0], "run-it");
        let scalar = &schema["$defs"]["structure1"]["anyOf"][3]["type"];
        assert_eq!(scalar[0], "string");
    }

    #[test]
    fn identical_tag_schemas_are_deduplicated() {
        let schema = json_schema("https://x", "X", &TAGGED);
        let forms = schema["$defs"]["tags1"]["anyOf"].as_array().unwrap();
        assert_eq!(forms.len(), 3, "{forms:?}");
        assert_eq!(forms[0]["title"], "!A");
    }
}
