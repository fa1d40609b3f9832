//! Selects the packages to install in a new Debian or Ubuntu system. Starts from a predefined package set,
//! such as `minbase`, and adds its transitive `Depends` and `Pre-Depends`. This module does no I/O.
//!
//! A dependency can list alternatives (`a | b`). Like apt, the resolver picks the first available one, unless
//! another one is already selected. The resolver never follows `Recommends`. It does not backtrack, because
//! the first choice is sufficient for a fresh system from a single release. A conflict is reported with both
//! package names.

use std::collections::{HashMap, HashSet, VecDeque};

use super::packages::{DebianPackageIndex, DebianPackageRef};
use super::relation::{self, DebianPackageRelation};
use super::selection::SelectedDebianPackage;
use super::variant::DebianBootstrapVariant;
use super::version;

/// Selects the packages of the predefined set `variant` and those in `extra_packages`, with their
/// dependencies. The result is in the order in which the `preinst` scripts must run: each package comes after
/// its pre-dependencies.
///
/// Fails if a package or dependency is unavailable, or if packages conflict.
pub fn resolve(
    index: &DebianPackageIndex,
    arch: &str,
    variant: DebianBootstrapVariant,
    extra_packages: &[String],
) -> Result<Vec<SelectedDebianPackage>, String> {
    let available = AvailableDebianPackages::new(index, arch);
    let mut selection = DebianDependencySelection::new(&available);
    for package in available.candidates() {
        if variant.includes(package) {
            selection.add(package, false);
        }
    }
    if selection.order.is_empty() {
        return Err(format!(
            "the package index has no essential packages for {arch}; check the architecture, the \
             codename and the mirror URL"
        ));
    }
    for name in variant
        .extra_packages()
        .iter()
        .copied()
        .chain(extra_packages.iter().map(String::as_str))
    {
        let relation = DebianPackageRelation {
            name,
            constraint: None,
        };
        let package = selection.best_candidate(&relation).ok_or_else(|| {
            format!(
                "package {name:?}, which the base system needs, is not available for {arch} on this \
                 mirror; use another mirror, or add `main` to `components` if you set that key in \
                 !DebianRelease"
            )
        })?;
        selection.add(package, false);
    }
    selection.add_dependencies()?;
    selection.check_conflicts()?;
    Ok(selection.install_order())
}

/// The highest version of each available package, and the providers of each virtual package.
struct AvailableDebianPackages<'a> {
    arch: &'a str,
    by_name: HashMap<&'a str, DebianPackageRef<'a>>,
    providers: HashMap<&'a str, Vec<(DebianPackageRef<'a>, Option<&'a str>)>>,
}

impl<'a> AvailableDebianPackages<'a> {
    fn new(index: &'a DebianPackageIndex, arch: &'a str) -> AvailableDebianPackages<'a> {
        let mut by_name: HashMap<&str, DebianPackageRef<'_>> = HashMap::with_capacity(index.count());
        for package in index.iter().filter(|p| p.arch() == arch || p.arch() == "all") {
            by_name
                .entry(package.name())
                .and_modify(|old| {
                    if version::compare(package.version(), old.version()).is_gt() {
                        *old = package;
                    }
                })
                .or_insert(package);
        }
        let mut available = AvailableDebianPackages {
            arch,
            by_name,
            providers: HashMap::new(),
        };
        for package in available.candidates() {
            for provided in relation::groups(package.provides(), arch).flatten() {
                let version = provided.constraint.map(|(_, v)| v);
                available
                    .providers
                    .entry(provided.name)
                    .or_default()
                    .push((package, version));
            }
        }
        available
    }

    /// Returns the highest version of every available package, sorted by name.
    fn candidates(&self) -> Vec<DebianPackageRef<'a>> {
        let mut all: Vec<_> = self.by_name.values().copied().collect();
        all.sort_unstable_by_key(DebianPackageRef::name);
        all
    }

    /// Returns all packages that satisfy the dependency `relation`. The package with the exact name comes
    /// first. It is followed by the packages that list the name in `Provides`, sorted by priority and name.
    fn satisfying(&self, relation: &DebianPackageRelation<'_>) -> Vec<DebianPackageRef<'a>> {
        let real = self
            .by_name
            .get(relation.name)
            .filter(|p| relation.accepts_version(p.version()));
        let mut providers: Vec<DebianPackageRef<'a>> = self
            .providers
            .get(relation.name)
            .into_iter()
            .flatten()
            .filter(|(_, version)| {
                relation.constraint.is_none() || version.is_some_and(|v| relation.accepts_version(v))
            })
            .map(|(package, _)| *package)
            .collect();
        providers.sort_by_key(|p| (p.priority(), p.name()));
        real.copied().into_iter().chain(providers).collect()
    }
}

