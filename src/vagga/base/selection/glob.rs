//! Ordered include and exclude rules similar to `.gitignore`, except that a plain pattern includes and `!`
//! excludes.

use regex::Regex;

use super::FileFilterDecision;

/// An ordered list of glob rules, in which later rules take precedence.
#[derive(Debug, Default)]
pub(super) struct GlobRuleList(Vec<GlobRule>);

#[derive(Debug)]
struct GlobRule {
    include: bool,
    /// Whether the rule ends in a slash. Such a rule matches only directories and selects them even if they
    /// are empty.
    directory: bool,
    pattern: Regex,
    /// Patterns for the parent directories that must be traversed to reach the matches of an include rule.
    leading: Vec<Regex>,
}

/// The effect of a glob rule on a directory entry.
#[derive(Clone, Copy, PartialEq)]
enum GlobRuleMatch {
    Exclude,
    Include { directory: bool },
    Traverse,
}

impl GlobRuleList {
    /// Parses and appends a rule.
    pub(super) fn add(&mut self, text: &str) -> Result<(), String> {
        let (include, body) = match text.strip_prefix('!') {
            Some(rest) => (false, rest),
            None => (true, text),
        };
        let anchored = body.starts_with('/');
        if include && !anchored {
            return Err(format!(
                "invalid rule {text:?}: only exclude rules may be relative, and this include rule has no \
                 leading `/`; use \"/{text}\", or \"/**/{text}\" to match in any directory"
            ));
        }
        let directory = body.ends_with('/');
        let match_slashes = !body.contains('/');
        let body = body.trim_matches('/');
        let compile = |glob: &str, anchored: bool| {
            let start = if anchored { "^" } else { "(?:^|/)" };
            let regex = format!("(?s){start}{}$", translate(glob, match_slashes)?);
            Regex::new(&regex)
                .map_err(|_| format!("invalid rule {text:?}; expected a glob pattern such as `/src/**/*.py`"))
        };
        let mut leading = Vec::new();
        if include {
            for (i, _) in body.match_indices('/') {
                leading.push(compile(body.get(..i).unwrap_or_default(), true)?);
            }
        }
        self.0.push(GlobRule {
            include,
            directory,
            pattern: compile(body, anchored)?,
            leading,
        });
        Ok(())
    }

    /// Returns `true` if there is an include rule. Without one, nothing can be selected.
    pub(super) fn has_include(&self) -> bool {
        self.0.iter().any(|rule| rule.include)
    }

    /// Decides whether to include a file or directory. A rule that matches `path` itself takes precedence
    /// over a rule that matches a parent directory. Otherwise the later rule wins.
    pub(super) fn decide(&self, path: &str, is_dir: bool) -> FileFilterDecision {
        let direct = self.0.iter().rev().find_map(|rule| rule.direct(path, is_dir));
        let applied = direct.or_else(|| self.0.iter().rev().find_map(|rule| rule.inherited(path)));
        match applied {
            None | Some(GlobRuleMatch::Exclude) => FileFilterDecision {
                select: false,
                descend: false,
            },
            Some(GlobRuleMatch::Traverse) => FileFilterDecision {
                // This directory is traversed, but no rule selects it directly. The rules that match its
                // parent directories decide whether it is selected.
                select: self.0.iter().rev().find_map(|rule| rule.inherited(path))
                    == Some(GlobRuleMatch::Include { directory: true }),
                descend: is_dir,
            },
            Some(GlobRuleMatch::Include { directory }) => FileFilterDecision {
                select: !is_dir || directory,
                descend: is_dir,
            },
        }
    }
}

impl GlobRule {
    fn direct(&self, path: &str, is_dir: bool) -> Option<GlobRuleMatch> {
        if self.pattern.is_match(path) && (is_dir || !self.directory) {
            return Some(self.effect());
        }
        (is_dir && self.leading.iter().any(|r| r.is_match(path))).then_some(GlobRuleMatch::Traverse)
    }

    /// Returns the rule's effect if it matches a parent directory of `path`. The top directory of the walk,
    /// whose path is empty, counts as a parent.
    fn inherited(&self, path: &str) -> Option<GlobRuleMatch> {
        let parent_ends = path.match_indices('/').map(|(i, _)| i).chain([0]);
        parent_ends
            .filter_map(|i| path.get(..i))
            .any(|dir| (!dir.is_empty() || self.include) && self.pattern.is_match(dir))
            .then(|| self.effect())
    }

    fn effect(&self) -> GlobRuleMatch {
        if self.include {
            GlobRuleMatch::Include {
                directory: self.directory,
            }
        } else {
            GlobRuleMatch::Exclude
        }
    }
}

/// Compiles a glob that matches whole paths. Wildcards do not match slashes, as in fnmatch(3) with
/// `FNM_PATHNAME`.
pub fn compile_path_glob(glob: &str) -> Result<Regex, String> {
    Regex::new(&format!("(?s)^{}$", translate(glob, false)?))
        .map_err(|_| format!("invalid pattern {glob:?}; expected a glob such as `src/*.py`"))
}

/// Translates a glob into the body of a regular expression. If `match_slashes` is set, wildcards also match
/// slashes.
fn translate(glob: &str, match_slashes: bool) -> Result<String, String> {
    let (any, one) = if match_slashes {
        (".*", ".")
    } else {
        ("[^/]*", "[^/]")
    };
    let mut out = String::new();
    let mut depth = 0u32;
    let mut chars = glob.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '*' if chars.peek() == Some(&'*') => {
                while chars.next_if_eq(&'*').is_some() {}
                let starts = out.is_empty() || out.ends_with('/');
                if starts && chars.next_if_eq(&'/').is_some() {
                    out.push_str("(?:.*/)?")
                } else {
                    out.push_str(".*")
                }
            }
            '*' => out.push_str(any),
            '?' => out.push_str(one),
            '[' => translate_class(&mut chars, match_slashes, &mut out)
                .ok_or_else(|| format!("invalid rule: unclosed `[` in {glob:?}; add the closing `]`"))?,
            '{' => {
                depth += 1;
                out.push_str("(?:");
            }
            '}' if depth > 0 => {
                depth -= 1;
                out.push(')');
            }
            ',' if depth > 0 => out.push('|'),
            '\\' => {
                let escaped = chars.next().unwrap_or('\\');
                out.push_str(&regex::escape(escaped.encode_utf8(&mut [0; 4])));
            }
            c => out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4]))),
        }
    }
    match depth {
        0 => Ok(out),
        _ => Err(format!(
            "invalid rule: unclosed `{{` in {glob:?}; add the closing `}}`"
        )),
    }
}

/// Translates a character class (`[abc]`, `[a-z]` or `[!abc]`) whose opening bracket has been consumed.
/// Returns `None` if the class is not closed.
fn translate_class(
    chars: &mut std::iter::Peekable<std::str::Chars<'_>>,
    match_slashes: bool,
    out: &mut String,
) -> Option<()> {
    out.push('[');
    if chars.next_if(|c| *c == '!' || *c == '^').is_some() {
        out.push_str(if match_slashes { "^" } else { "^/" });
    }
    let mut first = true;
    loop {
        match chars.next()? {
            ']' if !first => break,
            '-' => out.push('-'),
            '\\' => out.push_str(&regex::escape(chars.next()?.encode_utf8(&mut [0; 4]))),
            c if "[]&~^".contains(c) => {
                out.push('\\');
                out.push(c);
            }
            c => out.push(c),
        }
        first = false;
    }
    out.push(']');
    Some(())
}
