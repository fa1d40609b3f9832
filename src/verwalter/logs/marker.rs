//! Records of the deployment log index. Each record names an event and points to its position in a text log.

use serde_derive::Serialize;

use crate::sys::calendar::Date;

/// A position in a text log. The offset is the size of the file in bytes before the marker line was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "variant", content = "fields")]
pub enum Pointer {
    /// A segment and an offset in the global log.
    Global(String, u64),
    /// A segment and an offset in the changes log.
    Changes(String, u64),
    /// A role name, and a segment and an offset in the log of that role.
    Role(String, String, u64),
    /// The `NAME/path` of an external log and its size.
    External(String, u64),
}

/// An event that is recorded in the deployment logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Marker {
    /// A deployment started.
    DeploymentStart,
    /// The schedule includes a description of its changes.
    DeploymentChanges,
    /// Rendering of a role started.
    RoleStart,
    /// The commands of the named render file started.
    ActionStart(String),
    /// The commands of the named render file finished, or one of them failed.
    ActionFinish(String),
    /// Rendering of a role failed. The error message follows, and then `RoleFinish`.
    RoleError,
    /// Rendering of a role finished, successfully or not.
    RoleFinish,
    /// All roles of a deployment were processed.
    DeploymentFinish,
    /// A record of the current size of an external log.
    ExternalLog,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Written<'a> {
    Plain(String),
    Action {
        variant: &'static str,
        fields: [&'a str; 1],
    },
}

impl Marker {
    fn written(&self) -> Written<'_> {
        let action = |variant, file| Written::Action {
            variant,
            fields: [file],
        };
        match self {
            Marker::ActionStart(file) => action("ActionStart", file),
            Marker::ActionFinish(file) => action("ActionFinish", file),
            plain => Written::Plain(format!("{plain:?}")),
        }
    }
}

/// Formats an index record as a JSON line, including the trailing newline.
pub fn record(at: Date, deployment: &str, pointer: &Pointer, marker: &Marker) -> String {
    let fields = (at.to_string(), deployment, pointer, marker.written());
    // Serializing strings and numbers cannot fail.
    let mut line = serde_json::to_string(&fields).unwrap_or_default();
    line.push('\n');
    line
}

/// Formats the marker line for a text log. `role` is empty for logs that do not belong to a role.
pub fn line(at: Date, deployment: &str, role: &str, marker: &Marker) -> String {
    let colon = if role.is_empty() { "" } else { ": " };
    format!("{at} {deployment} ------------ {role}{colon}{marker:?} ----------- \n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at() -> Date {
        Date::parse("2031-04-05T06:07:08Z").unwrap()
    }

    #[test]
    fn records_are_those_that_the_user_interface_reads() {
        let role = Pointer::Role("web".into(), "20310405060708".into(), 1402);
        assert_eq!(
            record(at(), "aB3", &role, &Marker::ActionStart("web.render.yaml".into())),
            concat!(
                r#"["2031-04-05T06:07:08Z","aB3",{"variant":"Role","fields":["web","20310405060708",1402]},"#,
                r#"{"variant":"ActionStart","fields":["web.render.yaml"]}]"#,
                "\n"
            )
        );
        let external = Pointer::External("shop/stdout.log".into(), 991);
        assert_eq!(
            record(at(), "aB3", &external, &Marker::ExternalLog),
            concat!(
                r#"["2031-04-05T06:07:08Z","aB3",{"variant":"External","fields":["shop/stdout.log",991]},"ExternalLog"]"#,
                "\n"
            )
        );
    }

    #[test]
    fn lines_name_the_role_if_there_is_one() {
        assert_eq!(
            line(at(), "aB3", "", &Marker::DeploymentStart),
            "2031-04-05T06:07:08Z aB3 ------------ DeploymentStart ----------- \n"
        );
        assert_eq!(
            line(at(), "aB3", "web", &Marker::ActionStart("web.render.yaml".into())),
            "2031-04-05T06:07:08Z aB3 ------------ web: ActionStart(\"web.render.yaml\") ----------- \n"
        );
    }
}
