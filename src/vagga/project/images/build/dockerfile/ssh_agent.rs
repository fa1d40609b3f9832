//! Implements `RUN --mount=type=ssh`.
//!
//! An agent rejects the connections of other users, so a mount of its socket would serve only the container's root
//! user. A child process relays the connections instead.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use sys::poll;
use sys::process::{self, ForkParentOrChild, NamespaceFlags, ScopedChild};
use vagga_base::failure::VaggaError;

use crate::container::host_integration::SSH_AGENT_VARIABLE;
use crate::dockerfile::context::DockerBuildContext;
use crate::dockerfile::mount::DockerfileSshMount;
use crate::images::build::builder::ImageBuilder;

/// Returns the path of the user's agent, or `None` if an optional mount gets no agent.
pub fn find(
    b: &mut ImageBuilder,
    mount: &DockerfileSshMount,
    id: &String,
    context: &DockerBuildContext,
) -> Result<Option<PathBuf>, VaggaError> {
    let settings = &b.project.settings;
    let problem = if !context.ssh_ids.contains(id) {
        if !mount.required {
            return Ok(None);
        }
        format!(
            "the SSH mount {id:?} is not defined; add it to `ssh` of the !Dockerfile step or the Compose `build`"
        )
    } else if !settings.allow_build_ssh && !settings.propagates(SSH_AGENT_VARIABLE.as_ref()) {
        format!(
            "the build requests your SSH agent; to let it use your keys, add \
             `site-settings: {{{:?}: {{allow-build-ssh: true}}}}` to ~/.vagga.yaml",
            b.project.root
        )
    } else {
        match std::env::var_os(SSH_AGENT_VARIABLE).filter(|path| UnixStream::connect(path).is_ok()) {
            Some(path) => return Ok(Some(path.into())),
            None => format!(
                "cannot reach an SSH agent through {SSH_AGENT_VARIABLE}; run `eval $(ssh-agent)` and `ssh-add`"
            ),
        }
    };
    if mount.required {
        return Err(VaggaError::new(problem));
    }
    b.progress.warn(&problem);
    Ok(None)
}

/// The relay process, which is killed on drop.
pub struct SshAgentRelay {
    _process: ScopedChild,
}

impl SshAgentRelay {
    /// Creates the socket `target` in `root`, and relays its connections to `agent`.
    pub fn start(root: &ConfinedRootDir, target: &Path, agent: &Path) -> io::Result<SshAgentRelay> {
        // The full host path could exceed the length limit of a socket address.
        let entry = root.resolve_parent(target)?;
        let dir = PathBuf::from(format!("/proc/self/fd/{}", entry.dir().as_raw_fd()));
        let listener = UnixListener::bind(dir.join(entry.name))?;
        match process::fork(NamespaceFlags::empty())? {
            ForkParentOrChild::Parent(child) => Ok(SshAgentRelay {
                _process: ScopedChild(child),
            }),
            ForkParentOrChild::Child => {
                if let Err(e) = relay(&listener, agent) {
                    log::warn!("cannot relay the SSH agent {agent:?}: {e}; check it with `ssh-add -l`");
                }
                process::exit_now(1)
            }
        }
    }
}

fn relay(listener: &UnixListener, agent: &Path) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    let mut connections: Vec<[UnixStream; 2]> = Vec::new();
    loop {
        let fds = Vec::from_iter(
            connections
                .iter()
                .flatten()
                .map(AsFd::as_fd)
                .chain([listener.as_fd()]),
        );
        let mut ready = poll::wait(&fds, None)?.into_iter();
        let mut is_next_ready = || ready.next() == Some(true);
        connections.retain(|[client, agent]| {
            let (has_request, has_response) = (is_next_ready(), is_next_ready());
            (!has_request || forward(client, agent)) && (!has_response || forward(agent, client))
        });
        if is_next_ready() {
            connections.push([listener.accept()?.0, UnixStream::connect(agent)?]);
        }
    }
}

/// Returns whether the connection is still open. The write may block, because each client awaits its response.
fn forward(mut from: &UnixStream, mut to: &UnixStream) -> bool {
    let mut buffer = [0; 4096];
    let length = from.read(&mut buffer).unwrap_or(0);
    length > 0 && to.write_all(buffer.split_at(length).0).is_ok()
}
