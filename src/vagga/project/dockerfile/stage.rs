//! Computes the sequence of instructions that builds one target stage of a Dockerfile, and the other stages
//! and images that it copies from.
//!
//! If a stage is based on another stage, its instruction list starts with a copy of that stage's
//! instructions. Copied instructions still run only once, because identical build steps share their cached
//! image layers.

use std::collections::BTreeMap;

use vagga_base::expansion::InputExpansionByteBudget;

use super::instruction::{DockerfileOperation, parse};
use super::lexer::{self, DockerfileSyntaxError};
use super::static_variables::StaticDockerVariables;
use super::words;

/// Maximum number of stages in a Dockerfile. This bounds the recursion depth when stages copy files from one
/// another.
const MAX_STAGES: usize = 256;

/// Selects the target stage, build arguments and platform of a Dockerfile build.
#[derive(Debug, Clone, Copy)]
pub struct DockerfileBuildRequest<'a> {
    /// The name or number of the stage to build. Defaults to the last stage.
    pub target: Option<&'a str>,
    /// Values for the `ARG` instructions.
    pub args: &'a BTreeMap<String, String>,
    /// The operating system and CPU architecture, such as `linux/amd64`.
    pub platform: &'a str,
    /// The platform of the host, for `BUILDPLATFORM` and the related arguments.
    pub build_platform: &'a str,
    /// The `triggers` of the base images that other Dockerfiles of the project build, by image name.
    pub base_triggers: &'a BTreeMap<String, Vec<LocatedDockerInstruction>>,
}

/// A parsed Dockerfile instruction with its line number and original text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedDockerInstruction {
    /// The 1-based line number in the Dockerfile.
    pub line: usize,
    /// The parsed instruction.
    pub op: DockerfileOperation,
    /// The original text of the instruction, joined into one line.
    pub title: String,
}

/// The instructions that build the target stage of a Dockerfile. Where an instruction takes files from
/// another stage or image, it refers to that source by its key in the `dependencies` map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DockerfileBuildPlan {
    /// The instructions of the target stage, including its base stages.
    pub steps: Vec<LocatedDockerInstruction>,
    /// The instructions of each stage or image that the target takes files from, keyed by stage or image
    /// name.
    pub dependencies: BTreeMap<String, Vec<LocatedDockerInstruction>>,
    /// The instructions that the target stage has declared with `ONBUILD`.
    pub triggers: Vec<LocatedDockerInstruction>,
    /// The Dockerfile's escape character.
    pub escape: char,
}

/// The suffixes of Docker's predefined `TARGET*` and `BUILD*` build arguments. Each is paired with the part
/// of a platform string such as `linux/arm/v7` that gives its value: 0 is the whole string, and 1 to 3 are
/// its slash-separated components.
const PLATFORM_ARGS: [(&str, usize); 4] = [("PLATFORM", 0), ("OS", 1), ("ARCH", 2), ("VARIANT", 3)];

/// Parses a Dockerfile and computes the build plan for the requested target.
pub fn plan(
    text: &str,
    request: DockerfileBuildRequest<'_>,
) -> Result<DockerfileBuildPlan, DockerfileSyntaxError> {
    let text = lexer::read(text)?;
    let mut file = DockerfileStagePlanner {
        stages: Vec::new(),
        global_args: BTreeMap::new(),
        request,
        escape: text.escape,
        budget: InputExpansionByteBudget::default(),
    };
    for line in &text.lines {
        for op in parse(line, text.escape)? {
            let title = format!("{} {}", line.keyword, line.rest);
            // Each variable of an `ARG` instruction gets its own copy of the title.
            file.spend(title.len(), line.number)?;
            file.add(LocatedDockerInstruction {
                line: line.number,
                op,
                title,
            })?;
        }
    }
    let target = file.target()?;
    let mut plan = DockerfileBuildPlan {
        escape: text.escape,
        ..DockerfileBuildPlan::default()
    };
    plan.steps = file.steps(target, &mut plan.dependencies)?;
    plan.triggers = file
        .stages
        .get(target)
        .map(DockerfileStage::triggers)
        .unwrap_or_default();
    Ok(plan)
}

