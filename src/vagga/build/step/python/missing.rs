//! Installs the missing dependencies of the Python packages that a project lists.
//!
//! Unless `!PipConfig` sets `dependencies`, the listed packages are installed exactly as specified and their
//! missing dependencies are added afterwards. The installed versions never change, and a conflict is only a
//! warning.

use std::collections::BTreeMap;

use super::pip::{self, Pip};
use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::step::Builder;
use crate::vagga::failure::{Failure, IoContext};

/// Maximum number of installation rounds. Each added package may have missing dependencies of its own.
const ROUNDS: usize = 20;

/// Temporary pip constraints file that pins the versions that are already installed.
const STAYS: &str = "/run/vagga/python-versions";

/// Python script that prints the requirements not satisfied by any package that remains in the image.
///
/// The first argument is the constraints file, to which the script writes the installed versions. The second
/// lists the distribution packages that are removed after the build. The remaining arguments are the
/// project's requirement lines.
const MISSING: &str = "import re, sys\n\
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
const WITH_PIP: [&str; 5] = ["distlib", "packaging", "pip", "setuptools", "wheel"];

/// Installs the missing dependencies of the installed packages. Dependencies that cannot be installed are
/// reported at the end of the build.
///
/// Returns false if a package must be built from source but `may_build` is false.
pub fn add(b: &mut Builder, pip: &Pip, requirements: &[String], may_build: bool) -> Result<bool, Failure> {
    b.root
        .mkdir_all("/run/vagga", 0o755)
        .at("create directory", "/run/vagga")?;
    let mut before = Vec::new();
    for _ in 0..ROUNDS {
        let missing = ask(b, pip, requirements);
        if missing.is_empty() || missing == before {
            break;
        }
        let with_all = ["--constraint", STAYS].map(String::from);
        let alone = ["--no-deps"].map(String::from);
        let mut added = Err(Failure::new("no installation was attempted"));
        for how in [with_all.as_slice(), &alone] {
            let own = pip::options_of(b)?;
            let options: Vec<String> = own
                .iter()
                .filter(|o| *o != "--no-deps")
                .chain(how)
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
        before = missing;
    }
    Ok(true)
}

/// Returns the unsatisfied requirements. The list is empty if Python is too old to run the check.
fn ask(b: &mut Builder, pip: &Pip, requirements: &[String]) -> Vec<String> {
    let leaving = b.with_distribution(|d, _| Ok(d.leaving())).unwrap_or_default();
    let modules = leaving
        .iter()
        .filter_map(|package| package.strip_prefix("python3-"));
    let goes: Vec<&str> = WITH_PIP.into_iter().chain(modules).collect();
    let mut words = vec![pip.interpreter.clone()];
    words.extend(["-c", MISSING, STAYS, &goes.join(" ")].map(String::from));
    words.extend_from_slice(requirements);
    let mut command = GuestCommand::new(words);
    command.environ.extend(pip::environ(b, pip));
    let answer = b.output_of(&command).unwrap_or_default();
    let answer = String::from_utf8_lossy(&answer);
    answer
        .lines()
        .filter(|line| !line.is_empty())
        .map(String::from)
        .collect()
}

/// Warns about missing or conflicting packages, which would otherwise be noticed only when a program imports
/// them. `dependencies` is the project's `!PipConfig` setting of that name.
pub fn report(b: &mut Builder, pip: &Pip, dependencies: Option<bool>) {
    // `pip check` exits with an error if it finds problems, so ignore its exit code.
    let script = "\"$0\" -m pip check || :";
    let mut command = GuestCommand::new(["/bin/sh", "-c", script, pip.interpreter.as_str()]);
    command.environ.extend(pip::environ(b, pip));
    let text = b.output_of(&command).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    for line in text.lines().filter(|line| line.contains(" has requirement ")) {
        b.progress.warn(&format!(
            "Python packages have conflicting requirements: {}; the build continues, but adjust the \
             versions if these packages fail at run time",
            line.trim_end_matches('.')
        ));
    }
    let missing = missing(&text);
    if !missing.is_empty() {
        b.progress.warn(&format!(
            "dependencies of Python packages are not installed: {missing}"
        ));
        b.progress.hint(match dependencies {
            Some(_) => {
                "add `- !PipConfig { dependencies: true }` before the step that installs them, or list all \
                 dependencies explicitly"
            }
            None => "run `vagga --verbose _build --force` to see why, or list all dependencies explicitly",
        });
    }
}

/// Summarizes the output of `pip check` in the form `flask needs click, werkzeug; …`.
fn missing(report: &str) -> String {
    let mut all: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in report.lines() {
        let needed = line.strip_suffix(", which is not installed.");
        if let Some((package, needed)) = needed.and_then(|line| line.split_once(" requires ")) {
            let name = package.split(' ').next().unwrap_or(package);
            all.entry(name).or_default().push(needed);
        }
    }
    let one = |(name, needed): (&&str, &Vec<&str>)| format!("{name} needs {}", needed.join(", "));
    all.iter().map(one).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_packages_are_named_by_who_needs_them() {
        let report = "flask 3.1.3 requires click, which is not installed.\n\
            flask 3.1.3 requires werkzeug, which is not installed.\n\
            a 1 has requirement b>2, but you have b 1.\nrequests 2 requires idna, which is not installed.\n";
        assert_eq!(
            missing(report),
            "flask needs click, werkzeug; requests needs idna"
        );
        assert_eq!(missing("No broken requirements found.\n"), "");
    }
}
