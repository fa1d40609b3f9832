//! The `vagga _deploy` command, which exports a container like `_to_lithos` and deploys it to a cluster with
//! `verwalter_ctl deploy`.
//!
//! `verwalter_ctl` runs with the container's ID mappings, so it can read every file and sees the same owners
//! as the container.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{
    flag, names, to_lithos::PROCESSES, BuiltIn, Failure, Flag, Globals, Parsed, Project, Storage, Work,
    CONTAINER,
};
use crate::daemon::program;
use crate::sys::process::{spawn, wait, Start, Status, WaitOptions};
use crate::vagga::clean::remove_trees;
use crate::vagga::sandbox;
use crate::vagga::storage::lock::lock_path;
use crate::vagga::to_lithos::{self, Exported};

const TO: Flag = flag(
    &["--to"],
    "Address of any cluster node; repeat to add fallback nodes (default: the deploy-to setting)",
)
.takes("ADDRESS");
const KEY: Flag = flag(
    &["--key"],
    "Private Ed25519 deploy key that the cluster authorizes (default: the deploy-key setting)",
)
.takes("FILE")
.once();
const APPLICATION: Flag = flag(
    &["--application"],
    "Name of the application's sandbox (default: the container name)",
)
.takes("NAME")
.once();
const VERSION: Flag = flag(
    &["--version"],
    "Version name, starting with v and a digit (default: v followed by a timestamp)",
)
.takes("NAME")
.once();
const SET: Flag = flag(
    &["--set"],
    "Pass a variable to the scheduler, in addition to image, daemons and commit",
)
.takes("NAME=VALUE");
const SIGN_KEY: Flag = flag(
    &["--sign-key"],
    "Sign the image with this key, for sandboxes that set image-keys",
)
.takes("FILE")
.once();
const WAIT: Flag = flag(
    &["--wait"],
    "How long to wait for the rollout (default: 15m); 0 waits only until a second node has the image",
)
.takes("DURATION")
.once();
const RATE: Flag = flag(
    &["--rate"],
    "Limit the upload to this many bytes per second, such as 2M",
)
.takes("SIZE")
.once();
const FLAGS: &[Flag] = &[TO, KEY, APPLICATION, VERSION, SET, SIGN_KEY, WAIT, RATE];

/// Exit code of `verwalter_ctl` for a usage error.
const WRONG: u8 = 2;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_deploy",
    "Deploy a container to a cluster and wait for the rollout or rollback",
    Work::Project(run),
)
.examples(&[
    "vagga _deploy app --to alpha --key ~/.ssh/deploy",
    "vagga _deploy app run-web --version v1.4.0",
])
.flags(FLAGS)
.positionals(&[CONTAINER, PROCESSES])
.rare();

fn run(project: &Project, globals: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let name = parsed.word(0);
    names::check_container(&project.config, name)?;
    let program = program::sibling("verwalter_ctl").map_err(Failure::new)?;
    let mut argv: Vec<OsString> = vec!["verwalter_ctl".into(), "deploy".into()];
    argv.extend(defaults(project, parsed)?);
    // Add the commit before the user's flags, because later values override earlier ones.
    argv.extend(commit(&project.root).map(|commit| format!("--set=commit={commit}").into()));
    for flag in FLAGS {
        let values = parsed.values(flag.key).into_iter();
        argv.extend(values.map(|value| format!("{}={value}", flag.names.concat()).into()));
    }
    let storage = Storage::open(project)?;
    crate::vagga::storage::check_container_name(name)?;
    storage.create_dir(&storage.roots())?;
    // The `.tmp.` prefix lets `_clean --tmp` remove the directory if this process is killed.
    let dir = storage
        .roots()
        .join(format!(".tmp.{name}.deploy-{}", std::process::id()));
    let lock = storage.lock_build(&dir, true)?;
    let exported = to_lithos::export(project, &storage, name, parsed.after(1), &dir, globals.build_mode);
    let status = exported.and_then(|exported| {
        warn_about_jobs(&exported.jobs, parsed.last(APPLICATION.key).unwrap_or(name));
        send(&program, argv, &exported)
    });
    let removed = remove_trees(&[lock_path(&dir), dir]);
    drop(lock);
    match (status?, removed?) {
        (Status::Exited(WRONG), ()) => Ok(COMMAND.wrong("").exit),
        (Status::Exited(code), ()) => Ok(code),
        (status, ()) => Err(Failure::new(format!(
            "_deploy: `verwalter deploy` terminated abnormally: {status:?}; the rollout may still be \
             running, so check `verwalter status --node ADDRESS` before you deploy again"
        ))),
    }
}