/// One stage of a Dockerfile, without the instructions of its base stages.
#[derive(Debug)]
struct DockerfileStage {
    name: Option<String>,
    /// The stage's `FROM` instruction, with variables expanded.
    from: LocatedDockerInstruction,
    ops: Vec<LocatedDockerInstruction>,
}

impl DockerfileStage {
    fn triggers(&self) -> Vec<LocatedDockerInstruction> {
        let trigger = |located: &LocatedDockerInstruction| match &located.op {
            DockerfileOperation::OnBuild(op) => Some(LocatedDockerInstruction {
                op: (**op).clone(),
                ..located.clone()
            }),
            _ => None,
        };
        self.ops.iter().filter_map(trigger).collect()
    }
}

#[derive(Debug)]
struct DockerfileStagePlanner<'a> {
    stages: Vec<DockerfileStage>,
    /// Values of the `ARG` instructions before the first `FROM`.
    global_args: BTreeMap<String, String>,
    request: DockerfileBuildRequest<'a>,
    escape: char,
    budget: InputExpansionByteBudget,
}

impl DockerfileStagePlanner<'_> {
    fn add(&mut self, mut located: LocatedDockerInstruction) -> Result<(), DockerfileSyntaxError> {
        let line = located.line;
        match (&mut located.op, self.stages.last_mut()) {
            (
                DockerfileOperation::From {
                    image,
                    platform,
                    name,
                },
                _,
            ) => {
                *image = self.expand_global(image, line)?;
                *platform = match platform {
                    Some(text) => Some(self.expand_global(text, line)?),
                    None => None,
                };
                if image.is_empty() {
                    return Err(DockerfileSyntaxError::new(
                        line,
                        "FROM: the image name is empty, probably because an ARG has no value; give the ARG a \
                         default, or set it in `args` of the !Dockerfile step in vagga.yaml",
                    ));
                }
                if self.stages.len() >= MAX_STAGES {
                    return Err(DockerfileSyntaxError::new(
                        line,
                        format!(
                            "FROM: the file has more than {MAX_STAGES} stages, which is the limit; merge or \
                             remove some stages"
                        ),
                    ));
                }
                self.stages.push(DockerfileStage {
                    name: name.clone(),
                    from: located,
                    ops: Vec::new(),
                });
            }
            (DockerfileOperation::Arg { name, default, .. }, None) => {
                let value = match (self.supplied_arg(name), default) {
                    (Some(supplied), _) => Some(supplied),
                    (None, Some(default)) => Some(self.expand_global(default, line)?),
                    (None, None) => None,
                };
                self.global_args.extend(value.map(|value| (name.clone(), value)));
            }
            (_, None) => {
                return Err(DockerfileSyntaxError::new(
                    line,
                    "only ARG is allowed before the first FROM; move this instruction below FROM",
                ));
            }
            (
                DockerfileOperation::Arg {
                    name,
                    default,
                    supplied: given,
                },
                Some(_),
            ) => {
                let supplied_value = self.supplied_arg(name);
                *given = match default {
                    // An `ARG` without a default inherits the global value from before the first `FROM`.
                    None => supplied_value.or_else(|| self.global_args.get(name.as_str()).cloned()),
                    Some(_) => supplied_value,
                };
                self.spend(given.as_ref().map_or(0, String::len), line)?;
                self.push(located);
            }
            _ => self.push(located),
        }
        Ok(())
    }

    fn spend(&self, bytes: usize, line: usize) -> Result<(), DockerfileSyntaxError> {
        self.budget
            .spend(bytes)
            .map_err(|reason| DockerfileSyntaxError::new(line, reason))
    }

    fn push(&mut self, located: LocatedDockerInstruction) {
        if let Some(stage) = self.stages.last_mut() {
            stage.ops.push(located);
        }
    }

    /// Returns the value that the user supplied for the build argument `name`. Falls back to Docker's
    /// predefined platform arguments, such as `TARGETARCH`.
    fn supplied_arg(&self, name: &str) -> Option<String> {
        let platform_value = || {
            let (rest, platform) = match name.strip_prefix("TARGET") {
                Some(rest) => (rest, self.request.platform),
                None => (name.strip_prefix("BUILD")?, self.request.build_platform),
            };
            let (_, part) = PLATFORM_ARGS.iter().find(|(word, _)| *word == rest)?;
            Some(match part {
                0 => platform.to_string(),
                part => platform.split('/').nth(part - 1).unwrap_or_default().into(),
            })
        };
        self.request.args.get(name).cloned().or_else(platform_value)
    }

    /// Substitutes the variables in `text`, using only the `ARG` values declared before the first `FROM`.
    /// This applies to those `ARG` instructions themselves and to all `FROM` instructions.
    fn expand_global(&self, text: &str, line: usize) -> Result<String, DockerfileSyntaxError> {
        let mut lookup = |name: &str| {
            self.global_args
                .get(name)
                .cloned()
                .or_else(|| self.supplied_arg(name))
        };
        words::expand(text, self.escape, &self.budget, &mut lookup)
            .map_err(|reason| DockerfileSyntaxError::new(line, reason))
    }

    /// Returns the index of the target stage.
    fn target(&self) -> Result<usize, DockerfileSyntaxError> {
        let last = self.stages.len().checked_sub(1);
        let last = last.ok_or_else(|| {
            DockerfileSyntaxError::new(
                1,
                "the Dockerfile has no FROM instruction; start it with one, such as FROM debian:12",
            )
        })?;
        let Some(target) = self.request.target else {
            return Ok(last);
        };
        self.find(target, self.stages.len()).ok_or_else(|| {
            let names: Vec<&str> = self.stages.iter().filter_map(|s| s.name.as_deref()).collect();
            let text = format!(
                "stage {target:?} not found; available stages: {}",
                names.join(", ")
            );
            DockerfileSyntaxError::new(1, text)
        })
    }

    /// Finds a stage by name or number among the stages before index `before`. If several have the same name,
    /// the last one wins.
    fn find(&self, name: &str, before: usize) -> Option<usize> {
        let lower = name.to_ascii_lowercase();
        self.find_by_name(&lower, before)
            .or_else(|| name.parse().ok().filter(|number| *number < before))
    }

    /// Returns all instructions that build stage `number`, starting with its base stages.
    fn steps(
        &self,
        number: usize,
        dependencies: &mut BTreeMap<String, Vec<LocatedDockerInstruction>>,
    ) -> Result<Vec<LocatedDockerInstruction>, DockerfileSyntaxError> {
        let mut chain = vec![number];
        let mut variables = StaticDockerVariables::new(&self.budget);
        let mut steps = Vec::new();
        while let Some(base) = chain.last().and_then(|last| self.base(*last)) {
            chain.push(base);
        }
        let mut triggers: Vec<LocatedDockerInstruction> = Vec::new();
        for (n, number) in chain.into_iter().rev().enumerate() {
            let Some(stage) = self.stages.get(number) else {
                continue;
            };
            steps.push(match n {
                0 => stage.from.clone(),
                _ => LocatedDockerInstruction {
                    op: DockerfileOperation::Stage,
                    ..stage.from.clone()
                },
            });
            if let (0, DockerfileOperation::From { image, .. }) = (n, &stage.from.op) {
                triggers = self.request.base_triggers.get(image).cloned().unwrap_or_default();
                triggers
                    .iter_mut()
                    .for_each(|trigger| trigger.line = stage.from.line);
            }
            for located in std::mem::replace(&mut triggers, stage.triggers())
                .iter()
                .chain(&stage.ops)
            {
                // Count the instruction towards the size limit of the expanded Dockerfile. Every stage that
                // is based on this stage gets its own copy of the instruction, so each copy is counted.
                let size = serde_json::to_vec(&located.op).map_or(0, |json| json.len());
                self.spend(
                    size_of::<LocatedDockerInstruction>() + located.title.len() + size,
                    located.line,
                )?;
                if matches!(located.op, DockerfileOperation::OnBuild(_)) {
                    continue;
                }
                let mut located = located.clone();
                variables
                    .apply(&located.op, self.escape)
                    .map_err(|reason| DockerfileSyntaxError::new(located.line, reason))?;
                self.resolve_sources(&mut located, number, &variables, dependencies)?;
                steps.push(located);
            }
        }
        Ok(steps)
    }

    /// Returns the index of the stage that stage `number` is based on, or `None` if it is based on an image.
    fn base(&self, number: usize) -> Option<usize> {
        match &self.stages.get(number)?.from.op {
            DockerfileOperation::From { image, .. } => self.find_by_name(&image.to_ascii_lowercase(), number),
            _ => None,
        }
    }

    fn find_by_name(&self, name: &str, before: usize) -> Option<usize> {
        let earlier = self.stages.iter().enumerate().take(before);
        let with_name = earlier.filter(|(_, stage)| stage.name.as_deref() == Some(name));
        with_name.map(|(number, _)| number).next_back()
    }

    /// Resolves where the instruction `located` takes its files from. Stage and image names are replaced with
    /// their keys in the `dependencies` map, and variables in source paths are expanded. Paths in the build
    /// context must be known before the build, because the container's version hash covers their files.
    fn resolve_sources(
        &self,
        located: &mut LocatedDockerInstruction,
        number: usize,
        variables: &StaticDockerVariables<'_>,
        dependencies: &mut BTreeMap<String, Vec<LocatedDockerInstruction>>,
    ) -> Result<(), DockerfileSyntaxError> {
        let line = located.line;
        for from in located.op.containers_mut() {
            *from = self.add_dependency(from, number, line, dependencies)?;
        }
        variables
            .expand_sources(&mut located.op, self.escape)
            .map_err(|reason| DockerfileSyntaxError::new(line, reason))
    }

    /// Adds the instructions that build the stage or image `name` to the `dependencies` map, and returns the
    /// key under which they are stored.
    fn add_dependency(
        &self,
        name: &str,
        before: usize,
        line: usize,
        dependencies: &mut BTreeMap<String, Vec<LocatedDockerInstruction>>,
    ) -> Result<String, DockerfileSyntaxError> {
        let (key, steps) = match self.find(name, before) {
            Some(number) => {
                let stage_name = self.stages.get(number).and_then(|stage| stage.name.clone());
                let key = stage_name.unwrap_or_else(|| number.to_string());
                if dependencies.contains_key(&key) {
                    return Ok(key);
                }
                (key, self.steps(number, dependencies)?)
            }
            None => {
                let op = DockerfileOperation::From {
                    image: name.into(),
                    platform: None,
                    name: None,
                };
                let title = format!("FROM {name}");
                (
                    name.replace('/', "_"),
                    vec![LocatedDockerInstruction { line, op, title }],
                )
            }
        };
        dependencies.insert(key.clone(), steps);
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(
        text: &str,
        target: Option<&str>,
        args: &[(&str, &str)],
    ) -> Result<DockerfileBuildPlan, DockerfileSyntaxError> {
        let args = args.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        let platform = "linux/arm64";
        plan(
            text,
            DockerfileBuildRequest {
                target,
                args: &args,
                platform,
                build_platform: platform,
                base_triggers: &BTreeMap::new(),
            },
        )
    }

    fn titles(steps: &[LocatedDockerInstruction]) -> Vec<&str> {
        steps.iter().map(|step| step.title.as_str()).collect()
    }

    const FILE: &str = "ARG TAG=1\nFROM a:$TAG AS Base\nONBUILD RUN triggered\nRUN one\nFROM base AS tools\nRUN two\nFROM b\n\
                        COPY --from=tools /x /y\nCOPY --from=0 /x /y\nCOPY --from=c/d:1 /x /y\n";

    #[test]
    fn plan_includes_base_stages_and_dependencies() {
        let tools = planned(FILE, Some("TOOLS"), &[("TAG", "2")]).unwrap();
        assert_eq!(
            titles(&tools.steps),
            [
                "FROM a:$TAG AS Base",
                "RUN one",
                "FROM base AS tools",
                "ONBUILD RUN triggered",
                "RUN two"
            ]
        );
        assert!(matches!(&tools.steps[0].op, DockerfileOperation::From { image, .. } if image == "a:2"));
        assert!(tools.dependencies.is_empty());
        let last = planned(FILE, None, &[]).unwrap();
        assert_eq!(last.steps.len(), 4);
        let dependencies: Vec<&str> = last.dependencies.keys().map(String::as_str).collect();
        assert_eq!(dependencies, ["base", "c_d:1", "tools"]);
        assert_eq!(
            planned(FILE, Some("1"), &[]).unwrap().steps,
            planned(FILE, Some("tools"), &[]).unwrap().steps
        );
    }

    #[test]
    fn resolves_source_paths_before_build() {
        let copy = |text: &str, args: &[(&str, &str)]| -> Result<Vec<String>, DockerfileSyntaxError> {
            let plan = planned(text, None, args)?;
            match &plan.steps.last().unwrap().op {
                DockerfileOperation::Copy(copy) => Ok(copy.sources.clone()),
                other => panic!("{other:?}"),
            }
        };
        let text = "FROM a\nARG DIR=src\nENV SUB=$DIR/x\nCOPY $SUB/${TARGETARCH:-no} /\n";
        assert_eq!(copy(text, &[]).unwrap_err().line, 4);
        let text = "FROM a\nARG DIR=src\nARG TARGETARCH\nENV SUB=$DIR/x\nCOPY $SUB/$TARGETARCH /\n";
        assert_eq!(copy(text, &[]).unwrap(), ["src/x/arm64"]);
        assert_eq!(copy(text, &[("DIR", "other")]).unwrap(), ["other/x/arm64"]);
    }

    /// Container versions include this JSON, so a change would rebuild every image.
    #[test]
    fn serialized_instructions_are_stable() {
        let text =
            "FROM a\nCOPY --chmod=7 a b\nRUN --mount=type=cache,target=/c,uid=1 --mount=target=/b,rw x";
        let steps = planned(text, None, &[]).unwrap().steps;
        assert_eq!(
            serde_json::to_string(&[&steps[1].op, &steps[2].op]).unwrap(),
            concat!(
                r#"[{"Copy":{"sources":["a"],"documents":[],"target":"b","from":null,"owner":null,"mode":7,"#,
                r#""exclude":[],"parents":false,"adds":false,"sha256":null}},{"Run":{"program":{"Text":"x"},"#,
                r#""mounts":[{"kind":{"Cache":{"id":"/c","uid":1,"gid":0}},"target":"/c"},"#,
                r#"{"kind":{"Bind":{"from":null,"source":"/"}},"target":"/b"}],"isolated":false}}]"#,
            )
        );
    }

    #[test]
    fn errors_report_line_number() {
        for (text, line, part) in [
            ("", 1, "no FROM"),
            ("RUN x\nFROM a", 1, "only ARG"),
            ("FROM $NO", 1, "image name is empty"),
            ("FROM a\n\nHEALTHCHECK --interval=5 CMD x", 3, "a duration"),
            ("FROM a\nENV =1", 2, "NAME=VALUE"),
            ("FROM a b", 1, "FROM IMAGE AS NAME"),
            ("FROM a\nCOPY x", 2, "sources and a destination"),
            ("FROM a\nRUN --mount=type=secret,required=true y", 2, "needs id="),
            ("FROM a\nONBUILD FROM b", 2, "not allowed after ONBUILD"),
            ("FROM a AS x/../../y", 1, "invalid stage name"),
            ("FROM a\nSHELL sh", 2, "JSON"),
        ] {
            let error = planned(text, None, &[]).unwrap_err();
            assert!(
                error.line == line && error.message.contains(part),
                "{text:?}: {error:?}"
            );
        }
    }

    #[test]
    fn expansion_is_limited() {
        let doubling =
            |keyword: &str, lines| format!("{keyword} A=x\n") + &format!("{keyword} A=$A$A\n").repeat(lines);
        let large = doubling("ARG", 20);
        for (text, part) in [
            (format!("FROM a\n{}", doubling("ENV", 40)), "expands to more than"),
            (format!("{}FROM a", doubling("ARG", 40)), "expands to more than"),
            (
                format!("{large}FROM a\n{}", "ARG A\n".repeat(100)),
                "expands to more than",
            ),
            (format!("{large}FROM ${{A//x/$A}}"), "expands to more than"),
            (format!("FROM {}", "${A:-".repeat(100_000)), "nested more than"),
            ("FROM a\n".repeat(1000), "stages"),
        ] {
            let error = planned(&text, None, &[]).unwrap_err();
            assert!(error.message.contains(part), "{part}: {error:?}");
        }
        planned(&format!("FROM a\n{}", doubling("ENV", 16)), None, &[]).unwrap();
    }
}