/// The packages that the resolver has selected so far.
struct DebianDependencySelection<'u, 'a> {
    available: &'u AvailableDebianPackages<'a>,
    order: Vec<(DebianPackageRef<'a>, bool)>,
    names: HashSet<&'a str>,
    queue: VecDeque<DebianPackageRef<'a>>,
}

impl<'u, 'a> DebianDependencySelection<'u, 'a> {
    fn new(available: &'u AvailableDebianPackages<'a>) -> DebianDependencySelection<'u, 'a> {
        DebianDependencySelection {
            available,
            order: Vec::new(),
            names: HashSet::new(),
            queue: VecDeque::new(),
        }
    }

    fn add(&mut self, package: DebianPackageRef<'a>, automatic: bool) {
        if self.names.insert(package.name()) {
            self.order.push((package, automatic));
            self.queue.push_back(package);
        }
    }

    /// Adds the transitive dependencies of the selected packages.
    fn add_dependencies(&mut self) -> Result<(), String> {
        while let Some(package) = self.queue.pop_front() {
            for field in [package.pre_depends(), package.depends()] {
                for group in relation::groups(field, self.available.arch) {
                    if group.iter().any(|r| self.selected_for(r).is_some()) {
                        continue;
                    }
                    let found = group.iter().find_map(|r| self.best_candidate(r));
                    let found = found.ok_or_else(|| self.unsatisfied_message(package, &group))?;
                    self.add(found, true);
                }
            }
        }
        Ok(())
    }

