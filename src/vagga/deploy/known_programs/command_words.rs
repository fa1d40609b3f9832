//! Splits a service's `run` into simple commands, so that one command's arguments can be changed without
//! affecting the other commands.

use std::ops::Range;

use vagga_project::config::CommandScriptOrArgv;

/// A word of a simple command.
pub struct SimpleCommandWord {
    /// The word without its quotes. Variables are not expanded.
    pub text: String,
    /// The word's bytes in a script, or its index in an argument list.
    span: Range<usize>,
}

/// Returns the simple commands of `run`. Returns `None` if a script uses syntax that this module does not
/// parse, and for an image's own command, which an entrypoint may interpret in any way.
pub fn simple_commands(run: &CommandScriptOrArgv) -> Option<Vec<Vec<SimpleCommandWord>>> {
    match run {
        CommandScriptOrArgv::Shell(script) => split_script(script),
        CommandScriptOrArgv::Command(argv) => {
            let words = argv.iter().enumerate().map(|(index, text)| SimpleCommandWord {
                text: text.clone(),
                span: index..index + 1,
            });
            Some(vec![words.collect()])
        }
        CommandScriptOrArgv::Image(_) => None,
    }
}

fn split_script(script: &str) -> Option<Vec<Vec<SimpleCommandWord>>> {
    if ["$(", "`", "<<"].iter().any(|syntax| script.contains(syntax)) {
        return None;
    }
    let mut commands = Vec::new();
    let mut words = Vec::<SimpleCommandWord>::new();
    let mut quote = None;
    let mut is_in_word = false;
    let mut chars = script.char_indices().peekable();
    while let Some((start, c)) = chars.next() {
        let mut end = start + c.len_utf8();
        let is_redirection = || script[..start].ends_with(['<', '>']);
        let is_in_braces = || {
            let word = words.last().filter(|_| is_in_word);
            word.is_some_and(|word| word.text.rfind("${") > word.text.rfind('}'))
        };
        let literal = match (quote, c) {
            (Some(open), _) if open == c => {
                quote = None;
                None
            }
            (None | Some('"'), '\\') => match chars.next()? {
                (_, '\n') => continue,
                (at, escaped) => {
                    end = at + escaped.len_utf8();
                    Some(escaped)
                }
            },
            (Some(_), _) => Some(c),
            (None, '"' | '\'') => {
                quote = Some(c);
                None
            }
            (None, '(' | ')') => return None,
            (None, '#') if !is_in_word => {
                while chars.next_if(|(_, c)| *c != '\n').is_some() {}
                continue;
            }
            (None, '&' | '|') if is_redirection() => Some(c),
            (None, ' ' | '\t' | '\n' | ';' | '&' | '|') if !is_in_braces() => {
                is_in_word = false;
                if !matches!(c, ' ' | '\t') && !words.is_empty() {
                    commands.push(std::mem::take(&mut words));
                }
                continue;
            }
            (None, _) => Some(c),
        };
        if !std::mem::replace(&mut is_in_word, true) {
            words.push(SimpleCommandWord {
                text: String::new(),
                span: start..end,
            });
        }
        let word = words.last_mut()?;
        word.text.extend(literal);
        word.span.end = end;
    }
    commands.extend((!words.is_empty()).then_some(words));
    quote.is_none().then_some(commands)
}

/// Inserts `arguments`, which need no quotes, after `word` of `run`.
pub fn insert_after(run: &mut CommandScriptOrArgv, word: &SimpleCommandWord, arguments: &[&str]) {
    let at = word.span.end;
    match run {
        CommandScriptOrArgv::Shell(script) => script.insert_str(at, &format!(" {}", arguments.join(" "))),
        CommandScriptOrArgv::Command(argv) => {
            argv.splice(at..at, arguments.iter().map(ToString::to_string));
        }
        CommandScriptOrArgv::Image(_) => {}
    }
}

/// Puts `prefix`, which needs no quotes, at the start of `word` of `run`.
pub fn prepend(run: &mut CommandScriptOrArgv, word: &SimpleCommandWord, prefix: &str) {
    match run {
        CommandScriptOrArgv::Shell(script) => script.insert_str(word.span.start, prefix),
        CommandScriptOrArgv::Command(argv) => argv[word.span.start].insert_str(0, prefix),
        CommandScriptOrArgv::Image(_) => {}
    }
}
