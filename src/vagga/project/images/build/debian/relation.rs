//! Parses package relationship fields such as `Depends: a (>= 1.2) [amd64] <!nocheck> | b:any, c`. See Debian
//! Policy §7.1.

use std::cmp::Ordering;

use super::version;

/// The comparison operator in a Debian version constraint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DebianVersionOperator {
    Earlier,
    EarlierOrEqual,
    Equal,
    LaterOrEqual,
    Later,
}

/// A package name with an optional version constraint, borrowed from a field such as `Depends`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DebianPackageRelation<'a> {
    pub name: &'a str,
    pub constraint: Option<(DebianVersionOperator, &'a str)>,
}

impl DebianPackageRelation<'_> {
    /// Returns whether `version` satisfies the constraint.
    pub fn accepts_version(&self, version: &str) -> bool {
        let Some((operator, bound)) = self.constraint else {
            return true;
        };
        let order = version::compare(version, bound);
        match operator {
            DebianVersionOperator::Earlier => order == Ordering::Less,
            DebianVersionOperator::EarlierOrEqual => order != Ordering::Greater,
            DebianVersionOperator::Equal => order == Ordering::Equal,
            DebianVersionOperator::LaterOrEqual => order != Ordering::Less,
            DebianVersionOperator::Later => order == Ordering::Greater,
        }
    }
}

impl std::fmt::Display for DebianPackageRelation<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some((operator, version)) = self.constraint else {
            return f.write_str(self.name);
        };
        let sign = match operator {
            DebianVersionOperator::Earlier => "<<",
            DebianVersionOperator::EarlierOrEqual => "<=",
            DebianVersionOperator::Equal => "=",
            DebianVersionOperator::LaterOrEqual => ">=",
            DebianVersionOperator::Later => ">>",
        };
        write!(f, "{} ({sign} {version})", self.name)
    }
}

/// Parses a relationship field such as `Depends: a | b, c` into its comma-separated groups, each a list of
/// `|`-separated alternatives. Alternatives that are malformed or do not apply to `arch` are dropped. Groups
/// that become empty are omitted.
pub fn groups<'a>(
    field: &'a str,
    arch: &'a str,
) -> impl Iterator<Item = Vec<DebianPackageRelation<'a>>> + 'a {
    field.split(',').filter_map(move |group| {
        let alternatives: Vec<DebianPackageRelation<'a>> =
            group.split('|').filter_map(|a| parse(a, arch)).collect();
        (!alternatives.is_empty()).then_some(alternatives)
    })
}

/// Parses one package reference of a relationship field, such as `a (>= 1.2) [amd64]`. Returns `None` if it
/// is malformed or does not apply to `arch`.
fn parse<'a>(text: &'a str, arch: &str) -> Option<DebianPackageRelation<'a>> {
    let text = text.trim();
    let end = text
        .find(|c: char| c.is_whitespace() || matches!(c, '(' | '[' | '<'))
        .unwrap_or(text.len());
    let (name, mut rest) = text.split_at(end);
    let name = name.split_once(':').map_or(name, |(n, _)| n);
    if name.is_empty() {
        return None;
    }
    let mut constraint = None;
    loop {
        rest = rest.trim_start();
        match rest.chars().next() {
            None => break,
            Some('(') => {
                let (inner, after) = rest.get(1..)?.split_once(')')?;
                constraint = Some(parse_constraint(inner)?);
                rest = after;
            }
            Some('[') => {
                let (inner, after) = rest.get(1..)?.split_once(']')?;
                if !arch_list_matches(inner, arch) {
                    return None;
                }
                rest = after;
            }
            // `<…>` restricts a dependency to certain Debian build profiles. No profile is active here, so a
            // restriction that requires one never matches.
            Some('<') => {
                let (inner, after) = rest.get(1..)?.split_once('>')?;
                if inner.split_whitespace().any(|p| !p.starts_with('!')) {
                    return None;
                }
                rest = after;
            }
            Some(_) => return None,
        }
    }
    Some(DebianPackageRelation { name, constraint })
}

fn parse_constraint(text: &str) -> Option<(DebianVersionOperator, &str)> {
    let text = text.trim();
    let end = text.find(|c| !matches!(c, '<' | '>' | '='))?;
    let (sign, version) = text.split_at(end);
    let operator = match sign {
        "<<" => DebianVersionOperator::Earlier,
        // `<` and `>` are the deprecated spellings of `<=` and `>=`.
        "<=" | "<" => DebianVersionOperator::EarlierOrEqual,
        "=" => DebianVersionOperator::Equal,
        ">=" | ">" => DebianVersionOperator::LaterOrEqual,
        ">>" => DebianVersionOperator::Later,
        _ => return None,
    };
    let version = version.trim();
    (!version.is_empty()).then_some((operator, version))
}

/// Returns whether an architecture list such as `amd64 arm64` or `!i386 !hurd-any` includes `arch`.
fn arch_list_matches(list: &str, arch: &str) -> bool {
    let matches = |pattern: &str| {
        pattern == arch || pattern == "any" || pattern == "linux-any" || pattern == format!("any-{arch}")
    };
    let mut positive = false;
    for word in list.split_whitespace() {
        match word.strip_prefix('!') {
            Some(excluded) if matches(excluded) => return false,
            Some(_) => {}
            None if matches(word) => return true,
            None => positive = true,
        }
    }
    !positive
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(field: &str, arch: &str) -> Vec<Vec<String>> {
        groups(field, arch)
            .map(|g| g.iter().map(ToString::to_string).collect())
            .collect()
    }

    #[test]
    fn parses_alternatives_constraints_and_lists() {
        assert_eq!(
            text(
                "a (>= 1.2), b:any|c(<<3) , d [amd64 arm64], e [!amd64], f <!nocheck>, g <stage1>,",
                "amd64"
            ),
            [vec!["a (>= 1.2)"], vec!["b", "c (<< 3)"], vec!["d"], vec!["f"]]
        );
        assert_eq!(
            text("x [!i386 !hurd-any], y [linux-any]", "amd64"),
            [["x"], ["y"]]
        );
        assert!(text(" , ( , a (=) , b junk", "amd64").is_empty());
    }

    #[test]
    fn evaluates_version_constraints() {
        let relation = |f: &'static str| groups(f, "amd64").next().unwrap()[0];
        assert!(relation("a (>= 1)").accepts_version("1"));
        assert!(!relation("a (>> 1)").accepts_version("1"));
        assert!(relation("a (= 1-0)").accepts_version("1"));
        assert!(relation("a (<< 2)").accepts_version("2~rc"));
        assert!(relation("a").accepts_version("0"));
    }

    proptest! {
        #[test]
        fn never_panics(field in "[a-z()<>=\\[\\]!|,: é0-9]{0,60}") {
            let _ = text(&field, "amd64");
        }
    }
}
