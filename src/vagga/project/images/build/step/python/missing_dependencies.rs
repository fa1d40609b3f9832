//! Installs the missing dependencies of the Python packages that a project lists.
//!
//! Unless `!PipConfig` sets `dependencies`, the listed packages are first installed exactly as specified, and
//! their missing dependencies are added afterwards. Adding dependencies never changes the version of an
//! installed package. A version conflict that remains after the last step fails the build.

use std::collections::BTreeMap;

use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::pip::{self, DetectedPipTool};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::step::ImageBuilder;

/// Maximum number of rounds of installing missing dependencies. Several rounds may be needed, because each
/// added package may have missing dependencies of its own.
const MAX_ROUNDS: usize = 20;

/// Temporary pip constraints file that pins the versions that are already installed.
const CONSTRAINTS_FILE: &str = "/run/vagga/python-versions";

/// Python script that prints the unsatisfied requirements. Build-only packages, which vagga removes after the
/// build, do not count as installed.
///
/// The first argument is the constraints file, to which the script writes the installed versions. The second
/// lists the distribution packages that are removed after the build. The remaining arguments are the
/// project's requirement lines.
const FIND_MISSING_SCRIPT: &str = "import re, sys\n\
    from importlib.metadata import distributions\n\
    from pip._vendor.packaging.requirements import Requirement\n\
    plain = lambda name: re.sub('[-_.]+', '-', name).lower()\n\
    goes = set(sys.argv[2].split())\n\
    there, extras, lacks = {}, {}, {}\n\
    for d in distributions():\n\
    \x20   name, ours = d.metadata['Name'], (d.read_text('INSTALLER') or '').strip() == 'pip'\n\
    \x20   if name and (ours or plain(name) not in goes):\n\
    \x20       there.setdefault(plain(name), (d, ours))\n\
    def want(text):\n\
    \x20   try: r = Requirement(text)\n\
    \x20   except Exception: return None\n\
    \x20   known = extras.setdefault(plain(r.name), set(['']))\n\
    \x20   new = set(r.extras) - known\n\
    \x20   known |= new\n\
    \x20   return r, bool(new)\n\
    for line in sys.argv[3:]: want(line.split(' --')[0])\n\
    again = True\n\
    while again:\n\
    \x20   again = False\n\
    \x20   for name, (d, ours) in there.items():\n\
    \x20       for text in (d.requires or []) if ours else []:\n\
    \x20           r = Requirement(text)\n\
    \x20           if r.marker and not any(r.marker.evaluate({'extra': e}) for e in extras.get(name, [''])): continue\n\
    \x20           r.marker = None\n\
    \x20           again |= want(str(r))[1]\n\
    \x20           if plain(r.name) not in there: lacks[str(r)] = 1\n\
    with open(sys.argv[1], 'w') as f:\n\
    \x20   for name, (d, ours) in there.items():\n\
    \x20       if ours: f.write('%s==%s\\n' % (name, d.version))\n\
    print('\\n'.join(lacks))\n";

/// Python packages that some distributions install together with pip.
const INSTALLED_WITH_PIP: [&str; 5] = ["distlib", "packaging", "pip", "setuptools", "wheel"];

/// Installs the missing dependencies of the installed packages. Dependencies that cannot be installed are
/// reported at the end of the build.
///
/// Returns false if a package must be built from source but `may_build` is false.
pub fn install_missing(
    b: &mut ImageBuilder,
    pip: &DetectedPipTool,
    requirements: &[String],
    may_build: bool,
) -> Result<bool, VaggaError> {
    b.root
        .mkdir_all("/run/vagga", 0o755)
        .with_path("create directory", "/run/vagga")?;
    let mut previously_missing = Vec::new();
    for _ in 0..MAX_ROUNDS {
        let missing = find_missing(b, pip, requirements);
        if missing.is_empty() || missing == previously_missing {
            break;
        }
        let constrained = ["--constraint", CONSTRAINTS_FILE].map(String::from);
        let without_deps = ["--no-deps"].map(String::from);
        let mut added = Err(VaggaError::new("no installation was attempted"));
        for extra_options in [constrained.as_slice(), &without_deps] {
            let base_options = pip::active_options(b)?;
            let options: Vec<String> = base_options
                .iter()
                .filter(|o| *o != "--no-deps")
                .chain(extra_options)
                .cloned()
                .collect();
            added = pip::run(b, pip, &options, &missing, may_build);
            match added {
                Ok(true) => break,
                Ok(false) => return Ok(false),
                Err(_) => {}
            }
        }
        if added.is_err() {
            break;
        }
        previously_missing = missing;
    }
    Ok(true)
}

