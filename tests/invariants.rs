//! Checks the source code for rules that must hold at many call sites. Each check has an allowlist of
//! exceptions, so a new call site that bypasses a safeguard fails the test.
//!
//! For some rules, a table in the code lists all the places where the rule applies. Those rules are tested
//! elsewhere:
//!
//! * Configuration keys that name files: `vagga/cli/check/paths_tests.rs`.
//! * API requests: `bats/verwalter/ctl.bats` and `bats/cantal/peers.bats`.
//! * Ways to enter a container: `session.bats` and `confinement.bats`.

use std::path::Path;

use super::sources;

/// Source files that are exempt from a check, each with the reason for the exemption.
type ExemptFiles = &'static [(&'static str, &'static str)];

/// Asserts that `is_violation` matches source lines only in the files in `allowlist`. Also asserts that every
/// file in `allowlist` still has a matching line, so that the list does not become stale.
fn assert_only_exempt_files_match(allowlist: ExemptFiles, hint: &str, is_violation: impl Fn(&str) -> bool) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut violations, mut used_exemptions) = (Vec::new(), Vec::new());
    for file in sources::files("") {
        let name = file.strip_prefix(&root).unwrap().to_str().unwrap().to_string();
        for (number, line) in sources::code(&file) {
            if !is_violation(&line) {
                continue;
            }
            if allowlist.iter().any(|(exempt_file, _)| *exempt_file == name) {
                used_exemptions.push(name.clone());
            } else {
                violations.push(format!("src/{name}:{number}: {}", line.trim()));
            }
        }
    }
    assert!(violations.is_empty(), "{hint}:\n{}", violations.join("\n"));
    let stale: Vec<_> = allowlist
        .iter()
        .filter(|(name, _)| !used_exemptions.iter().any(|met| met == name))
        .collect();
    assert!(stale.is_empty(), "no longer needed in the list: {stale:#?}");
}

/// Source files that may write to the terminal directly. All other code must use `cli::output`, which
/// prevents untrusted text from controlling the terminal.
const DIRECT_OUTPUT_ALLOWLIST: ExemptFiles = &[
    ("common/cli/output.rs", "the guard itself"),
    (
        "common/daemon/journal.rs",
        "a reader that has stopped does not hold up a daemon; its lines have no control characters",
    ),
    (
        "lithos/knot/setup/bridged.rs",
        "the descriptor is handed to a program of the operator",
    ),
    (
        "lithos/knot/supervision/command_output.rs",
        "descriptors for the program of a container",
    ),
    (
        "lithos/service/exec_streams.rs",
        "relays the terminal or the binary output of a program that the operator runs",
    ),
    ("sys/seccomp/refuse_syscalls.rs", "a program of the tests"),
    (
        "vagga/project/images/build/guest.rs",
        "the descriptor is the output of a step",
    ),
    (
        "vagga/run/supervision/relay.rs",
        "descriptors for the program of a container",
    ),
    (
        "vagga/run/supervision/status/mod.rs",
        "divides the screen; names go through `rows::plain`",
    ),
];

#[test]
fn terminal_output_goes_through_sanitizer() {
    let hint = "print by way of cli::output, or report!";
    assert_only_exempt_files_match(DIRECT_OUTPUT_ALLOWLIST, hint, |line| {
        let line = line
            .replace("stdout().as_fd()", "")
            .replace("stderr().as_fd()", "");
        let line = line
            .replace("stdout().is_terminal()", "")
            .replace("stderr().is_terminal()", "");
        ["println!", "print!(", "io::stdout()", "io::stderr()"]
            .iter()
            .any(|pattern| line.contains(pattern))
    });
}

/// The planner gets the state of the world from `plan::facts`, and returns its messages.
#[test]
fn the_planner_performs_no_io() {
    let effects = [
        "std::fs",
        "sys::fs::replace",
        "ConfinedRootDir",
        "resolve_path(",
        "project.read(",
        "project.root",
        "std::env",
        "std::process",
        "::now()",
        "report!",
        "log::",
        "crate::notes",
        "crate::facts",
        "save_draft(",
        "file.write(",
    ];
    for file in [
        sources::files("vagga/deploy/plan"),
        sources::files("vagga/deploy/known_programs"),
    ]
    .concat()
    {
        for (number, line) in sources::code(&file) {
            let effect = effects.iter().find(|effect| line.contains(*effect));
            assert_eq!(
                effect,
                None,
                "{}:{number}: add a method to `plan::facts` instead",
                file.display()
            );
        }
    }
}