    fn selected_for(&self, relation: &DebianPackageRelation<'_>) -> Option<DebianPackageRef<'a>> {
        self.available
            .satisfying(relation)
            .into_iter()
            .find(|p| self.names.contains(p.name()))
    }

    /// Returns the preferred package for `relation` that does not conflict with the selected packages.
    fn best_candidate(&self, relation: &DebianPackageRelation<'_>) -> Option<DebianPackageRef<'a>> {
        self.available.satisfying(relation).into_iter().find(|p| {
            self.names.contains(p.name()) || self.order.iter().all(|(c, _)| self.conflict(*c, *p).is_none())
        })
    }

    fn unsatisfied_message(
        &self,
        package: DebianPackageRef<'_>,
        group: &[DebianPackageRelation<'_>],
    ) -> String {
        let alternatives: Vec<String> = group.iter().map(ToString::to_string).collect();
        let conflicting = group.iter().find_map(|relation| {
            let candidate = self.available.satisfying(relation).into_iter().next()?;
            self.order
                .iter()
                .find_map(|(c, _)| Some(format!("{} {}", candidate.name(), self.conflict(*c, candidate)?)))
        });
        let reason = conflicting.map_or("which is not available".to_string(), |r| format!("but {r}"));
        format!(
            "{} {} depends on {}, {reason}; check the requested packages and repository \
                 components, or try another mirror",
            package.name(),
            package.version(),
            alternatives.join(" | ")
        )
    }

    /// Returns the reason why `a` and `b` cannot be installed together, or `None` if they can.
    fn conflict(&self, a: DebianPackageRef<'_>, b: DebianPackageRef<'_>) -> Option<String> {
        let find_conflict = |declarer: DebianPackageRef<'_>, target: DebianPackageRef<'_>| {
            [
                ("conflicts with", declarer.conflicts()),
                ("breaks", declarer.breaks()),
            ]
            .into_iter()
            .find_map(|(verb, field)| {
                relation::groups(field, self.available.arch)
                    .flatten()
                    .find(|r| declarer.name() != target.name() && self.relation_matches(r, target))
                    .map(|r| (verb, r.to_string()))
            })
        };
        match (find_conflict(a, b), find_conflict(b, a)) {
            (Some((verb, _)), _) => Some(format!("cannot be installed: {} {verb} it", a.name())),
            (None, Some((verb, conflicting_relation))) => Some(format!(
                "{verb} {conflicting_relation}, which is already selected ({})",
                a.name()
            )),
            (None, None) => None,
        }
    }

    fn relation_matches(&self, relation: &DebianPackageRelation<'_>, package: DebianPackageRef<'_>) -> bool {
        if relation.name == package.name() {
            return relation.accepts_version(package.version());
        }
        !package.provides().is_empty()
            && relation::groups(package.provides(), self.available.arch)
                .flatten()
                .any(|p| {
                    p.name == relation.name
                        && (relation.constraint.is_none()
                            || p.constraint.is_some_and(|(_, v)| relation.accepts_version(v)))
                })
    }

    fn check_conflicts(&self) -> Result<(), String> {
        for (package, _) in &self.order {
            for field in [package.conflicts(), package.breaks()] {
                for relation in relation::groups(field, self.available.arch).flatten() {
                    let other = self
                        .order
                        .iter()
                        .find(|(o, _)| o.name() != package.name() && self.relation_matches(&relation, *o));
                    if let Some((other, _)) = other {
                        return Err(format!(
                            "{} {} conflicts with {} {}, but both are required; choose a smaller base \
                             system (for example `variant: minbase` in !DebianRelease), or try another \
                             mirror",
                            package.name(),
                            package.version(),
                            other.name(),
                            other.version()
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Sorts the packages depth first, so that pre-dependencies and dependencies precede each package.
    /// `base-passwd` and `base-files` come first, because they create the system users and directories.
    fn install_order(&self) -> Vec<SelectedDebianPackage> {
        let position: HashMap<&str, usize> = self
            .order
            .iter()
            .enumerate()
            .map(|(i, (p, _))| (p.name(), i))
            .collect();
        let mut visited = vec![false; self.order.len()];
        let mut sorted = Vec::with_capacity(self.order.len());
        let first = ["base-passwd", "base-files"];
        let starts = first
            .iter()
            .filter_map(|n| position.get(n).copied())
            .chain(0..self.order.len());
        for (start_number, start) in starts.enumerate() {
            // Put `base-passwd` and `base-files` before their own dependencies. In a fresh system, their
            // scripts need only files from essential packages.
            if start_number < first.len() && position.contains_key("base-passwd") {
                if let Some(flag) = visited.get_mut(start).filter(|f| !**f) {
                    *flag = true;
                    sorted.push(start);
                }
            } else {
                self.visit(start, &position, &mut visited, &mut sorted);
            }
        }
        sorted
            .into_iter()
            .filter_map(|i| self.order.get(i))
            .map(|(p, auto)| to_selected_package(*p, *auto))
            .collect()
    }

    fn visit(
        &self,
        start: usize,
        position: &HashMap<&str, usize>,
        visited: &mut [bool],
        sorted: &mut Vec<usize>,
    ) {
        let mut stack = vec![(start, false)];
        while let Some((current, children_done)) = stack.pop() {
            if children_done {
                sorted.push(current);
                continue;
            }
            let Some(flag) = visited.get_mut(current) else {
                continue;
            };
            if std::mem::replace(flag, true) {
                continue;
            }
            stack.push((current, true));
            let Some((package, _)) = self.order.get(current) else {
                continue;
            };
            for field in [package.depends(), package.pre_depends()] {
                for group in relation::groups(field, self.available.arch) {
                    let needed = group.iter().filter_map(|r| self.selected_for(r)).next();
                    stack.extend(needed.and_then(|p| position.get(p.name())).map(|i| (*i, false)));
                }
            }
        }
    }
}

fn to_selected_package(package: DebianPackageRef<'_>, automatic: bool) -> SelectedDebianPackage {
    SelectedDebianPackage {
        name: package.name().to_string(),
        version: package.version().to_string(),
        arch: package.arch().to_string(),
        archive: package.archive(),
        filename: package.filename().to_string(),
        size: package.size(),
        sha256: package.sha256().to_ascii_lowercase(),
        automatic,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::packages::tests::index;
    use super::super::selection::{from_text, to_text};
    use super::*;

    fn names(
        packages: &[(&str, &str, &str)],
        variant: DebianBootstrapVariant,
    ) -> Result<Vec<String>, String> {
        let choices = resolve(&index(packages), "amd64", variant, &[])?;
        assert_eq!(from_text(&to_text(&choices)).as_ref(), Some(&choices));
        Ok(choices.into_iter().map(|c| c.name).collect())
    }

    const ESSENTIAL: &str = "Essential: yes\nPriority: required";

    #[test]
    fn each_variant_selects_its_packages() {
        let all = [
            ("base", "1", ESSENTIAL),
            ("tool", "1", "Priority: required"),
            ("nice", "1", "Priority: standard"),
            ("apt", "1", "Depends: libapt"),
            ("libapt", "1", ""),
            ("build-essential", "1", "Depends: gcc"),
            ("gcc", "1", ""),
        ];
        assert_eq!(names(&all, DebianBootstrapVariant::Essential).unwrap(), ["base"]);
        assert_eq!(
            names(&all, DebianBootstrapVariant::Apt).unwrap(),
            ["base", "libapt", "apt"]
        );
        assert_eq!(
            names(&all, DebianBootstrapVariant::Minbase).unwrap(),
            ["base", "tool", "libapt", "apt"]
        );
        assert_eq!(names(&all, DebianBootstrapVariant::Buildd).unwrap().len(), 6);
        assert_eq!(names(&all, DebianBootstrapVariant::Standard).unwrap().len(), 5);
    }

    #[test]
    fn highest_version_wins_and_pre_depends_come_first() {
        let all = [
            ("z", "1", ESSENTIAL),
            ("z", "2", &format!("{ESSENTIAL}\nPre-Depends: y (>= 2)")),
            ("y", "1", ""),
            ("y", "2-1", "Depends: x"),
            ("x", "1", "Depends: z"),
            ("base-passwd", "1", ESSENTIAL),
        ];
        let choices = resolve(&index(&all), "amd64", DebianBootstrapVariant::Essential, &[]).unwrap();
        let got: Vec<_> = choices
            .iter()
            .map(|c| (c.name.as_str(), c.version.as_str(), c.automatic))
            .collect();
        assert_eq!(
            got,
            [
                ("base-passwd", "1", false),
                ("x", "1", true),
                ("y", "2-1", true),
                ("z", "2", false)
            ]
        );
    }

    #[test]
    fn prefers_first_alternative_and_best_provider() {
        let all = [
            (
                "a",
                "1",
                &*format!("{ESSENTIAL}\nDepends: none | first | second, virt, awk, v (>= 2)"),
            ),
            ("first", "1", ""),
            ("second", "1", ""),
            ("p-opt", "1", "Provides: virt"),
            ("p-req", "1", "Priority: required\nProvides: virt, v (= 2)"),
            ("mawk", "1", &*format!("{ESSENTIAL}\nProvides: awk")),
            ("gawk", "1", "Provides: awk"),
        ];
        assert_eq!(
            names(&all, DebianBootstrapVariant::Essential).unwrap(),
            ["p-req", "mawk", "first", "a"].map(String::from).to_vec()
        );
    }

    #[test]
    fn reports_missing_and_conflicting_packages() {
        let missing = names(
            &[
                ("a", "1", &format!("{ESSENTIAL}\nDepends: b (>= 2) | c")),
                ("b", "1", ""),
            ],
            DebianBootstrapVariant::Essential,
        );
        assert_eq!(
            missing.unwrap_err(),
            "a 1 depends on b (>= 2) | c, which is not available; check the requested packages and \
             repository components, or try another mirror"
        );
        let all = [
            ("a", "1", &*format!("{ESSENTIAL}\nConflicts: b")),
            ("b", "1", ESSENTIAL),
        ];
        assert_eq!(
            names(&all, DebianBootstrapVariant::Essential).unwrap_err(),
            "a 1 conflicts with b 1, but both are required; choose a smaller base system (for example \
             `variant: minbase` in !DebianRelease), or try another mirror"
        );
        let all = [
            ("a", "1", &*format!("{ESSENTIAL}\nConflicts: b")),
            ("c", "1", &*format!("{ESSENTIAL}\nDepends: b | d")),
            ("b", "1", ""),
            ("d", "1", "Conflicts: mta\nProvides: mta"),
        ];
        assert_eq!(
            names(&all, DebianBootstrapVariant::Essential).unwrap(),
            ["a", "d", "c"]
        );
        assert!(
            names(&all[..3], DebianBootstrapVariant::Essential)
                .unwrap_err()
                .contains("a conflicts with it")
        );
        assert!(names(&[], DebianBootstrapVariant::Essential).is_err());
        assert!(
            resolve(&index(&all), "amd64", DebianBootstrapVariant::Apt, &[])
                .unwrap_err()
                .contains("\"apt\"")
        );
    }

    proptest! {
        /// Every dependency of a selected package must also be selected.
        #[test]
        fn closure_is_complete(edges in proptest::collection::vec((0usize..12, 0usize..12, 0usize..12), 0..40)) {
            let mut depends: Vec<Vec<String>> = vec![Vec::new(); 12];
            for (from, to, or) in edges {
                depends[from].push(format!("p{to} | p{or}"));
            }
            let owned: Vec<(String, String)> = depends.iter().enumerate().map(|(i, d)| {
                let essential = if i < 2 { "Essential: yes\n" } else { "" };
                (format!("p{i}"), format!("{essential}Depends: {}", d.join(", ")))
            }).collect();
            let all: Vec<(&str, &str, &str)> = owned.iter().map(|(n, e)| (n.as_str(), "1", e.as_str())).collect();
            let got: HashSet<String> = names(&all, DebianBootstrapVariant::Essential).unwrap().into_iter().collect();
            prop_assert!(got.contains("p0") && got.contains("p1"));
            for (i, groups) in depends.iter().enumerate().filter(|(i, _)| got.contains(&format!("p{i}"))) {
                for group in groups {
                    prop_assert!(group.split(" | ").any(|n| got.contains(n)), "p{} needs {}", i, group);
                }
            }
        }
    }
}
