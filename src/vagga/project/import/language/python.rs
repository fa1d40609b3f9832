//! Generates the parts of an initial `vagga.yaml` for Python projects. Packages are installed in the image,
//! from the project's lock file if it has one.

use vagga_base::yaml::GeneratedYamlValue;

use super::component::ProjectLanguageDir;
use super::database::PostgresServerRequirement;
use super::{StarterVaggaConfig, install, pairs, step};

/// Requirements files that list development dependencies.
const DEV_REQUIREMENTS_FILES: [&str; 4] = [
    "requirements-dev.txt",
    "dev-requirements.txt",
    "requirements/dev.txt",
    "requirements/development.txt",
];
/// Files that may contain the application's entry point, in order of precedence.
const ENTRY_POINTS: [&str; 5] = ["main.py", "app.py", "app/main.py", "src/main.py", "api/main.py"];

pub fn add(
    draft: &mut StarterVaggaConfig,
    component: &ProjectLanguageDir<'_>,
    name: &str,
) -> Result<(), String> {
    let mut manifests = String::new();
    let listed = ["pyproject.toml", "requirements.txt", "Pipfile"];
    for file in listed.into_iter().chain(DEV_REQUIREMENTS_FILES) {
        manifests += &component.read_text(file)?;
    }
    let manifests = manifests.to_lowercase();
    let database = PostgresServerRequirement::detect(draft, &manifests);
    let mut variables = vec![
        ("LANG", "C.UTF-8"),
        ("PYTHONDONTWRITEBYTECODE", "1"),
        ("PYTHONUNBUFFERED", "1"),
    ];
    let source = format!("/work/{}", component.path("src"));
    if component.has_dir("src") {
        variables.push(("PYTHONPATH", &source));
    }
    draft.add_container(
        name,
        install_steps(component, &manifests),
        database.environ(&variables),
    );

    let run = database.prerequisites(&[]);
    let program = component.first_existing(&ENTRY_POINTS);
    let module = program
        .unwrap_or("main.py")
        .trim_end_matches(".py")
        .replace('/', ".");
    let asgi_app = format!("{module}:app");
    let is_django = component.has_file("manage.py");
    let mut command = |name_and_description, prerequisites: &[&str], args: &[&str]| {
        draft.add_command(component, name, name_and_description, prerequisites, args);
    };
    let serve = ("run", "Run the server with automatic reload");
    match program {
        _ if is_django => {
            command(serve, &run, &["python3", "manage.py", "runserver"]);
            command(("manage", "Run manage.py"), &run, &["python3", "manage.py"]);
        }
        Some(_) if manifests.contains("fastapi") || manifests.contains("uvicorn") => {
            command(serve, &run, &["python3", "-m", "uvicorn", &asgi_app, "--reload"]);
        }
        Some(_) if manifests.contains("flask") => {
            command(
                serve,
                &run,
                &["python3", "-m", "flask", "--app", &module, "run", "--debug"],
            );
        }
        Some(file) => command(("run", "Run the program"), &run, &["python3", file]),
        None => command(("py", "Run Python"), &run, &["python3"]),
    }
    let tests: &[&str] = match manifests.contains("pytest") {
        true => &["python3", "-m", "pytest"],
        false if is_django => &["python3", "manage.py", "test"],
        false => &["python3", "-m", "unittest"],
    };
    let description = if manifests.contains("pytest") {
        "Run the tests; `-k WORD` selects tests by name"
    } else {
        "Run the tests"
    };
    command(("test", description), &database.test_prerequisites(&[]), tests);
    Ok(())
}

/// Returns the build steps that install the project's Python dependencies. The `uv` tool installs them if the
/// project has a lock file from uv, Poetry or Pipenv.
fn install_steps(component: &ProjectLanguageDir<'_>, manifests: &str) -> Vec<GeneratedYamlValue> {
    const INSTALL: &str = "uv pip install --system --break-system-packages -r";
    let with_uv = |files: &[&str], list: &str| {
        let enter = match component.dir.as_str() {
            "" => String::new(),
            dir => format!("cd {dir} && "),
        };
        let mut steps = vec![
            install(&["python3", "ca-certificates"]),
            step("Py3Install", GeneratedYamlValue::texts(["uv"])),
        ];
        let depends = |file: &&str| step("Depends", GeneratedYamlValue::text(component.path(file)));
        steps.extend(files.iter().map(depends));
        steps.push(step("Sh", GeneratedYamlValue::text(format!("{enter}{list}"))));
        steps
    };
    if component.has_file("uv.lock") {
        let list = format!("uv export --quiet --frozen --no-emit-project | {INSTALL} -");
        with_uv(&["pyproject.toml", "uv.lock"], &list)
    } else if component.has_file("poetry.lock") {
        let list =
            format!("uvx --quiet --with poetry-plugin-export poetry export --all-groups | {INSTALL} -");
        with_uv(&["pyproject.toml", "poetry.lock"], &list)
    } else if component.has_file("Pipfile.lock") {
        with_uv(
            &["Pipfile.lock"],
            &format!("uvx --quiet pipenv requirements --dev | {INSTALL} -"),
        )
    } else if component.has_file("requirements.txt") {
        let files = ["requirements.txt"].into_iter().chain(DEV_REQUIREMENTS_FILES);
        let files = files.filter(|file| component.has_file(file));
        let lists = files.map(|file| step("Py3Requirements", GeneratedYamlValue::text(component.path(file))));
        let settings = step("PipConfig", pairs(&[("dependencies", "true")]));
        [install(&["python3"]), settings]
            .into_iter()
            .chain(lists)
            .collect()
    } else if component.has_file("pyproject.toml") {
        let group = if manifests.contains("[dependency-groups]\ndev") {
            " --group dev"
        } else {
            ""
        };
        with_uv(
            &["pyproject.toml"],
            &format!("{INSTALL} pyproject.toml --all-extras{group}"),
        )
    } else {
        let list = format!("uvx --quiet pipenv requirements --dev | {INSTALL} -");
        with_uv(&["Pipfile"], &format!("uvx --quiet pipenv lock && {list}"))
    }
}