/// The source files that may build a path on the host by appending to the path of the project directory.
/// Building a path this way is unsafe in general, because a symlink in the project could point anywhere.
/// Build steps must instead read files with `VaggaProject::read` or through a `ConfinedRootDir`.
const PROJECT_PATH_JOIN_ALLOWLIST: ExemptFiles = &[
    (
        "vagga/project/storage/other_directory.rs",
        "compares a path, and opens nothing",
    ),
    (
        "vagga/cli/project.rs",
        "tests whether the link to the volumes exists, and opens nothing",
    ),
    (
        "vagga/deploy/facts/git.rs",
        "tests whether a submodule is checked out, and opens nothing",
    ),
    (
        "vagga/run/planning/image_volumes.rs",
        "tests whether a mounted directory has files, and reads none",
    ),
    (
        "vagga/deploy/deploy_file/mod.rs",
        "reads the mode of a file that was just encrypted, and opens nothing",
    ),
    (
        "vagga/deploy/secrets/env_file_import.rs",
        "normalizes a command-line argument, and opens nothing",
    ),
    (
        "vagga/deploy/facts/checkout.rs",
        "checks only whether a mounted host path is empty, and deploys none of its contents",
    ),
    (
        "vagga/project/images/build/alpine/system.rs",
        "`Project::file` has looked at it; what is no public key is refused",
    ),
    (
        "vagga/project/images/build/step/files/copy/mod.rs",
        "asks only whether it is there",
    ),
    (
        "vagga/project/images/build/step/php/composer_dependencies.rs",
        "asks only whether it is there",
    ),
    (
        "vagga/project/images/build/step/ruby/gem_bundle.rs",
        "asks only whether it is there",
    ),
    (
        "vagga/project/images/clean/mod.rs",
        "`.vagga`, which has to be a directory",
    ),
    (
        "vagga/project/storage/masking.rs",
        "`.vagga`, which has to be a directory",
    ),
    (
        "vagga/project/storage/open.rs",
        "`.vagga`, which has to be a directory",
    ),
    (
        "vagga/project/storage/subdir.rs",
        "`.vagga`, which has to be a directory",
    ),
    (
        "vagga/project/images/build/release_checkout.rs",
        "`.vagga`, which has to be a directory",
    ),
    ("vagga/cli/symlinks.rs", "`.vagga`, which has to be a directory"),
];

#[test]
fn project_file_access_is_confined_to_project() {
    assert_only_exempt_files_match(
        PROJECT_PATH_JOIN_ALLOWLIST,
        "read it by Project::read, or beneath a Root",
        |line| {
            ["project.root.join(", "p.root.join("]
                .iter()
                .any(|pattern| line.contains(pattern))
        },
    );
}