/// Returns the names of the distribution's Python packages that the finished image may lack.
fn removed_after_build(b: &mut ImageBuilder) -> Vec<String> {
    let build_only_packages = b
        .with_distribution(|d, _| Ok(d.build_only_packages()))
        .unwrap_or_default();
    let modules = build_only_packages
        .iter()
        .filter_map(|package| package.strip_prefix("python3-"));
    INSTALLED_WITH_PIP
        .into_iter()
        .chain(modules)
        .map(String::from)
        .collect()
}

/// Returns the unsatisfied requirements. The list is empty if Python is too old to run the check.
fn find_missing(b: &mut ImageBuilder, pip: &DetectedPipTool, requirements: &[String]) -> Vec<String> {
    let mut argv = vec![pip.interpreter.clone()];
    argv.extend(
        [
            "-c",
            FIND_MISSING_SCRIPT,
            CONSTRAINTS_FILE,
            &removed_after_build(b).join(" "),
        ]
        .map(String::from),
    );
    argv.extend_from_slice(requirements);
    let mut command = InContainerBuildCommand::new(argv);
    command.environ.extend(pip::environ(b, pip));
    let output = b.capture_output(&command).unwrap_or_default();
    let output = String::from_utf8_lossy(&output);
    output
        .lines()
        .filter(|line| !line.is_empty())
        .map(String::from)
        .collect()
}

/// Reports missing and conflicting Python packages, which would otherwise be noticed only when a program imports
/// them. `dependencies` is the value of the `dependencies` key in `!PipConfig`.
pub fn check_requirements(
    b: &mut ImageBuilder,
    pip: &DetectedPipTool,
    dependencies: Option<bool>,
) -> Result<(), VaggaError> {
    // `pip check` exits with an error if it finds problems, so ignore its exit code.
    let script = "\"$0\" -m pip check || :";
    let mut command = InContainerBuildCommand::new(["/bin/sh", "-c", script, pip.interpreter.as_str()]);
    command.environ.extend(pip::environ(b, pip));
    let text = b.capture_output(&command).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let conflicts = find_conflicts(&text, &removed_after_build(b)).join("; ");
    if !conflicts.is_empty() {
        let problem = format!("the versions of Python packages conflict: {conflicts}");
        // With `false`, the project has chosen every version itself.
        if dependencies != Some(false) {
            return Err(VaggaError::new(problem).with_hint(
                "change these versions, or let pip choose them: install all packages in one step, after \
                 `!PipConfig { dependencies: true }`",
            ));
        }
        b.progress.warn(&problem);
    }
    let missing = summarize_missing(&text);
    if !missing.is_empty() && dependencies != Some(true) {
        b.progress.warn(&format!(
            "dependencies of Python packages are not installed: {missing}"
        ));
        b.progress.hint(match dependencies {
            Some(_) => {
                "add `- !PipConfig { dependencies: true }` before the step that installs them, or list all \
                 dependencies explicitly"
            }
            None => "run `vagga --verbose build --force` to see why, or list all dependencies explicitly",
        });
    }
    Ok(())
}

/// Returns the conflicts in the output of `pip check`, except for the requirements of the packages `removed`.
fn find_conflicts<'a>(report: &'a str, removed: &[String]) -> Vec<&'a str> {
    let is_conflict = |line: &&str| {
        let package = line.split(' ').next().unwrap_or_default();
        line.contains(" has requirement ") && !removed.iter().any(|name| name.eq_ignore_ascii_case(package))
    };
    let conflicts = report.lines().filter(is_conflict);
    conflicts.map(|line| line.trim_end_matches('.')).collect()
}

/// Summarizes the output of `pip check` in the form `flask needs click, werkzeug; …`.
fn summarize_missing(report: &str) -> String {
    let mut all: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in report.lines() {
        let needed = line.strip_suffix(", which is not installed.");
        if let Some((package, needed)) = needed.and_then(|line| line.split_once(" requires ")) {
            let name = package.split(' ').next().unwrap_or(package);
            all.entry(name).or_default().push(needed);
        }
    }
    let format_entry = |(name, needed): (&&str, &Vec<&str>)| format!("{name} needs {}", needed.join(", "));
    all.iter().map(format_entry).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_that_is_removed_after_the_build_causes_no_conflict() {
        let report = "wheel 0.46.1 has requirement packaging>=24.0, but you have packaging 23.0.\n\
            a 1 has requirement b>2, but you have b 1.\nc 2 requires d, which is not installed.\n";
        assert_eq!(
            find_conflicts(report, &["wheel".into()]),
            ["a 1 has requirement b>2, but you have b 1"]
        );
    }

    #[test]
    fn groups_missing_packages_by_dependent() {
        let report = "flask 3.1.3 requires click, which is not installed.\n\
            flask 3.1.3 requires werkzeug, which is not installed.\n\
            a 1 has requirement b>2, but you have b 1.\nrequests 2 requires idna, which is not installed.\n";
        assert_eq!(
            summarize_missing(report),
            "flask needs click, werkzeug; requests needs idna"
        );
        assert_eq!(summarize_missing("No broken requirements found.\n"), "");
    }
}
