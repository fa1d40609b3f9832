//! Helpers for validation messages that describe the invalid value and suggest a fix.

use quire::ast::Ast;

use super::schema::{ConfigKeyDefault, ConfigKeySchema, ConfigStructSchema};

/// Returns up to five keys of `structure` as a comma-separated list, with required keys first.
pub fn example_keys(structure: &ConfigStructSchema) -> String {
    const MAX_EXAMPLE_KEYS: usize = 5;
    let is_required = |key: &&ConfigKeySchema| matches!(key.default, ConfigKeyDefault::Required);
    let (first, others): (Vec<&ConfigKeySchema>, Vec<&ConfigKeySchema>) =
        structure.iter().partition(is_required);
    let keys = first.into_iter().chain(others).take(MAX_EXAMPLE_KEYS);
    let names: Vec<String> = keys.map(|key| key.name.replace('_', "-")).collect();
    names.join(", ")
}

/// Suggests a YAML list made of the words in `text`. Returns `None` if `text` is empty, is long or would need
/// quoting.
pub fn suggest_list(text: &str) -> Option<String> {
    let special = |c: char| "[]{},:#&*!|>'\"%@`".contains(c) || c.is_control();
    let words: Vec<&str> = text.split_whitespace().collect();
    (!words.is_empty() && text.len() <= 60 && !text.contains(special))
        .then(|| format!("[{}]", words.join(", ")))
}

/// Returns a hint for a tag that was written without its `!`, as in `Alpine: v3.22` or `Alpine v3.22`.
pub fn missing_tag_hint(ast: &Ast, tags: &[&str]) -> Option<String> {
    let (word, colon) = match ast {
        Ast::Scalar(_, _, _, text) => (text.split_whitespace().next()?, ""),
        Ast::Map(_, _, items) if items.len() == 1 => (items.keys().next()?.as_str(), ", without a colon"),
        _ => return None,
    };
    let tag = tags.iter().find(|tag| tag.eq_ignore_ascii_case(word))?;
    Some(format!("; write !{tag}{colon}"))
}

/// Returns the YAML term for the kind of node, such as "mapping".
pub fn kind_name(ast: &Ast) -> &'static str {
    match ast {
        Ast::Map(..) => "mapping",
        Ast::Seq(..) => "sequence",
        Ast::Scalar(..) => "scalar",
        Ast::Null(..) => "null",
    }
}