/// The source files that may overwrite a file in place, which leaves the file half-written if the process is
/// killed. All other code must use the atomic `sys::fs::replace`.
const IN_PLACE_WRITE_ALLOWLIST: ExemptFiles = &[
    (
        "vagga/deploy/secrets/editor.rs",
        "a temporary file for the editor",
    ),
    (
        "cantal/history/persistence.rs",
        "a temporary file, which is renamed",
    ),
    (
        "verwalter/node/probes/pages/store.rs",
        "a temporary file, which is renamed",
    ),
    (
        "lithos/knot/launch.rs",
        "empty, and written by one call when the container ends",
    ),
    ("lithos/knot/setup/inherited.rs", "the kernel's own"),
    ("lithos/knot/setup/sysctl.rs", "the kernel's own"),
    ("sys/inheritance.rs", "the kernel's own"),
    (
        "vagga/project/images/build/alpine/system.rs",
        "an image that is being built",
    ),
    (
        "vagga/project/images/build/debian/acquire.rs",
        "in the folder for temporary files",
    ),
    (
        "vagga/project/images/build/debian/system_cache.rs",
        "renamed when it is whole",
    ),
    (
        "vagga/project/images/build/job.rs",
        "an image that is being built",
    ),
    (
        "vagga/project/images/build/lifecycle/versions.rs",
        "an image that is being built",
    ),
    (
        "vagga/project/images/build/progress.rs",
        "a log of an image that is being built",
    ),
    (
        "vagga/project/images/build/step/php/composer.rs",
        "an image that is being built",
    ),
    (
        "vagga/project/images/build/step/repositories/clone.rs",
        "a clone that is being made",
    ),
    (
        "vagga/project/images/build/command.rs",
        "an image that is being built",
    ),
    (
        "vagga/project/images/build/timings.rs",
        "a log of an image that is being built",
    ),
    ("vagga/cli/doctor/probe.rs", "a file system for a trial"),
    (
        "vagga/base/fetch/client.rs",
        "a download goes on where it has ended",
    ),
    (
        "vagga/project/images/files/push.rs",
        "for the script that runs then, under a lock",
    ),
    (
        "vagga/project/images/layers/image_layers.rs",
        "an image that is being built",
    ),
    ("vagga/run/network/outbound.rs", "a sysctl"),
    ("vagga/run/network/setup.rs", "the kernel's own"),
    ("vagga/run/network/steps.rs", "the kernel's own"),
    (
        "vagga/project/images/oci/export.rs",
        "a folder that is renamed when it is whole",
    ),
    ("vagga/run/planning/inotify.rs", "the kernel's own"),
    ("vagga/run/setup/isolated_network.rs", "the kernel's own"),
    (
        "vagga/run/setup/oversized_variables.rs",
        "for a command that starts then",
    ),
    ("vagga/base/signature/mod.rs", "in the folder for temporary files"),
    ("vagga/project/storage/pulls.rs", "an image that is being built"),
    ("vagga/project/storage/startup.rs", "an image that is being built"),
    (
        "vagga/project/storage/metadata.rs",
        "an image that is being built",
    ),
    (
        "vagga/deploy/lithos/mod.rs",
        "a folder that is renamed when it is whole",
    ),
    ("lithos/tree/switch_requests.rs", "a mark without content"),
    ("verwalter/node/apply/records.rs", "a mark without content"),
    ("verwalter/node/backups/child.rs", "the kernel's own"),
    ("verwalter/node/builtin_templates/network.rs", "the kernel's own"),
    (
        "verwalter/node/render/run.rs",
        "in the folder for temporary files",
    ),
    (
        "verwalter/node/scheduler/worker/confinement.rs",
        "the kernel's own",
    ),
];

#[test]
fn files_are_replaced_atomically() {
    assert_only_exempt_files_match(IN_PLACE_WRITE_ALLOWLIST, "write it by sys::fs::replace", |line| {
        ["fs::write(", "File::create(", ".truncate(true)", ".truncate(!"]
            .iter()
            .any(|pattern| line.contains(pattern))
    });
}

/// A relative entry of `PATH` would let a cloned project supply a host program.
#[test]
fn host_programs_are_not_searched_in_relative_directories() {
    assert_only_exempt_files_match(&[], "use `sys::host_program::command`", |line| {
        let program = line
            .split_once(" Command::new(\"")
            .or(line.split_once("(Command::new(\""));
        program.is_some_and(|(_, name)| !name.starts_with('/'))
    });
}

/// The test helpers are always compiled, because `cfg(test)` does not reach another crate.
#[test]
fn programs_do_not_use_test_helpers() {
    assert_only_exempt_files_match(&[], "use test helpers and sample keys only in tests", |line| {
        line.contains("testing::") || line.contains("secrets::samples")
    });
}

/// The web UIs of cantal and verwalter display untrusted strings, so their scripts must not interpret strings
/// as HTML or code.
#[test]
fn web_ui_scripts_avoid_html_injection_sinks() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut script_count = 0;
    for dir in ["cluster/http/page", "cantal/page", "verwalter/node/daemon/web_ui"] {
        for entry in std::fs::read_dir(root.join(dir)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "js") {
                continue;
            }
            script_count += 1;
            let text = std::fs::read_to_string(&path).unwrap();
            for pattern in [
                "innerHTML",
                "outerHTML",
                "insertAdjacent",
                "document.write",
                "eval(",
                "Function(",
                "srcdoc",
                "javascript:",
            ] {
                assert!(
                    !text.contains(pattern),
                    "{}: {pattern}: make elements with `el`",
                    path.display()
                );
            }
        }
    }
    assert!(script_count > 20, "{script_count}");
}

