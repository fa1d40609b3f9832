//! Computes the serialized names of the types that derive serde's traits, and of the configuration types that
//! the `keys!` macro declares.

use super::tokens::SourceToken::{self, Group, Literal, Punct, Word};
use super::tokens::{split_at_commas, tokenize};
use super::ExposedNameSet;

/// The serde-related attributes of a type, field or variant.
#[derive(Default)]
struct SerdeAttributes {
    derives_serde: bool,
    /// The key-value options of `#[serde(...)]`. An option without a value is stored with an empty string.
    options: Vec<(String, String)>,
}

impl SerdeAttributes {
    /// Parses the attributes at the start of `tokens`. Also returns the remaining tokens, after any
    /// visibility modifier such as `pub`.
    fn parse(mut tokens: &[SourceToken]) -> (SerdeAttributes, &[SourceToken]) {
        let mut attributes = SerdeAttributes::default();
        while let [Punct('#'), Group('[', attribute), rest @ ..] = tokens {
            match &attribute[..] {
                [name, Group(_, traits)] if name.is_word("derive") => {
                    let is_serde =
                        |name: &SourceToken| name.is_word("Serialize") || name.is_word("Deserialize");
                    attributes.derives_serde |= traits.iter().any(is_serde);
                }
                [name, Group(_, options)] if name.is_word("serde") => {
                    for option in split_at_commas(options) {
                        match option {
                            [Word(key), Punct('='), Literal(value)] => {
                                attributes.options.push((key.clone(), value.clone()))
                            }
                            [Word(key)] => attributes.options.push((key.clone(), String::new())),
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
            tokens = rest;
        }
        match tokens {
            [word, Group('(', _), rest @ ..] | [word, rest @ ..] if word.is_word("pub") => (attributes, rest),
            _ => (attributes, tokens),
        }
    }

    fn get(&self, key: &str) -> Option<&str> {
        let option = self.options.iter().find(|(name, _)| name == key);
        option.map(|(_, value)| value.as_str())
    }

    fn has_any(&self, keys: &[&str]) -> bool {
        keys.iter().any(|key| self.get(key).is_some())
    }

    /// Returns the serialized name of a field or variant. `rule` is the `rename_all` attribute of the
    /// enclosing struct or enum.
    fn serialized_name(&self, name: &str, rule: Option<&str>) -> String {
        self.get("rename")
            .map_or_else(|| apply_case(name, rule), String::from)
    }
}

fn apply_case(name: &str, rule: Option<&str>) -> String {
    let mut snake = String::new();
    for c in name.chars() {
        if c.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(c.to_ascii_lowercase());
    }
    let capitalize = |word: &str| word[..1].to_uppercase() + &word[1..];
    let pascal = || snake.split('_').map(capitalize).collect::<String>();
    match rule {
        None => name.into(),
        Some("lowercase") => name.to_lowercase(),
        Some("snake_case") => snake,
        Some("kebab-case") => snake.replace('_', "-"),
        Some("PascalCase") => pascal(),
        Some("camelCase") => snake[..1].to_string() + &pascal()[1..],
        Some(other) => panic!("add rename_all = {other:?} to apply_case"),
    }
}

fn field_names(body: &[SourceToken], rule: Option<&str>) -> Vec<String> {
    let mut names = Vec::new();
    for field in split_at_commas(body) {
        let (attributes, field) = SerdeAttributes::parse(field);
        if attributes.has_any(&["skip", "flatten"]) {
            continue;
        }
        if let [Word(name), Punct(':'), ..] | [_, Punct('#'), Word(name), Punct(':'), ..] = field {
            names.push(attributes.serialized_name(name, rule));
        }
    }
    names
}

/// Returns the serialized names of an enum's variants, and of their fields as `VARIANT.FIELD`.
fn variant_names(body: &[SourceToken], container: &SerdeAttributes) -> Vec<String> {
    let mut names = Vec::new();
    for variant in split_at_commas(body) {
        let (attributes, variant) = SerdeAttributes::parse(variant);
        let [Word(name), payload @ ..] = variant else {
            continue;
        };
        if attributes.has_any(&["skip"]) {
            continue;
        }
        let mut prefix = String::new();
        if !container.has_any(&["untagged"]) && !attributes.has_any(&["untagged"]) {
            prefix = attributes.serialized_name(name, container.get("rename_all"));
            names.push(prefix.clone());
        }
        if let [Group('{', fields)] = payload {
            let fields = field_names(fields, attributes.get("rename_all"));
            names.extend(fields.iter().map(|field| format!("{prefix}.{field}")));
        }
    }
    names
}

/// Returns the serialized names of each type that derives serde's traits and is declared at the top level of
/// `tokens`.
pub fn derived(tokens: &[SourceToken]) -> Vec<ExposedNameSet> {
    let mut found = Vec::new();
    let mut rest = tokens;
    while !rest.is_empty() {
        let (attributes, item) = SerdeAttributes::parse(rest);
        rest = item.get(1..).unwrap_or_default();
        let [keyword, Word(name), after @ ..] = item else {
            continue;
        };
        if !attributes.derives_serde || attributes.has_any(&["transparent"]) {
            continue;
        }
        let Some(Group('{', body)) = after
            .iter()
            .find(|token| matches!(token, Group('{', _) | Punct(';')))
        else {
            continue;
        };
        let (kind, mut names) = if keyword.is_word("enum") {
            ("enum", variant_names(body, &attributes))
        } else {
            ("struct", field_names(body, attributes.get("rename_all")))
        };
        for option in ["tag", "content"] {
            names.extend(attributes.get(option).map(|key| format!("{option}={key}")));
        }
        found.push(ExposedNameSet::new(kind, name, names));
    }
    found
}

/// Extracts the configuration keys from the input of one `keys!` macro call. Each key is named after its Rust
/// field, and serde attributes do not affect it.
pub fn configuration(tokens: &[SourceToken]) -> Option<ExposedNameSet> {
    let first_word = |item: &[SourceToken]| match SerdeAttributes::parse(item).1 {
        [Word(name), ..] => Some(name.clone()),
        _ => None,
    };
    let (name, names) = match SerdeAttributes::parse(tokens).1 {
        [_, Word(name), Group('{', body)] => (
            name,
            split_at_commas(body).into_iter().filter_map(first_word).collect(),
        ),
        [_, Word(name), Punct('='), choices @ ..] => {
            (name, choices.chunks(1).filter_map(first_word).collect::<Vec<_>>())
        }
        _ => return None,
    };
    Some(ExposedNameSet::new("config", name, names))
}

#[test]
fn serde_attributes_are_applied() {
    let source = r#"
        #[derive(Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub(crate) struct A<'a> { pub max_size: Map<u8, &'a str>, #[serde(rename = "old")] new: u8, #[serde(skip)] cache: u8 }
        #[derive(Debug)]
        struct Private { field: u8 }
        #[derive(serde_derive::Deserialize)]
        #[serde(tag = "type", rename_all = "snake_case")]
        enum B { NotReady { since: u64 }, #[serde(rename = "ok")] Healthy(u8) }
    "#;
    let found: Vec<String> = derived(&tokenize(source, "//"))
        .iter()
        .map(ExposedNameSet::to_string)
        .collect();
    assert_eq!(
        found,
        [
            "struct A: max-size old",
            "enum B: not_ready not_ready.since ok tag=type"
        ]
    );
}