/// Returns the default arguments for `verwalter_ctl deploy`, taken from the settings.
///
/// Fails if neither the command line nor the settings provide a cluster address and a readable deploy key.
/// This is checked before the build starts.
fn defaults(project: &Project, parsed: &Parsed) -> Result<Vec<OsString>, Failure> {
    let settings = &project.settings;
    let mut words = vec![format!("--application={}", parsed.word(0)).into()];
    if !parsed.has(TO.key) {
        if settings.deploy_to.is_empty() {
            return Err(
                COMMAND.wrong("no cluster address; pass --to ADDRESS or set deploy-to in ~/.vagga.yaml")
            );
        }
        words.extend(settings.deploy_to.iter().map(|to| format!("--to={to}").into()));
    }
    let key = parsed
        .last(KEY.key)
        .map(Path::new)
        .or(settings.deploy_key.as_deref());
    let key = key
        .ok_or_else(|| COMMAND.wrong("no deploy key; pass --key FILE or set deploy-key in ~/.vagga.yaml"))?;
    std::fs::File::open(key).map_err(|e| Failure::io("read", key, &e))?;
    words.extend(["--key".into(), key.into()]);
    Ok(words)
}

/// Warns that jobs must be run manually from the image, because the scheduler writes only daemons to a node's
/// processes file.
fn warn_about_jobs(jobs: &[String], sandbox: &str) {
    for job in jobs {
        log::warn!(
            "{job}: this job is not run automatically; after the deployment, run it as root on one node that runs {sandbox} \
             (after a rollback, replace `current` with the image name printed below): lithos cmd --image current {sandbox} {job}"
        );
    }
}

fn commit(project: &Path) -> Option<String> {
    let mut git = Command::new("git");
    let said = git
        .args(["rev-parse", "--verify", "--quiet", "HEAD"])
        .current_dir(project)
        .stderr(Stdio::null())
        .output()
        .ok()?;
    said.status
        .success()
        .then(|| String::from_utf8_lossy(&said.stdout).trim().into())
}

fn send(program: &Path, mut argv: Vec<OsString>, exported: &Exported) -> Result<Status, Failure> {
    for note in &exported.notes {
        log::warn!("{note}");
    }
    let daemons = exported.daemons.iter();
    argv.extend(daemons.map(|(name, file)| format!("--set=daemons/{name}/config={file}").into()));
    argv.push(exported.image.clone().into());
    // Duplicate stdout now, because it is redirected to stderr inside the sandbox.
    let out = io::stdout().as_fd().try_clone_to_owned();
    let out = out.map_err(|e| Failure::new(format!("cannot use stdout: {e}")))?;
    let start = Start {
        program,
        argv: &argv,
        env: &Vec::from_iter(std::env::vars_os()),
        descriptors: &[(out.as_fd(), 1)],
        ignored: 0,
    };
    sandbox::run(&exported.ids, || {
        match spawn(&start).and_then(|child| wait(Some(child.pid), WaitOptions::default())) {
            Ok(Some((_, Status::Exited(code)))) => code,
            Ok(_) => 1,
            Err(e) => {
                crate::tell!("{}: {e}", program.display());
                1
            }
        }
    })
}
