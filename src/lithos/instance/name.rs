//! Container names. A daemon is named `SANDBOX/PROCESS.NUMBER` and a command `SANDBOX/cmd.COMMAND.PID`.

use std::fmt;

/// The parsed name of a lithos container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContainerInstanceName {
    /// The name of the sandbox, which is the application that the container belongs to.
    pub sandbox: String,
    /// The name of the entry in the processes file.
    pub process: String,
    /// The number that distinguishes this container from other containers of the same daemon or command.
    pub id: InstanceNameSuffix,
}

/// The numeric suffix of a container name, which distinguishes the containers of the same daemon or command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InstanceNameSuffix {
    /// The zero-based instance number of a daemon.
    Index(u32),
    /// The PID of the `lithos_cmd` process that runs the command.
    Command(u32),
}

impl ContainerInstanceName {
    /// Returns the name of instance `index` of a daemon.
    pub fn daemon(sandbox: &str, process: &str, index: u32) -> ContainerInstanceName {
        ContainerInstanceName {
            sandbox: sandbox.into(),
            process: process.into(),
            id: InstanceNameSuffix::Index(index),
        }
    }

    /// Returns the name of a command that is run by the `lithos_cmd` process `pid`.
    pub fn command(sandbox: &str, command: &str, pid: u32) -> ContainerInstanceName {
        ContainerInstanceName {
            sandbox: sandbox.into(),
            process: command.into(),
            id: InstanceNameSuffix::Command(pid),
        }
    }

    /// Parses a container name. Returns `None` if it is malformed or unsafe to use as a path, for example
    /// because of extra slashes or a `..` component.
    pub fn parse(text: &str) -> Option<ContainerInstanceName> {
        let (sandbox, rest) = text.split_once('/')?;
        let (process, number) = rest.rsplit_once('.')?;
        let digits = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
        if !digits {
            return None;
        }
        let number = number.parse().ok()?;
        let name = match process.strip_prefix("cmd.") {
            Some(command) => ContainerInstanceName::command(sandbox, command, number),
            None => ContainerInstanceName::daemon(sandbox, process, number),
        };
        (is_component(sandbox) && is_component(&name.process)).then_some(name)
    }

    /// Returns the name without the sandbox: `PROCESS.NUMBER` or `cmd.COMMAND.PID`.
    pub fn directory(&self) -> String {
        let ContainerInstanceName { process, id, .. } = self;
        match id {
            InstanceNameSuffix::Index(index) => format!("{process}.{index}"),
            InstanceNameSuffix::Command(pid) => format!("cmd.{process}.{pid}"),
        }
    }

    /// Returns the name of the container's cgroup, `SANDBOX:PROCESS.NUMBER.scope`.
    pub fn scope(&self) -> String {
        format!("{}:{}.scope", self.sandbox, self.directory())
    }
}

impl fmt::Display for ContainerInstanceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.sandbox, self.directory())
    }
}

/// Returns `true` if `text` is a single, normal path component.
pub fn is_component(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(['/', '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_daemon_and_command_names() {
        for (text, scope) in [
            ("shop/web.0", "shop:web.0.scope"),
            ("shop/a.b.12", "shop:a.b.12.scope"),
            ("shop/cmd.migrate.77", "shop:cmd.migrate.77.scope"),
        ] {
            let name = ContainerInstanceName::parse(text).unwrap();
            assert_eq!((name.to_string().as_str(), name.scope().as_str()), (text, scope));
        }
        let command = ContainerInstanceName::parse("shop/cmd.migrate.77").unwrap();
        assert_eq!(
            (command.process.as_str(), command.id),
            ("migrate", InstanceNameSuffix::Command(77))
        );
    }

    #[test]
    fn rejects_invalid_names() {
        for text in [
            "",
            "shop",
            "shop/web",
            "shop/web.",
            "shop/web.x",
            "shop/web.+1",
            "shop/a/b.0",
            "../x.0",
            "shop/...0",
            "/x.0",
            "a/cmd...1",
        ] {
            assert_eq!(ContainerInstanceName::parse(text), None, "{text:?}");
        }
    }
}