/// The files that may call a `migrate` module, with the stored data that each one reads.
const MIGRATION_CALLERS: ExemptFiles = &[
    ("common/lithos_config/master.rs", "the master file"),
    ("common/lithos_config/processes.rs", "processes files"),
    ("lithos/history/write.rs", "history files"),
    (
        "lithos/tree/lifecycle/group.rs",
        "the state that an upgrade hands over",
    ),
    (
        "lithos/tree/output_logs.rs",
        "logs, and those that a running container has open",
    ),
    ("vagga/deploy/deploy_file/mod.rs", "deploy files"),
    (
        "vagga/deploy/release/export.rs",
        "none; it writes the variables that mark the current format",
    ),
    ("vagga/deploy/release/mod.rs", "the running release"),
    (
        "vagga/deploy/secrets/encryption.rs",
        "the secrets of a deploy file",
    ),
    (
        "vagga/deploy/secrets/stored_env_file.rs",
        "the environment files of a deploy file",
    ),
    ("vagga/project/images/layers/key.rs", "the keys of cached layers"),
    ("vagga/project/storage/links.rs", "links to images"),
    ("vagga/project/storage/mod.rs", "storage directories"),
    ("vagga/project/storage/open.rs", "the data in a checkout"),
    (
        "vagga/project/storage/record.rs",
        "the record of a storage directory",
    ),
    ("vagga/project/storage/stack.rs", "volumes"),
    ("vagga/project/storage/startup.rs", "the metadata of images"),
    ("vagga/run/setup/registry.rs", "the records of running groups"),
    (
        "verwalter/decisions/releases/input.rs",
        "the variables of signed releases",
    ),
    ("verwalter/decisions/releases/rollout/stored.rs", "schedules"),
    (
        "verwalter/node/release_secrets/mod.rs",
        "the images of signed releases",
    ),
];

#[test]
fn migrations_are_called_only_where_data_is_read() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut callers = Vec::new();
    for file in ["cantal", "cluster", "common", "lithos", "vagga", "verwalter"]
        .into_iter()
        .flat_map(sources::files)
    {
        if sources::code(&file)
            .iter()
            .any(|(_, line)| line.contains("migrate::"))
        {
            callers.push(file.strip_prefix(&root).unwrap().display().to_string());
        }
    }
    callers.sort();
    let allowed = Vec::from_iter(MIGRATION_CALLERS.iter().map(|(file, _)| *file));
    assert_eq!(
        callers, allowed,
        "convert old data where it is read, and pass today's types on"
    );
}

/// Returns whether `line` has a number such as `0.16`, or its spelling in a name, such as `before_0_16`.
fn names_a_release(line: &str) -> bool {
    let line = line.replace("restic 0.", "").replace("_0_", " 0.");
    line.split(|c: char| !c.is_ascii_digit() && c != '.').any(|word| {
        let numbers = Vec::from_iter(word.trim_end_matches('.').split('.'));
        match numbers[..] {
            ["0", minor] => minor.len() == 2 && minor.starts_with('1'),
            ["0", minor, _] => minor.parse().is_ok_and(|minor: u32| minor >= 9),
            _ => false,
        }
    })
}

#[test]
fn only_migrations_and_the_version_check_name_a_release() {
    assert!(names_a_release("// Nodes before 0.16.") && names_a_release("fn is_0_11()"));
    let mut violations = Vec::new();
    for file in sources::files("") {
        let name = file.strip_prefix(env!("CARGO_MANIFEST_DIR")).unwrap();
        if name.with_extension("").iter().any(|part| part == "migrate")
            || name.ends_with("distribution/version.rs")
        {
            continue;
        }
        for (number, line) in sources::lines(&file) {
            if names_a_release(&line) {
                violations.push(format!("{}:{number}: {}", name.display(), line.trim()));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "move the special case to `migrate`:\n{}",
        violations.join("\n")
    );
}
