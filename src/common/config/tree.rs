//! Deep copies of the YAML trees of the `quire` crate, which do not implement `Clone`.

use std::collections::BTreeMap;

use quire::ast::{Ast, NullKind, ScalarKind, Tag};

/// Returns a deep copy of `ast`. The recursion is bounded, because the `guard` module limits the nesting
/// depth of a document.
pub fn copy(ast: &Ast) -> Ast {
    match ast {
        Ast::Map(pos, t, map) => {
            let entries = map.iter().map(|(key, value)| (key.clone(), copy(value)));
            Ast::Map(pos.clone(), tag(t), entries.collect::<BTreeMap<_, _>>())
        }
        Ast::Seq(pos, t, items) => Ast::Seq(pos.clone(), tag(t), items.iter().map(copy).collect()),
        Ast::Scalar(pos, t, kind, text) => {
            let kind = match kind {
                ScalarKind::Plain => ScalarKind::Plain,
                ScalarKind::Quoted => ScalarKind::Quoted,
            };
            Ast::Scalar(pos.clone(), tag(t), kind, text.clone())
        }
        Ast::Null(pos, t, kind) => {
            let kind = match kind {
                NullKind::Implicit => NullKind::Implicit,
                NullKind::Explicit => NullKind::Explicit,
            };
            Ast::Null(pos.clone(), tag(t), kind)
        }
    }
}

fn tag(tag: &Tag) -> Tag {
    match tag {
        Tag::NonSpecific => Tag::NonSpecific,
        Tag::LocalTag(name) => Tag::LocalTag(name.clone()),
        Tag::GlobalTag(name) => Tag::GlobalTag(name.clone()),
    }
}
